//! Decides which hook runs for which VIP, and when. Pure.
//!
//! Only the latest change of a VIP counts, and one hook runs for it at a time. A gain hook is cancelled when the VIP is
//! lost, because a late attempt would take a floating IP from its new owner.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Bound;
use std::time::Duration;

use vipcast_base::keyed::Map;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;
use vipcast_settings::hooks::{Hook, Hooks, Placeholder};

/// The number of hooks for Service addresses that run at a time. Those for the control plane never wait for them.
const MAX_RUNNING: usize = 4;
const MIN_RETRY_DELAY: Duration = Duration::from_secs(1);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(30);
/// The VIP that sorts after all others. As part of a range bound, it skips all queue entries of one instant.
const LAST_VIP: Vip = Vip::new(IpAddr::V6(Ipv6Addr::from_bits(u128::MAX)));

/// The change of ownership that triggers a hook.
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
    Failure(Message),
    Cancelled,
}

/// The term in which this node owns a VIP, and the Services that use it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ownership {
    /// `None` without an election.
    pub(super) term: Option<u64>,
    /// Empty for a control-plane VIP.
    pub(super) services: Vec<String>,
}

/// One run of a hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Call {
    pub(super) event: Event,
    pub(super) vip: Vip,
    pub(super) ownership: Ownership,
}

impl Call {
    /// The text that replaces `placeholder` in the hook's arguments, URL or body.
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

/// What the caller of [`Schedule::update`] has to do.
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
    pub(crate) failing: Map<Vip, HookFailure>,
}

/// A hook whose last attempt failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HookFailure {
    pub(crate) vip: Vip,
    pub(crate) event: Event,
    pub(crate) attempts: u32,
    pub(crate) reason: Message,
    pub(crate) will_retry: bool,
}

/// How far the hook of an [`OwnershipChange`] has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The next attempt is due at this time.
    Waiting(Instant),
    Running,
    /// The hook has succeeded, has no retry left, or is not configured.
    Finished,
}

/// The latest change of a VIP.
#[derive(Clone, Debug)]
struct OwnershipChange {
    call: Call,
    phase: Phase,
    /// The number of failed attempts for this change.
    failures: u32,
    /// Why the last attempt failed, if it did.
    reason: Option<Message>,
}

impl OwnershipChange {
    fn to_failure(&self) -> Option<HookFailure> {
        let reason = self.reason.clone()?;
        let will_retry = self.phase != Phase::Finished;
        Some(HookFailure { vip: self.call.vip, event: self.call.event, attempts: self.failures, reason, will_retry })
    }
}

/// Waiting hooks by the time at which they are due.
type Queue = BTreeSet<(Instant, Vip)>;

/// The state of the hooks of all VIPs.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    /// The events that have a hook.
    events: Vec<Event>,
    /// How often a failed hook is repeated.
    retries: u32,
    /// The owned VIPs at the last update.
    owned: Map<Vip, Ownership>,
    /// The attempts in progress, which may belong to an earlier change.
    running: BTreeMap<Vip, Event>,
    /// The number of attempts since startup.
    attempts: BTreeMap<(Event, Outcome), u64>,
    /// Edited only by [`Self::insert`] and [`Self::remove`], which keep the fields below in step.
    changes: BTreeMap<Vip, OwnershipChange>,
    /// The queues are separate because [`MAX_RUNNING`] limits only the hooks for Services.
    control_plane_queue: Queue,
    services_queue: Queue,
    /// The number of changes whose hook is waiting or running.
    pending: usize,
    failing: Map<Vip, HookFailure>,
}

impl Schedule {
    pub(super) fn new(hooks: &Hooks) -> Self {
        let events = Event::ALL.into_iter().filter(|event| event.hook(hooks).is_some()).collect();
        Self { events, retries: hooks.retries, ..Self::default() }
    }

    /// Applies the currently owned VIPs, and starts the hooks that are due.
    pub(super) fn update(&mut self, now: Instant, owned: Map<Vip, Ownership>) -> Vec<Action> {
        let mut actions = self.record_changes(now, owned);

        for vip in self.startable_vips(&self.control_plane_queue, now, usize::MAX) {
            actions.extend(self.start(vip));
        }
        let free_slots = MAX_RUNNING.saturating_sub(self.running.len());
        for vip in self.startable_vips(&self.services_queue, now, free_slots) {
            actions.extend(self.start(vip));
        }
        actions
    }

    /// Queues a hook for each gained or lost VIP. Returns the cancellations of the gain hooks that are now outdated.
    fn record_changes(&mut self, now: Instant, owned: Map<Vip, Ownership>) -> Vec<Action> {
        let earlier = std::mem::replace(&mut self.owned, owned.clone());
        let mut actions = Vec::new();
        for difference in owned.changes_since(&earlier) {
            let vip = *difference.key;
            let (event, ownership) = match (difference.old, difference.new) {
                (Some(old), Some(new)) if old.term == new.term => {
                    self.set_ownership(vip, new.clone());
                    continue;
                }
                // A new term is a new gain, because another node may have had the VIP meanwhile.
                (_, Some(new)) => (Event::Gain, new),
                (Some(old), None) => (Event::Loss, old),
                (None, None) => continue,
            };
            if self.running.get(&vip) == Some(&Event::Gain) {
                actions.push(Action::Cancel(vip));
            }

            let call = Call { event, vip, ownership: ownership.clone() };
            let phase = if self.events.contains(&event) { Phase::Waiting(now) } else { Phase::Finished };
            self.remove(vip);
            self.insert(OwnershipChange { call, phase, failures: 0, reason: None });
        }
        actions
    }

    /// Gives later attempts the current Services of a VIP.
    fn set_ownership(&mut self, vip: Vip, ownership: Ownership) {
        if let Some(mut change) = self.remove(vip) {
            change.call.ownership = ownership;
            self.insert(change);
        }
    }

    /// The longest-waiting hooks come first, so that retries cannot starve first attempts.
    fn startable_vips(&self, queue: &Queue, now: Instant, limit: usize) -> Vec<Vip> {
        let due_vips = queue.iter().take_while(|(at, _)| *at <= now).map(|(_, vip)| *vip);
        due_vips.filter(|vip| !self.running.contains_key(vip)).take(limit).collect()
    }

    /// Marks the waiting hook of a VIP as running.
    fn start(&mut self, vip: Vip) -> Option<Action> {
        let change = self.remove(vip)?;
        let call = change.call.clone();
        self.running.insert(vip, call.event);
        self.insert(OwnershipChange { phase: Phase::Running, ..change });
        Some(Action::Start(call))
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
        if self.changes.get(&vip)?.phase != Phase::Running {
            return None;
        }

        let mut change = self.remove(vip)?;
        change.phase = Phase::Finished;
        change.reason = reason;

        let mut abandoned = None;
        if outcome == Outcome::Failure {
            change.failures += 1;
            if change.failures > self.retries {
                abandoned = Some(event);
            } else {
                change.phase = Phase::Waiting(now + retry_delay(change.failures));
            }
        }
        self.insert(change);
        abandoned
    }

    /// The next retry after `now`. Hooks that are already due start when another one ends.
    pub(super) fn next_retry(&self, now: Instant) -> Option<Instant> {
        let later = (Bound::Excluded((now, LAST_VIP)), Bound::Unbounded);
        let queues = [&self.control_plane_queue, &self.services_queue];
        let first_entries = queues.into_iter().filter_map(|queue| queue.range(later).next());
        first_entries.map(|(at, _)| *at).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty() && self.pending == 0
    }

    pub(super) fn progress(&self) -> Progress {
        Progress { attempts: self.attempts.clone(), pending: self.pending, failing: self.failing.clone() }
    }

    /// Adds the change of a VIP that has none, and updates the queues and counters. A finished loss is forgotten.
    fn insert(&mut self, change: OwnershipChange) {
        let vip = change.call.vip;
        match change.phase {
            // A finished gain stays, because the status shows its failure for as long as this node owns the VIP.
            Phase::Finished if change.call.event == Event::Loss => return,
            Phase::Finished => {}
            Phase::Running => self.pending += 1,
            Phase::Waiting(at) => {
                self.pending += 1;
                self.queue_of(&change.call).insert((at, vip));
            }
        }
        self.failing.put(vip, change.to_failure());
        self.changes.insert(vip, change);
    }

    /// Takes the change of a VIP out of the queues and counters. To edit a change, remove it and insert it again.
    fn remove(&mut self, vip: Vip) -> Option<OwnershipChange> {
        let change = self.changes.remove(&vip)?;
        if let Phase::Waiting(at) = change.phase {
            self.queue_of(&change.call).remove(&(at, vip));
        }
        if change.phase != Phase::Finished {
            self.pending -= 1;
        }
        self.failing.put(vip, None);
        Some(change)
    }

    const fn queue_of(&mut self, call: &Call) -> &mut Queue {
        if call.ownership.services.is_empty() { &mut self.control_plane_queue } else { &mut self.services_queue }
    }
}

/// Exponential backoff. `failures` is at least 1.
fn retry_delay(failures: u32) -> Duration {
    let delay = MIN_RETRY_DELAY * 2_u32.saturating_pow(failures - 1);
    delay.min(MAX_RETRY_DELAY)
}

#[cfg(test)]
pub(super) mod tests;
