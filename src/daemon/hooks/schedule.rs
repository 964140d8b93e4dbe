//! Decides which hook runs for which VIP, and when. Pure.
//!
//! Only the latest change of a VIP counts, and one hook runs for it at a time. A gain hook is cancelled when the VIP is
//! lost, because a late attempt would take a floating IP from its new owner.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::base::time::{Instant, Until};
use crate::base::vip::{DesiredVip, Facts, Owner, Vip, desired};
use crate::settings::hooks::{Hook, Hooks, Placeholder};

/// The number of hooks for Service addresses that run at a time. Those for the control plane never wait for them.
const MAX_RUNNING: usize = 4;
const FIRST_DELAY: Duration = Duration::from_secs(1);
const MAX_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Gain,
    Loss,
}

impl Event {
    pub(crate) const ALL: [Self; 2] = [Self::Gain, Self::Loss];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Gain => "gain",
            Self::Loss => "loss",
        }
    }

    pub(crate) const fn hook(self, hooks: &Hooks) -> Option<&Hook> {
        match self {
            Self::Gain => hooks.gain.as_ref(),
            Self::Loss => hooks.loss.as_ref(),
        }
    }
}

/// How an attempt ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Success,
    Failure,
    Cancelled,
}

impl Outcome {
    pub(crate) const ALL: [Self; 3] = [Self::Success, Self::Failure, Self::Cancelled];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Success => "success",
            Self::Failure => "failure",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The [`Outcome`] of an attempt, with the reason for a failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AttemptResult {
    Success,
    Failure(String),
    Cancelled,
}

/// On what grounds this node has a VIP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ownership {
    /// `None` without an election.
    pub(super) term: Option<u64>,
    /// Empty for a control-plane VIP.
    pub(super) services: Vec<String>,
}

/// The VIPs with hooks that this node owns and has bound, and when that changes without new facts. Standby routes and
/// the local binding during bootstrap are not ownership.
pub(super) fn owned(
    facts: &Facts,
    bound: &BTreeSet<Vip>,
    hooks: &Hooks,
    now: Instant,
) -> (BTreeMap<Vip, Ownership>, Option<Instant>) {
    let (wanted, next) = desired(facts, now);
    let mut owned = BTreeMap::new();
    for (vip, wish) in wanted {
        let DesiredVip::Announce(announcement) = &wish else { continue };
        // A standby has a deadline but no term.
        let is_owner = announcement.term.is_some() || announcement.until == Until::Forever;
        let is_serving = bound.contains(&vip) || !wish.is_bound();
        if is_owner && is_serving && hooks.covers(vip.address()) {
            owned.insert(vip, Ownership { term: announcement.term, services: Vec::new() });
        }
    }
    for claim in &facts.claims {
        if let Owner::Service(name) = &claim.owner
            && let Some(ownership) = owned.get_mut(&claim.vip)
        {
            ownership.services.push(name.to_string());
        }
    }
    (owned, next)
}

/// One run of a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) event: Event,
    pub(super) vip: Vip,
    pub(super) ownership: Ownership,
}

impl Call {
    pub(super) fn value(&self, placeholder: Placeholder, node: &str) -> String {
        match placeholder {
            Placeholder::Event => self.event.name().to_owned(),
            Placeholder::Vip => self.vip.address().to_string(),
            Placeholder::Node => node.to_owned(),
            Placeholder::Term => self.ownership.term.unwrap_or_default().to_string(),
            Placeholder::Services => self.ownership.services.join(","),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Start(Call),
    /// Stop the attempt, and report it to [`Schedule::finish`] as cancelled.
    Cancel(Vip),
}

/// What the status shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The number of attempts since startup.
    pub(crate) attempts: BTreeMap<(Event, Outcome), u64>,
    /// The number of hooks that are running or waiting.
    pub(crate) pending: usize,
    /// The hooks whose last attempt failed, except loss hooks without a retry left.
    pub(crate) failing: Vec<Failing>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failing {
    pub(crate) vip: Vip,
    pub(crate) event: Event,
    pub(crate) attempts: u32,
    pub(crate) reason: String,
    pub(crate) will_retry: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Waiting(Instant),
    Running,
    /// The hook has succeeded, has no retry left, or is not configured.
    Finished,
}

/// The latest change of a VIP.
#[derive(Debug)]
struct Change {
    call: Call,
    phase: Phase,
    failures: u32,
    reason: Option<String>,
}

#[derive(Debug)]
pub(super) struct Schedule {
    /// The events that have a hook.
    events: Vec<Event>,
    retries: u32,
    changes: BTreeMap<Vip, Change>,
    /// The attempts in progress, which may belong to an earlier change.
    running: BTreeMap<Vip, Event>,
    attempts: BTreeMap<(Event, Outcome), u64>,
}

impl Schedule {
    pub(super) fn new(hooks: &Hooks) -> Self {
        let events = Event::ALL.into_iter().filter(|event| event.hook(hooks).is_some()).collect();
        Self {
            events,
            retries: hooks.retries,
            changes: BTreeMap::new(),
            running: BTreeMap::new(),
            attempts: BTreeMap::new(),
        }
    }

    /// Applies the currently owned VIPs. A new term is a new gain, because another node may have had the VIP meanwhile.
    pub(super) fn update(&mut self, now: Instant, owned: BTreeMap<Vip, Ownership>) -> Vec<Action> {
        let calls = self.changes.values().map(|change| &change.call);
        let lost = calls.filter(|call| call.event == Event::Gain && !owned.contains_key(&call.vip));
        let mut new: Vec<Call> = lost.map(|call| Call { event: Event::Loss, ..call.clone() }).collect();
        for (vip, ownership) in owned {
            match self.changes.get_mut(&vip).map(|change| &mut change.call) {
                Some(call) if call.event == Event::Gain && call.ownership.term == ownership.term => {
                    call.ownership = ownership;
                }
                Some(_) | None => new.push(Call { event: Event::Gain, vip, ownership }),
            }
        }
        let mut actions = Vec::new();
        for call in new {
            if self.running.get(&call.vip) == Some(&Event::Gain) {
                actions.push(Action::Cancel(call.vip));
            }
            let phase = if self.events.contains(&call.event) { Phase::Waiting(now) } else { Phase::Finished };
            self.changes.insert(call.vip, Change { call, phase, failures: 0, reason: None });
        }
        // A finished gain stays, because it is the record that this node owns the VIP.
        self.changes.retain(|_, change| change.call.event == Event::Gain || change.phase != Phase::Finished);
        actions.extend(self.start_due(now));
        actions
    }

    /// Starts the longest-waiting hooks, so that retries cannot starve first attempts.
    fn start_due(&mut self, now: Instant) -> Vec<Action> {
        let due = self.changes.values_mut().filter_map(|change| match change.phase {
            Phase::Waiting(at) if at <= now => Some((at, change)),
            Phase::Waiting(_) | Phase::Running | Phase::Finished => None,
        });
        let mut due: Vec<_> = due.collect();
        due.sort_by_key(|(at, _)| *at);
        let mut actions = Vec::new();
        for (_, Change { call, phase, .. }) in due {
            let has_room = call.ownership.services.is_empty() || self.running.len() < MAX_RUNNING;
            if has_room && !self.running.contains_key(&call.vip) {
                self.running.insert(call.vip, call.event);
                *phase = Phase::Running;
                actions.push(Action::Start(call.clone()));
            }
        }
        actions
    }

    /// Records the result of an attempt. Returns the event if its last retry has failed.
    pub(super) fn finish(&mut self, now: Instant, vip: Vip, result: AttemptResult) -> Option<Event> {
        let event = self.running.remove(&vip)?;
        let (outcome, reason) = match result {
            AttemptResult::Success => (Outcome::Success, None),
            AttemptResult::Failure(reason) => (Outcome::Failure, Some(reason)),
            AttemptResult::Cancelled => (Outcome::Cancelled, None),
        };
        *self.attempts.entry((event, outcome)).or_default() += 1;

        // In any other phase, a newer change has replaced the one that the attempt was for.
        let change = self.changes.get_mut(&vip).filter(|change| change.phase == Phase::Running)?;
        change.phase = Phase::Finished;
        change.reason = reason;
        if outcome != Outcome::Failure {
            return None;
        }

        change.failures += 1;
        if change.failures > self.retries {
            return Some(event);
        }
        let delay = FIRST_DELAY * 2_u32.saturating_pow(change.failures - 1);
        change.phase = Phase::Waiting(now + delay.min(MAX_DELAY));
        None
    }

    /// The next retry after `now`. Hooks that are already due start when another one ends.
    pub(super) fn next_retry(&self, now: Instant) -> Option<Instant> {
        let at = |change: &Change| if let Phase::Waiting(at) = change.phase { Some(at) } else { None };
        self.changes.values().filter_map(at).filter(|at| now < *at).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.changes.values().all(|change| change.phase == Phase::Finished)
    }

    pub(super) fn progress(&self) -> Progress {
        let failing = |Change { call, phase, failures, reason }: &Change| {
            let reason = reason.clone()?;
            let will_retry = *phase != Phase::Finished;
            Some(Failing { vip: call.vip, event: call.event, attempts: *failures, reason, will_retry })
        };
        Progress {
            attempts: self.attempts.clone(),
            pending: self.changes.values().filter(|change| change.phase != Phase::Finished).count(),
            failing: self.changes.values().filter_map(failing).collect(),
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
