//! The BGP sessions between nodes and routers: how they are established, closed and timed out.
//!
//! The two ends keep separate state, because each can lose a session without the other noticing. Both identify a
//! session by a number that is never reused.

use crate::clock::Ms;
use crate::event::Event;
use crate::node::{Session, ShutdownPhase};
use crate::router::FIRST_ROUTER_SLOT;
use crate::scenario::{Fabric, KUBE_VIP, NODES};
use crate::speaker::MAX_LINK_LATENCY;
use crate::world::World;

/// A node sends KEEPALIVEs at a third of the hold time (RFC 4271 §4.4).
const KEEPALIVES_PER_HOLD_TIME: Ms = 3;
/// How long a router takes to restart.
const RESTART_TIME: Ms = 1000;
/// The range of a node's delay before it connects again.
const MIN_RECONNECT_DELAY: Ms = 300;
const MAX_RECONNECT_DELAY: Ms = 1300;

impl World {
    /// Whether the node has lost its power or its uplink.
    pub(crate) fn is_uplink_down(&self, node: usize) -> bool {
        let host = &self.nodes[node];
        !host.is_powered || self.now < host.uplink_cut_until
    }

    /// Establishes a session, or tries again later.
    pub(crate) fn connect(&mut self, node: usize, incarnation: u32, router: usize) {
        let host = &self.nodes[node];
        // A process that is releasing the lease has closed its sessions for good.
        if !host.has_process(incarnation) || host.shutdown == ShutdownPhase::Releasing {
            return;
        }
        if host.sessions[router].number.is_some() {
            return;
        }

        let peer = &self.routers[router];
        // The router may not have noticed yet that the node has lost the previous session.
        let is_refused = peer.implementation.refuses_second_session && peer.neighbors[node].session.is_some();
        if self.is_uplink_down(node) || is_refused {
            self.schedule_reconnect(node, router);
            return;
        }

        self.last_session += 1;
        let number = self.last_session;
        self.nodes[node].sessions[router] = Session { number: Some(number), ..Session::default() };

        let neighbor = &mut self.routers[router].neighbors[node];
        neighbor.session = Some(number);
        neighbor.is_silent = false;
        // A new generation cancels the timer of the old session.
        neighbor.generation += 1;

        self.trace(|| format!("node-{node} and router {router}: Established"));
        // The new session replaces any old one, and with it that session's route.
        self.receive_route(router, node, None);
        self.update_router_timers(node);
        self.handle_session_change(node);
        self.reconcile_soon(node);
    }

    /// Schedules another connection attempt after a random delay.
    fn schedule_reconnect(&mut self, node: usize, router: usize) {
        let host = &mut self.nodes[node];
        if host.has_any_process() {
            let delay = host.random.between(MIN_RECONNECT_DELAY, MAX_RECONNECT_DELAY);
            let incarnation = host.incarnation;
            self.schedule_in(delay, Event::Connect { node, incarnation, router });
        }
    }

    /// Closes a session at the node, which reconnects later. The router notices only if the link works.
    pub(crate) fn close_session(&mut self, node: usize, router: usize) {
        let closed_session = std::mem::take(&mut self.nodes[node].sessions[router]);
        if let Some(session) = closed_session.number {
            self.handle_session_change(node);
            let delay = 1 + self.nodes[node].random.below(MAX_LINK_LATENCY);
            self.schedule_in(delay, Event::RouterSeesClose { node, router, session });
            self.update_router_timers(node);
            self.schedule_reconnect(node, router);
        }
    }

    /// Delivers the node's close to the router. It is lost if the link is down.
    pub(crate) fn handle_close_at_router(&mut self, node: usize, router: usize, session: u32) {
        if !self.is_uplink_down(node) {
            self.drop_at_router(node, router, session);
        }
    }

    /// Removes the router's end of a session, together with the node's route.
    fn drop_at_router(&mut self, node: usize, router: usize, session: u32) {
        let neighbor = &mut self.routers[router].neighbors[node];
        if neighbor.session == Some(session) {
            neighbor.session = None;
            neighbor.generation += 1;
            self.trace(|| format!("router {router} drops node-{node}"));
            self.receive_route(router, node, None);
        }
    }

    /// Delivers the router's close to the node. It is lost if the link is down.
    pub(crate) fn handle_close_at_node(&mut self, node: usize, router: usize, session: u32) {
        if self.nodes[node].sessions[router].number == Some(session) && !self.is_uplink_down(node) {
            self.drop_at_node(node, router);
        }
    }

    /// Removes the node's end of a session.
    fn drop_at_node(&mut self, node: usize, router: usize) {
        self.nodes[node].sessions[router] = Session::default();
        self.handle_session_change(node);
        self.schedule_reconnect(node, router);
        self.reconcile_soon(node);
    }

    /// Starts the routers' timers for a node that has stopped sending, and cancels them for one that has resumed. In
    /// ARP mode there are no routers, and the node itself reacts to the change.
    pub(crate) fn update_router_timers(&mut self, node: usize) {
        if self.scenario.fabric == Fabric::Lan {
            self.handle_link_change(node);
            return;
        }
        for router in 0..self.routers.len() {
            self.update_router_timer(node, router);
        }
    }

    /// Starts or cancels the timer after which one router drops its session with the node.
    fn update_router_timer(&mut self, node: usize, router: usize) {
        let Some(session) = self.routers[router].neighbors[node].session else { return };
        let host = &self.nodes[node];
        let is_cut = self.is_uplink_down(node);
        let sends_keepalives = host.is_running(self.now) && !is_cut && host.sessions[router].number == Some(session);
        // BFD has its own thread, which keeps running when all tasks hang.
        let is_hung = self.now >= host.frozen_until && self.now < host.hung_until;
        let is_bfd_alive = is_hung && !is_cut;

        let neighbor = &mut self.routers[router].neighbors[node];
        let is_silent = !sends_keepalives;
        // A second fault does not restart a timer that is already running.
        if neighbor.is_silent == is_silent {
            return;
        }
        neighbor.is_silent = is_silent;
        // A new generation cancels the pending timer.
        neighbor.generation += 1;
        if sends_keepalives {
            return;
        }

        let generation = neighbor.generation;
        // BFD detects the failure first, unless it has survived it.
        let delay = match self.scenario.bfd {
            Some(detection_time) if !is_bfd_alive => detection_time,
            Some(_) | None => self.router_hold_time(node),
        };
        self.schedule_in(delay, Event::RouterHoldTimer { node, router, generation });
    }

    /// How long a router waits. The hold time counts from the last KEEPALIVE, and BIRD takes up to twice as long.
    fn router_hold_time(&mut self, node: usize) -> Ms {
        let hold = self.scenario.hold_time;
        let keepalive_interval = hold / KEEPALIVES_PER_HOLD_TIME;
        self.nodes[node].random.between(hold - keepalive_interval, hold * 2)
    }

    /// Drops the session of a node that has stayed silent since the timer was started.
    pub(crate) fn expire_router_timer(&mut self, node: usize, router: usize, generation: u32) {
        let neighbor = &self.routers[router].neighbors[node];
        if let Some(session) = neighbor.session
            && neighbor.generation == generation
            && neighbor.is_silent
        {
            self.close_from_router(node, router, session);
        }
    }

    /// Closes a session at the router, and notifies the node.
    fn close_from_router(&mut self, node: usize, router: usize, session: u32) {
        self.drop_at_router(node, router, session);
        self.schedule_in(MAX_LINK_LATENCY, Event::NodeSeesClose { node, router, session });
        // If the close is lost, the node's own hold timer expires.
        self.schedule_in(self.scenario.hold_time, Event::NodeHoldTimer { node, router, session });
    }

    /// Ends a session on which the node no longer receives KEEPALIVEs.
    pub(crate) fn expire_node_hold_timer(&mut self, node: usize, router: usize, session: u32) {
        let host = &self.nodes[node];
        let is_dropped = self.routers[router].neighbors[node].session != Some(session);
        let receives_keepalives = !is_dropped && self.now >= host.uplink_cut_until;
        if host.sessions[router].number != Some(session) || receives_keepalives {
            return;
        }

        // A frozen or hung process notices the expiry when it resumes.
        if !host.is_running(self.now) {
            let resumes_at = host.frozen_until.max(host.hung_until);
            self.schedule_at(resumes_at, Event::NodeHoldTimer { node, router, session });
            return;
        }
        self.trace(|| format!("node-{node} receives nothing from router {router}"));
        self.drop_at_node(node, router);
    }

    /// Drops all sessions of a router. Nodes reconnect by themselves, and the other speakers resend their routes.
    pub(crate) fn restart_router(&mut self, router: usize) {
        // In ARP mode the plan can name a router although there is none.
        if router >= self.routers.len() {
            return;
        }
        for node in 0..NODES {
            if let Some(session) = self.routers[router].neighbors[node].session {
                self.close_from_router(node, router, session);
            }
        }

        // The sessions with kube-vip and between routers are not modelled, so their routes are simply sent again.
        if self.routers[router].route(KUBE_VIP).is_some() {
            self.receive_route(router, KUBE_VIP, None);
            self.schedule_in(RESTART_TIME, Event::KubeVipAdvertisement { router });
        }
        for other in 0..self.routers.len() {
            if self.scenario.fabric.are_peers(router, other) {
                self.receive_route(router, FIRST_ROUTER_SLOT + other, None);
                self.receive_route(other, FIRST_ROUTER_SLOT + router, None);
                self.propagate_to(other, router, RESTART_TIME);
                self.propagate_to(router, other, RESTART_TIME);
            }
        }
    }
}
