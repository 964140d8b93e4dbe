//! Reconciles VIPs with the desired state: binds before advertising, and withdraws before unbinding.
//!
//! Kernel requests run in a separate task, one at a time, so a slow kernel never delays a lease renewal on its way to
//! the BGP speaker.

mod facts;
mod next_job;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::watch;

use super::backend::Backend;
use super::binder::Binder;
use crate::base::observed::{AnnouncerState, BackendStatus};

use super::job::{Job, Operation};
use super::schedule::{BoundAddresses, Steps, plan_directives, steps};
use super::sharing::Sharing;
use crate::base::clock::{Timer, now};
use crate::base::time::Instant;
use crate::base::vip::{Announcement, DesiredVip, Facts, Lifetimes, Tenure, Vip, VipSet, desired};

/// How often bound addresses are verified, in case a removal notification was lost.
const VERIFY_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum interval between verifications.
const MIN_VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// When a failed binding is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// An expiring address is unbound this much early, so that its connections can still be reset.
pub(crate) const UNBIND_LEAD: Duration = Duration::from_millis(250);
/// The address whose lifetime many VIPs share. It is renewed like a VIP, but never reported as one.
const ANCHOR: Vip = Vip::new(crate::host::net::ANCHOR);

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

/// The task that reconciles VIPs with [`Facts`] and publishes their [`AnnouncerState`].
#[derive(Debug)]
pub(crate) struct Announcer<B, M, R> {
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
    state: watch::Sender<AnnouncerState>,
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
    pub(crate) fn new(
        binder: B,
        leftover: BTreeSet<Vip>,
        detects_conflicts: bool,
        facts: watch::Receiver<Facts>,
        backend: M,
        removals: R,
    ) -> (Self, watch::Receiver<AnnouncerState>) {
        let (state, state_rx) = watch::channel(AnnouncerState { bound: leftover.clone(), ..AnnouncerState::default() });
        let start = now();
        let announcer = Self {
            binder: Arc::new(binder),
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
            lifetimes: Lifetimes::default(),
            sharing: Sharing::default(),
            job: None,
            anchor_job: None,
            retry_at: start,
            reprobed: None,
            verified_at: start,
            verify_at: start + VERIFY_INTERVAL,
            must_verify_shared: false,
        };
        (announcer, state_rx)
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub(crate) async fn run(mut self) -> std::io::Result<()> {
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
                is_running = self.backend.changed() => if !is_running { return Ok(()) },
                job = Job::finished(&mut self.job) => is_outdated = self.finish(job),
                job = Job::finished(&mut self.anchor_job) => is_outdated = self.finish(job),
                Some(removed) = self.removals.next() => {
                    // Thousands of addresses may be removed at once, so expected removals skip reconciliation.
                    if removed.is_some_and(|address| !self.should_be_bound(Vip::new(address))) {
                        continue;
                    }
                    self.schedule_verification(removed);
                }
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
        let (mut wanted, next_expiry) = self.wanted();

        // An overdue member would end the shared lifetime of all the others, so it is given up early.
        if self.binder.form().expires {
            self.sharing.follow(&wanted, &self.control_plane, &self.known.claims);
        }
        let at = now();
        let overdue = self.sharing.overdue(at);
        for vip in &overdue {
            wanted.remove(vip);
        }

        let bound = self.bound_addresses();
        let directives = plan_directives(&self.known, &wanted, &bound);
        self.backend.apply(&directives);
        // Read after `apply`, so that it includes advertisements that are still in flight.
        let status = self.backend.status().unwrap_or_default();
        if self.record_takeovers(&status, &wanted) {
            return self.reconcile();
        }
        let outstanding = status.outstanding.clone();
        self.publish_backend_status(status);

        // kube-proxy answers for VIPs that are advertised without being bound.
        wanted.retain(|_, desired| desired.is_bound());
        let mut steps = steps(&wanted, &directives, &bound, &outstanding);
        // Overdue members go first and do not wait for their withdrawal, just as the kernel would not on expiry.
        steps.unbind.retain(|vip| overdue.binary_search(vip).is_err());
        steps.unbind.splice(..0, overdue);
        steps.bind.extend(self.misplaced(&wanted, &bound));

        let expiring = self.expiring(&wanted);
        let valid_until = next_expiry.into_iter().chain(self.sharing.next(at)).min();
        Plan { wanted, expiring, steps, valid_until }
    }

    /// The VIPs that this node should serve now, and when the first of them expires.
    fn wanted(&mut self) -> (VipSet, Option<Instant>) {
        let lead = if self.binder.form().expires { UNBIND_LEAD } else { Duration::ZERO };
        let (mut wanted, next_expiry) = desired(&self.known, now() + lead);

        // A VIP that the successor has taken stays unbound unless the handover is cancelled.
        self.taken_over.retain(|vip| wanted.get(vip).is_some_and(is_ending));
        wanted.retain(|vip, _| !self.taken_over.contains(vip));

        (wanted, next_expiry.map(|expiry| expiry.saturating_sub(lead)))
    }

    /// Records the VIPs whose handover is complete, and returns whether there are any. Outside a handover, another
    /// host's claim is an address conflict, and the VIP stays.
    fn record_takeovers(&mut self, status: &BackendStatus, wanted: &VipSet) -> bool {
        let mut has_takeover = false;
        for vip in &status.contested {
            if wanted.get(vip).is_some_and(is_ending) {
                self.taken_over.insert(*vip);
                has_takeover = true;
            }
        }
        has_takeover
    }

    fn publish_backend_status(&self, status: BackendStatus) {
        self.state.send_if_modified(|state| {
            let is_modified = state.backend != status;
            state.backend = status;
            is_modified
        });
    }

    /// Starts the next kernel job unless one is running. Returns the next deadline.
    fn advance(&mut self, plan: &Plan) -> Option<Instant> {
        let at = now();
        if self.job.is_some() || self.anchor_job.is_some() {
            self.start_anchor_job(plan);
        } else {
            self.start_job(plan);
        }

        // What was due at `at` is under way, or nothing is to be done about it. Verifications and retries need a job,
        // so they cannot start before the running one ends.
        let timers = if self.job.is_none() { &[self.verify_at, self.retry_at][..] } else { &[] };
        let pending = timers.iter().copied().filter(|timer| at < *timer);
        let renewal = self.lifetimes.next(&plan.expiring, at);
        pending.chain(renewal).chain(plan.valid_until).min()
    }

    /// Bound VIPs that should move to or from the shared lifetime. That is not worthwhile during a handover.
    fn misplaced(&self, wanted: &VipSet, bound: &BoundAddresses) -> Vec<Vip> {
        let mut misplaced = Vec::new();
        for (vip, desired) in wanted {
            let should_share = self.sharing.is_for(vip, desired, &self.control_plane);
            if should_share != self.sharing.contains(vip) && bound.is_ours(vip) && !is_ending(desired) {
                misplaced.push(*vip);
            }
        }
        misplaced
    }

    /// The addresses to renew: the VIPs with their own lifetime, and the anchor for all others.
    fn expiring(&self, wanted: &VipSet) -> VipSet {
        let mut expiring = VipSet::new();
        if self.binder.form().expires {
            let separate = wanted.iter().filter(|(vip, _)| !self.sharing.contains(vip));
            expiring.extend(separate.map(|(vip, desired)| (*vip, desired.clone())));
        }
        if let Some(until) = self.sharing.deadline() {
            expiring.insert(ANCHOR, DesiredVip::Bind { until });
        }
        expiring
    }

    fn bound_addresses(&self) -> BoundAddresses {
        let mut bound = self.state.borrow().bound.clone();
        if let Some(Job { operation: Operation::Unbind, vips, .. }) = &self.job {
            // An address that is being removed must not be advertised again, so it counts as unbound.
            for vip in vips {
                bound.remove(vip);
            }
        }
        BoundAddresses { bound, leftover: self.leftover.clone() }
    }

    /// Whether a removed address should still be bound.
    fn should_be_bound(&self, removed: Vip) -> bool {
        match &self.job {
            Some(job) if job.vips.contains(&removed) => job.operation != Operation::Unbind,
            _ => self.is_bound(&removed),
        }
    }
}

impl<B, M, R> Announcer<B, M, R> {
    fn is_bound(&self, vip: &Vip) -> bool {
        self.state.borrow().bound.contains(vip)
    }

    fn has_failed(&self, vip: &Vip) -> bool {
        self.state.borrow().failures.contains_key(vip)
    }

    /// Verifies one address, or all, soon. The pause limits the rate if another program keeps removing it.
    fn schedule_verification(&mut self, address: Option<IpAddr>) {
        match address {
            Some(address) => {
                self.missing.insert(Vip::new(address));
            }
            None => self.missing.clone_from(&self.state.borrow().bound),
        }
        self.verify_at = self.verify_at.min(self.verified_at + MIN_VERIFY_INTERVAL);
    }
}

/// Whether a handover is in progress, so that another host with the address is the successor.
pub(crate) const fn is_ending(desired: &DesiredVip) -> bool {
    matches!(desired, DesiredVip::Announce(Announcement { tenure: Tenure::Ending, .. }))
}
