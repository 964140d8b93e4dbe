//! Tells the checker what clients behind the gateway see.

use super::World;
use crate::base::vip::Vip;
use crate::simulation::checker::Observation;
use crate::simulation::network::GATEWAY;
use crate::simulation::process::Settings;
use crate::simulation::scenario::{ADDRESSES, Protocol};
use crate::simulation::trace::Level;

impl World {
    pub(super) fn observe(&mut self) {
        self.must_observe = false;
        for address in 0..ADDRESSES {
            let observation = self.observation(address);
            if observation != *self.checker.observation(address) {
                self.trace.write(Level::Events, self.now, format_args!("ADDRESS {address}: {observation:?}"));
            }
            self.checker.observe(self.now.since_boot(), address, observation);
        }
    }

    fn observation(&self, address: usize) -> Observation {
        let vip = Settings::vip(address);
        let responders = self.nodes_where(|node| self.responds(node, vip));
        let serving = match self.topology.protocol {
            // A client whose cached entry fails sends a new ARP request.
            Protocol::Arp => {
                let cached = self.arp_cache[address].filter(|node| responders.contains(node));
                cached.or(responders.first().copied())
            }
            Protocol::Bgp => self.best_route(vip).filter(|node| self.network.connects(*node, GATEWAY)),
        };
        let lease_holders = self.nodes_where(|node| {
            let process = self.nodes[node].process.as_ref();
            self.is_running(node) && process.is_some_and(|process| process.relies_on_lease(self.now, vip))
        });
        Observation { serving, responders, lease_holders }
    }

    fn nodes_where(&self, predicate: impl Fn(usize) -> bool) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| predicate(*node)).collect()
    }

    /// Whether the node answers the gateway's ARP requests, or maintains a route at the router.
    fn responds(&self, node: usize, vip: Vip) -> bool {
        let host = &self.nodes[node].host;
        let has_address = match self.topology.protocol {
            Protocol::Arp => host.addresses.contains_key(&vip),
            Protocol::Bgp => self.is_running(node) && host.session.received.contains_key(&vip),
        };
        has_address && self.network.connects(node, GATEWAY)
    }

    /// The node with the shortest AS path, then the lowest MED, then the lowest router ID, as BIRD decides.
    fn best_route(&self, vip: Vip) -> Option<usize> {
        let routes = self.nodes.iter().map(|node| node.host.session.received.get(&vip));
        let routes_by_node = routes.enumerate().filter_map(|(node, route)| Some((node, route?)));
        let (best_node, _) = routes_by_node.min_by_key(|(node, route)| (route.prepend, route.med, *node))?;
        Some(best_node)
    }
}
