//! Tells the checker what clients behind the gateway see.

use super::World;
use crate::checker::{Observation, WrongRoute};
use crate::fabric;
use crate::fault::FaultKind;
use crate::host::Route;
use crate::network::{GATEWAY, ServerState};
use crate::process::Settings;
use crate::scenario::{CONTROL_PLANE, Protocol};
use crate::trace::Level;
use vipcast_base::vip::Vip;

impl World {
    pub(super) fn observe(&mut self) {
        self.must_observe = false;
        for address in 0..self.topology.addresses() {
            let vip = Settings::vip(address);
            self.network.bound_on[address] =
                self.nodes_where(|node| self.nodes[node].host.addresses.contains_key(&vip));
            let observation = self.observation(address);
            if observation != *self.checker.observation(address) {
                self.trace.write(Level::Events, self.now, format_args!("ADDRESS {address}: {observation:?}"));
                let routes = self.routes(vip);
                self.trace.write(Level::Details, self.now, format_args!("routes: {routes:?}"));
            }
            self.checker.observe(self.now.since_boot(), address, observation);
            if self.topology.has_churn {
                let announcers = self.nodes_where(|node| self.announces(node, vip));
                self.checker.observe_announcers(self.now.since_boot(), address, announcers);
            }
        }
    }

    fn observation(&self, address: usize) -> Observation {
        let vip = Settings::vip(address);
        let responders = self.nodes_where(|node| self.responds(node, vip));
        let routes = self.routes(vip);
        let next_hops = fabric::next_hops(&self.topology, &routes);
        // With BGP, kube-proxy accepts a Service's traffic without a bound address.
        let accepts_traffic = |node| address != CONTROL_PLANE || self.network.bound_on[address].contains(&node);
        let serving = match self.topology.protocol {
            // The clients in the rack of a restarting leaf count too.
            Protocol::Bgp if self.frozen_hops[address].is_some_and(|node| !accepts_traffic(node)) => None,
            // A client whose cached entry fails sends a new ARP request.
            Protocol::Arp => {
                let cached = self.arp_cache[address].filter(|node| responders.contains(node));
                cached.or(responders.first().copied())
            }
            Protocol::Bgp => next_hops
                .first()
                .copied()
                .filter(|node| self.network.connects(*node, GATEWAY) && accepts_traffic(*node)),
        };
        let serving = serving.filter(|node| self.services().reaches_pod(address, *node));

        let lease_holders = self.nodes_where(|node| self.leased_term(node, vip).is_some());
        let standbys = self.nodes_where(|node| self.stands_by(node, vip));
        let mut observation = Observation { serving, responders, lease_holders, standbys, ..Observation::default() };
        if let [leader] = observation.lease_holders[..] {
            observation.term = self.leased_term(leader, vip);
            let host = &self.nodes[leader].host;
            let is_delivered = host.forwarding.routes.get(&vip) == host.session.sent.get(&vip);
            if is_delivered {
                for node in fabric::wrong_hops(&self.topology, &routes, &next_hops, leader) {
                    observation.wrong_routes.push(WrongRoute { node, is_replaced: self.is_replacing_route(node, vip) });
                }
            }
        }
        observation
    }

    pub(crate) fn runs_api_server(&self, node: usize) -> bool {
        self.network.server_state(node) == ServerState::Running
    }

    /// The node whose route has the newest term among those that the processes want to advertise.
    pub(crate) fn intended_next_hop(&self, address: usize) -> Option<usize> {
        let vip = Settings::vip(address);
        let routes = self.nodes.iter().map(|node| node.host.session.sent.get(&vip));
        let terms = routes.enumerate().filter_map(|(node, route)| Some((route?.term, node)));
        terms.max().map(|(_, node)| node)
    }

    /// The next hop for the address that is connected to the same router as `node`, if the routers use one.
    pub(super) fn local_hop(&self, node: usize, address: usize) -> Option<usize> {
        let next_hops = fabric::next_hops(&self.topology, &self.routes(Settings::vip(address)));
        next_hops.into_iter().find(|hop| self.topology.shares_router(node, *hop))
    }

    /// Whether the node may have confirmed a withdrawal that routers have not applied. They acknowledge an update before
    /// they apply it, and a standby does not wait even for that.
    fn is_replacing_route(&self, node: usize, vip: Vip) -> bool {
        // A restarting router has acknowledged no withdrawal of the routes that it has kept.
        if self.network.graceful_restart(node).is_some() {
            return false;
        }
        let host = &self.nodes[node].host;
        let applied = host.forwarding.routes.get(&vip);
        let has_standby_routes = self.topology.has_standby && vip == Settings::vip(CONTROL_PLANE);
        let is_unacknowledged = has_standby_routes && self.is_running(node) && applied != host.session.sent.get(&vip);
        applied != host.session.received.get(&vip) || is_unacknowledged
    }

    fn leased_term(&self, index: usize, vip: Vip) -> Option<u64> {
        let node = &self.nodes[index];
        let (_, process) = node.process.as_ref()?;
        let is_stuck = self.is_paused(index) || self.network.has(FaultKind::Hang(index));
        if is_stuck { None } else { process.leased_term(node.host.clock.now(self.now), vip) }
    }

    /// Whether the node would attract the address's traffic if the network worked. A standby route counts.
    fn announces(&self, node: usize, vip: Vip) -> bool {
        let host = &self.nodes[node].host;
        match self.topology.protocol {
            Protocol::Arp => host.addresses.contains_key(&vip),
            Protocol::Bgp => host.session.sent.contains_key(&vip),
        }
    }

    fn stands_by(&self, node: usize, vip: Vip) -> bool {
        self.nodes[node].host.session.sent.get(&vip).is_some_and(Route::is_standby)
    }

    fn nodes_where(&self, predicate: impl Fn(usize) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| predicate(*node)).collect()
    }

    /// Whether the node answers the gateway's ARP requests, or maintains a route that the router has applied.
    fn responds(&self, node: usize, vip: Vip) -> bool {
        let host = &self.nodes[node].host;
        let has_address = match self.topology.protocol {
            Protocol::Arp => host.addresses.contains_key(&vip),
            Protocol::Bgp => {
                let routes = [host.session.received.get(&vip), host.forwarding.routes.get(&vip)];
                self.is_running(node) && routes.into_iter().all(|route| route.is_some_and(|route| !route.is_standby()))
            }
        };
        let is_cut = self.network.is_address_cut(Settings::index_of(vip), node, GATEWAY);
        has_address && self.network.connects(node, GATEWAY) && !is_cut
    }

    /// The routes that the routers use, each with its node.
    fn routes(&self, vip: Vip) -> Vec<(usize, Route)> {
        let routes = self.nodes.iter().map(|node| node.host.forwarding.routes.get(&vip));
        routes.enumerate().filter_map(|(node, route)| Some((node, *route?))).collect()
    }
}
