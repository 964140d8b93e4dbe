//! Chooses and starts the announcer's next kernel job.

use super::{ANCHOR, Announcer, Plan, RETRY_INTERVAL, State, VERIFY_INTERVAL};
use crate::announcer::binder::Binder;
use crate::announcer::job::{Job, Operation};
use crate::announcer::schedule::Steps;
use crate::base::clock::now;
use crate::base::time::{Until, lifetime};
use crate::base::vip::{Announcement, Claim, Interface, Leftovers, Tenure, Vip, VipSet, Wish};
use crate::host::net::Binding;

/// The maximum number of addresses per job. The desired state is re-evaluated between jobs.
const BATCH_SIZE: usize = 1000;

/// An operation and its VIPs.
type Work = (Operation, Vec<Vip>);

impl<B: Binder, M, R> Announcer<B, M, R> {
    /// Starts the most urgent job, if there is one.
    pub(super) fn start_job(&mut self, plan: &Plan) {
        let Some((operation, vips)) = self.next_work(plan) else { return };
        for vip in &vips {
            self.missing.remove(vip);
        }
        self.job = Some(match operation {
            Operation::Bind | Operation::Share(_) | Operation::Renew => {
                let wishes = if operation == Operation::Renew { &plan.expiring } else { &plan.wanted };
                let bindings: Vec<Binding> =
                    vips.iter().filter_map(|vip| Some(self.binding(*vip, wishes.get(vip)?))).collect();
                if let Operation::Share(until) = operation {
                    self.lifetimes.apply(ANCHOR, until, now());
                    bindings.iter().for_each(|binding| self.sharing.join(Vip::new(binding.address), binding.until));
                }
                Job::bind(&self.binder, operation, vips, bindings)
            }
            Operation::Unbind => Job::unbind(&self.binder, vips),
            Operation::Check => {
                self.checked.extend(&vips);
                self.departed.clear();
                Job::check(&self.binder, vips)
            }
        });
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
    fn next_work(&mut self, plan: &Plan) -> Option<Work> {
        let Steps { mut bind, mut unbind } = self.ready_steps(plan);
        let mut renewed = self.lifetimes.due(&plan.expiring, now());
        renewed.sort_by_key(|vip| *vip != ANCHOR);
        if !unbind.is_empty() && renewed.first() != Some(&ANCHOR) {
            unbind.truncate(BATCH_SIZE);
            return Some((Operation::Unbind, unbind));
        }
        if !renewed.is_empty() {
            return Some((Operation::Renew, renewed));
        }
        bind.retain(|vip| plan.wanted.get(vip).is_some_and(|desired| self.has_lifetime_left(desired)));
        // Verification restores lost routes and refreshes IPv6 routes, so a series of binds must not postpone it.
        let is_late = !self.sharing.is_empty() && now() >= self.verified_at + RETRY_INTERVAL;
        let may_verify = bind.is_empty() || is_late;
        self.verification(&plan.wanted, may_verify).or_else(|| self.binds(bind, &plan.wanted)).or_else(|| {
            let unchecked = if now() < self.retry_at { Vec::new() } else { self.unchecked(&plan.wanted) };
            (!unchecked.is_empty()).then_some((Operation::Check, unchecked))
        })
    }

    /// The planned steps, except those that failed a moment ago. Also forgets failures that no longer matter.
    fn ready_steps(&self, plan: &Plan) -> Steps {
        let mut steps = plan.steps.clone();
        self.state.send_if_modified(|State { failures, bound, .. }| {
            let before = failures.len();
            failures
                .retain(|vip, _| plan.wanted.contains_key(vip) || bound.contains(vip) || self.sharing.contains(vip));
            if now() < self.retry_at {
                steps.bind.retain(|vip| !failures.contains_key(vip));
                steps.unbind.retain(|vip| !failures.contains_key(vip));
            }
            failures.len() != before
        });
        steps
    }

    /// A verification takes two jobs: first the VIPs with their own lifetime, then those that share one.
    fn verification(&mut self, wanted: &VipSet, may_begin: bool) -> Option<Work> {
        let bound = |this: &Self, is_shared| -> Vec<Vip> {
            let state = this.state.borrow();
            let of_kind = wanted.iter().filter(|(vip, _)| this.sharing.contains(vip) == is_shared);
            let due = of_kind.filter(|(vip, desired)| state.bound.contains(vip) && this.has_lifetime_left(desired));
            due.map(|(vip, _)| *vip).collect()
        };
        if may_begin && now() >= self.verify_at && !self.must_verify_shared {
            self.verified_at = now();
            self.verify_at = self.verified_at + VERIFY_INTERVAL;
            self.must_verify_shared = true;
            let separate = bound(self, false);
            if !separate.is_empty() {
                return Some((Operation::Bind, separate));
            }
        }
        if std::mem::take(&mut self.must_verify_shared) { self.share(bound(self, true), wanted) } else { None }
    }

    /// Binds the VIPs that get their own lifetime before those that share one.
    fn binds(&mut self, vips: Vec<Vip>, wanted: &VipSet) -> Option<Work> {
        let is_shared =
            |vip: &Vip| wanted.get(vip).is_some_and(|desired| self.sharing.is_for(vip, desired, &self.control_plane));
        let (shared, separate): (Vec<Vip>, Vec<Vip>) = vips.into_iter().partition(is_shared);
        let separate = self.batch(separate, wanted);
        if !separate.is_empty() {
            return Some((Operation::Bind, separate));
        }
        let shared = self.batch(shared, wanted);
        self.share(shared, wanted)
    }

    /// Gives these VIPs the shared lifetime, unless that is about to end.
    fn share(&self, vips: Vec<Vip>, wanted: &VipSet) -> Option<Work> {
        let earliest = vips.iter().filter_map(|vip| wanted.get(vip)).map(Wish::until).min()?;
        let until = self.sharing.deadline().map_or(earliest, |deadline| earliest.min(Until::At(deadline)));
        lifetime(until, now()).map(|_| (Operation::Share(until), vips))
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
        let needs_probe = |vip: &Vip| wanted.get(vip).is_some_and(|desired| self.needs_probe(*vip, desired));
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
        let departed = self.departed.iter().copied().filter(|vip| !self.ever_bound.contains(vip));
        facts.claims.iter().filter(is_unknown).map(|claim| claim.vip).chain(departed).collect()
    }

    /// Whether the address would have a lifetime of at least one second.
    fn has_lifetime_left(&self, desired: &Wish) -> bool {
        !self.binder.form().expires || lifetime(desired.until(), now()).is_some()
    }

    /// Whether the LAN is probed for another user of the address before it is bound.
    fn needs_probe(&self, vip: Vip, desired: &Wish) -> bool {
        let is_taken = || self.state.borrow().failures.get(&vip).is_some_and(|failure| failure.is_everywhere);
        let is_new = || match desired {
            // A VIP added mid-term cannot belong to a previous leader. A detected conflict is checked again.
            Wish::Announce(Announcement { tenure, term, .. }) => {
                *tenure == Tenure::First || (term.is_some() && self.added.get(&vip) == term.as_ref()) || is_taken()
            }
            // Other nodes may be bootstrapping too.
            Wish::Bind { .. } => true,
        };
        self.detects_conflicts && !self.ever_bound.contains(&vip) && is_new()
    }

    /// Builds the bind request and records its lifetime.
    fn binding(&mut self, vip: Vip, desired: &Wish) -> Binding {
        let until = desired.until();
        if self.binder.form().expires {
            self.lifetimes.apply(vip, until, now());
        }
        let interface = match desired.interface() {
            Interface::Named(name) => Some(name.clone()),
            Interface::Usual | Interface::None => None,
        };
        Binding { address: vip.address(), interface, until, gives_way: self.needs_probe(vip, desired) }
    }
}
