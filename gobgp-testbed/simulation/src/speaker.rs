//! The simulated BGP speaker, which advertises the routes from `vip::desired` until their deadline.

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
use crate::node::{Announcement, Leaving, Session};
use crate::plan::NODES;
use crate::world::{Event, World, name};

/// How long after a deadline the watchdog resets a session that still has the route: `bgp::watchdog::GRACE`.
pub(crate) const GRACE: Duration = Duration::from_millis(100);

pub(crate) const VIP: Vip = Vip::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)));

/// The route to advertise, with its deadline if it has one.
pub(crate) type Target = Option<(Announcement, Option<Instant>)>;

impl World {
    /// Schedules a reconciliation after a change of the leadership.
    pub(crate) fn reconcile_soon(&mut self, node: usize) {
        let at = self.now + self.nodes[node].random.below(5);
        self.reconcile_at(node, at);
    }

    pub(crate) fn reconcile_at(&mut self, node: usize, at: Ms) {
        let host = &mut self.nodes[node];
        if host.next_reconcile_at.is_none_or(|earlier| at < earlier || earlier < self.now) {
            host.next_reconcile_at = Some(at);
            let incarnation = host.incarnation;
            self.at(at, Event::Reconcile { node, incarnation });
        }
    }

    /// What this process should advertise now, and when that next changes without an input.
    fn target(&mut self, node: usize) -> (Target, Option<Instant>) {
        let leadership = self.leadership(node);
        let grant = self.grant(node, &leadership);
        let now = self.nodes[node].clock.now(self.now);
        let unchecked = self.defect == Some(Defect::NoUntilCheck);
        // With the defect, no deadline ever seems to have passed.
        let now = if unchecked { Instant::from_boot(Duration::ZERO) } else { now };

        let claims = vec![Claim::new(VIP, Nodes::Fit)];
        let grants = [(Nodes::Fit, grant)].into();
        let (set, next) = desired(&Facts { claims, mandates: grants, ..Facts::default() }, now);
        let target = set.get(&VIP).and_then(|desired_vip| self.route_for(desired_vip));
        (target, if unchecked { None } else { next })
    }

    /// The route for the desired state of the VIP, including the effect of a defect.
    fn route_for(&self, desired_vip: &DesiredVip) -> Target {
        let DesiredVip::Announce(vip::Announcement { until, term, mut preference, .. }) = *desired_vip else {
            return None;
        };
        let standby = term.is_none();
        let mut deadline = until.end();

        match self.defect {
            Some(Defect::NoMedFence) => preference = Preference { med: None, local_pref: None, ..preference },
            Some(Defect::NoPathFence) if !standby => preference.prepend = 0,
            Some(Defect::ShortStandbyPath) if standby => preference.prepend = 0,
            Some(Defect::NoUntilCheck) => deadline = None,
            _ => {}
        }
        Some((Announcement { term: term.unwrap_or(0), preference, standby }, deadline))
    }

    /// The node's grant, by the shipped rule.
    fn grant(&mut self, node: usize, leadership: &Leadership) -> Grant {
        let standby = self.scenario.standby.then(|| standby_prepend(self.scenario.step));
        let host = &self.nodes[node];
        if !matches!(host.leaving, Leaving::No | Leaving::HandingOver) {
            return Grant::Silent(Leftovers::Remove);
        }
        let mut rule = Rule::new(name(node), standby, self.scenario.lease.renew_deadline);
        rule.mandate(host.clock.now(self.now), leadership, host.health, Access::Granted)
    }

    pub(crate) fn reconcile(&mut self, node: usize, incarnation: u32) {
        if self.nodes[node].incarnation != incarnation || self.nodes[node].elector.is_none() {
            return;
        }

        // A reconciliation that was rescheduled has its own event.
        let is_due = self.nodes[node].next_reconcile_at.is_some_and(|at| self.now >= at);
        if !is_due {
            return;
        }
        self.nodes[node].next_reconcile_at = None;

        let (target, next_change) = self.target(node);
        let target = self.unless_yielded(node, target);
        self.nodes[node].bound = self.has_address(node);
        self.bind(node, target.is_some());
        let ready = if self.nodes[node].bound { target } else { None };
        let next_renewal = self.update_arp(node, ready);
        for router in 0..self.routers.len() {
            self.update_session(node, router, ready);
        }
        self.unbind(node, target.is_some());
        if let Some((Announcement { term, standby: false, .. }, _)) = ready {
            self.report_announced(node, term);
        }

        let host = &self.nodes[node];
        let route_deadline = host.sessions.iter().filter_map(first_end).min();
        if let Some(next) = [next_change, next_renewal, route_deadline].into_iter().flatten().min() {
            let at = host.clock.when(next, self.now);
            self.reconcile_at(node, at);
        }
        if let Some(end) = route_deadline {
            self.arm_watchdog(node, end);
        }
    }

    fn bind(&mut self, node: usize, wanted: bool) {
        let host = &mut self.nodes[node];
        if wanted && !host.bound && !host.binding {
            host.binding = true;
            let delay = host.random.between(1, 20);
            let incarnation = host.incarnation;
            self.after(delay, Event::Bound { node, incarnation });
        }
    }

    pub(crate) fn bound(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || !host.binding {
            return;
        }
        host.binding = false;

        let (target, _) = self.target(node);
        if let Some((_, until)) = target {
            self.bind_until(node, until);
        }
        self.reconcile_soon(node);
    }

    /// Unbinds the address once no router has a route.
    fn unbind(&mut self, node: usize, wanted: bool) {
        let host = &mut self.nodes[node];
        let is_withdrawn = host.sessions.iter().all(|session| {
            let is_clear = session.sent.is_none() && session.unacknowledged == 0;
            session.up.is_none() || is_clear
        });
        if !wanted && is_withdrawn && host.bound {
            host.bound = false;
            let incarnation = host.incarnation;
            self.with(node, incarnation, Elector::silent);
        }
    }

    /// Updates one session. A session whose route has expired is reset before anything is written.
    fn update_session(&mut self, node: usize, router: usize, target: Target) {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let session = &mut host.sessions[router];
        let Some(number) = session.up else { return };
        if first_end(session).is_some_and(|end| now >= end) {
            self.note(|| format!("node-{node} resets its session with router {router}: entitlement expired"));
            return self.close_session(node, router);
        }

        match (&mut session.sent, target) {
            (Some((announcement, until)), Some((wanted, new))) if *announcement == wanted => *until = new,
            (_, Some((wanted, until))) if until.is_none_or(|until| now < until) => {
                session.sent = Some((wanted, until));
                self.write(node, router, number, Some(wanted));
            }
            (Some((_, until)), _) => {
                session.withdrawn = *until;
                session.sent = None;
                self.write(node, router, number, None);
            }
            (None, _) => {}
        }
    }

    fn write(&mut self, node: usize, router: usize, session: u32, announcement: Option<Announcement>) {
        self.note(|| match announcement {
            Some(announcement) if announcement.standby => {
                format!("node-{node} advertises a standby route to router {router}")
            }
            Some(announcement) => {
                let Announcement { term, preference, .. } = announcement;
                format!("node-{node} advertises to router {router}, term {term}, prepends {}", preference.prepend)
            }
            None => format!("node-{node} withdraws from router {router}"),
        });
        if let Some(announcement) = announcement {
            self.check_advertisement(node, announcement);
        }

        let host = &mut self.nodes[node];
        let late = if self.now < host.slow_until { host.late } else { 5 };
        let delay = host.random.below(late);
        let to = &mut host.sessions[router];
        to.arrives = to.arrives.max(self.now + 1 + delay);
        to.unacknowledged += 1;
        let at = to.arrives;
        self.at(at, Event::Deliver { node, router, session, announcement });
    }

    /// Applies the router's TCP acknowledgement of a message.
    pub(crate) fn acknowledge(&mut self, node: usize, router: usize, number: u32) {
        let session = &mut self.nodes[node].sessions[router];
        if session.up != Some(number) {
            return;
        }
        session.unacknowledged = session.unacknowledged.saturating_sub(1);
        if session.unacknowledged == 0 {
            session.withdrawn = None;
            self.reconcile_soon(node);
        }
    }

    fn arm_watchdog(&mut self, node: usize, end: Instant) {
        let host = &mut self.nodes[node];
        let at = host.clock.when(end + GRACE, self.now);
        if host.watchdog_at.is_none_or(|earlier| at < earlier || earlier < self.now) {
            host.watchdog_at = Some(at);
            let incarnation = host.incarnation;
            self.at(at, Event::Watchdog { node, incarnation });
        }
    }

    pub(crate) fn watchdog(&mut self, node: usize, incarnation: u32) {
        if self.nodes[node].incarnation != incarnation || self.nodes[node].elector.is_none() {
            return;
        }

        let host = &mut self.nodes[node];
        host.watchdog_at = None;
        let now = host.clock.now(self.now);
        for router in 0..self.routers.len() {
            let end = first_end(&self.nodes[node].sessions[router]);
            if end.is_some_and(|end| now >= end + GRACE) {
                self.note(|| format!("the watchdog of node-{node} resets its session with router {router}"));
                self.close_session(node, router);
            }
        }
        if let Some(end) = self.nodes[node].sessions.iter().filter_map(first_end).min() {
            self.arm_watchdog(node, end);
        }
    }

    /// kube-vip's route follows its leadership. It has no MED.
    pub(crate) fn update_kube_vip_routes(&mut self) {
        let leads = self.kube_vip.candidate.leads(self.now);
        if leads == self.kube_vip.announces {
            return;
        }
        self.kube_vip.announces = leads;
        self.note(|| format!("{} {}", name(NODES), if leads { "announces" } else { "withdraws" }));
        for router in 0..self.routers.len() {
            if self.scenario.fabric.wired(NODES, router) {
                self.after(3, Event::KubeVipRoute { router, announced: leads });
            }
        }
    }
}

/// The earliest deadline of a route that the router may have from this session.
fn first_end(session: &Session) -> Option<Instant> {
    session.up?;
    let sent = session.sent.and_then(|(_, until)| until);
    sent.into_iter().chain(session.withdrawn).min()
}
