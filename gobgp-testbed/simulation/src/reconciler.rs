//! A model of the announcer: it turns a process's leadership into a bound address and an advertisement.
//!
//! The shipped code decides what is wanted. This module applies that in the daemon's order: bind before advertising,
//! and withdraw before unbinding.
//!
//! In the released API, a grant is a `Mandate`, and `Silent` is the grant to withdraw. `Facts` holds the claims and
//! grants from which the desired VIPs follow.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use vipcast::election::access::Access;
use vipcast::election::elector::Elector;
use vipcast::election::fence::standby_prepend;
use vipcast::election::{Leadership, Rule};
use vipcast::time::Instant;
use vipcast::vip::{
    self, Claim, Facts, Leftovers, Mandate as Grant, Nodes, Preference, Vip, Wish as DesiredVip, desired,
};

use crate::Defect;
use crate::clock::Ms;
use crate::event::Event;
use crate::node::{Announcement, Session, ShutdownPhase, TimedAnnouncement};
use crate::scenario::node_name;
use crate::speaker::route_expiry;
use crate::world::World;

pub(crate) const VIP: Vip = Vip::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)));

/// The longest time that the announcer's task takes to wake up.
const MAX_WAKEUP_DELAY: Ms = 5;
/// The longest time that the kernel takes to add an address.
const MAX_BIND_TIME: Ms = 20;

/// What a process should advertise.
struct DesiredState {
    /// `None` if it should withdraw and unbind the VIP.
    target: Option<TimedAnnouncement>,
    /// When that next changes without an input.
    next_change: Option<Instant>,
}

impl World {
    /// Schedules a reconciliation after a change of the leadership.
    pub(crate) fn reconcile_soon(&mut self, node: usize) {
        let at = self.now + self.nodes[node].random.below(MAX_WAKEUP_DELAY);
        self.reconcile_at(node, at);
    }

    /// Schedules a reconciliation, unless an earlier one is pending.
    pub(crate) fn reconcile_at(&mut self, node: usize, at: Ms) {
        let host = &mut self.nodes[node];
        let is_sooner_pending = host.next_reconcile_at.is_some_and(|pending| self.now <= pending && pending <= at);
        if !is_sooner_pending {
            host.next_reconcile_at = Some(at);
            let incarnation = host.incarnation;
            self.schedule_at(at, Event::Reconcile { node, incarnation });
        }
    }

    /// Derives the desired state from the process's leadership, with the shipped code.
    fn desired_state(&mut self, node: usize) -> DesiredState {
        let leadership = self.leadership(node);
        let grant = self.grant(node, &leadership);
        let now = self.nodes[node].clock.now(self.now);
        let ignores_deadlines = self.defect == Some(Defect::NoUntilCheck);
        // With the defect, no deadline ever seems to have passed.
        let now = if ignores_deadlines { Instant::from_boot(Duration::ZERO) } else { now };

        // `Nodes::Fit` only connects the claim with its grant here. The grant itself comes from the election.
        let claims = vec![Claim::new(VIP, Nodes::Fit)];
        let grants = [(Nodes::Fit, grant)].into();
        let (desired_vips, next_change) = desired(&Facts { claims, mandates: grants, ..Facts::default() }, now);
        let target = desired_vips.get(&VIP).and_then(|desired_vip| self.route_for(desired_vip));
        DesiredState { target, next_change: if ignores_deadlines { None } else { next_change } }
    }

    /// The route for the desired state of the VIP, including the effect of a defect.
    fn route_for(&self, desired_vip: &DesiredVip) -> Option<TimedAnnouncement> {
        let DesiredVip::Announce(vip::Announcement { until, term, mut preference, .. }) = *desired_vip else {
            return None;
        };
        // Only a leader has a term.
        let standby = term.is_none();
        let mut deadline = until.end();

        match self.defect {
            Some(Defect::NoMedFence) => preference = Preference { med: None, local_pref: None, ..preference },
            Some(Defect::NoPathFence) if !standby => preference.prepend = 0,
            Some(Defect::ShortStandbyPath) if standby => preference.prepend = 0,
            Some(Defect::NoUntilCheck) => deadline = None,
            // The other defects do not affect routes.
            _ => {}
        }
        let announcement = Announcement { term: term.unwrap_or(0), preference, standby };
        Some(TimedAnnouncement { announcement, until: deadline })
    }

    /// The node's grant, by the shipped rule.
    fn grant(&mut self, node: usize, leadership: &Leadership) -> Grant {
        let standby = if self.scenario.has_standby { Some(standby_prepend(self.scenario.fence_step)) } else { None };
        let host = &self.nodes[node];
        // A terminating process serves only until its handover has ended.
        if !matches!(host.shutdown, ShutdownPhase::Running | ShutdownPhase::HandingOver) {
            return Grant::Silent(Leftovers::Remove);
        }
        let mut rule = Rule::new(node_name(node), standby, self.scenario.lease.renew_deadline);
        rule.mandate(host.clock.now(self.now), leadership, host.health, Access::Granted)
    }

    /// Binds, advertises, withdraws and unbinds as the leadership requires.
    pub(crate) fn reconcile(&mut self, node: usize, incarnation: u32) {
        if !self.nodes[node].has_process(incarnation) {
            return;
        }

        // A reconciliation that was rescheduled has its own event.
        let is_due = self.nodes[node].next_reconcile_at.is_some_and(|at| self.now >= at);
        if !is_due {
            return;
        }
        self.nodes[node].next_reconcile_at = None;

        let DesiredState { target, next_change } = self.desired_state(node);
        let target = self.drop_if_yielded(node, target);

        // Bind first. In ARP mode, the kernel may have expired the address since the last reconciliation.
        self.nodes[node].is_bound = self.has_address(node);
        if target.is_some() {
            self.start_binding(node);
        }

        // Advertise only a bound address. Binding takes time, and triggers another reconciliation.
        let to_advertise = if self.nodes[node].is_bound { target } else { None };
        let next_renewal = self.update_arp(node, to_advertise);
        for router in 0..self.routers.len() {
            self.update_session(node, router, to_advertise);
        }

        // Unbind last, and report the result to the elector.
        if target.is_none() {
            self.unbind_if_withdrawn(node);
        }
        if let Some(TimedAnnouncement { announcement, .. }) = to_advertise
            && !announcement.standby
        {
            self.report_announced(node, announcement.term);
        }
        self.schedule_deadlines(node, earliest(next_change, next_renewal));
    }

    /// Schedules the next reconciliation and the watchdog. `next_change` is when the address next needs attention.
    fn schedule_deadlines(&mut self, node: usize, next_change: Option<Instant>) {
        let host = &self.nodes[node];
        let route_deadline = host.sessions.iter().filter_map(route_expiry).min();
        if let Some(next) = earliest(next_change, route_deadline) {
            let at = host.clock.simulated_time_of(next, self.now);
            self.reconcile_at(node, at);
        }
        if let Some(end) = route_deadline {
            self.arm_watchdog(node, end);
        }
    }

    fn start_binding(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        if !host.is_bound && !host.is_binding {
            host.is_binding = true;
            let delay = host.random.between(1, MAX_BIND_TIME);
            let incarnation = host.incarnation;
            self.schedule_in(delay, Event::Bound { node, incarnation });
        }
    }

    /// Completes the binding, if the address is still wanted.
    pub(crate) fn finish_binding(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || !host.is_binding {
            return;
        }
        host.is_binding = false;

        if let Some(target) = self.desired_state(node).target {
            self.bind_until(node, target.until);
        }
        self.reconcile_soon(node);
    }

    /// Unbinds the address once no router has a route, and reports that to the elector.
    fn unbind_if_withdrawn(&mut self, node: usize) {
        let host = &mut self.nodes[node];
        let is_withdrawn = !host.sessions.iter().any(may_have_route);
        if is_withdrawn && host.is_bound {
            host.is_bound = false;
            let incarnation = host.incarnation;
            // The released API calls the report of a withdrawal `silent`.
            self.call_elector(node, incarnation, Elector::silent);
        }
    }

    /// Reports to the elector, once per term, that the VIP is bound and announced. That acknowledges a handover.
    fn report_announced(&mut self, node: usize, term: u64) {
        let host = &mut self.nodes[node];
        let is_announced = is_advertised_everywhere(&host.sessions, term) || host.arp.is_announcing();
        if is_announced && host.is_bound && host.announced_term != Some(term) {
            host.announced_term = Some(term);
            let incarnation = host.incarnation;
            self.call_elector(node, incarnation, |elector, at| elector.announced(at, term));
        }
    }
}

/// Whether there is an established session, and every one has the route of this term.
fn is_advertised_everywhere(sessions: &[Session], term: u64) -> bool {
    let mut established = sessions.iter().filter(|session| session.number.is_some()).peekable();
    let has_session = established.peek().is_some();
    has_session && established.all(|session| session.sent.is_some_and(|sent| sent.announcement.term == term))
}

/// Whether the router may have a route from this session: one is advertised, or its withdrawal is unacknowledged.
fn may_have_route(session: &Session) -> bool {
    let is_established = session.number.is_some();
    is_established && (session.sent.is_some() || session.unacknowledged > 0)
}

fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    first.into_iter().chain(second).min()
}
