//! A model of the node's BGP speaker. It sends updates over TCP, and enforces each route's deadline twice: before every
//! write, and from a watchdog thread that still runs if all tasks hang.

use std::time::Duration;

use vipcast::time::Instant;

use crate::clock::Ms;
use crate::event::Event;
use crate::node::{Announcement, Session, TimedAnnouncement};
use crate::world::World;

/// How long after a deadline the watchdog resets a session that still has the route, as in the daemon.
pub(crate) const WATCHDOG_GRACE: Duration = Duration::from_millis(100);
/// The longest time that a message takes to reach a router over a healthy link.
pub(crate) const MAX_LINK_LATENCY: Ms = 5;

impl World {
    /// Updates one session. A session whose route has expired is reset before anything is written.
    pub(crate) fn update_session(&mut self, node: usize, router: usize, target: Option<TimedAnnouncement>) {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let session = &mut host.sessions[router];
        let Some(number) = session.number else { return };
        if route_expiry(session).is_some_and(|end| now >= end) {
            self.trace(|| format!("node-{node} resets its session with router {router}: entitlement expired"));
            self.close_session(node, router);
            return;
        }

        match (&mut session.sent, target) {
            // A renewal moves only the deadline, which needs no UPDATE.
            (Some(sent), Some(desired)) if sent.announcement == desired.announcement => sent.until = desired.until,
            // A new or changed route is sent only before its deadline.
            (_, Some(desired)) if desired.until.is_none_or(|until| now < until) => {
                session.sent = Some(desired);
                self.send_update(node, router, number, Some(desired.announcement));
            }
            // The deadline of a withdrawn route applies until the router has acknowledged the withdrawal.
            (Some(sent), _) => {
                session.withdrawn_until = sent.until;
                session.sent = None;
                self.send_update(node, router, number, None);
            }
            (None, _) => {}
        }
    }

    /// Sends an advertisement, or a withdrawal if `announcement` is `None`.
    fn send_update(&mut self, node: usize, router: usize, session: u32, announcement: Option<Announcement>) {
        self.trace(|| describe_update(node, router, announcement));
        if let Some(announcement) = announcement {
            self.check_advertisement(node, announcement);
        }

        let host = &mut self.nodes[node];
        let max_delay = if self.now < host.uplink_slow_until { host.max_uplink_delay } else { MAX_LINK_LATENCY };
        let delay = host.random.below(max_delay);
        let connection = &mut host.sessions[router];
        connection.last_arrival_at = connection.last_arrival_at.max(self.now + 1 + delay);
        connection.unacknowledged += 1;
        let at = connection.last_arrival_at;
        self.schedule_at(at, Event::DeliverUpdate { node, router, session, announcement });
    }

    /// Applies the router's TCP acknowledgement of a message.
    pub(crate) fn acknowledge(&mut self, node: usize, router: usize, number: u32) {
        let session = &mut self.nodes[node].sessions[router];
        if session.number != Some(number) {
            return;
        }
        session.unacknowledged = session.unacknowledged.saturating_sub(1);
        if session.unacknowledged == 0 {
            session.withdrawn_until = None;
            // The address may be waiting to be unbound.
            self.reconcile_soon(node);
        }
    }

    /// Schedules the watchdog for a route that expires at `end`, unless it runs sooner anyway.
    pub(crate) fn arm_watchdog(&mut self, node: usize, end: Instant) {
        let host = &mut self.nodes[node];
        let at = host.clock.simulated_time_of(end + WATCHDOG_GRACE, self.now);
        let is_sooner_pending = host.watchdog_at.is_some_and(|pending| self.now <= pending && pending <= at);
        if !is_sooner_pending {
            host.watchdog_at = Some(at);
            let incarnation = host.incarnation;
            self.schedule_at(at, Event::Watchdog { node, incarnation });
        }
    }

    /// Resets every session whose router may still have an expired route.
    pub(crate) fn run_watchdog(&mut self, node: usize, incarnation: u32) {
        if !self.nodes[node].has_process(incarnation) {
            return;
        }

        let host = &mut self.nodes[node];
        host.watchdog_at = None;
        let now = host.clock.now(self.now);
        for router in 0..self.routers.len() {
            let end = route_expiry(&self.nodes[node].sessions[router]);
            if end.is_some_and(|end| now >= end + WATCHDOG_GRACE) {
                self.trace(|| format!("the watchdog of node-{node} resets its session with router {router}"));
                self.close_session(node, router);
            }
        }
        if let Some(end) = self.nodes[node].sessions.iter().filter_map(route_expiry).min() {
            self.arm_watchdog(node, end);
        }
    }
}

/// The line in the trace for an advertisement, or for a withdrawal if `announcement` is `None`.
fn describe_update(node: usize, router: usize, announcement: Option<Announcement>) -> String {
    match announcement {
        Some(Announcement { standby: true, .. }) => {
            format!("node-{node} advertises a standby route to router {router}")
        }
        Some(Announcement { term, preference, .. }) => {
            format!("node-{node} advertises to router {router}, term {term}, prepends {}", preference.prepend)
        }
        None => format!("node-{node} withdraws from router {router}"),
    }
}

/// The earliest deadline of a route that the router may have from this session.
pub(crate) fn route_expiry(session: &Session) -> Option<Instant> {
    // A session that is down has no routes.
    session.number?;
    let sent = session.sent.and_then(|sent| sent.until);
    sent.into_iter().chain(session.withdrawn_until).min()
}
