//! BGP sessions between nodes and routers, and the resulting forwarding paths.

use std::net::Ipv4Addr;
use std::time::Duration;

use vipcast::bgp::adj_out::{AdjOut, Profile};
use vipcast::time::{Instant, Until};
use vipcast::vip::{self, Attributes, PeerHost};
use vipcast::wire::bgp::{Family, NextHop, Update};

use crate::clock::Ms;
use crate::node::{Announcement, Leaving, Session};
use crate::plan::{Fabric, NODES};
use crate::router::{FIRST_ROUTER_SLOT, Route, Slot};
use crate::speaker::VIP;
use crate::world::{Event, NODES_AS, World};

/// The number of KEEPALIVEs per hold time.
const KEEPALIVES: Ms = 3;
/// How long a router takes to restart.
const RESTART_TIME: Ms = 1000;
/// What routers assign to a route from another AS.
const DEFAULT_LOCAL_PREF: u32 = 100;

/// The destination of a packet to the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    /// A node that has the address.
    Node(usize),
    /// The packet is dropped.
    Nowhere,
}

/// The route as `bgp::adj_out` advertises it to a router.
fn as_advertised(node: usize, asn: u32, internal: bool, announcement: Announcement) -> Option<Route> {
    let Announcement { term, preference, standby } = announcement;
    let profile = Profile {
        peer: PeerHost::Address(Ipv4Addr::new(198, 51, 100, 2).into()),
        local_as: asn,
        ibgp: internal,
        families: [Family::Ipv4Unicast].into(),
        next_hop_v4: Some(NextHop::V4(Ipv4Addr::new(198, 51, 100, 1))),
        next_hop_v6: None,
        attributes: Attributes::default(),
        loopback_next_hop: false,
    };
    let wanted = vip::Announcement { preference, ..vip::Announcement::new(Until::Forever) };
    let at = Instant::from_boot(Duration::ZERO);
    let mut routes = AdjOut::new(profile);
    routes.want(at, &[(VIP.network(), wanted)].into());

    let Update::Announce(update) = routes.poll(at)?.update else { return None };
    Some(Route {
        node,
        term,
        standby,
        med: update.med,
        local_pref: update.local_pref.unwrap_or(DEFAULT_LOCAL_PREF),
        hops: u32::try_from(update.as_path.len()).unwrap_or(u32::MAX),
        neighbor_as: asn,
        passed: 0,
        internal,
    })
}

impl World {
    /// Whether the node has lost its power or its uplink.
    pub(crate) fn cut(&self, node: usize) -> bool {
        let host = &self.nodes[node];
        !host.powered || self.now < host.uplink_cut_until
    }

    pub(crate) fn connect(&mut self, node: usize, incarnation: u32, router: usize) {
        let host = &self.nodes[node];
        if host.incarnation != incarnation || host.elector.is_none() || host.leaving == Leaving::Releasing {
            return;
        }
        if host.sessions[router].up.is_some() {
            return;
        }

        let peer = &self.routers[router];
        let refused = peer.implementation.refuses_second && peer.neighbors[node].session.is_some();
        if self.cut(node) || refused {
            return self.reconnect(node, router);
        }

        self.sessions += 1;
        let number = self.sessions;
        self.nodes[node].sessions[router] = Session { up: Some(number), ..Session::default() };

        let neighbor = &mut self.routers[router].neighbors[node];
        neighbor.session = Some(number);
        neighbor.silent = false;
        neighbor.watch += 1;

        self.note(|| format!("node-{node} and router {router}: Established"));
        self.take_route(router, node, None);
        self.update_liveness(node);
        self.note_session_change(node);
        self.reconcile_soon(node);
    }

    fn reconnect(&mut self, node: usize, router: usize) {
        let host = &mut self.nodes[node];
        if host.elector.is_some() {
            let delay = host.random.between(300, 1300);
            let incarnation = host.incarnation;
            self.after(delay, Event::Connect { node, incarnation, router });
        }
    }

    /// Closes a session at the node. The router notices only if the link works.
    pub(crate) fn close_session(&mut self, node: usize, router: usize) {
        let ended = std::mem::take(&mut self.nodes[node].sessions[router]);
        if let Some(session) = ended.up {
            self.note_session_change(node);
            let delay = 1 + self.nodes[node].random.below(5);
            self.after(delay, Event::RouterSeesClose { node, router, session });
            self.update_liveness(node);
            self.reconnect(node, router);
        }
    }

    pub(crate) fn handle_close_at_router(&mut self, node: usize, router: usize, session: u32) {
        if !self.cut(node) {
            self.router_drops(node, router, session);
        }
    }

    fn router_drops(&mut self, node: usize, router: usize, session: u32) {
        let neighbor = &mut self.routers[router].neighbors[node];
        if neighbor.session == Some(session) {
            neighbor.session = None;
            neighbor.watch += 1;
            self.note(|| format!("router {router} drops node-{node}"));
            self.take_route(router, node, None);
        }
    }

    pub(crate) fn handle_close_at_node(&mut self, node: usize, router: usize, session: u32) {
        if self.nodes[node].sessions[router].up == Some(session) && !self.cut(node) {
            self.session_ended(node, router);
        }
    }

    fn session_ended(&mut self, node: usize, router: usize) {
        self.nodes[node].sessions[router] = Session::default();
        self.note_session_change(node);
        self.reconnect(node, router);
        self.reconcile_soon(node);
    }

    /// Delivers a message to the router. While the link is down, the sender's kernel retransmits it.
    pub(crate) fn deliver(&mut self, node: usize, router: usize, session: u32, announcement: Option<Announcement>) {
        if self.cut(node) {
            if self.nodes[node].powered && self.nodes[node].sessions[router].up == Some(session) {
                // The order is kept, because all messages are postponed to the same time.
                let later = self.nodes[node].uplink_cut_until;
                self.at(later, Event::Deliver { node, router, session, announcement });
            }
            return;
        }
        if self.routers[router].neighbors[node].session != Some(session) {
            return;
        }

        let asn = self.scenario.asn(node);
        let internal = self.routers[router].asn == NODES_AS;
        let route = announcement.and_then(|announcement| as_advertised(node, asn, internal, announcement));
        self.take_route(router, node, route);
        self.acknowledge(node, router, session);
    }

    pub(crate) fn kube_vip_route(&mut self, router: usize, announced: bool) {
        if !announced || !self.kube_vip.announces {
            return self.take_route(router, NODES, None);
        }

        let internal = self.routers[router].asn == NODES_AS;
        let hops = u32::from(!internal);
        let route = Route {
            node: NODES,
            term: 0,
            standby: false,
            med: None,
            local_pref: DEFAULT_LOCAL_PREF,
            hops,
            neighbor_as: NODES_AS,
            passed: 0,
            internal,
        };
        self.take_route(router, NODES, Some(route));
    }

    /// Applies an update or a withdrawal at a router, and selects the best path.
    pub(crate) fn take_route(&mut self, router: usize, slot: Slot, route: Option<Route>) {
        let now = self.now;
        let bit = 1 << router;
        let receiver = &mut self.routers[router];
        // A route that has passed this router before is a loop.
        let route = route.filter(|route| route.passed & bit == 0);
        receiver.receive(slot, route, now);

        let has_new_best = receiver.decide();
        if has_new_best {
            let best = receiver.best.and_then(|slot| receiver.route(slot));
            self.note(|| match best {
                Some(best) => format!("router {router}: best path is from node {} in term {}", best.node, best.term),
                None => format!("router {router}: no route"),
            });
        } else if self.routers[router].best != Some(slot) {
            return;
        }
        self.propagate(router);
    }

    /// Advertises the best route to the other routers.
    fn propagate(&mut self, router: usize) {
        for to in 0..self.routers.len() {
            if self.scenario.fabric.joined(router, to) {
                let delay = 1 + self.random.below(30);
                self.propagate_to(router, to, delay);
            }
        }
    }

    fn propagate_to(&mut self, from: usize, to: usize, delay: Ms) {
        let sender = &self.routers[from];
        let learned_there = sender.best == Some(FIRST_ROUTER_SLOT + to);
        let best = if learned_there { None } else { sender.best.and_then(|slot| sender.route(slot)) };
        let route = best.map(|best| Route {
            med: None,
            local_pref: DEFAULT_LOCAL_PREF,
            hops: best.hops + 1,
            neighbor_as: sender.asn,
            passed: best.passed | 1 << from,
            ..best
        });
        let arrives = self.propagated[from][to].max(self.now + delay);
        self.propagated[from][to] = arrives;
        self.at(arrives, Event::Propagate { from, to, route });
    }

    /// Starts the routers' timers for a node that has stopped sending, and cancels them for one that has resumed.
    pub(crate) fn update_liveness(&mut self, node: usize) {
        if self.scenario.fabric == Fabric::Lan {
            return self.handle_link_change(node);
        }
        for router in 0..self.routers.len() {
            let host = &self.nodes[node];
            let Some(session) = self.routers[router].neighbors[node].session else { continue };
            let sends_keepalives = host.runs(self.now) && !self.cut(node) && host.sessions[router].up == Some(session);
            let hung = host.powered && self.now >= host.frozen_until && self.now < host.hung_until;
            let neighbor = &mut self.routers[router].neighbors[node];
            let is_silent = !sends_keepalives;
            if neighbor.silent == is_silent {
                continue;
            }

            neighbor.silent = is_silent;
            neighbor.watch += 1;
            let watch = neighbor.watch;
            if neighbor.silent {
                // BFD has its own thread, which keeps running when all tasks hang.
                let bfd = if hung && !self.cut(node) { None } else { self.scenario.bfd };
                let delay = bfd.unwrap_or_else(|| self.hold_time(node));
                self.after(delay, Event::Silent { node, router, watch });
            }
        }
    }

    /// How long a router waits. The hold time counts from the last KEEPALIVE, and BIRD takes up to twice as long.
    fn hold_time(&mut self, node: usize) -> Ms {
        let hold = self.scenario.hold;
        self.nodes[node].random.between(hold - hold / KEEPALIVES, hold * 2)
    }

    /// Drops the session of a node that has stayed silent since the timer was started.
    pub(crate) fn expire_router_timer(&mut self, node: usize, router: usize, watch: u32) {
        let neighbor = &self.routers[router].neighbors[node];
        if let Some(session) = neighbor.session
            && neighbor.watch == watch
            && neighbor.silent
        {
            self.router_drops(node, router, session);
            self.after(5, Event::NodeSeesClose { node, router, session });
            // If the close is lost, the node's own hold timer expires.
            self.after(self.scenario.hold, Event::NodeHoldTimer { node, router, session });
        }
    }

    pub(crate) fn expire_node_hold_timer(&mut self, node: usize, router: usize, session: u32) {
        let host = &mut self.nodes[node];
        let is_dropped = self.routers[router].neighbors[node].session != Some(session);
        if host.sessions[router].up == Some(session) && (is_dropped || self.now < host.uplink_cut_until) {
            if !host.runs(self.now) {
                let later = host.frozen_until.max(host.hung_until);
                return self.at(later, Event::NodeHoldTimer { node, router, session });
            }
            self.note(|| format!("node-{node} receives nothing from router {router}"));
            self.session_ended(node, router);
        }
    }

    pub(crate) fn restart_router(&mut self, router: usize) {
        if router >= self.routers.len() {
            return;
        }
        for node in 0..NODES {
            if let Some(session) = self.routers[router].neighbors[node].session {
                self.router_drops(node, router, session);
                self.after(5, Event::NodeSeesClose { node, router, session });
                self.after(self.scenario.hold, Event::NodeHoldTimer { node, router, session });
            }
        }

        if self.routers[router].route(NODES).is_some() {
            self.kube_vip_route(router, false);
            self.after(RESTART_TIME, Event::KubeVipRoute { router, announced: true });
        }
        for other in 0..self.routers.len() {
            if self.scenario.fabric.joined(router, other) {
                self.take_route(router, FIRST_ROUTER_SLOT + other, None);
                self.take_route(other, FIRST_ROUTER_SLOT + router, None);
                self.propagate_to(other, router, RESTART_TIME);
                self.propagate_to(router, other, RESTART_TIME);
            }
        }
    }

    /// The destination of a packet that arrives at this router or, in ARP mode, that a neighbor sends.
    pub(crate) fn probe(&self, router: usize) -> Reached {
        if self.scenario.fabric == Fabric::Lan {
            return self.arp_target();
        }

        let mut at = router;
        for _ in 0..=self.routers.len() {
            match self.routers[at].best {
                Some(NODES) => return Reached::Node(NODES),
                Some(node) if node < NODES => {
                    let host = &self.nodes[node];
                    return if host.bound && !self.cut(node) { Reached::Node(node) } else { Reached::Nowhere };
                }
                Some(next) => at = next - FIRST_ROUTER_SLOT,
                None => return Reached::Nowhere,
            }
        }
        Reached::Nowhere
    }
}
