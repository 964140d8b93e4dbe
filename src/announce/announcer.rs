//! Reconciles VIPs with the desired state: binds before advertising, and withdraws before unbinding.
//!
//! Kernel requests run in a separate task, one at a time, so a slow kernel never delays a lease renewal on its way to
//! the BGP speaker.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use tokio::sync::watch;

use super::binder::Binder;
use super::change_log::{ChangeLog, log_failures};
use super::job::{Done, Failure, Job, JobError, Operation};
use super::medium::{Medium, Told};
use super::schedule::{Steps, View, orders, steps};
use crate::clock::{Timer, now};
use crate::net::Binding;
use crate::publish;
use crate::time::{Instant, lifetime};
use crate::vip::{
    Announcement, Claim, Facts, Interface, Leftovers, Lifetimes, Nodes, Tenure, Vip, VipSet, Wish, desired,
};

/// How often bound addresses are verified, in case a removal notification was lost.
const VERIFY_INTERVAL: Duration = Duration::from_secs(15);
/// The minimum interval between verifications.
const MIN_VERIFY_INTERVAL: Duration = Duration::from_millis(100);
/// When a failed binding is tried again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// An expiring address is unbound this much early, so that its connections can still be reset.
const UNBIND_LEAD: Duration = Duration::from_millis(250);
/// The maximum number of addresses per job. The desired state is re-evaluated between jobs.
const BATCH_SIZE: usize = 1000;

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
    medium: M,
    /// Addresses removed from this host. `None` requests verification of all VIPs.
    removals: R,
    state: watch::Sender<State>,
    leftover: BTreeSet<Vip>,
    /// VIPs already checked for a binding from a previous run.
    checked: BTreeSet<Vip>,
    /// Bound VIPs that the kernel reported as removed, and that have not been checked since.
    missing: BTreeSet<Vip>,
    /// VIPs that this process has bound before. They skip conflict detection.
    ever_bound: BTreeSet<Vip>,
    /// Whether an address conflict prevents the first bind of a VIP.
    gives_way: bool,
    /// VIPs that the successor has taken over during a handover.
    gone: BTreeSet<Vip>,
    /// When the kernel expires each address.
    lifetimes: Lifetimes,
    job: Option<Job>,
    /// The earliest time to retry a failed operation.
    retry_at: Instant,
    /// The VIP with an address conflict that was last probed again.
    reprobed: Option<Vip>,
    verified_at: Instant,
    verify_at: Instant,
}

impl<B: Binder, M: Medium, R: Stream<Item = Option<IpAddr>> + Unpin> Announcer<B, M, R> {
    /// Creates the announcer. `leftover` holds the VIPs that a previous run left bound. With `gives_way`, a VIP that
    /// the cluster has never owned is not bound while another host answers for it.
    pub fn new(
        binder: B,
        (leftover, gives_way): (BTreeSet<Vip>, bool),
        facts: watch::Receiver<Facts>,
        medium: M,
        removals: R,
    ) -> (Self, watch::Receiver<State>) {
        let (state, state_rx) = watch::channel(State { bound: leftover.clone(), ..State::default() });
        let (binder, job, start) = (Arc::new(binder), None, now());
        let (retry_at, verified_at, verify_at) = (start, start, start + VERIFY_INTERVAL);
        let lifetimes = Lifetimes::default();
        let announcer = Self {
            binder,
            facts,
            known: Facts::default(),
            control_plane: BTreeSet::new(),
            added: BTreeMap::new(),
            medium,
            removals,
            state,
            checked: leftover.clone(),
            leftover,
            missing: BTreeSet::new(),
            ever_bound: BTreeSet::new(),
            gives_way,
            gone: BTreeSet::new(),
            lifetimes,
            job,
            retry_at,
            reprobed: None,
            verified_at,
            verify_at,
        };
        (announcer, state_rx)
    }

    /// Runs until the facts' sender is gone.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn run(mut self) -> std::io::Result<()> {
        let mut timer = Timer::new()?;
        let mut deadline = self.reconcile();
        loop {
            tokio::select! {
                changed = self.facts.changed() => if changed.is_err() { return Ok(()) },
                more = self.medium.changed() => if !more { return Ok(()) },
                done = Job::done(&mut self.job) => self.take(done),
                Some(gone) = self.removals.next() => match gone.is_none_or(|gone| self.should_be_bound(Vip::new(gone))) {
                    true => self.schedule_verification(gone),
                    // Skip reconciliation, because thousands of addresses may be removed at once.
                    false => continue,
                },
                () = timer.until(deadline) => {}
            }
            deadline = self.reconcile();
        }
    }

    /// Updates the backends and starts the next kernel job. Returns the next deadline.
    fn reconcile(&mut self) -> Option<Instant> {
        self.read_facts();
        let early = if self.binder.form().expires { UNBIND_LEAD } else { Duration::ZERO };
        let (mut wanted, next) = desired(&self.known, now() + early);
        let next = next.map(|next| next.saturating_sub(early));
        // A VIP that the successor has taken stays unbound unless the handover is cancelled.
        self.gone.retain(|vip| wanted.get(vip).is_some_and(is_ending));
        wanted.retain(|vip, _| !self.gone.contains(vip));
        let view = self.view();
        let orders = orders(&self.known, &wanted, &view);
        self.medium.tell(&orders);
        // Read after `tell`, so that it includes advertisements that are still in flight.
        let told = self.medium.told().unwrap_or_default();
        let mut went = told.heard.iter().filter(|vip| wanted.get(vip).is_some_and(is_ending)).peekable();
        if went.peek().is_some() {
            self.gone.extend(went);
            return self.reconcile();
        }
        let outstanding = told.outstanding.clone();
        publish::change(&self.state, |state| state.told = told);
        // kube-proxy answers for VIPs that are advertised without being bound.
        wanted.retain(|_, wish| wish.is_bound());
        if self.job.is_some() {
            return next;
        }
        let at = now();
        self.start_job(&wanted, steps(&wanted, &orders, &view, &outstanding));
        // What was due at `at` is under way, or nothing is to be done about it.
        let retry = Some(self.retry_at).filter(|retry| at < *retry);
        let last = self.lifetimes.next(&wanted, at);
        let own = [Some(self.verify_at), retry, last].into_iter().flatten().filter(|_| self.job.is_none());
        own.chain(next).min()
    }

    /// Copies the facts. A renewal changes only the mandates, so the claims are not copied again.
    fn read_facts(&mut self) {
        let facts = self.facts.borrow_and_update();
        let Facts { claims, mandates, is_incomplete, is_leaving } = &*facts;
        if *claims != self.known.claims {
            let control_plane = || claims.iter().filter(|claim| claim.owner.is_control_plane());
            let serving = serving(&self.known, &self.state.borrow().told);
            let new = control_plane().filter(|claim| !self.control_plane.contains(&claim.vip));
            self.added.extend(new.filter_map(|claim| Some((claim.vip, *serving.get(&claim.nodes)?))));
            self.control_plane = control_plane().map(|claim| claim.vip).collect();
            self.added.retain(|vip, _| self.control_plane.contains(vip));
            self.known.claims.clone_from(claims);
        }
        self.known.mandates.clone_from(mandates);
        (self.known.is_incomplete, self.known.is_leaving) = (*is_incomplete, *is_leaving);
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
        if let Some(Job { work: Operation::Unbind, vips, .. }) = &self.job {
            // Addresses that are being removed count as unbound.
            for vip in vips {
                bound.remove(vip);
            }
        }
        View { bound, leftover: self.leftover.clone() }
    }

    /// Starts the most urgent job: unbind, then renew, bind and verify.
    fn start_job(&mut self, wanted: &VipSet, todo: Steps) {
        let Steps { mut bind, mut unbind } = todo;
        publish::change(&self.state, |State { failures, bound, .. }| {
            failures.retain(|vip, _| wanted.contains_key(vip) || bound.contains(vip));
            if now() < self.retry_at {
                bind.retain(|vip| !failures.contains_key(vip));
                unbind.retain(|vip| !failures.contains_key(vip));
            }
        });
        let renewed = self.lifetimes.due(wanted, now());
        bind.retain(|vip| wanted.get(vip).is_some_and(|wish| self.has_lifetime_left(wish)));
        let (work, vips) = match (unbind.is_empty(), bind.is_empty()) {
            (false, _) => (Operation::Unbind, first(unbind)),
            _ if !renewed.is_empty() => (Operation::Renew, renewed),
            (true, false) => (Operation::Bind, self.batch(bind, wanted)),
            (true, true) if now() >= self.verify_at => {
                self.verified_at = now();
                self.verify_at = self.verified_at + VERIFY_INTERVAL;
                let bound = &self.state.borrow().bound;
                let due = wanted.iter().filter(|(vip, wish)| bound.contains(vip) && self.has_lifetime_left(wish));
                (Operation::Bind, due.map(|(vip, _)| *vip).collect())
            }
            (true, true) if now() < self.retry_at => return,
            (true, true) => (Operation::Check, self.unchecked(wanted)),
        };
        let (work, vips) = if vips.is_empty() && work == Operation::Bind {
            (Operation::Check, self.unchecked(wanted))
        } else {
            (work, vips)
        };
        if vips.is_empty() {
            return;
        }
        for vip in &vips {
            self.missing.remove(vip);
        }
        self.job = Some(match work {
            Operation::Bind | Operation::Renew => {
                let binding = |vip: &Vip| Some(self.binding(*vip, wanted.get(vip)?));
                let bindings = vips.iter().filter_map(binding).collect();
                Job::bind(&self.binder, work, vips, bindings)
            }
            Operation::Unbind => Job::unbind(&self.binder, vips),
            Operation::Check => {
                self.checked.extend(&vips);
                Job::check(&self.binder, vips)
            }
        });
    }

    /// Selects the VIPs of the next bind job, the control plane's first. To limit the packet rate, only some may need a
    /// probe, and VIPs with a known address conflict take turns.
    fn batch(&mut self, mut vips: Vec<Vip>, wanted: &VipSet) -> Vec<Vip> {
        let state = self.state.borrow();
        let is_taken = |vip: &Vip| state.failures.get(vip).is_some_and(|failure| failure.is_everywhere);
        let next = vips.iter().copied().filter(is_taken).min_by_key(|vip| (Some(*vip) <= self.reprobed, *vip));
        vips.retain(|vip| !is_taken(vip) || Some(*vip) == next);
        drop(state);
        self.reprobed = next.or(self.reprobed);
        vips.sort_by_key(|vip| !self.control_plane.contains(vip));
        let mut probes = 0..self.binder.max_probes();
        let needs_probe = |vip: &Vip| wanted.get(vip).is_some_and(|wish| self.needs_probe(*vip, wish));
        vips.into_iter().filter(|vip| !needs_probe(vip) || probes.next().is_some()).take(BATCH_SIZE).collect()
    }

    /// Unwanted VIPs whose presence is unknown: a previous run may have left them, or they were left in place for another
    /// process and may have expired since.
    fn unchecked(&self, wanted: &VipSet) -> Vec<Vip> {
        let facts = &self.known;
        let is_unknown = |claim: &&Claim| {
            let vip = &claim.vip;
            let is_unmanaged = || self.leftover.contains(vip) || facts.leftovers(claim) == Leftovers::Foreign;
            let is_new = !self.ever_bound.contains(vip) && !self.checked.contains(vip);
            !wanted.contains_key(vip) && (is_new || (self.missing.contains(vip) && is_unmanaged()))
        };
        facts.claims.iter().filter(is_unknown).map(|claim| claim.vip).collect()
    }

    /// Whether the address would have a lifetime of at least one second.
    fn has_lifetime_left(&self, wish: &Wish) -> bool {
        !self.binder.form().expires || lifetime(wish.until(), now()).is_some()
    }

    /// Whether the LAN is probed for another user of the address before it is bound.
    fn needs_probe(&self, vip: Vip, wish: &Wish) -> bool {
        let is_taken = || self.state.borrow().failures.get(&vip).is_some_and(|failure| failure.is_everywhere);
        let is_new = || match wish {
            // A VIP added mid-term cannot belong to a previous leader. A detected conflict is checked again.
            Wish::Announce(Announcement { tenure, term, .. }) => {
                *tenure == Tenure::First || (term.is_some() && self.added.get(&vip) == term.as_ref()) || is_taken()
            }
            // Other nodes may be bootstrapping too.
            Wish::Bind { .. } => true,
        };
        self.gives_way && !self.ever_bound.contains(&vip) && is_new()
    }

    /// Builds the bind request and records its lifetime.
    fn binding(&mut self, vip: Vip, wish: &Wish) -> Binding {
        let until = wish.until();
        if self.binder.form().expires {
            self.lifetimes.tell(vip, until, now());
        }
        let interface = match wish.interface() {
            Interface::Named(name) => Some(name.clone()),
            Interface::Usual | Interface::None => None,
        };
        Binding { address: vip.address(), interface, until, gives_way: self.needs_probe(vip, wish) }
    }

    /// Whether a removed address should still be bound.
    fn should_be_bound(&self, gone: Vip) -> bool {
        match &self.job {
            Some(job) if job.vips.contains(&gone) => job.work != Operation::Unbind,
            _ => self.state.borrow().bound.contains(&gone),
        }
    }

    /// Applies the result of a job.
    fn take(&mut self, Done { work, vips, outcomes }: Done) {
        let mut there = self.state.borrow().bound.clone();
        let mut failures = BTreeMap::new();
        let mut changed = ChangeLog::new(work);
        for (vip, outcome) in vips.iter().zip(outcomes) {
            match outcome {
                Ok(is_changed) => {
                    changed.record(is_changed, *vip);
                    self.done(work, *vip, is_changed, &mut there);
                }
                // Retry the check.
                Err(_) if work == Operation::Check => {
                    self.checked.remove(vip);
                    self.missing.insert(*vip);
                    self.retry_at = now() + RETRY_INTERVAL;
                }
                Err(trouble) => drop(failures.insert(*vip, self.failed(work, *vip, trouble, &mut there))),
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
            log_failures(work, &before, &state.failures);
        });
    }

    /// Records a successful operation in `there`, the set of bound VIPs.
    fn done(&mut self, work: Operation, vip: Vip, is_changed: bool, there: &mut BTreeSet<Vip>) {
        match work {
            Operation::Bind | Operation::Renew => {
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
                there.remove(&vip);
            }
        }
    }

    fn failed(&mut self, work: Operation, vip: Vip, trouble: JobError, there: &mut BTreeSet<Vip>) -> Failure {
        match trouble {
            JobError::Refused(failure) => {
                self.lifetimes.forget(&vip);
                if work != Operation::Unbind {
                    there.remove(&vip);
                }
                failure
            }
            // The state is unknown. After an attempted unbind, bind again before advertising.
            JobError::Unknown(failure) => {
                if work == Operation::Unbind {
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
const fn is_ending(wish: &Wish) -> bool {
    matches!(wish, Wish::Announce(Announcement { tenure: Tenure::Ending, .. }))
}

/// Truncates to one batch.
fn first(mut vips: Vec<Vip>) -> Vec<Vip> {
    vips.truncate(BATCH_SIZE);
    vips
}
