//! Chooses and starts the announcer's next kernel job.

use super::{ANCHOR, Announcer, Plan, RETRY_INTERVAL, VERIFY_INTERVAL};
use crate::announcer::binder::Binder;
use crate::announcer::job::{Job, Operation};
use crate::announcer::schedule::Steps;
use crate::base::clock::now;
use crate::base::time::{Until, lifetime};
use crate::base::vip::{Announcement, DesiredVip, Interface, Leftovers, Tenure, Vip, VipSet};
use crate::host::net::Binding;

/// The maximum number of addresses per job. The desired state is re-evaluated between jobs.
const BATCH_SIZE: usize = 1000;

/// A job that is ready to start.
struct NextJob {
    operation: Operation,
    vips: Vec<Vip>,
}

impl<B: Binder, M, R> Announcer<B, M, R> {
    /// Starts the most urgent job, if there is one.
    pub(super) fn start_job(&mut self, plan: &Plan) {
        let Some(NextJob { operation, vips }) = self.next_job(plan) else { return };
        for vip in &vips {
            self.missing.remove(vip);
        }

        let job = match operation {
            Operation::Bind | Operation::Share(_) | Operation::Renew => self.start_bind(operation, vips, plan),
            Operation::Unbind => Job::unbind(&self.binder, vips),
            Operation::Check => {
                self.checked.extend(&vips);
                self.departed.clear();
                Job::check(&self.binder, vips)
            }
        };
        self.job = Some(job);
    }

    fn start_bind(&mut self, operation: Operation, vips: Vec<Vip>, plan: &Plan) -> Job {
        // Only a renewal can include the anchor, which is not a wanted VIP.
        let source = if operation == Operation::Renew { &plan.expiring } else { &plan.wanted };
        let mut bindings = Vec::new();
        for vip in &vips {
            if let Some(desired) = source.get(vip) {
                bindings.push(self.binding(*vip, desired));
            }
        }

        // The VIPs join before the kernel has their routes, so that no renewal of the anchor can outlast them.
        if let Operation::Share(until) = operation {
            self.lifetimes.tell(ANCHOR, until, now());
            for binding in &bindings {
                self.sharing.join(Vip::new(binding.address), binding.until);
            }
        }
        Job::bind(&self.binder, operation, vips, bindings)
    }

    /// Renews the shared lifetime while another job is running. No job may start until that has finished, because this
    /// request could then overtake one that shortens the lifetime.
    pub(super) fn start_anchor_job(&mut self, plan: &Plan) {
        if let Some(desired) = plan.expiring.get(&ANCHOR)
            && self.anchor_job.is_none()
            && self.lifetimes.due(&plan.expiring, now()).contains(&ANCHOR)
        {
            let binding = self.binding(ANCHOR, desired);
            self.anchor_job = Some(Job::bind(&self.binder, Operation::Renew, vec![ANCHOR], vec![binding]));
        }
    }

    /// In order of urgency: renew the shared lifetime, unbind, renew, bind, verify, and check for leftovers.
    fn next_job(&mut self, plan: &Plan) -> Option<NextJob> {
        self.forget_stale_failures(plan);
        let Steps { mut bind, mut unbind } = self.ready_steps(plan);

        // The binder expects the anchor first.
        let mut renewals = self.lifetimes.due(&plan.expiring, now());
        renewals.sort_by_key(|vip| *vip != ANCHOR);
        let is_anchor_due = renewals.first() == Some(&ANCHOR);
        if !unbind.is_empty() && !is_anchor_due {
            unbind.truncate(BATCH_SIZE);
            return Some(NextJob { operation: Operation::Unbind, vips: unbind });
        }
        if !renewals.is_empty() {
            return Some(NextJob { operation: Operation::Renew, vips: renewals });
        }

        bind.retain(|vip| plan.wanted.get(vip).is_some_and(|desired| self.has_lifetime_left(desired)));
        // Verification restores lost routes and refreshes IPv6 routes, so a series of binds must not postpone it.
        let is_late = !self.sharing.is_empty() && now() >= self.verified_at + RETRY_INTERVAL;
        let may_verify = bind.is_empty() || is_late;
        if let Some(job) = self.next_verification(&plan.wanted, may_verify) {
            return Some(job);
        }
        if let Some(job) = self.next_bind(bind, &plan.wanted) {
            return Some(job);
        }
        self.next_check(&plan.wanted)
    }

    /// Forgets the failures of VIPs that are neither wanted nor present.
    fn forget_stale_failures(&self, plan: &Plan) {
        self.state.send_if_modified(|state| {
            let before = state.failures.len();
            state.failures.retain(|vip, _| {
                plan.wanted.contains_key(vip) || state.bound.contains(vip) || self.sharing.contains(vip)
            });
            state.failures.len() != before
        });
    }

    /// The planned steps, except those that failed a moment ago.
    fn ready_steps(&self, plan: &Plan) -> Steps {
        let mut steps = plan.steps.clone();
        if now() < self.retry_at {
            steps.bind.retain(|vip| !self.has_failed(vip));
            steps.unbind.retain(|vip| !self.has_failed(vip));
        }
        steps
    }

    /// A verification takes two jobs: first the VIPs with their own lifetime, then those that share one.
    fn next_verification(&mut self, wanted: &VipSet, may_begin: bool) -> Option<NextJob> {
        if may_begin && now() >= self.verify_at && !self.must_verify_shared {
            self.verified_at = now();
            self.verify_at = self.verified_at + VERIFY_INTERVAL;
            self.must_verify_shared = true;

            let separate: Vec<Vip> = self.verifiable(wanted).filter(|vip| !self.sharing.contains(vip)).collect();
            if !separate.is_empty() {
                return Some(NextJob { operation: Operation::Bind, vips: separate });
            }
        }

        if !self.must_verify_shared {
            return None;
        }
        self.must_verify_shared = false;
        let shared = self.verifiable(wanted).filter(|vip| self.sharing.contains(vip)).collect();
        self.share(shared, wanted)
    }

    /// The bound VIPs that could be bound again if they are missing.
    fn verifiable(&self, wanted: &VipSet) -> impl Iterator<Item = Vip> {
        wanted
            .iter()
            .filter(|(vip, desired)| self.is_bound(vip) && self.has_lifetime_left(desired))
            .map(|(vip, _)| *vip)
    }

    /// Binds the VIPs that get their own lifetime before those that share one.
    fn next_bind(&mut self, vips: Vec<Vip>, wanted: &VipSet) -> Option<NextJob> {
        let is_shared =
            |vip: &Vip| wanted.get(vip).is_some_and(|desired| self.sharing.is_for(vip, desired, &self.control_plane));
        let (shared, separate): (Vec<Vip>, Vec<Vip>) = vips.into_iter().partition(is_shared);
        let separate = self.batch(separate, wanted);
        if !separate.is_empty() {
            return Some(NextJob { operation: Operation::Bind, vips: separate });
        }
        let shared = self.batch(shared, wanted);
        self.share(shared, wanted)
    }

    /// Gives these VIPs the shared lifetime, unless that is about to end.
    fn share(&self, vips: Vec<Vip>, wanted: &VipSet) -> Option<NextJob> {
        let earliest = vips.iter().filter_map(|vip| wanted.get(vip)).map(DesiredVip::until).min()?;
        // The shared lifetime must not outlast any member, old or new.
        let until = self.sharing.deadline().map_or(earliest, |deadline| earliest.min(Until::At(deadline)));
        lifetime(until, now())?;
        Some(NextJob { operation: Operation::Share(until), vips })
    }

    /// Selects the VIPs of the next bind job, the control plane's first. To limit the packet rate, only some may need a
    /// probe, and VIPs with a known address conflict take turns.
    fn batch(&mut self, mut vips: Vec<Vip>, wanted: &VipSet) -> Vec<Vip> {
        // The turn passes to the next higher address, and wraps around.
        let conflicting = vips.iter().copied().filter(|vip| self.has_conflict(vip));
        let turn = conflicting.min_by_key(|vip| (Some(*vip) <= self.reprobed, *vip));
        vips.retain(|vip| !self.has_conflict(vip) || Some(*vip) == turn);
        self.reprobed = turn.or(self.reprobed);

        vips.sort_by_key(|vip| !self.control_plane.contains(vip));
        let mut probes_left = self.binder.max_probes();
        let mut batch = Vec::new();
        for vip in vips {
            if wanted.get(&vip).is_some_and(|desired| self.needs_probe(vip, desired)) {
                if probes_left == 0 {
                    continue;
                }
                probes_left -= 1;
            }
            batch.push(vip);
            if batch.len() == BATCH_SIZE {
                break;
            }
        }
        batch
    }

    /// Checks unwanted VIPs whose presence is unknown: a previous run may have left them, or they were left in place for
    /// another process and may have expired since.
    fn next_check(&self, wanted: &VipSet) -> Option<NextJob> {
        if now() < self.retry_at {
            return None;
        }

        let mut vips = Vec::new();
        for claim in self.known.claims.iter().filter(|claim| !wanted.contains_key(&claim.vip)) {
            let vip = &claim.vip;
            let may_have_expired = self.missing.contains(vip)
                && (self.leftover.contains(vip) || self.known.leftovers(claim) == Leftovers::Foreign);
            if self.is_unchecked(vip) || may_have_expired {
                vips.push(*vip);
            }
        }
        vips.extend(self.departed.difference(&self.ever_bound));

        if vips.is_empty() {
            return None;
        }
        Some(NextJob { operation: Operation::Check, vips })
    }

    /// Whether the last bind found another user of the address.
    fn has_conflict(&self, vip: &Vip) -> bool {
        self.state.borrow().failures.get(vip).is_some_and(|failure| failure.is_everywhere)
    }

    /// Whether the address would have a lifetime of at least one second.
    fn has_lifetime_left(&self, desired: &DesiredVip) -> bool {
        !self.binder.form().expires || lifetime(desired.until(), now()).is_some()
    }

    /// Whether the LAN is probed for another user of the address before it is bound.
    fn needs_probe(&self, vip: Vip, desired: &DesiredVip) -> bool {
        if !self.detects_conflicts || self.ever_bound.contains(&vip) {
            return false;
        }
        match desired {
            // A previous leader would answer the probe, so only a VIP that cannot have one is probed. A detected
            // conflict is checked again.
            DesiredVip::Announce(Announcement { tenure, term, .. }) => {
                let was_added_in_term = term.is_some() && self.added.get(&vip) == term.as_ref();
                *tenure == Tenure::First || was_added_in_term || self.has_conflict(&vip)
            }
            // Other nodes may be bootstrapping too.
            DesiredVip::Bind { .. } => true,
        }
    }

    /// Builds the bind request and records its lifetime.
    fn binding(&mut self, vip: Vip, desired: &DesiredVip) -> Binding {
        let until = desired.until();
        if self.binder.form().expires {
            self.lifetimes.tell(vip, until, now());
        }
        let interface = match desired.interface() {
            Interface::Named(name) => Some(name.clone()),
            Interface::Usual | Interface::None => None,
        };
        Binding { address: vip.address(), interface, until, gives_way: self.needs_probe(vip, desired) }
    }
}
