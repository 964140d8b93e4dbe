//! Decides what to bind, advertise, withdraw and unbind: binds before advertising, and withdraws before unbinding.
//! Performs no I/O.
//!
//! The [`Reconciler`] compares the VIPs that claims and grants allow with those that are bound. It has two outputs:
//! *directives*, which tell the backends what to advertise, and *jobs*, each of which is a batch of kernel requests.
//! This file evaluates the VIPs that [`inputs`] has marked, and queues the step that each needs. [`next_job`] turns the
//! queues into jobs, and [`outcome`] applies their results.
//!
//! In ARP mode the kernel expires each address with its lease. Many VIPs may share the lifetime of one *anchor* address;
//! [`shared_lifetime`] explains that, and when a member of it is *overdue*. An elected BGP VIP has a longer lifetime;
//! see [`expiry`].
//!
//! A VIP that the process *answers for* needs nothing from the kernel. It counts as bound once its conflict probe, if it
//! needs one, has found no other host.
//!
//! A BGP address that is no longer wanted may be *retained* before it is unbound; see [`retention`].
//!
//! Each input marks the VIPs that it affects, and [`Reconciler::reconcile`] evaluates only those. A renewal marks none.

mod expiry;
mod inputs;
mod next_job;
mod outcome;
mod pending;
mod retention;
mod round_robin;
mod shared_lifetime;
mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use self::expiry::Expiry;
use self::pending::{Pending, Queue, Step};
use self::retention::Retained;
use self::round_robin::RoundRobin;
use self::shared_lifetime::Sharing;
use self::verification::Verification;
use super::backend::Directives;
use super::desired::DesiredVips;
use super::operation::Operation;
use super::schedule::{AddressState, directive};
use vipcast_base::observed::{AnnouncerState, BackendStatus};
use vipcast_base::time::{Instant, UNBIND_LEAD};
use vipcast_base::vip::{Claim, DesiredVip, Facts, Leftovers, Lifetimes, Tenure, Vip};
use vipcast_host::net;

/// When a failed binding is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The address whose lifetime many VIPs share. It is renewed like a VIP, but never reported as one.
const ANCHOR: Vip = Vip::new(net::ANCHOR);

/// How addresses are bound.
#[derive(Clone, Copy, Debug)]
pub struct BindPolicy {
    /// Whether the kernel removes an address when its ownership expires.
    pub expires: bool,
    /// Otherwise, how long routers keep the route of a process that hangs. An elected control-plane VIP expires after
    /// that. `None` if the node can attract traffic for longer.
    pub(crate) route_hold_time: Option<Duration>,
    /// Whether an address conflict prevents the first bind of a VIP.
    pub(crate) detects_conflicts: bool,
    /// Whether the addresses of Services are ever bound. If not, an unmarked one on this host is the administrator's.
    pub(crate) binds_services: bool,
}

/// The kernel job that has been started and has not finished.
#[derive(Clone, Debug)]
struct RunningJob {
    operation: Operation,
    vips: BTreeSet<Vip>,
}

/// The announcer's state machine. After any input, call [`Self::reconcile`], and then ask for jobs and the deadline.
#[derive(Clone, Debug)]
pub struct Reconciler {
    policy: BindPolicy,
    /// The claims and grants as last set.
    facts: Facts,
    /// The VIPs that `facts` let this node serve.
    desired: DesiredVips,
    /// The VIPs to evaluate again.
    dirty: BTreeSet<Vip>,
    /// VIPs that the successor has taken over during a handover.
    taken_over: BTreeSet<Vip>,
    /// VIPs that are given up early, because they would end the shared lifetime of all the others.
    overdue: BTreeSet<Vip>,
    /// What the backends are to advertise.
    directives: Directives,
    /// What is bound and advertised, for the rest of the process.
    pub state: AnnouncerState,
    /// The VIPs that wait for a kernel job, by the step that they need.
    pending: Pending,
    /// Control-plane VIPs that were configured while this node was serving their lease, each with that term.
    added_in_term: BTreeMap<Vip, u64>,
    /// VIPs that a previous run left, or whose state is unknown. They are bound again before they are advertised.
    leftover: BTreeSet<Vip>,
    /// The VIPs that count as bound, but that the process only answers for.
    answered: BTreeSet<Vip>,
    /// VIPs that the kernel may have although they do not count as bound: their bind is running, or its result is
    /// unknown.
    unconfirmed: BTreeSet<Vip>,
    /// VIPs already checked for a binding from a previous run.
    checked: BTreeSet<Vip>,
    /// Service addresses whose claim ended before they were checked. They still get that check, because nothing else
    /// identifies a binding that kube-vip left.
    unclaimed_unchecked: BTreeSet<Vip>,
    /// Bound VIPs that the kernel reported as removed, and that have not been checked since.
    missing: BTreeSet<Vip>,
    /// VIPs that the kernel has removed, or has never had, and for which no job has succeeded since. A job that fails
    /// does not make them count as bound.
    absent: BTreeSet<Vip>,
    /// VIPs that this process has bound or probed since they were claimed. They skip conflict detection.
    ever_bound: BTreeSet<Vip>,
    /// The wanted and bound VIPs that have a lifetime of their own.
    expiring: BTreeSet<Vip>,
    /// How long the addresses in `state.retained` stay.
    retained: Retained,
    /// When the kernel expires each address.
    lifetimes: Lifetimes,
    /// The VIPs that have a lifetime without ARP.
    expiry: Expiry,
    /// The VIPs that share the lifetime of the anchor.
    sharing: Sharing,
    /// When bound addresses are next verified.
    verification: Verification,
    /// The running job. At most one runs, apart from a renewal of the anchor.
    job: Option<RunningJob>,
    /// The operation of the last job that was started.
    last_operation: Option<Operation>,
    /// Whether a renewal of the anchor runs beside `job`.
    is_renewing_anchor: bool,
    /// For each step that has failed, the earliest time to retry it and the more urgent ones.
    retry_at: BTreeMap<Step, Instant>,
    /// The IPv4 routes take turns in periodic verifications.
    route_turns: RoundRobin,
    /// The VIPs with an address conflict take turns in being probed again.
    conflict_turns: BTreeMap<Step, RoundRobin>,
}

impl Reconciler {
    /// `leftover` holds the VIPs that a previous run left bound.
    pub fn new(now: Instant, policy: BindPolicy, leftover: BTreeSet<Vip>) -> Self {
        Self {
            policy,
            facts: Facts::default(),
            desired: DesiredVips::default(),
            dirty: leftover.clone(),
            taken_over: BTreeSet::new(),
            overdue: BTreeSet::new(),
            directives: Directives::default(),
            state: AnnouncerState { bound: leftover.iter().copied().collect(), ..AnnouncerState::default() },
            pending: Pending::default(),
            added_in_term: BTreeMap::new(),
            checked: leftover.clone(),
            leftover,
            answered: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            unclaimed_unchecked: BTreeSet::new(),
            missing: BTreeSet::new(),
            absent: BTreeSet::new(),
            ever_bound: BTreeSet::new(),
            expiring: BTreeSet::new(),
            retained: Retained::default(),
            lifetimes: Lifetimes::default(),
            expiry: Expiry::new(now),
            sharing: Sharing::default(),
            verification: Verification::new(now),
            job: None,
            last_operation: None,
            is_renewing_anchor: false,
            retry_at: BTreeMap::new(),
            route_turns: RoundRobin::default(),
            conflict_turns: BTreeMap::new(),
        }
    }

    pub const fn state(&self) -> &AnnouncerState {
        &self.state
    }

    /// When the shared lifetime must end. It covers the VIPs of the running job.
    pub(crate) fn shared_deadline(&self) -> Option<Instant> {
        self.sharing.deadline()
    }

    /// Evaluates the VIPs that the inputs and the time have affected, and returns their number.
    ///
    /// `backends` gets the directives if they have changed. It must apply them and only then read the status, which
    /// thus includes the advertisements that are still in flight.
    pub fn reconcile(&mut self, now: Instant, mut backends: impl FnMut(Option<&Directives>) -> BackendStatus) -> usize {
        // A takeover that the backends report changes the directives, which takes another pass.
        let mut evaluated = 0;
        loop {
            let before = self.directives.clone();
            let mut affected = std::mem::take(&mut self.dirty);
            affected.extend(self.retained.due(now));
            self.update_desired(now, &mut affected);
            for &vip in &affected {
                self.presume_bound(vip);
                self.update_answered(vip);
                self.update_directives(vip);
            }

            let new_directives = if self.directives == before { None } else { Some(&self.directives) };
            let status = backends(new_directives);
            affected.extend(status.outstanding.changed_keys(&self.state.backend.outstanding));
            affected.extend(status.contested.changed_keys(&self.state.backend.contested));
            self.state.backend = status;
            for &vip in &affected {
                self.update_retention(now, vip);
                self.update_step(vip);
                self.record_takeover(vip);
            }

            evaluated += affected.len();
            if self.dirty.is_empty() {
                return evaluated;
            }
        }
    }

    /// Treats an unconfirmed VIP as a leftover once it is no longer wanted, so that it is unbound.
    fn presume_bound(&mut self, vip: Vip) {
        if self.to_be_bound(&vip).is_none() && self.unconfirmed.remove(&vip) {
            self.forget_retention(vip);
            self.state.bound.insert(vip);
            self.leftover.insert(vip);
        }
    }

    /// Starts or stops answering for a VIP.
    fn update_answered(&mut self, vip: Vip) {
        if !self.is_to_be_answered(&vip) {
            if self.answered.remove(&vip) {
                self.state.bound.remove(&vip);
            }
            return;
        }
        // An address that an earlier release has bound is removed first.
        if !self.state.bound.contains(&vip) && !self.state.retained.contains(&vip) && !self.needs_probe(&vip) {
            self.answered.insert(vip);
            self.ever_bound.insert(vip);
            self.state.bound.insert(vip);
            self.state.failures.put(vip, None);
        }
    }

    fn update_directives(&mut self, vip: Vip) {
        let directive = directive(&self.facts, vip, self.desired_now(&vip), self.address_state(&vip));
        self.directives.put(vip, directive);

        let claims: Vec<Claim> = self.facts.routed(vip).cloned().collect();
        let routed = if claims.is_empty() { None } else { Some(claims.into()) };
        self.directives.routed.put(vip, routed);
    }

    /// Updates what this node should serve. Adds the VIPs that grants and the shared lifetime affect.
    fn update_desired(&mut self, now: Instant, affected: &mut BTreeSet<Vip>) {
        let changes = self.desired.update(&self.facts, now + self.unbind_lead());
        affected.extend(changes.vips);
        self.directives.deadlines = self.desired.deadlines().clone();

        let was_above_threshold = self.sharing.is_above_threshold();
        for &vip in affected.iter() {
            self.follow_desired(vip);
        }
        self.sharing.renew(changes.renewed, self.desired.deadlines());
        // At the threshold, all eligible addresses move to or from the shared lifetime.
        if self.sharing.is_above_threshold() != was_above_threshold {
            affected.extend(self.sharing.eligible());
        }

        let overdue = self.sharing.overdue(now);
        affected.extend(overdue.symmetric_difference(&self.overdue));
        self.overdue = overdue;
    }

    /// Updates a VIP's takeover state and its part in the shared lifetime.
    fn follow_desired(&mut self, vip: Vip) {
        let mut desired = self.desired.vips().get(&vip);
        // A VIP that the successor has taken stays unbound unless the handover is cancelled.
        if !desired.is_some_and(yields_to_successor) {
            self.taken_over.remove(&vip);
        } else if self.taken_over.contains(&vip) {
            desired = None;
        }

        if self.policy.expires && self.policy.binds_services {
            // Only a Service address may share a lifetime.
            let is_service = !self.facts.control_plane.has(&vip);
            let expiring_service = if is_service { desired } else { None };
            let is_claimed = self.is_claimed(vip);
            self.sharing.set_eligible(vip, expiring_service);
            self.sharing.follow(vip, desired, is_claimed, self.desired.deadlines());
        }
    }

    /// Completes the handover of a VIP that another host has claimed. Outside a handover, the claim is an address
    /// conflict, and the VIP stays.
    fn record_takeover(&mut self, vip: Vip) {
        // In the initial holdover, a claim that is still reported after the unbind must not end the retries.
        let has_yielded = self.is_in_initial_holdover(&vip) && !self.state.bound.contains(&vip);
        let is_contested = self.state.backend.contested.contains(&vip) && !has_yielded;
        if is_contested && self.desired_now(&vip).is_some_and(yields_to_successor) {
            self.taken_over.insert(vip);
            self.dirty.insert(vip);
        }
    }

    /// Updates what the kernel has to do for a VIP, and forgets what no longer matters.
    fn update_step(&mut self, vip: Vip) {
        let should_be_bound = self.to_be_bound(&vip).is_some();
        let is_bound = self.state.bound.contains(&vip) || self.state.retained.contains(&vip);
        let is_shared = self.sharing.contains(&vip);
        // A member of the shared lifetime is renewed through the anchor.
        if self.policy.expires && should_be_bound && is_bound && !is_shared {
            self.expiring.insert(vip);
        } else {
            self.expiring.remove(&vip);
        }

        // No job will follow that could clear the last failure.
        if !should_be_bound && !is_bound && !is_shared && !self.is_to_be_answered(&vip) {
            self.state.failures.put(vip, None);
            self.absent.remove(&vip);
            self.expiry.forget(&vip);
        }
        // Another host may take the address before its next claim.
        if !is_bound && !self.is_claimed(vip) {
            self.ever_bound.remove(&vip);
            self.checked.remove(&vip);
            self.missing.remove(&vip);
        }

        let is_service = !self.facts.control_plane.has(&vip);
        let has_failed = self.state.failures.contains_key(&vip);
        let step = self.required_step(vip);
        let queue = step.map(|step| Queue { step, is_service, has_failed });
        self.pending.put(vip, queue);
    }

    /// What the kernel has to do for a VIP, if anything.
    fn required_step(&self, vip: Vip) -> Option<Step> {
        // An overdue member does not wait for its withdrawal, just as the kernel would not on expiry.
        if self.overdue.contains(&vip) {
            return Some(Step::Evict);
        }

        if self.answered.contains(&vip) {
            return None;
        }
        if self.state.retained.contains(&vip) && self.to_be_bound(&vip).is_none() {
            return self.retained.step(&vip);
        }
        if self.is_to_be_answered(&vip) {
            return Some(if self.state.bound.contains(&vip) { Step::Unbind } else { Step::Probe });
        }

        let address = self.address_state(&vip);
        if let Some(desired) = self.to_be_bound(&vip) {
            let should_share = self.sharing.should_share(&vip);
            // Moving to or from the shared lifetime is not worthwhile during a handover.
            let is_misplaced = should_share != self.sharing.contains(&vip) && !yields_to_successor(desired);
            if address.is_ours() && !is_misplaced {
                return None;
            }
            return Some(if should_share { Step::Share } else { Step::Bind });
        }

        // Withdraw first, unbind last: traffic that still arrives must be served.
        let may_attract_traffic = self.state.backend.outstanding.contains(&vip);
        if address.is_removable(self.directives.vips.get(&vip)) && !may_attract_traffic {
            return Some(Step::Unbind);
        }
        if self.is_presence_unknown(vip) { Some(Step::Check) } else { None }
    }

    /// Whether a previous run may have left an unwanted VIP, or it was left in place and may have expired since.
    fn is_presence_unknown(&self, vip: Vip) -> bool {
        // The marked addresses of an earlier release were found at startup.
        let is_ever_bound = self.policy.binds_services || self.facts.control_plane.has(&vip);
        if !is_ever_bound && !self.leftover.contains(&vip) {
            return false;
        }
        if !self.is_claimed(vip) {
            return self.unclaimed_unchecked.contains(&vip) && !self.ever_bound.contains(&vip);
        }
        // This process does not renew a leftover, or the address of another process on this node.
        let is_foreign = self.facts.claims_of(vip).any(|claim| self.facts.leftovers(claim) == Leftovers::Foreign);
        let may_have_expired = self.missing.contains(&vip) && (self.leftover.contains(&vip) || is_foreign);
        self.is_unchecked(&vip) || may_have_expired
    }

    /// When to reconcile again without an input. `now` is the time of the last reconciliation.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        // What was due at `now` is under way, or nothing is to be done about it. Verifications and retries need a job,
        // so they cannot start before the running one ends.
        let mut timers = Vec::new();
        if self.job.is_none() {
            timers.extend(self.verification.times());
            timers.extend(self.retry_at.values());
            timers.extend(self.expiry.next_refresh());
            timers.retain(|timer| now < *timer);
        }
        timers.extend(self.lifetimes.next(&self.renewable_addresses(), now));
        timers.extend(self.desired.next_end().map(|end| end.saturating_sub(self.unbind_lead())));
        timers.extend(self.sharing.next_overdue(now));
        timers.extend(self.retained.next_end());
        timers.into_iter().min()
    }

    /// How long before the end of its grant an address is given up.
    const fn unbind_lead(&self) -> Duration {
        if self.policy.expires { UNBIND_LEAD } else { Duration::ZERO }
    }

    /// What this node should do with the VIP now. Unlike `desired`, this leaves out the VIPs that it has given up
    /// early.
    fn desired_now(&self, vip: &Vip) -> Option<&DesiredVip> {
        if self.overdue.contains(vip) || self.taken_over.contains(vip) { None } else { self.desired.vips().get(vip) }
    }

    /// Like [`Self::desired_now`], but not for a VIP that is only advertised or answered for.
    fn to_be_bound(&self, vip: &Vip) -> Option<&DesiredVip> {
        self.desired_now(vip).filter(|desired| desired.is_bound() && !desired.is_lan_only())
    }

    fn is_to_be_answered(&self, vip: &Vip) -> bool {
        self.desired_now(vip).is_some_and(DesiredVip::is_lan_only)
    }

    /// Whether the VIP is bound, and by which run.
    fn address_state(&self, vip: &Vip) -> AddressState {
        // An address that is being removed must not be advertised again, so it counts as unbound.
        let is_being_unbound =
            self.job.as_ref().is_some_and(|job| job.operation == Operation::Unbind && job.vips.contains(vip));
        AddressState {
            is_bound: self.state.bound.contains(vip) && !is_being_unbound,
            is_leftover: self.leftover.contains(vip),
        }
    }

    /// Whether the VIP is granted before the first quorum, even if it has been yielded.
    fn is_in_initial_holdover(&self, vip: &Vip) -> bool {
        let desired = self.desired.vips().get(vip);
        matches!(desired, Some(DesiredVip::Announce(announcement)) if announcement.tenure == Tenure::InitialHoldover)
    }

    fn is_claimed(&self, vip: Vip) -> bool {
        self.facts.claims_of(vip).next().is_some()
    }

    /// Whether this process has neither bound the VIP nor looked for a binding from a previous run.
    fn is_unchecked(&self, vip: &Vip) -> bool {
        !self.ever_bound.contains(vip) && !self.checked.contains(vip)
    }
}

/// Whether another host that announces the address takes it over.
fn yields_to_successor(desired: &DesiredVip) -> bool {
    matches!(desired, DesiredVip::Announce(announcement) if announcement.tenure.yields())
}

#[cfg(test)]
mod tests;
