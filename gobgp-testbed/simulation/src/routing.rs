//! The VIP's routes in the fabric: from the nodes to the routers, between routers, and the resulting forwarding path.

use std::net::Ipv4Addr;
use std::time::Duration;

use vipcast::bgp::adj_out::{AdjOut, Profile};
use vipcast::time::{Instant, Until};
use vipcast::vip::{self, Attributes, PeerHost};
use vipcast::wire::bgp::{Family, NextHop, Update};

use crate::clock::Ms;
use crate::event::Event;
use crate::node::Announcement;
use crate::reconciler::VIP;
use crate::router::{DEFAULT_LOCAL_PREF, FIRST_ROUTER_SLOT, Route, Slot};
use crate::scenario::{Fabric, KUBE_VIP, NODES, NODES_AS};
use crate::world::World;

/// The longest time that an update takes from one router to another.
const MAX_PROPAGATION_DELAY: Ms = 30;

/// The destination of a packet to the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    /// A node that has the address.
    Node(usize),
    /// The packet is dropped.
    Nowhere,
}

/// The route as a router receives it. The shipped Adj-RIB-Out builds its attributes.
fn route_as_received(node: usize, asn: u32, is_ibgp: bool, announcement: Announcement) -> Option<Route> {
    let Announcement { term, preference, standby } = announcement;
    let profile = Profile {
        peer: PeerHost::Address(Ipv4Addr::new(198, 51, 100, 2).into()),
        local_as: asn,
        ibgp: is_ibgp,
        families: [Family::Ipv4Unicast].into(),
        next_hop_v4: Some(NextHop::V4(Ipv4Addr::new(198, 51, 100, 1))),
        next_hop_v6: None,
        attributes: Attributes::default(),
        loopback_next_hop: false,
    };
    let desired = vip::Announcement { preference, ..vip::Announcement::new(Until::Forever) };
    let at = Instant::from_boot(Duration::ZERO);
    let mut routes = AdjOut::new(profile);
    routes.want(at, &[(VIP.network(), desired)].into());

    let Update::Announce(update) = routes.poll(at)?.update else { return None };
    Some(Route {
        node,
        term,
        standby,
        med: update.med,
        local_pref: update.local_pref.unwrap_or(DEFAULT_LOCAL_PREF),
        path_length: u32::try_from(update.as_path.len()).unwrap_or(u32::MAX),
        neighbor_as: asn,
        routers_in_path: 0,
        is_ibgp,
    })
}

impl World {
    /// Delivers a message to the router. While the link is down, the sender's kernel retransmits it.
    pub(crate) fn deliver_update(
        &mut self,
        node: usize,
        router: usize,
        session: u32,
        announcement: Option<Announcement>,
    ) {
        if self.is_uplink_down(node) {
            if self.nodes[node].is_powered && self.nodes[node].sessions[router].number == Some(session) {
                // The order is kept, because all messages are postponed to the same time.
                let later = self.nodes[node].uplink_cut_until;
                self.schedule_at(later, Event::DeliverUpdate { node, router, session, announcement });
            }
            return;
        }
        if self.routers[router].neighbors[node].session != Some(session) {
            return;
        }

        let asn = self.scenario.asn(node);
        let is_ibgp = self.routers[router].asn == NODES_AS;
        let route = announcement.and_then(|announcement| route_as_received(node, asn, is_ibgp, announcement));
        self.receive_route(router, node, route);
        self.acknowledge(node, router, session);
    }

    /// Applies an update or a withdrawal at a router, and selects the best path.
    pub(crate) fn receive_route(&mut self, router: usize, slot: Slot, route: Option<Route>) {
        let now = self.now;
        let own_bit = 1 << router;
        let receiver = &mut self.routers[router];
        // A route that has passed this router before is a loop.
        let has_loop = route.is_some_and(|route| route.routers_in_path & own_bit != 0);
        let route = if has_loop { None } else { route };
        receiver.receive(slot, route, now);

        let has_new_best = receiver.select_best();
        // The other routers need an update also if the best route comes from the same neighbor, but has changed.
        if !has_new_best && receiver.best != Some(slot) {
            return;
        }
        if has_new_best {
            let best = receiver.best.and_then(|slot| receiver.route(slot));
            self.trace(|| match best {
                Some(best) => format!("router {router}: best path is from node {} in term {}", best.node, best.term),
                None => format!("router {router}: no route"),
            });
        }
        self.propagate(router);
    }

    /// Advertises the best route to the other routers.
    fn propagate(&mut self, router: usize) {
        for to in 0..self.routers.len() {
            if self.scenario.fabric.are_peers(router, to) {
                let delay = 1 + self.random.below(MAX_PROPAGATION_DELAY);
                self.propagate_to(router, to, delay);
            }
        }
    }

    /// Sends the best route of router `from` to router `to`, or a withdrawal if it was learned from there.
    pub(crate) fn propagate_to(&mut self, from: usize, to: usize, delay: Ms) {
        let sender = &self.routers[from];
        let learned_there = sender.best == Some(FIRST_ROUTER_SLOT + to);
        let best = if learned_there { None } else { sender.best.and_then(|slot| sender.route(slot)) };
        // Neither MED nor LOCAL_PREF is passed on to another AS.
        let route = best.map(|best| Route {
            med: None,
            local_pref: DEFAULT_LOCAL_PREF,
            path_length: best.path_length + 1,
            neighbor_as: sender.asn,
            routers_in_path: best.routers_in_path | 1 << from,
            ..best
        });
        let arrives_at = self.last_update_at[from][to].max(self.now + delay);
        self.last_update_at[from][to] = arrives_at;
        self.schedule_at(arrives_at, Event::Propagate { from, to, route });
    }

    /// The destination of a packet that arrives at this router or, in ARP mode, that a neighbor sends.
    pub(crate) fn forwarding_target(&self, router: usize) -> Destination {
        if self.scenario.fabric == Fabric::Lan {
            return self.arp_target();
        }

        let mut current = router;
        // Follow the best paths. A packet that passes more routers than exist is in a loop.
        for _ in 0..=self.routers.len() {
            match self.routers[current].best {
                Some(KUBE_VIP) => return Destination::Node(KUBE_VIP),
                Some(node) if node < NODES => {
                    let host = &self.nodes[node];
                    return if host.is_bound && !self.is_uplink_down(node) {
                        Destination::Node(node)
                    } else {
                        Destination::Nowhere
                    };
                }
                Some(next) => current = next - FIRST_ROUTER_SLOT,
                None => return Destination::Nowhere,
            }
        }
        Destination::Nowhere
    }
}
