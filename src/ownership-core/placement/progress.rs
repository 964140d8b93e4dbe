//! Derives what this node reports about its addresses: acknowledgements, failures and conflicts.
//!
//! Each write of the plan has a revision. The coordinator completes a change once the owner has acknowledged that
//! revision and no longer lists the address as *pending*. It moves an address away from a node that lists it as
//! *failed*. A *duty* is an address that this node serves under the plan.
//!
//! Only the addresses whose plan entry, duty or local state has changed are evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::duties::Duty;
use super::plan::{Entry, Phase, Plan};
use super::report::Progress;
use vipcast_base::keyed::Map;
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;

/// How long a failure is tolerated. Within this time a binding is retried.
const FAILURE_DELAY: Duration = Duration::from_secs(2);
/// How long a failure keeps an address away from this node after another node has announced it.
const FAILURE_MEMORY: Duration = Duration::from_secs(300);
/// The maximum number of failed addresses in a report. It bounds the size of the member Lease.
const MAX_FAILURES: usize = 1000;
/// The maximum number of conflicts in a report, for the same reason.
const MAX_CONFLICTS: usize = 64;
/// The maximum number of pending addresses in a report, for the same reason.
const MAX_PENDING: usize = 4000;

/// The state of an address on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LocalState {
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
    fn has_yet_to_apply(&self, entry: &Entry) -> bool {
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
    /// When the failure has lasted long enough to be reported.
    report_at: Instant,
    /// Whether the failure was still observed at `report_at`.
    is_reported: bool,
    reason: String,
    /// When the failure is forgotten. `None` until this node has lost the duty and another node has succeeded.
    expires_at: Option<Instant>,
}

impl AnnounceFailure {
    /// The failure after the owner has observed `state`.
    fn observe(previous: Option<Self>, now: Instant, state: LocalState) -> Option<Self> {
        match state {
            LocalState::Failed(reason) => {
                let report_at = previous.as_ref().map_or(now + FAILURE_DELAY, |previous| previous.report_at);
                let expires_at = previous.and_then(|previous| previous.expires_at);
                Some(Self { report_at, is_reported: report_at <= now, reason, expires_at })
            }
            LocalState::Announced(_) => None,
            // A failure counts only if it lasts.
            LocalState::Absent | LocalState::Partial | LocalState::Conflict(_) => {
                previous.filter(|previous| previous.is_reported)
            }
        }
    }

    /// Starts the expiry of the failure once another node serves the address. Returns `None` if the failure is to be
    /// forgotten.
    fn update_expiry(self, now: Instant, has_duty: bool, entry: Option<&Entry>) -> Option<Self> {
        if !has_duty && !self.is_reported {
            return None;
        }
        // The address may return once the failure has expired, which is pointless while no other node has succeeded
        // either.
        let is_unserved = entry.is_some_and(|entry| entry.phase != Phase::Settled);
        if has_duty || is_unserved {
            return Some(Self { expires_at: None, ..self });
        }
        let expires_at = self.expires_at.unwrap_or(now + FAILURE_MEMORY);
        if now >= expires_at {
            return None;
        }
        Some(Self { expires_at: Some(expires_at), ..self })
    }

    /// When the failure is next reported or forgotten without a new observation.
    fn deadline(&self, now: Instant) -> Option<Instant> {
        if now < self.report_at { Some(self.report_at) } else { self.expires_at }
    }
}

/// The inputs of [`ProgressTracker::update`].
pub(crate) struct ProgressInputs<'a> {
    pub(crate) now: Instant,
    pub(crate) node: &'a str,
    pub(crate) plan: Option<&'a Plan>,
    pub(crate) duties: &'a Map<IpAddr, Duty>,
    /// Whether this node's member Lease is so close to its expiry that no address can be bound.
    pub(crate) is_renewal_overdue: bool,
    /// Returns the state of an address on this node.
    pub(crate) local_state: &'a dyn Fn(IpAddr) -> LocalState,
}

impl ProgressInputs<'_> {
    /// The local state of an address, without a failure that only the overdue renewal has caused.
    fn effective_state(&self, address: IpAddr) -> LocalState {
        match (self.local_state)(address) {
            // Binding also fails if renewals are late, which is no fault of the address.
            LocalState::Failed(_) if self.is_renewal_overdue => LocalState::Absent,
            state => state,
        }
    }
}

/// Compares this node's entries in the plan with the state of its addresses, and keeps its [`Progress`] up to date.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressTracker {
    // The inputs of the last update, against which changes are detected.
    entries: Map<IpAddr, Entry>,
    duties: Map<IpAddr, Duty>,
    was_renewal_overdue: bool,

    /// The addresses that the plan gives to this node.
    owned_addresses: BTreeSet<IpAddr>,
    /// The owned addresses whose local state may have changed since the last update.
    dirty: BTreeSet<IpAddr>,
    /// The revision that this node has to acknowledge for each owned address that is changing.
    awaited_revisions: Schedule<IpAddr, u64>,
    /// The owned addresses that are not yet announced or not yet withdrawn.
    pending: BTreeSet<IpAddr>,
    /// The owned addresses that another host uses, each with its error message.
    conflicts: BTreeMap<IpAddr, String>,
    /// The failures to announce, including those of addresses that have since moved to another node.
    failures: BTreeMap<IpAddr, AnnounceFailure>,
    /// When each failure is next reported or forgotten.
    failure_timers: Schedule<IpAddr>,
}

impl ProgressTracker {
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.failure_timers.next()
    }

    /// Whether this node has yet to withdraw an address that the plan releases.
    pub(crate) fn is_releasing(&self) -> bool {
        self.pending.iter().any(|address| self.entries.get(address).is_some_and(Entry::is_releasing))
    }

    /// Notes that the local state of an address may have changed. Returns whether that needs an update.
    pub(crate) fn invalidate(&mut self, address: IpAddr) -> bool {
        let is_owned = self.owned_addresses.contains(&address);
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
            self.fill_report(progress);
        }

        // Each change of `applied` costs an API write, so a revision is acknowledged only if the coordinator waits for
        // that. It waits for the changes of this node's entries, and for the *barrier*: the revision that all nodes
        // must acknowledge after a plan was lost. A revision that has gone back is acknowledged too, so that the old
        // acknowledgement does not cover later changes.
        let Some(plan) = inputs.plan else { return };
        let awaited_revision = self.awaited_revisions.last().unwrap_or_default().max(plan.barrier);
        if progress.applied < awaited_revision || progress.applied > plan.revision {
            progress.applied = plan.revision;
        }
    }

    /// Records the inputs, and returns the addresses that their changes affect.
    fn take_changes(&mut self, inputs: &ProgressInputs<'_>) -> BTreeSet<IpAddr> {
        let entries = inputs.plan.map(|plan| plan.entries.clone()).unwrap_or_default();
        let mut dirty = std::mem::take(&mut self.dirty);
        dirty.extend(entries.changed_keys(&self.entries));
        dirty.extend(inputs.duties.changed_keys(&self.duties));
        dirty.extend(self.failure_timers.due(inputs.now));
        if inputs.is_renewal_overdue != self.was_renewal_overdue {
            dirty.extend(&self.owned_addresses);
        }

        self.entries = entries;
        self.duties = inputs.duties.clone();
        self.was_renewal_overdue = inputs.is_renewal_overdue;
        dirty
    }

    /// Derives the state of one address from scratch. Only its failure carries over.
    fn evaluate(&mut self, inputs: &ProgressInputs<'_>, address: IpAddr) {
        self.owned_addresses.remove(&address);
        self.awaited_revisions.put(address, None);
        self.pending.remove(&address);
        self.conflicts.remove(&address);
        let mut failure = self.failures.remove(&address);

        let entry = self.entries.get(&address);
        if let Some(entry) = entry.filter(|entry| *entry.owner == *inputs.node) {
            self.owned_addresses.insert(address);
            self.awaited_revisions.put(address, entry.phase.since());
            let state = inputs.effective_state(address);
            if state.has_yet_to_apply(entry) {
                self.pending.insert(address);
            }
            if let LocalState::Conflict(text) = &state {
                self.conflicts.insert(address, text.clone());
            }
            failure = AnnounceFailure::observe(failure, inputs.now, state);
        }

        let has_duty = inputs.duties.contains_key(&address);
        let failure = failure.and_then(|failure| failure.update_expiry(inputs.now, has_duty, entry));
        self.failure_timers.put(address, failure.as_ref().and_then(|failure| failure.deadline(inputs.now)));
        if let Some(failure) = failure {
            self.failures.insert(address, failure);
        }
    }

    /// Copies the lists into `progress`, each up to its limit.
    fn fill_report(&self, progress: &mut Progress) {
        // A truncated list names the first address that it omits, and all higher ones count as pending.
        let mut pending = self.pending.iter().copied();
        progress.pending = pending.by_ref().take(MAX_PENDING).collect();
        progress.pending_from = pending.next();

        let conflicts = self.conflicts.iter().take(MAX_CONFLICTS);
        progress.conflicts = conflicts.map(|(address, text)| (*address, text.clone())).collect();

        let reported_failures = self.failures.iter().filter(|(_, failure)| failure.is_reported);
        let listed_failures: Vec<_> = reported_failures.take(MAX_FAILURES).collect();
        progress.failed = listed_failures.iter().map(|(address, _)| **address).collect();
        progress.failure = listed_failures.first().map(|(_, failure)| failure.reason.clone()).unwrap_or_default();
    }
}

#[cfg(test)]
impl ProgressTracker {
    /// Drops everything that can be derived again, so that the next update evaluates all addresses.
    pub(crate) fn forget(&mut self) {
        self.dirty.extend(self.owned_addresses.iter().chain(self.failures.keys()));
        self.entries = Map::new();
        self.awaited_revisions = Schedule::default();
        self.pending.clear();
        self.conflicts.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::super::tests::address;
    use super::*;
    use vipcast_base::vip::FenceAttributes;

    #[test]
    fn addresses_beyond_the_list_count_as_pending() {
        const ADDRESSES: usize = MAX_PENDING + 1000;
        // All addresses but the lowest are pending.
        let pending = (1..ADDRESSES).map(address).collect();
        let tracker = ProgressTracker { pending, ..ProgressTracker::default() };
        let mut progress = Progress::default();
        tracker.fill_report(&mut progress);
        assert_eq!(progress.pending.len(), MAX_PENDING);
        assert!(!progress.is_pending(address(0)));
        assert!((1..ADDRESSES).all(|number| progress.is_pending(address(number))));
    }

    /// Updates `tracker` for the node `n0`, which has bound nothing, and returns how many addresses it has evaluated.
    fn count_evaluations(tracker: &mut ProgressTracker, plan: &Plan, progress: &mut Progress) -> usize {
        let calls = Cell::new(0);
        let local_state = &|_| {
            calls.set(calls.get() + 1);
            LocalState::Absent
        };
        let now = Instant::from_boot(Duration::ZERO);
        let duties = &Map::new();
        let inputs =
            ProgressInputs { now, node: "n0", plan: Some(plan), duties, is_renewal_overdue: false, local_state };
        tracker.update(&inputs, progress);
        calls.get()
    }

    #[test]
    fn only_a_changed_address_is_evaluated() {
        const ADDRESSES: usize = 2000;
        const REVISION: u64 = 5;
        let owned_address = address(7);
        let new_address = address(ADDRESSES);
        let entry =
            |phase| Entry { owner: "n0".into(), term: 1, fence: FenceAttributes::BEST, needs_probe: false, phase };
        let entries = (0..ADDRESSES).map(|number| (address(number), entry(Phase::Settled))).collect();
        let mut plan = Plan { revision: REVISION, entries, ..Plan::default() };
        let mut progress = Progress::default();
        let mut tracker = ProgressTracker::default();

        assert_eq!(count_evaluations(&mut tracker, &plan, &mut progress), ADDRESSES);
        assert_eq!(count_evaluations(&mut tracker, &plan, &mut progress), 0);

        assert!(tracker.invalidate(owned_address));
        assert!(!tracker.invalidate(new_address));
        assert_eq!(count_evaluations(&mut tracker, &plan, &mut progress), 1);

        plan.entries.insert(new_address, entry(Phase::Starting { since: REVISION }));
        assert_eq!(count_evaluations(&mut tracker, &plan, &mut progress), 1);
        assert_eq!(progress, Progress { applied: REVISION, pending: [new_address].into(), ..Progress::default() });
    }
}
