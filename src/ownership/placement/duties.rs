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

    /// What remains of the duty under `entry`, unless the entry renews it. `is_stalled` if the API is down.
    fn remainder(self, now: Instant, entry: Option<&Entry>, node: &str, is_stalled: bool) -> Option<Self> {
        // A duty that is already ending runs until its limit.
        let if_limited = self.limit.map(|_| self);
        let Some(entry) = entry else { return if_limited };
        let is_owner = *entry.owner == *node;
        match &entry.phase {
            Phase::Offered { .. } if is_owner => self.yielding(now, is_stalled),
            Phase::Releasing { .. } if is_owner => None,
            _ if is_owner => if_limited,
            Phase::Moving { from, .. } if **from == *node => self.yielding(now, is_stalled),
            // The successor has confirmed its announcement.
            _ if self.tenure == Tenure::Ending => Some(self.limited(now + OVERLAP)),
            _ => None,
        }
    }

    /// The duty while the successor starts.
    fn yielding(self, now: Instant, is_stalled: bool) -> Option<Self> {
        let duty = self.ending(now + HANDOVER_LIMIT)?;
        // While the API is down, nobody knows whether the successor has started. The entitlement and holdover still
        // limit the duty, and a successor's announcement wins.
        Some(if is_stalled { Self { limit: None, ..duty } } else { duty })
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
        for duty in self.all.values_mut() {
            *duty = duty.limited(limit);
        }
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
        // Assignments are valid only for the epoch that the plan names.
        let current_plan = plan.filter(|plan| epoch.is_some() && plan.epochs.get(node).copied() == epoch);
        let is_stalled = current_plan.is_some() && store.is_failing(now);
        for (&address, &duty) in &before {
            let entry = plan.and_then(|plan| plan.entries.get(&address));
            if let Some(duty) = duty.remainder(now, entry, node, is_stalled)
                && duty.limit.is_none_or(|limit| now < limit)
            {
                self.all.insert(address, duty);
            }
        }

        let Some(plan) = current_plan else { return };
        for (address, Entry { owner, term, prepend, needs_probe, phase }) in &plan.entries {
            if **owner == *node && matches!(phase, Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. }) {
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
        plan: Option<&Plan>,
        applied: u64,
        node: &str,
        local: &dyn Fn(IpAddr) -> LocalState,
    ) -> Progress {
        let mut progress = Progress { applied, ..Progress::default() };
        // A write is spent on an acknowledgement only if the coordinator waits for it, or the revision has gone back.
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
            if is_pending {
                progress.pending.insert(*address);
            }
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

        if is_awaited && let Some(plan) = plan {
            progress.applied = plan.revision;
        }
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
            if is_unserved {
                failure.until = None;
            }
            failure.is_reported && now < *failure.until.get_or_insert(now + FAILURE_MEMORY)
        });

        let failed = || self.failures.iter().filter(|(_, failure)| failure.is_reported);
        progress.failed = failed().take(MAX_FAILURES).map(|(address, _)| *address).collect();
        progress.failure = failed().next().map(|(_, failure)| failure.reason.clone()).unwrap_or_default();

        let failures = self.failures.values().flat_map(|failure| [Some(failure.from), failure.until]);
        self.deadline = failures.chain(self.all.values().map(|duty| duty.limit)).flatten().filter(|at| now < *at).min();
    }
}
