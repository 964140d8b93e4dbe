//! The invariants, and the history that checking them needs.
//!
//! The checks read the simulated API, kernels and routers, so they do not depend on what an elector believes. `safety`
//! checks who advertises, `forwarding` where traffic goes, and `lease_writes` who may write the Lease.

use std::fmt;
use std::time::Duration;

use vipcast::time::Instant;

use crate::clock::Ms;
use crate::event::Event;
use crate::scenario::{Fabric, FaultProfile, KUBE_VIP, Scenario, node_name};
use crate::speaker::WATCHDOG_GRACE;
use crate::world::World;

/// The tolerance for rounding to simulated milliseconds.
const ROUNDING: Duration = Duration::from_millis(5);
/// How long after its deadline a route may still be advertised.
pub(crate) const WITHDRAWAL_TOLERANCE: Duration = WATCHDOG_GRACE.saturating_add(ROUNDING);
/// The longest lag of a watch.
pub(crate) const MAX_WATCH_LAG: Ms = 1500;
/// The time that convergence may take beyond the timers, mainly for reconnecting.
const CONVERGENCE_SLACK: Ms = 5000;

/// A property that must hold after every event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// No route is advertised without an entitlement.
    AdvertisedOnlyIfEntitled,
    /// Every entitlement ends by its `until`.
    WithdrawnByDeadline,
    /// At most one node advertises, apart from standbys.
    SingleAdvertiser,
    /// In ARP mode at most one kernel has the address, apart from one that has handed it over.
    SingleBinding,
    /// Terms only increase.
    TermsIncrease,
    /// The lease passes to another process only when it is free, or by a current offer.
    LegitimateTakeover,
    /// A router that has the newest leader's route uses it.
    NewestRouteWins,
    /// During planned moves every router forwards to a node that has the address, and the old leader withdraws in time.
    Lossless,
    /// The lease moves no more often than the dwell time allows, and only once if a single node flaps.
    MovesAreDamped,
    /// After the last fault, a node holds the lease and every router forwards to it.
    Converges,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// When, in simulated milliseconds.
    pub at: i64,
    /// The invariant.
    pub invariant: Invariant,
    /// What was observed.
    pub description: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} ms ({:?}): {}", self.at, self.invariant, self.description)
    }
}

/// A term and the process that holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term {
    pub number: u64,
    pub node: usize,
    pub incarnation: u32,
}

/// One vipcast process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId {
    pub node: usize,
    pub incarnation: u32,
}

/// The holder that the stored Lease names.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holder {
    pub node: usize,
    /// Zero for kube-vip, which has no terms.
    pub term: u64,
}

/// What the checks remember of the run so far, and the first violation that they have found.
pub(crate) struct Checker {
    /// When the cluster must have converged.
    pub convergence_deadline: Ms,
    /// When the last *object fault* happened: the deletion of the Lease, or its restore from a snapshot.
    pub object_fault_at: Option<Ms>,
    /// Whether a majority of the members has restarted and lost the record. Later terms then rely on the wall clocks.
    pub is_record_lost: bool,
    /// The highest term so far.
    pub highest_term: Term,
    /// The last term in which a leader reported that its AS-path margin is exhausted.
    pub exhausted_term: Option<u64>,
    /// The number of terms so far.
    pub terms: usize,
    /// When the record's spec last changed.
    pub spec_changed_at: Ms,
    /// `None` if the Lease is vacant or missing.
    pub holder: Option<Holder>,
    /// The processes that have handed the lease over. They may advertise until their deadline.
    pub former_holders: Vec<ProcessId>,
    /// Whether all routers have forwarded to the VIP at some time.
    pub was_served: bool,
    /// When the leader acknowledged that its routes are advertised.
    pub acknowledged_at: Option<Ms>,
    /// How often the lease has moved to another node.
    pub moves: usize,
    /// The times of the last three moves, oldest first. They are meaningful only once there have been three.
    pub last_moves: [Ms; 3],
    violation: Option<Violation>,
}

impl Checker {
    pub(crate) fn new(scenario: &Scenario, faults_end: Ms) -> Self {
        // A router drops a silent session within two hold times, and the node notices that within a third.
        let routing_time = scenario.hold_time * 3;
        // Then the lease may have to expire, and the claim may take a few retries.
        let election_time = scenario.lease_duration() + scenario.retry_period() * 4;
        // Restarted members abstain for one lease duration.
        let abstention = if scenario.uses_members { scenario.lease_duration() } else { 0 };
        Self {
            convergence_deadline: faults_end + routing_time + election_time + abstention + CONVERGENCE_SLACK,
            object_fault_at: None,
            is_record_lost: false,
            highest_term: Term::default(),
            exhausted_term: None,
            terms: 0,
            spec_changed_at: 0,
            holder: None,
            former_holders: Vec::new(),
            was_served: false,
            acknowledged_at: None,
            moves: 0,
            last_moves: [0; 3],
            violation: None,
        }
    }

    /// Whether the record, which holds the last term, has never been lost.
    pub(crate) fn has_kept_record(&self) -> bool {
        self.object_fault_at.is_none() && !self.is_record_lost
    }
}

impl World {
    /// Records a violation, which ends the run after this event. The first one is kept.
    pub(crate) fn report_violation(&mut self, invariant: Invariant, description: String) {
        let at = self.now;
        self.checker.violation.get_or_insert(Violation { at, invariant, description });
    }

    /// Checks the invariants just after `deadline` has passed on this node's clock. There may be no other event then.
    pub(crate) fn schedule_check_after(&mut self, node: usize, deadline: Instant) {
        let passed_at = self.nodes[node].clock.simulated_time_of(deadline, self.now);
        self.schedule_at(passed_at + 1, Event::CheckInvariants);
    }

    /// Checks all invariants that apply to the scenario.
    pub(crate) fn check_invariants(&mut self) -> Result<(), Violation> {
        // In ARP mode, the kernel that has the address answers for it. With BGP, the routes decide.
        if self.scenario.fabric == Fabric::Lan {
            self.check_single_binding();
        } else {
            self.check_deadlines();
            self.check_single_advertiser();
            self.check_best_paths();
        }
        // Only these profiles are free of crashes and dead links, so that no move has to lose traffic.
        if matches!(self.scenario.faults, FaultProfile::Planned | FaultProfile::Flapping) {
            self.check_no_blackhole();
            self.check_overlap_ends();
        }
        if self.now >= self.checker.convergence_deadline {
            self.check_convergence();
        }

        match self.checker.violation.take() {
            Some(violation) => Err(violation),
            None => Ok(()),
        }
    }

    /// Whether the leader may not know yet that the Lease was deleted or restored, and may still be entitled.
    pub(crate) fn is_after_object_fault(&self) -> bool {
        let scenario = &self.scenario;
        // It needs the watch event or a renewal to notice, and its last entitlement may run for a renew deadline.
        let bound = scenario.renew_deadline() + scenario.retry_period() * 2 + MAX_WATCH_LAG;
        self.checker.object_fault_at.is_some_and(|fault| self.now <= fault + bound)
    }

    /// Updates the checker's holder from the stored Lease.
    pub(crate) fn update_holder(&mut self) {
        self.checker.holder = self.stored_holder();
    }

    fn stored_holder(&self) -> Option<Holder> {
        let object = self.api.object.as_ref()?;
        let holder = object.spec.holder()?;
        let node = (0..=KUBE_VIP).find(|&node| node_name(node) == holder)?;
        let term = if node == KUBE_VIP { 0 } else { object.term().unwrap_or(0) };
        Some(Holder { node, term })
    }
}
