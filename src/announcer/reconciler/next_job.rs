//! Chooses the next kernel job: one operation on a batch of VIPs. Pure.
//!
//! Only one job runs at a time, so the order in [`Reconciler::choose_job`] decides what may have to wait. The exception
//! is a renewal of the anchor, the address whose lifetime many VIPs share ([`super::shared_lifetime`]).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use super::pending::Step;
use super::shared_lifetime::VipRange;
use super::verification::Scope;
use super::{ANCHOR, Reconciler, RunningJob};
use crate::operation::{Operation, Request};
use vipcast_base::time::{Instant, Until, lifetime};
use vipcast_base::vip::{Announcement, DesiredVip, Interface, Tenure, Vip};
use vipcast_host::net::Binding;

/// The maximum number of addresses per job. Those of one job are advertised while the next one runs.
const BATCH_SIZE: usize = 1000;
/// The number of IPv4 routes that one periodic verification covers.
const ROUTES_PER_TURN: usize = 64;
/// How long after the last verification a series of binds may still postpone the next one.
const MAX_VERIFICATION_DELAY: Duration = Duration::from_millis(500);
/// IPv6 addresses sort after IPv4 addresses.
const FIRST_IPV6: Vip = Vip::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// A job that is ready to start.
struct NextJob {
    operation: Operation,
    vips: Vec<Vip>,
}

impl NextJob {
    /// `None` if there are no VIPs.
    fn new(operation: Operation, vips: Vec<Vip>) -> Option<Self> {
        if vips.is_empty() { None } else { Some(Self { operation, vips }) }
    }
}

impl Reconciler {
    /// The most urgent job, unless one is running. It then counts as running until [`Self::finish`]. At most
    /// `max_probes` of its addresses need a conflict probe.
    pub fn next_job(&mut self, now: Instant, max_probes: usize) -> Option<Request> {
        // A job could overtake a renewal of the anchor, which would then undo a shortening of the shared lifetime.
        if self.job.is_some() || self.is_renewing_anchor {
            return None;
        }
        let NextJob { operation, vips } = self.choose_job(now, max_probes)?;

        let mut bindings = Vec::new();
        for &vip in &vips {
            // Any other job establishes whether the address is present and in its place.
            if operation != Operation::Refresh {
                self.missing.remove(&vip);
            }
            match operation {
                Operation::Bind | Operation::Renew => bindings.extend(self.start_binding(now, vip)),
                Operation::Share(_) => {
                    bindings.extend(self.start_binding(now, vip));
                    self.join_shared_lifetime(vip);
                }
                Operation::Refresh => bindings.push(self.refresh(now, vip)),
                Operation::Probe => bindings.extend(self.probes(vip)),
                Operation::Retain => bindings.extend(self.start_retention(vip)),
                Operation::Unbind => {
                    // From now on the address counts as unbound.
                    self.dirty.insert(vip);
                }
                Operation::Check => {
                    self.checked.insert(vip);
                    self.unclaimed_unchecked.remove(&vip);
                }
            }
        }
        // Such a job sets the anchor's lifetime too.
        if let Operation::Share(until) = operation {
            self.lifetimes.record(ANCHOR, until, now);
        }

        self.last_operation = Some(operation);
        self.job = Some(RunningJob { operation, vips: vips.iter().copied().collect() });
        Some(Request { operation, vips, bindings })
    }

    /// Makes a VIP a member of the shared lifetime. That happens before the kernel has its route, so that no renewal of
    /// the anchor can outlast the VIP's own deadline.
    fn join_shared_lifetime(&mut self, vip: Vip) {
        if let Some(desired) = self.desired.vips().get(&vip) {
            self.sharing.join(vip, desired, self.desired.deadlines());
        }
    }

    /// The renewal of the shared lifetime, if it is due while another job is running. It then counts as running until
    /// [`Self::finish_anchor_job`].
    pub(crate) fn next_anchor_job(&mut self, now: Instant) -> Option<Request> {
        if self.job.is_none() || self.is_renewing_anchor {
            return None;
        }
        if !self.lifetimes.due(&self.renewable_addresses(), now).contains(&ANCHOR) {
            return None;
        }
        let binding = self.start_binding(now, ANCHOR)?;
        self.is_renewing_anchor = true;
        Some(Request { operation: Operation::Renew, vips: vec![ANCHOR], bindings: vec![binding] })
    }

    /// The addresses to renew, with their deadlines: the VIPs with their own lifetime, and the anchor for all others.
    pub(super) fn renewable_addresses(&self) -> BTreeMap<Vip, Until> {
        let addresses = self.expiring.iter().copied().chain([ANCHOR]);
        addresses.filter_map(|vip| Some((vip, self.bound_until(&vip)?))).collect()
    }

    /// On a slow kernel a renewal is due again when it ends, so any other job goes between two of them.
    fn choose_job(&mut self, now: Instant, max_probes: usize) -> Option<NextJob> {
        // The binder expects the anchor first.
        let mut renewals = self.lifetimes.due(&self.renewable_addresses(), now);
        renewals.sort_by_key(|vip| *vip != ANCHOR);
        if self.last_operation != Some(Operation::Renew) {
            return self.most_urgent_job(now, renewals, max_probes);
        }
        self.most_urgent_job(now, Vec::new(), max_probes).or_else(|| NextJob::new(Operation::Renew, renewals))
    }

    /// In order of urgency: renew the shared lifetime, unbind, renew, refresh, bind, verify, probe, retain, and check.
    fn most_urgent_job(&mut self, now: Instant, renewals: Vec<Vip>, max_probes: usize) -> Option<NextJob> {
        let is_anchor_due = renewals.first() == Some(&ANCHOR);
        // Every VIP with the shared lifetime depends on the anchor, so its renewal precedes even an unbind.
        if !is_anchor_due {
            let may_retry = self.may_retry(now, Step::Unbind);
            let evictions = self.pending.ready(Step::Evict, may_retry);
            let unbinds = self.pending.ready(Step::Unbind, may_retry);
            let batch = evictions.chain(unbinds).take(BATCH_SIZE).collect();
            if let Some(job) = NextJob::new(Operation::Unbind, batch) {
                return Some(job);
            }
        }
        if let Some(job) = NextJob::new(Operation::Renew, renewals) {
            return Some(job);
        }
        if let Some(job) = NextJob::new(Operation::Refresh, self.due_refreshes(now)) {
            return Some(job);
        }

        let may_verify = self.may_begin_verification(now);
        if let Some(job) = self.next_verification(now, may_verify) {
            return Some(job);
        }

        let separate_vips = self.select_bind_batch(now, Step::Bind, max_probes);
        if let Some(job) = NextJob::new(Operation::Bind, separate_vips) {
            return Some(job);
        }
        let shared_vips = self.select_bind_batch(now, Step::Share, max_probes);
        if let Some(job) = self.share_job(now, shared_vips) {
            return Some(job);
        }
        let new_vips = self.select_bind_batch(now, Step::Probe, max_probes);
        if let Some(job) = NextJob::new(Operation::Probe, new_vips) {
            return Some(job);
        }

        let may_retry = self.may_retry(now, Step::Retain);
        let retained_vips = self.pending.ready(Step::Retain, may_retry).take(BATCH_SIZE).collect();
        if let Some(job) = NextJob::new(Operation::Retain, retained_vips) {
            return Some(job);
        }

        // A failed check does not mark its VIP as failed, so all checks wait for the retry time.
        if !self.may_retry(now, Step::Check) {
            return None;
        }
        NextJob::new(Operation::Check, self.pending.ready(Step::Check, true).collect())
    }

    /// A failure does not delay the less urgent steps, or one that keeps failing would never leave them a turn.
    fn may_retry(&self, now: Instant, step: Step) -> bool {
        self.retry_at.range(step..).all(|(_, at)| now >= *at)
    }

    /// Binds precede a verification. With a shared lifetime they do so only briefly, because verification restores
    /// lost routes and refreshes IPv6 routes.
    fn may_begin_verification(&self, now: Instant) -> bool {
        let is_overdue = !self.sharing.is_empty() && now >= self.verification.began_at() + MAX_VERIFICATION_DELAY;
        let mut binds = self.bindable_vips(now, Step::Bind).chain(self.bindable_vips(now, Step::Share));
        is_overdue || binds.next().is_none()
    }

    /// A verification takes two jobs: first the VIPs with their own lifetime, then those that share one.
    fn next_verification(&mut self, now: Instant, may_begin: bool) -> Option<NextJob> {
        let new_scope = if may_begin { self.verification.begin(now) } else { None };
        if let Some(scope) = new_scope {
            let separate_vips =
                self.bound_in_scope(scope, |vip| !self.sharing.contains(vip) && self.can_bind(now, vip));
            if let Some(job) = NextJob::new(Operation::Bind, separate_vips) {
                return Some(job);
            }
        }

        // No route can be added in the last second of the shared lifetime. The verification stays unfinished until a
        // renewal, because extending an expired anchor does not restore its routes.
        if self.bound_until(&ANCHOR).is_some_and(|until| lifetime(until, now).is_none()) {
            return None;
        }
        let mut shared_vips = match self.verification.take_unfinished()? {
            Scope::Periodic => self.select_periodic_routes(),
            scope @ (Scope::All | Scope::Missing) => self.bound_in_scope(scope, |vip| self.sharing.contains(vip)),
        };
        shared_vips.retain(|vip| self.can_bind(now, vip));
        self.share_job(now, shared_vips)
    }

    /// The bound VIPs that a verification of this scope covers and `is_selected` accepts, in ascending order.
    fn bound_in_scope(&self, scope: Scope, is_selected: impl Fn(&Vip) -> bool) -> Vec<Vip> {
        let bound = &self.state.bound;
        match scope {
            Scope::All | Scope::Periodic => bound.iter().copied().filter(is_selected).collect(),
            Scope::Missing => {
                self.missing.iter().copied().filter(|vip| bound.contains(vip) && is_selected(vip)).collect()
            }
        }
    }

    /// The routes with the shared lifetime that a periodic verification covers.
    fn select_periodic_routes(&mut self) -> Vec<Vip> {
        let mut routes = self.bound_in_scope(Scope::Missing, |vip| is_ipv4(vip) && self.sharing.contains(vip));

        // An IPv6 route expires unless it is verified.
        let ipv6 = self.sharing.members((Bound::Included(FIRST_IPV6), Bound::Unbounded));
        routes.extend(ipv6.filter(|vip| self.state.bound.contains(vip)));

        // The kernel reports the removal of an IPv4 route, so the others can wait for their turn.
        let turn = self.route_turns.take(ROUTES_PER_TURN, |range: VipRange| {
            let ipv4 = self.sharing.members(range).take_while(is_ipv4);
            ipv4.filter(|vip| self.state.bound.contains(vip) && !self.missing.contains(vip))
        });
        routes.extend(turn);
        routes
    }

    /// Gives these VIPs the shared lifetime, unless that is about to end.
    fn share_job(&self, now: Instant, vips: Vec<Vip>) -> Option<NextJob> {
        let earliest_deadline = vips.iter().filter_map(|vip| self.bound_until(vip)).min()?;
        // The shared lifetime must not outlast any member, old or new.
        let until =
            self.sharing.deadline().map_or(earliest_deadline, |deadline| earliest_deadline.min(Until::At(deadline)));
        let has_lifetime = lifetime(until, now).is_some();
        if has_lifetime { NextJob::new(Operation::Share(until), vips) } else { None }
    }

    /// The VIPs that wait for this step, except those that failed a moment ago or are about to expire.
    fn bindable_vips(&self, now: Instant, step: Step) -> impl Iterator<Item = Vip> {
        self.pending.ready(step, self.may_retry(now, step)).filter(move |vip| self.has_time_for(now, step, vip))
    }

    /// Selects the VIPs of the next bind job. To limit the packet rate, only some may need a probe, and VIPs with a
    /// known address conflict take turns.
    fn select_bind_batch(&mut self, now: Instant, step: Step, max_probes: usize) -> Vec<Vip> {
        let conflict_to_probe = self.next_conflict(now, step);

        let mut probes_left = max_probes;
        let mut batch = Vec::new();
        for vip in self.bindable_vips(now, step) {
            if self.has_conflict(&vip) && Some(vip) != conflict_to_probe {
                continue;
            }
            if self.needs_probe(&vip) {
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

    /// Takes the next turn among the VIPs with an address conflict, and returns the one to probe again.
    fn next_conflict(&mut self, now: Instant, step: Step) -> Option<Vip> {
        if !self.may_retry(now, step) {
            return None;
        }
        let conflicting_vips: BTreeSet<Vip> = self
            .pending
            .failed(step)
            .filter(|vip| self.has_conflict(vip) && self.has_time_for(now, step, vip))
            .collect();
        let turns = self.conflict_turns.entry(step).or_default();
        turns.take(1, |range| conflicting_vips.range(range).copied()).pop()
    }

    /// Whether the last bind found another user of the address.
    fn has_conflict(&self, vip: &Vip) -> bool {
        // Conflicts are the only failures that every node would have.
        self.state.failures.get(vip).is_some_and(|failure| failure.is_everywhere())
    }

    /// The deadline of the anchor, or of a VIP that should be bound.
    fn bound_until(&self, vip: &Vip) -> Option<Until> {
        if *vip == ANCHOR {
            return self.sharing.deadline().map(Until::At);
        }
        Some(self.to_be_bound(vip)?.until(self.desired.deadlines()))
    }

    /// A probe needs no lifetime.
    fn has_time_for(&self, now: Instant, step: Step, vip: &Vip) -> bool {
        step == Step::Probe || self.can_bind(now, vip)
    }

    /// Whether the VIP should be bound, and would have a lifetime of at least one second.
    fn can_bind(&self, now: Instant, vip: &Vip) -> bool {
        let Some(until) = self.bound_until(vip) else { return false };
        !self.policy.expires || lifetime(until, now).is_some()
    }

    /// Whether the LAN is probed for another user of the address before it is bound.
    pub(super) fn needs_probe(&self, vip: &Vip) -> bool {
        // In ARP mode the flags decide for all addresses. Otherwise, those that use ARP and NDP alone are probed.
        let uses_arp_without_flag = !self.policy.expires && self.is_to_be_answered(vip);
        let is_probed = self.policy.detects_conflicts || uses_arp_without_flag;
        // Without a Lease, another host may have taken the address whenever it was not bound here.
        if self.is_in_initial_holdover(vip) {
            return is_probed;
        }
        if !is_probed || self.ever_bound.contains(vip) {
            return false;
        }
        match self.desired_now(vip) {
            // A previous leader would answer the probe, so only a VIP that cannot have one is probed. A detected
            // conflict is checked again.
            Some(DesiredVip::Announce(announcement)) => {
                let Announcement { tenure, term, .. } = announcement.as_ref();
                let was_added_in_term = term.is_some() && self.added_in_term.get(vip) == term.as_ref();
                *tenure == Tenure::First || was_added_in_term || self.has_conflict(vip)
            }
            // Other nodes may be bootstrapping too.
            Some(DesiredVip::Bind { .. }) => true,
            None => false,
        }
    }

    /// One request for each interface on which the VIP is to be answered, the primary one first.
    fn probes(&self, vip: Vip) -> Vec<Binding> {
        let Some(DesiredVip::Announce(announcement)) = self.desired_now(&vip) else { return Vec::new() };
        let until = announcement.until(self.desired.deadlines());
        let secondary = announcement.via.secondary_interfaces().iter().cloned().map(Some);
        let interfaces = [name_of(&announcement.interface)].into_iter().chain(secondary);
        interfaces.map(|interface| Binding { address: vip.address(), interface, until, gives_way: true }).collect()
    }

    /// Builds the request for the lifetime of a retained address, which stays on its interface.
    fn start_retention(&mut self, vip: Vip) -> Option<Binding> {
        let expiry = self.retained.start_lifetime(&vip)?;
        Some(Binding { address: vip.address(), interface: None, until: Until::At(expiry), gives_way: false })
    }

    /// Builds the bind request, and records its lifetime and that the kernel may have the address.
    fn start_binding(&mut self, now: Instant, vip: Vip) -> Option<Binding> {
        let mut until = self.bound_until(&vip)?;
        if self.policy.expires {
            self.lifetimes.record(vip, until, now);
        } else {
            until = self.start_expiry(now, vip, until);
        }
        if vip != ANCHOR && !self.state.bound.contains(&vip) {
            self.unconfirmed.insert(vip);
            self.absent.insert(vip);
        }
        let interface = self.to_be_bound(&vip).and_then(|desired| name_of(desired.interface()));
        // A binding that gives way fails if another host answers its probe.
        Some(Binding { address: vip.address(), interface, until, gives_way: self.needs_probe(&vip) })
    }
}

/// `None` stands for the default interface.
fn name_of(interface: &Interface) -> Option<Arc<str>> {
    match interface {
        Interface::Named(name) => Some(name.clone()),
        Interface::Usual | Interface::None => None,
    }
}

fn is_ipv4(vip: &Vip) -> bool {
    vip.address().is_ipv4()
}
