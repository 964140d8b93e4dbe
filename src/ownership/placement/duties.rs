//! Derives from the plan which addresses this node serves, and what it reports back.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use super::plan::{Entry, Phase, Plan};
use super::report::{Epoch, Progress};
use crate::base::time::Instant;
use crate::base::vip::Tenure;
use crate::ownership::liveness::StoreHealth;

/// How long a node that agreed to yield keeps serving if it never learns that its successor has started.
const HANDOVER_LIMIT: Duration = Duration::from_secs(10);
/// How long it keeps serving after its successor has started. Routers may need 500 ms to select the new route, and
/// withdrawal starts 250 ms early.
const OVERLAP: Duration = Duration::from_millis(750);
/// How long a failure is tolerated. Within this time a binding is retried.
const FAILURE_DELAY: Duration = Duration::from_secs(2);
/// How long a failure keeps an address away from this node after another node has announced it.
const FAILURE_MEMORY: Duration = Duration::from_secs(300);
/// Bounds on the size of the member Lease.
const MAX_FAILURES: usize = 1000;
const MAX_CONFLICTS: usize = 64;

/// How this node serves one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Duty {
    pub(crate) term: u64,
    pub(crate) prepend: u8,
    pub(crate) tenure: Tenure,
    /// When the duty ends even if the node keeps renewing its Lease.
    pub(crate) limit: Option<Instant>,
    /// When this node began to serve the address in this term.
    pub(crate) since: Instant,
}

impl Duty {
    fn limited(self, limit: Instant) -> Self {
        Self { limit: Some(self.limit.map_or(limit, |known| known.min(limit))), ..self }
    }

    /// The duty during a handover. An address that still needs a conflict probe is not served at all.
    fn ending(self, limit: Instant) -> Option<Self> {
        (self.tenure != Tenure::First).then(|| Self { tenure: Tenure::Ending, ..self }.limited(limit))
    }
}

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

#[derive(Clone, Debug)]
struct AnnounceFailure {
    /// When the failure starts to count.
    from: Instant,
    is_reported: bool,
    reason: String,
    /// When it is forgotten; `None` while this node still has the duty.
    until: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Duties {
    all: BTreeMap<IpAddr, Duty>,
    failures: BTreeMap<IpAddr, AnnounceFailure>,
    /// The next time at which a duty or a failure changes by itself.
    deadline: Option<Instant>,
}

impl Duties {
    pub(crate) const fn all(&self) -> &BTreeMap<IpAddr, Duty> {
        &self.all
    }

    pub(crate) const fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Ends all duties by `limit`, because their epoch is over.
    pub(crate) fn retire(&mut self, limit: Instant) {
        self.all.values_mut().for_each(|duty| *duty = duty.limited(limit));
    }

    /// Like [`Self::retire`], but yields each address to the first node that announces it.
    pub(crate) fn hand_over(&mut self, limit: Instant) {
        self.all = self.all.iter().filter_map(|(address, duty)| Some((*address, duty.ending(limit)?))).collect();
    }

    /// Drops the addresses that are being handed over. A node that does not serve them has nothing to overlap with.
    pub(crate) fn end_handovers(&mut self) {
        self.all.retain(|_, duty| duty.tenure != Tenure::Ending);
    }

    /// Follows `plan`. Without a plan, only the duties that are already ending remain.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        plan: Option<&Plan>,
        node: &str,
        epoch: Option<Epoch>,
        store: &StoreHealth,
    ) {
        let before = std::mem::take(&mut self.all);
        let is_current = plan.is_some_and(|plan| epoch.is_some() && plan.epochs.get(node).copied() == epoch);
        let entry = |address: &IpAddr| plan?.entries.get(address);
        // While the API is down, nobody knows whether the successor has started. The entitlement and holdover still
        // limit the duty, and a successor's announcement wins.
        let is_stalled = is_current && store.is_failing(now);
        let handed_over = |duty: Duty| {
            let duty = duty.ending(now + HANDOVER_LIMIT)?;
            Some(if is_stalled { Duty { limit: None, ..duty } } else { duty })
        };
        for (&address, &duty) in &before {
            let remaining = match entry(&address).map(|entry| (*entry.owner == *node, &entry.phase)) {
                Some((true, Phase::Offered { .. })) => handed_over(duty),
                Some((false, Phase::Moving { from, .. })) if **from == *node => handed_over(duty),
                Some((true, Phase::Releasing { .. })) => None,
                Some((false, _)) if duty.tenure == Tenure::Ending => Some(duty.limited(now + OVERLAP)),
                Some((false, _)) => None,
                Some((true, _)) | None => Some(duty).filter(|duty| duty.limit.is_some()),
            };
            self.all.extend(remaining.filter(|duty| duty.limit.is_none_or(|at| now < at)).map(|duty| (address, duty)));
        }
        let own = plan.filter(|_| is_current).into_iter().flat_map(|plan| &plan.entries);
        for (address, Entry { term, prepend, needs_probe, phase, .. }) in own.filter(|(_, one)| *one.owner == *node) {
            if matches!(phase, Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. }) {
                let tenure = if *needs_probe { Tenure::First } else { Tenure::Settled };
                let continued = before.get(address).filter(|duty| duty.term == *term);
                let since = continued.map_or(now, |duty| duty.since);
                self.all.insert(*address, Duty { term: *term, prepend: *prepend, tenure, limit: None, since });
            }
        }
    }

    /// Reports how far this node has carried out `plan`. `applied` is the previously acknowledged revision.
    pub(crate) fn progress(
        &mut self,
        now: Instant,
        (plan, applied): (Option<&Plan>, u64),
        node: &str,
        local: &dyn Fn(IpAddr) -> LocalState,
    ) -> Progress {
        let mut progress = Progress { applied, ..Progress::default() };
        let mut is_awaited = plan.is_some_and(|plan| applied < plan.barrier || applied > plan.revision);
        let own = plan.into_iter().flat_map(|plan| &plan.entries).filter(|(_, entry)| *entry.owner == *node);
        for (address, entry) in own {
            let state = local(*address);
            is_awaited |= entry.phase.since().is_some_and(|since| applied < since);
            let is_pending = match entry.phase {
                Phase::Starting { .. } | Phase::Moving { .. } => state != LocalState::Announced(entry.term),
                Phase::Releasing { .. } => matches!(state, LocalState::Partial | LocalState::Announced(_)),
                Phase::Settled | Phase::Offered { .. } => false,
            };
            progress.pending.extend(is_pending.then_some(*address));
            match state {
                LocalState::Failed(reason) => {
                    let from = self.failures.get(address).map_or(now + FAILURE_DELAY, |known| known.from);
                    self.failures
                        .insert(*address, AnnounceFailure { from, is_reported: from <= now, reason, until: None });
                }
                LocalState::Conflict(text) if progress.conflicts.len() < MAX_CONFLICTS => {
                    progress.conflicts.insert(*address, text);
                }
                LocalState::Announced(_) => drop(self.failures.remove(address)),
                // A failure counts only if it lasts.
                LocalState::Absent | LocalState::Partial | LocalState::Conflict(_) => {
                    if self.failures.get(address).is_some_and(|failure| !failure.is_reported) {
                        self.failures.remove(address);
                    }
                }
            }
        }
        progress.applied = plan.filter(|_| is_awaited).map_or(applied, |plan| plan.revision);
        self.report_failures(now, plan, &mut progress);
        progress
    }

    fn report_failures(&mut self, now: Instant, plan: Option<&Plan>, progress: &mut Progress) {
        self.failures.retain(|address, failure| {
            if self.all.contains_key(address) {
                return true;
            }
            // Trying again is pointless while no other node has succeeded either.
            let is_unserved =
                plan.and_then(|plan| plan.entries.get(address)).is_some_and(|one| one.phase != Phase::Settled);
            failure.until = failure.until.filter(|_| !is_unserved);
            failure.is_reported && now < *failure.until.get_or_insert(now + FAILURE_MEMORY)
        });
        let failed = || self.failures.iter().filter(|(_, failure)| failure.is_reported);
        progress.failed = failed().take(MAX_FAILURES).map(|(address, _)| *address).collect();
        progress.failure = failed().next().map(|(_, failure)| failure.reason.clone()).unwrap_or_default();
        let failures = self.failures.values().flat_map(|failure| [Some(failure.from), failure.until]);
        self.deadline = failures.chain(self.all.values().map(|duty| duty.limit)).flatten().filter(|at| now < *at).min();
    }
}
