//! Derives what this node reports about its addresses: acknowledgements, failures and conflicts.
//!
//! The coordinator completes a change of the plan once the owner has acknowledged its revision and no longer lists the
//! address as *pending*. It moves an address away from a node that lists it as *failed*. Only the addresses whose
//! entry, duty or local state has changed are evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::duties::Duty;
use super::plan::{Entry, Phase, Plan};
use super::report::Progress;
use super::schedule::Schedule;
use crate::base::keyed::Map;
use crate::base::time::Instant;

/// How long a failure is tolerated. Within this time a binding is retried.
const FAILURE_DELAY: Duration = Duration::from_secs(2);
/// How long a failure keeps an address away from this node after another node has announced it.
const FAILURE_MEMORY: Duration = Duration::from_secs(300);
/// Bounds on the size of the member Lease.
const MAX_FAILURES: usize = 1000;
const MAX_CONFLICTS: usize = 64;
/// This exceeds the entries of any plan that is stored whole, because older coordinators need the complete list.
const MAX_PENDING: usize = 4000;

/// The state of an address on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LocalState {
    /// Neither bound nor advertised.
    Absent,
    /// Bound or advertised, but not yet or no longer completely.
    Partial,
    /// Bound and advertised in this term.
    Announced(u64),
    /// This node cannot announce it, for this reason.
    Failed(String),
    /// Another host uses it.
    Conflict(String),
}

impl LocalState {
    /// Whether the owner has yet to carry out `entry`.
    fn is_behind(&self, entry: &Entry) -> bool {
        match entry.phase {
            Phase::Starting { .. } | Phase::Moving { .. } => *self != Self::Announced(entry.term),
            Phase::Releasing { .. } => matches!(self, Self::Partial | Self::Announced(_)),
            Phase::Settled | Phase::Offered { .. } => false,
        }
    }
}

/// A failure to announce one address. It is reported if it lasts, and then remembered after the address has moved, so
/// that it does not return at once.
#[derive(Clone, Debug)]
struct AnnounceFailure {
    /// When the failure starts to count.
    counts_from: Instant,
    /// Whether it was still observed at that time.
    is_reported: bool,
    reason: String,
    /// When it is forgotten; `None` until this node has lost the duty and another has succeeded.
    until: Option<Instant>,
}

impl AnnounceFailure {
    /// The failure after the owner has observed `state`.
    fn observe(known: Option<Self>, now: Instant, state: LocalState) -> Option<Self> {
        match state {
            LocalState::Failed(reason) => {
                let counts_from = known.as_ref().map_or(now + FAILURE_DELAY, |known| known.counts_from);
                let until = known.and_then(|known| known.until);
                Some(Self { counts_from, is_reported: counts_from <= now, reason, until })
            }
            LocalState::Announced(_) => None,
            // A failure counts only if it lasts.
            LocalState::Absent | LocalState::Partial | LocalState::Conflict(_) => {
                known.filter(|known| known.is_reported)
            }
        }
    }

    /// Keeps the failure while it matters, and starts its expiry once another node serves the address.
    fn unless_forgotten(self, now: Instant, has_duty: bool, entry: Option<&Entry>) -> Option<Self> {
        if !has_duty && !self.is_reported {
            return None;
        }
        // Trying again is pointless while no other node has succeeded either.
        let is_unserved = entry.is_some_and(|entry| entry.phase != Phase::Settled);
        if has_duty || is_unserved {
            return Some(Self { until: None, ..self });
        }
        let until = self.until.unwrap_or(now + FAILURE_MEMORY);
        (now < until).then_some(Self { until: Some(until), ..self })
    }

    fn deadline(&self, now: Instant) -> Option<Instant> {
        if now < self.counts_from { Some(self.counts_from) } else { self.until }
    }
}

/// The inputs of [`ProgressTracker::update`].
pub(crate) struct ProgressInputs<'a> {
    pub(crate) now: Instant,
    pub(crate) node: &'a str,
    pub(crate) plan: Option<&'a Plan>,
    pub(crate) duties: &'a Map<IpAddr, Duty>,
    /// Whether too little of the entitlement is left to bind an address.
    pub(crate) is_late: bool,
    pub(crate) local: &'a dyn Fn(IpAddr) -> LocalState,
}

impl ProgressInputs<'_> {
    fn state(&self, address: IpAddr) -> LocalState {
        match (self.local)(address) {
            // Binding also fails if renewals are late, which is no fault of the address.
            LocalState::Failed(_) if self.is_late => LocalState::Absent,
            state => state,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressTracker {
    /// The inputs of the last update.
    entries: Map<IpAddr, Entry>,
    duties: Map<IpAddr, Duty>,
    was_late: bool,

    /// The addresses that the plan gives to this node.
    owned: BTreeSet<IpAddr>,
    /// Those of them whose local state may have changed.
    dirty: BTreeSet<IpAddr>,
    /// The revision that this node has to acknowledge for each of them.
    awaited: Schedule<u64>,
    /// Those of them that are not yet announced or not yet withdrawn.
    pending: BTreeSet<IpAddr>,
    conflicts: BTreeMap<IpAddr, String>,
    failures: BTreeMap<IpAddr, AnnounceFailure>,
    /// When each failure changes by itself.
    timers: Schedule<Instant>,
}

impl ProgressTracker {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timers.first()
    }

    /// Notes that the local state of an address may have changed. Returns whether that needs an update.
    pub(crate) fn invalidate(&mut self, address: IpAddr) -> bool {
        let is_owned = self.owned.contains(&address);
        if is_owned {
            self.dirty.insert(address);
        }
        is_owned
    }

    /// Brings the parts of `progress` that concern addresses up to date.
    pub(crate) fn update(&mut self, inputs: &ProgressInputs<'_>, progress: &mut Progress) {
        let dirty = self.take_changes(inputs);
        for address in &dirty {
            self.evaluate(inputs, *address);
        }
        if !dirty.is_empty() {
            self.report(progress);
        }

        // A write is spent on an acknowledgement only if the coordinator waits for it, or the revision has gone back.
        let Some(plan) = inputs.plan else { return };
        let awaited = self.awaited.last().unwrap_or_default().max(plan.barrier);
        if progress.applied < awaited || progress.applied > plan.revision {
            progress.applied = plan.revision;
        }
    }

    /// Records the inputs, and returns the addresses that their changes affect.
    fn take_changes(&mut self, inputs: &ProgressInputs<'_>) -> BTreeSet<IpAddr> {
        let entries = inputs.plan.map(|plan| plan.entries.clone()).unwrap_or_default();
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.extend(entries.changed_keys(&self.entries));
        dirty.extend(inputs.duties.changed_keys(&self.duties));
        dirty.extend(self.timers.due(inputs.now));
        if inputs.is_late != self.was_late {
            dirty.extend(&self.owned);
        }

        self.entries = entries;
        self.duties = inputs.duties.clone();
        self.was_late = inputs.is_late;
        dirty
    }

    /// Derives the state of one address from scratch. Only its failure carries over.
    fn evaluate(&mut self, inputs: &ProgressInputs<'_>, address: IpAddr) {
        self.owned.remove(&address);
        self.awaited.put(address, None);
        self.pending.remove(&address);
        self.conflicts.remove(&address);
        let mut failure = self.failures.remove(&address);

        let entry = self.entries.get(&address);
        if let Some(entry) = entry.filter(|entry| *entry.owner == *inputs.node) {
            self.owned.insert(address);
            self.awaited.put(address, entry.phase.since());
            let state = inputs.state(address);
            if state.is_behind(entry) {
                self.pending.insert(address);
            }
            if let LocalState::Conflict(text) = &state {
                self.conflicts.insert(address, text.clone());
            }
            failure = AnnounceFailure::observe(failure, inputs.now, state);
        }

        let has_duty = inputs.duties.contains_key(&address);
        let failure = failure.and_then(|failure| failure.unless_forgotten(inputs.now, has_duty, entry));
        self.timers.put(address, failure.as_ref().and_then(|failure| failure.deadline(inputs.now)));
        if let Some(failure) = failure {
            self.failures.insert(address, failure);
        }
    }

    /// Copies the lists into `progress`, each up to its limit.
    fn report(&self, progress: &mut Progress) {
        // A truncated list names the first address that it omits, and all higher ones count as pending.
        let mut pending = self.pending.iter().copied();
        progress.pending = pending.by_ref().take(MAX_PENDING).collect();
        progress.pending_from = pending.next();

        let conflicts = self.conflicts.iter().take(MAX_CONFLICTS);
        progress.conflicts = conflicts.map(|(address, text)| (*address, text.clone())).collect();

        let failed = || self.failures.iter().filter(|(_, failure)| failure.is_reported);
        progress.failed = failed().take(MAX_FAILURES).map(|(address, _)| *address).collect();
        progress.failure = failed().next().map(|(_, failure)| failure.reason.clone()).unwrap_or_default();
    }
}

#[cfg(test)]
impl ProgressTracker {
    /// Drops everything that can be derived again, so that the next update evaluates all addresses.
    pub(crate) fn forget(&mut self) {
        self.dirty.extend(self.owned.iter().chain(self.failures.keys()));
        self.entries = Map::new();
        self.awaited = Schedule::default();
        self.pending.clear();
        self.conflicts.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::tests::address;
    use super::*;

    #[test]
    fn addresses_beyond_the_list_count_as_pending() {
        let tracker = ProgressTracker { pending: (1..5000).map(address).collect(), ..ProgressTracker::default() };
        let mut progress = Progress::default();
        tracker.report(&mut progress);
        assert_eq!(progress.pending.len(), MAX_PENDING);
        assert!((0..5000).all(|number| progress.is_pending(address(number)) == (number > 0)));
    }

    #[test]
    fn only_a_changed_address_is_evaluated() {
        let entry = |phase| Entry { owner: "n0".into(), term: 1, prepend: 0, needs_probe: false, phase };
        let entries = (0..2000).map(|number| (address(number), entry(Phase::Settled))).collect();
        let mut plan = Plan { revision: 5, entries, ..Plan::default() };
        let mut progress = Progress::default();
        let mut update = |tracker: &mut ProgressTracker, plan: &Plan| {
            let calls = Cell::new(0);
            let local = &|_| {
                calls.set(calls.get() + 1);
                LocalState::Absent
            };
            let now = Instant::from_boot(Duration::ZERO);
            let duties = &Map::new();
            let inputs = ProgressInputs { now, node: "n0", plan: Some(plan), duties, is_late: false, local };
            tracker.update(&inputs, &mut progress);
            calls.get()
        };

        let mut tracker = ProgressTracker::default();
        assert_eq!(update(&mut tracker, &plan), 2000);
        assert_eq!(update(&mut tracker, &plan), 0);
        assert!(tracker.invalidate(address(7)) && !tracker.invalidate(address(2000)));
        assert_eq!(update(&mut tracker, &plan), 1);
        plan.entries.insert(address(2000), entry(Phase::Starting { since: 5 }));
        assert_eq!(update(&mut tracker, &plan), 1);
        assert_eq!(progress, Progress { applied: 5, pending: [address(2000)].into(), ..Progress::default() });
    }
}
