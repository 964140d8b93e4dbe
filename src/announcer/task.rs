//! Reconciles VIPs with the desired state: binds before advertising, and withdraws before unbinding.
//!
//! Kernel requests run in a separate task, one at a time, so a slow kernel never delays a lease renewal on its way to
//! the BGP speaker.

mod next_job;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::watch;

use super::backend::{Backend, Told};
use super::binder::Binder;
use super::change_log::{ChangeLog, log_failures};
use super::job::{Failure, FinishedJob, Job, JobError, Operation};
use super::schedule::{Steps, View, orders, steps};
use super::sharing::Sharing;
use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::time::{Instant, lifetime};
use crate::base::vip::{Announcement, Claim, Facts, Lifetimes, Nodes, Tenure, Vip, VipSet, Wish, desired};

/// How often bound addresses are verified, in case a removal notification was lost.
const VERIFY_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum interval between verifications.
const MIN_VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// When a failed binding is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// An expiring address is unbound this much early, so that its connections can still be reset.
const UNBIND_LEAD: Duration = Duration::from_millis(250);
/// The address whose lifetime many VIPs share. It is renewed like a VIP, but never reported as one.
const ANCHOR: Vip = Vip::new(crate::host::net::ANCHOR);

/// The current state of this node's VIPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The bound VIPs.
    pub bound: BTreeSet<Vip>,
    /// The last bind or unbind error of each VIP.
    pub failures: BTreeMap<Vip, Failure>,
    /// The advertisement state.
    pub told: Told,
}

/// What the kernel should have. It stays valid while only lifetimes are renewed.
#[derive(Debug)]
struct Plan {
    /// The VIPs that should be bound.
    wanted: VipSet,
    /// The addresses that have their own lifetime.
    expiring: VipSet,
    steps: Steps,
    /// When a deadline outdates the plan.
    valid_until: Option<Instant>,
}

/// The task that reconciles VIPs with [`Facts`] and publishes their [`State`].
#[derive(Debug)]
pub struct Announcer<B, M, R> {
    binder: Arc<B>,
    facts: watch::Receiver<Facts>,
    /// The facts as last read.
    known: Facts,
    /// The control-plane VIPs in `known`.
    control_plane: BTreeSet<Vip>,
    /// Control-plane VIPs that were configured while this node was serving their lease, each with that term.
    added: BTreeMap<Vip, u64>,
    backend: M,
    /// Addresses removed from this host. `None` requests verification of all VIPs.
    removals: R,
    state: watch::Sender<State>,
    leftover: BTreeSet<Vip>,
    /// VIPs already checked for a binding from a previous run.
    checked: BTreeSet<Vip>,
    /// Service addresses whose claim ended before they were checked. Nothing else identifies a binding that kube-vip left.
    departed: BTreeSet<Vip>,
    /// Bound VIPs that the kernel reported as removed, and that have not been checked since.
    missing: BTreeSet<Vip>,
    /// VIPs that this process has bound since they were claimed. They skip conflict detection.
    ever_bound: BTreeSet<Vip>,
    /// Whether an address conflict prevents the first bind of a VIP.
    detects_conflicts: bool,
    /// VIPs that the successor has taken over during a handover.
    taken_over: BTreeSet<Vip>,
    /// When the kernel expires each address.
    lifetimes: Lifetimes,
    sharing: Sharing,
    job: Option<Job>,
    /// A renewal of the shared lifetime that runs beside `job`, so that one slow job does not cost all addresses.
    anchor_job: Option<Job>,
    /// The earliest time to retry a failed operation.
    retry_at: Instant,
    /// The VIP with an address conflict that was last probed again.
    reprobed: Option<Vip>,
    verified_at: Instant,
    verify_at: Instant,
    /// Whether the second half of a verification is pending.
    must_verify_shared: bool,
}

impl<B: Binder, M: Backend, R: Stream<Item = Option<IpAddr>> + Unpin> Announcer<B, M, R> {
    /// Creates the announcer. `leftover` holds the VIPs that a previous run left bound. With `detects_conflicts`, a VIP that
    /// the cluster has never owned is not bound while another host answers for it.
    pub fn new(
        binder: B,
        (leftover, detects_conflicts): (BTreeSet<Vip>, bool),
        facts: watch::Receiver<Facts>,
        backend: M,
        removals: R,
    ) -> (Self, watch::Receiver<State>) {
        let (state, state_rx) = watch::channel(State { bound: leftover.clone(), ..State::default() });
        let binder = Arc::new(binder);
        let job = None;
        let start = now();
        let retry_at = start;
        let verified_at = start;
        let verify_at = start + VERIFY_INTERVAL;
        let lifetimes = Lifetimes::default();
        let announcer = Self {
            binder,
            facts,
            known: Facts::default(),
            control_plane: BTreeSet::new(),
            added: BTreeMap::new(),
            backend,
            removals,
            state,
            checked: leftover.clone(),
            leftover,
            departed: BTreeSet::new(),
            missing: BTreeSet::new(),
            ever_bound: BTreeSet::new(),
            detects_conflicts,
            taken_over: BTreeSet::new(),
            lifetimes,
            sharing: Sharing::default(),
            job,
            anchor_job: None,
            retry_at,
            reprobed: None,
            verified_at,
            verify_at,
            must_verify_shared: false,
        };
        (announcer, state_rx)
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut plan = self.reconcile();
        let mut deadline = self.advance(&plan);
        loop {
            let mut is_outdated = true;
            tokio::select! {
                changed = self.facts.changed() => match changed {
                    Ok(()) => is_outdated = self.read_facts(),
                    Err(_) => return Ok(()),
                },
                more = self.backend.changed() => if !more { return Ok(()) },
                done = Job::finished(&mut self.job) => is_outdated = self.finish(done),
                done = Job::finished(&mut self.anchor_job) => is_outdated = self.finish(done),
                Some(gone) = self.removals.next() => match gone.is_none_or(|gone| self.should_be_bound(Vip::new(gone))) {
                    true => self.schedule_verification(gone),
                    // Skip reconciliation, because thousands of addresses may be removed at once.
                    false => continue,
                },
                () = timer.until(deadline) => {}
            }
            if is_outdated || plan.valid_until.is_some_and(|end| end <= now()) {
                plan = self.reconcile();
            }
            deadline = self.advance(&plan);
            // A task whose inputs are always ready keeps its worker, and the job that it has just started would wait.
            tokio::task::yield_now().await;
        }
    }

    /// Updates the backends and plans the kernel jobs.
    fn reconcile(&mut self) -> Plan {
        self.read_facts();
        let early = if self.binder.form().expires { UNBIND_LEAD } else { Duration::ZERO };
        let (mut wanted, next) = desired(&self.known, now() + early);
        let next = next.map(|next| next.saturating_sub(early));
        // A VIP that the successor has taken stays unbound unless the handover is cancelled.
        self.taken_over.retain(|vip| wanted.get(vip).is_some_and(is_ending));
        wanted.retain(|vip, _| !self.taken_over.contains(vip));
        if self.binder.form().expires {
            self.sharing.follow(&wanted, &self.control_plane, &self.known.claims);
        }
        let at = now();
        let overdue = self.sharing.overdue(at);
        overdue.iter().for_each(|vip| drop(wanted.remove(vip)));
        let view = self.view();
        let orders = orders(&self.known, &wanted, &view);
        self.backend.apply(&orders);
        // Read after `apply`, so that it includes advertisements that are still in flight.
        let told = self.backend.status().unwrap_or_default();
        let mut went = told.heard.iter().filter(|vip| wanted.get(vip).is_some_and(is_ending)).peekable();
        if went.peek().is_some() {
            self.taken_over.extend(went);
            return self.reconcile();
        }
        let outstanding = told.outstanding.clone();
        self.state.send_if_modified(|state| std::mem::replace(&mut state.told, told) != state.told);
        // kube-proxy answers for VIPs that are advertised without being bound.
        wanted.retain(|_, desired| desired.is_bound());
        let mut steps = steps(&wanted, &orders, &view, &outstanding);
        // The kernel does not wait for a withdrawal either when a lifetime ends.
        steps.unbind.retain(|vip| overdue.binary_search(vip).is_err());
        steps.unbind.splice(..0, overdue);
        steps.bind.extend(self.misplaced(&wanted, &view));
        Plan {
            expiring: self.expiring(&wanted),
            wanted,
            steps,
            valid_until: next.into_iter().chain(self.sharing.next(at)).min(),
        }
    }

    /// Starts the next kernel job unless one is running. Returns the next deadline.
    fn advance(&mut self, plan: &Plan) -> Option<Instant> {
        let at = now();
        if self.job.is_some() || self.anchor_job.is_some() {
            self.start_anchor_job(plan);
        } else {
            self.start_job(plan);
        }
        // What was due at `at` is under way, or nothing is to be done about it.
        let own = [self.verify_at, self.retry_at].into_iter().filter(|own| at < *own && self.job.is_none());
        own.chain(self.lifetimes.next(&plan.expiring, at)).chain(plan.valid_until).min()
    }

    /// Bound VIPs that should move to or from the shared lifetime. That is not worthwhile during a handover.
    fn misplaced(&self, wanted: &VipSet, view: &View) -> Vec<Vip> {
        let is_misplaced = |(vip, desired): &(&Vip, &Wish)| {
            let differs = self.sharing.is_for(vip, desired, &self.control_plane) != self.sharing.contains(vip);
            differs && view.is_ours(vip) && !is_ending(desired)
        };
        wanted.iter().filter(is_misplaced).map(|(vip, _)| *vip).collect()
    }

    /// The addresses to renew: the VIPs with their own lifetime, and the anchor for all others.
    fn expiring(&self, wanted: &VipSet) -> VipSet {
        let separate = wanted.iter().filter(|(vip, _)| self.binder.form().expires && !self.sharing.contains(vip));
        let anchor = self.sharing.deadline().map(|until| (ANCHOR, Wish::Bind { until }));
        separate.map(|(vip, desired)| (*vip, desired.clone())).chain(anchor).collect()
    }

    /// Copies the facts, and returns whether that outdates the plan. A renewal changes only the mandates, so the claims
    /// are not copied again.
    fn read_facts(&mut self) -> bool {
        let facts = self.facts.borrow_and_update();
        let Facts { claims, mandates, is_incomplete, is_leaving } = &*facts;
        let has_other_claims = *claims != self.known.claims;
        let known = &self.known.mandates;
        let is_other = |nodes: &&Nodes| mandates.get(*nodes) != known.get(*nodes);
        let changed: BTreeSet<&Nodes> = mandates.keys().chain(known.keys()).filter(is_other).collect();
        let is_outdated = has_other_claims
            || (*is_incomplete, *is_leaving) != (self.known.is_incomplete, self.known.is_leaving)
            || claims.iter().any(|claim| changed.contains(&claim.nodes));
        if has_other_claims {
            let is_new = |vip: &Vip| !self.ever_bound.contains(vip) && !self.checked.contains(vip);
            let services = self.known.claims.iter().filter(|claim| claim.owner.is_service());
            self.departed.extend(services.map(|claim| claim.vip).filter(is_new));
            for claim in claims {
                self.departed.remove(&claim.vip);
            }
            let control_plane = || claims.iter().filter(|claim| claim.owner.is_control_plane());
            let serving = serving(&self.known, &self.state.borrow().told);
            let new = control_plane().filter(|claim| !self.control_plane.contains(&claim.vip));
            self.added.extend(new.filter_map(|claim| Some((claim.vip, *serving.get(&claim.nodes)?))));
            self.control_plane = control_plane().map(|claim| claim.vip).collect();
            self.added.retain(|vip, _| self.control_plane.contains(vip));
            self.known.claims.clone_from(claims);
        }
        self.known.mandates.clone_from(mandates);
        self.known.is_incomplete = *is_incomplete;
        self.known.is_leaving = *is_leaving;
        drop(facts);
        if has_other_claims {
            self.forget_released();
        }
        is_outdated
    }

    /// Forgets the addresses that are neither claimed nor bound. Another host may take them before their next claim.
    fn forget_released(&mut self) {
        let claimed: BTreeSet<Vip> = self.known.claims.iter().map(|claim| claim.vip).collect();
        let state = self.state.borrow();
        self.ever_bound.retain(|vip| claimed.contains(vip) || state.bound.contains(vip));
    }

    /// Verifies one address, or all, soon. The pause limits the rate if another program keeps removing it.
    fn schedule_verification(&mut self, address: Option<IpAddr>) {
        match address {
            Some(address) => self.missing.extend([Vip::new(address)]),
            None => self.missing.clone_from(&self.state.borrow().bound),
        }
        self.verify_at = self.verify_at.min(self.verified_at + MIN_VERIFY_INTERVAL);
    }

    fn view(&self) -> View {
        let mut bound = self.state.borrow().bound.clone();
        if let Some(Job { operation: Operation::Unbind, vips, .. }) = &self.job {
            // Addresses that are being removed count as unbound.
            for vip in vips {
                bound.remove(vip);
            }
        }
        View { bound, leftover: self.leftover.clone() }
    }

    /// Whether a removed address should still be bound.
    fn should_be_bound(&self, gone: Vip) -> bool {
        match &self.job {
            Some(job) if job.vips.contains(&gone) => job.operation != Operation::Unbind,
            _ => self.state.borrow().bound.contains(&gone),
        }
    }

    /// Handles a finished job. Returns whether the plan is outdated.
    fn finish(&mut self, done: FinishedJob) -> bool {
        if self.is_plain_renewal(&done) {
            return self.facts.has_changed().unwrap_or(true);
        }
        let has_unbound = done.operation == Operation::Unbind;
        self.take(done);
        if has_unbound {
            self.forget_released();
        }
        true
    }

    /// Whether a job only extended lifetimes, so that the state is unchanged.
    fn is_plain_renewal(&self, FinishedJob { operation, vips, outcomes }: &FinishedJob) -> bool {
        let state = self.state.borrow();
        let is_settled =
            |vip: &Vip| state.bound.contains(vip) && !self.leftover.contains(vip) && !state.failures.contains_key(vip);
        *operation == Operation::Renew
            && outcomes.iter().all(|outcome| *outcome == Ok(false))
            && vips.iter().all(|vip| *vip == ANCHOR || is_settled(vip))
    }

    /// Applies the result of a job.
    fn take(&mut self, FinishedJob { operation, vips, outcomes }: FinishedJob) {
        let mut there = self.state.borrow().bound.clone();
        let mut failures = BTreeMap::new();
        let mut changed = ChangeLog::new(operation);
        // Each request of a long job sets the lifetime again, rounded down, so the last one counts.
        if let Operation::Share(until) = operation
            && lifetime(until, now()).is_some()
        {
            self.lifetimes.apply(ANCHOR, until, now());
        }
        for (vip, outcome) in vips.iter().zip(outcomes) {
            if operation != Operation::Check && !self.binder.is_shared(vip.address()) {
                self.sharing.leave(*vip, matches!(operation, Operation::Share(_)) && outcome.is_ok());
            }
            match outcome {
                Ok(_) if *vip == ANCHOR => {}
                // Verification restores the anchor, or reports the failure for each VIP.
                Err(_) if *vip == ANCHOR => self.schedule_verification(None),
                Ok(is_changed) => {
                    changed.record(is_changed, *vip);
                    self.done(operation, *vip, is_changed, &mut there);
                }
                // Retry the check.
                Err(_) if operation == Operation::Check => {
                    self.checked.remove(vip);
                    self.missing.insert(*vip);
                    self.retry_at = now() + RETRY_INTERVAL;
                }
                Err(trouble) => drop(failures.insert(*vip, self.failed(operation, *vip, trouble, &mut there))),
            }
        }
        changed.finish();
        if !failures.is_empty() {
            self.retry_at = now() + RETRY_INTERVAL;
        }
        publish::change(&self.state, |state| {
            state.bound = there;
            let before = state.failures.clone();
            for vip in &vips {
                state.failures.remove(vip);
            }
            state.failures.extend(failures);
            log_failures(operation, &before, &state.failures);
        });
    }

    /// Records a successful operation in `there`, the set of bound VIPs.
    fn done(&mut self, operation: Operation, vip: Vip, is_changed: bool, there: &mut BTreeSet<Vip>) {
        match operation {
            Operation::Bind | Operation::Share(_) | Operation::Renew => {
                self.leftover.remove(&vip);
                self.ever_bound.insert(vip);
                there.insert(vip);
            }
            Operation::Check if is_changed => {
                if there.insert(vip) {
                    self.leftover.insert(vip);
                }
            }
            Operation::Unbind | Operation::Check => {
                self.leftover.remove(&vip);
                self.lifetimes.forget(&vip);
                self.sharing.forget(&vip);
                there.remove(&vip);
            }
        }
    }

    fn failed(&mut self, operation: Operation, vip: Vip, trouble: JobError, there: &mut BTreeSet<Vip>) -> Failure {
        match trouble {
            JobError::Refused(failure) => {
                self.lifetimes.forget(&vip);
                if operation != Operation::Unbind {
                    there.remove(&vip);
                }
                failure
            }
            // The state is unknown. After an attempted unbind, bind again before advertising.
            JobError::Unknown(failure) => {
                if operation == Operation::Unbind {
                    self.leftover.insert(vip);
                }
                self.verify_at = now() + RETRY_INTERVAL;
                failure
            }
        }
    }
}

/// The leases under which this node advertises a VIP in the current term, each with that term.
fn serving(facts: &Facts, told: &Told) -> BTreeMap<Nodes, u64> {
    let term = |claim: &Claim| {
        let term = facts.mandate(&claim.nodes).term().filter(|term| told.out.get(&claim.vip) == Some(term))?;
        Some((claim.nodes.clone(), term))
    };
    facts.claims.iter().filter_map(term).collect()
}

/// Whether a handover is in progress, so that another host with the address is the successor.
const fn is_ending(desired: &Wish) -> bool {
    matches!(desired, Wish::Announce(Announcement { tenure: Tenure::Ending, .. }))
}
