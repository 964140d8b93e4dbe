//! The egress state that the kernel should have, and the conntrack entries that contradict it. Performs no I/O.
//!
//! The *owner* of an egress address is the node that has it, and that translates the pods' connections to it with SNAT.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::net::conntrack::Flow;
use crate::net::vxlan::Hop;

/// The desired state on this node. The default is no state at all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The first policy that matches a connection applies.
    pub policies: Vec<Policy>,
    /// Destinations that are never translated.
    pub exempt: BTreeSet<IpNetwork>,
    /// The pod and Service networks.
    pub cluster: BTreeSet<IpNetwork>,
    /// The UDP port of the tunnel, if any Service uses it.
    pub tunnel_port: Option<u16>,
    /// The addresses that may send into the tunnel.
    pub nodes: BTreeSet<IpAddr>,
    /// The addresses whose connections can continue on another owner, each with the protocols and ports of its Services.
    pub service_ports: BTreeMap<IpAddr, BTreeSet<(u8, u16)>>,
    /// Whether IPVS implements Services on this node.
    pub has_ipvs: bool,
}

/// The connections that leave with one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The source address that the connections get.
    pub address: IpAddr,
    pub route: Route,
    /// Whether the connections must not leave with any other address.
    pub is_guarded: bool,
    /// The selected pods on this node.
    pub local_pods: BTreeSet<IpAddr>,
    /// The pods whose nodes forward to this one.
    pub remote_pods: BTreeMap<IpAddr, Hop>,
    /// Destination networks of both families. An empty list allows all.
    pub allowed: BTreeSet<IpNetwork>,
    /// Destination networks that are excluded, even if `allowed` contains them.
    pub denied: BTreeSet<IpNetwork>,
    /// Protocol numbers with destination ports. An empty list allows all.
    pub ports: BTreeSet<(u8, u16)>,
    /// Whether connections to pods and Services are translated too.
    pub includes_cluster: bool,
}

/// Which node owns an egress address, as seen from this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// This node owns it.
    Here,
    /// Another node owns it, and this one forwards its pods' packets through the tunnel.
    Via(Hop),
    /// Another node owns it, and this one does not forward to that node.
    Elsewhere,
    /// No node owns it at the moment.
    Nowhere,
}

/// A node that this one exchanges tunnelled packets with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub hop: Hop,
    /// The addresses of its Node. It may send from any of them.
    pub addresses: Vec<IpAddr>,
    /// Whether this node forwards pods to it.
    pub is_owner: bool,
}

impl Plan {
    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty() && self.tunnel_port.is_none()
    }

    /// The plan for a node whose tunnel belongs to another process. Packets that needed it are dropped.
    pub(super) fn without_tunnel(&self) -> Self {
        let mut plan = Self { tunnel_port: None, ..self.clone() };
        for policy in &mut plan.policies {
            policy.remote_pods.clear();
            if matches!(policy.route, Route::Via(_)) {
                policy.route = Route::Elsewhere;
            }
        }
        plan
    }

    /// Whether a connection has another source address than it would get now. While an address has no owner, its
    /// connections are kept, because this node may get it back. `previous` is the plan that was in force before.
    pub(super) fn is_stale(&self, previous: &Self, flow: &Flow) -> bool {
        let is_translated = flow.final_source != flow.source;
        let Some(policy) = self.policy_for_flow(flow) else {
            if is_translated {
                return self.has_outdated_translation(previous, flow);
            }
            // A forwarded connection is exempt from masquerading, and would now leave with the pod's address.
            return previous.policy_for_flow(flow).is_some_and(|policy| policy.is_guarded);
        };
        match policy.route {
            Route::Here => flow.final_source != policy.address,
            // The node that has the address translates the connection, so this one must not.
            Route::Via(_) => is_translated,
            // The guard drops the packets, so only an earlier translation can be wrong.
            Route::Elsewhere | Route::Nowhere => is_translated && self.has_outdated_translation(previous, flow),
        }
    }

    /// Whether a connection that this node would not translate now still leaves with an egress address.
    fn has_outdated_translation(&self, previous: &Self, flow: &Flow) -> bool {
        match self.policy_for_address(flow.final_source) {
            // While no node owns the address, this one may get it back, so its connections are kept.
            Some(policy) => policy.route != Route::Nowhere,
            // Any other source address was chosen by another program.
            None => previous.policy_for_address(flow.final_source).is_some(),
        }
    }

    fn policy_for_address(&self, address: IpAddr) -> Option<&Policy> {
        self.policies.iter().find(|policy| policy.address == address)
    }

    /// The policy that acts on a connection. This mirrors the nftables rules.
    fn policy_for_flow(&self, flow: &Flow) -> Option<&Policy> {
        if contains(&self.exempt, flow.final_destination.ip()) {
            return None;
        }
        // A destination that was translated belongs to a Service.
        let is_internal =
            flow.destination != flow.final_destination || contains(&self.cluster, flow.final_destination.ip());
        let active_policies = self.policies.iter().filter(|policy| policy.has_rules());
        let mut candidates = active_policies.filter(|policy| policy.includes_cluster || !is_internal);
        candidates
            .find(|policy| policy.matches_source(flow) && policy.matches_port(flow) && policy.matches_destination(flow))
    }
}

impl Policy {
    /// Whether this node translates, forwards or drops the connections.
    pub(in crate::net) fn has_rules(&self) -> bool {
        self.is_guarded || self.route == Route::Here
    }

    fn matches_source(&self, flow: &Flow) -> bool {
        self.local_pods.contains(&flow.source) || self.remote_pods.contains_key(&flow.source)
    }

    fn matches_port(&self, flow: &Flow) -> bool {
        self.ports.is_empty() || self.ports.contains(&(flow.protocol, flow.final_destination.port()))
    }

    fn matches_destination(&self, flow: &Flow) -> bool {
        let destination = flow.final_destination.ip();
        let is_allowed = self.allowed.is_empty() || contains(&self.allowed, destination);
        is_allowed && !contains(&self.denied, destination)
    }
}

fn contains(networks: &BTreeSet<IpNetwork>, address: IpAddr) -> bool {
    networks.iter().any(|network| network.contains(address))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use vipcast_wire::udp::UDP;

    const POD: &str = "10.244.0.5";
    const NODE: &str = "10.0.0.1";
    const VIP: &str = "10.0.0.80";
    const TCP: u8 = 6;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn plan(route: Route, change: impl FnOnce(&mut Policy)) -> Plan {
        let mut policy = Policy {
            address: ip(VIP),
            route,
            is_guarded: false,
            local_pods: [ip(POD)].into(),
            remote_pods: BTreeMap::new(),
            allowed: BTreeSet::new(),
            denied: BTreeSet::new(),
            ports: BTreeSet::new(),
            includes_cluster: false,
        };
        change(&mut policy);
        let exempt = [ip(NODE).into()].into();
        let cluster = ["10.244.0.0/16".parse().unwrap()].into();
        Plan { policies: vec![policy], exempt, cluster, ..Plan::default() }
    }

    fn flow(destination: &str, final_source: &str) -> Flow {
        let destination: SocketAddr = destination.parse().unwrap();
        Flow {
            protocol: TCP,
            source: ip(POD),
            destination,
            final_source: ip(final_source),
            final_destination: destination,
        }
    }

    /// Whether the pod's flows to a server are stale if they leave with its own, its node's and the Service's address.
    fn stale(previous: &Plan, current: &Plan) -> [bool; 3] {
        [POD, NODE, VIP].map(|source| current.is_stale(previous, &flow("192.0.2.1:443", source)))
    }

    #[test]
    fn only_flows_with_the_wrong_source_address_are_stale() {
        let none = Plan::default();
        let guard = |policy: &mut Policy| policy.is_guarded = true;
        let here = plan(Route::Here, |_| ());
        let via = plan(Route::Via(Hop { from: ip(NODE), to: ip("10.0.0.2") }), guard);
        assert_eq!(stale(&none, &here), [true, true, false]);
        assert_eq!(stale(&here, &via), [false, true, true]);
        assert_eq!(stale(&via, &none), [true, false, true]);
        assert_eq!(stale(&here, &none), [false, false, true]);
        // A restarted process finds that the address has moved.
        assert_eq!(stale(&none, &plan(Route::Elsewhere, |_| ())), [false, false, true]);
        assert_eq!(stale(&here, &plan(Route::Nowhere, |_| ())), [false; 3]);
        assert_eq!(stale(&via, &plan(Route::Nowhere, guard)), [false; 3]);
    }

    #[test]
    fn without_the_tunnel_forwarded_pods_stay_guarded() {
        let hop = Hop { from: ip(NODE), to: ip("10.0.0.2") };
        let guard = |policy: &mut Policy| policy.is_guarded = true;
        let forwarding = Plan { tunnel_port: Some(7480), ..plan(Route::Via(hop), guard) };
        assert_eq!(forwarding.without_tunnel(), plan(Route::Elsewhere, guard));
    }

    #[test]
    fn a_narrowed_policy_releases_the_flows_that_it_no_longer_matches() {
        let changes: [fn(&mut Policy); 4] = [
            |policy| policy.ports = [(UDP, 443), (TCP, 80)].into(),
            |policy| policy.denied = ["192.0.2.0/24".parse().unwrap()].into(),
            |policy| policy.allowed = ["2001:db8::/32".parse().unwrap()].into(),
            |policy| policy.local_pods = [ip("10.244.0.6")].into(),
        ];
        for change in changes {
            assert_eq!(stale(&plan(Route::Here, |_| ()), &plan(Route::Here, change)), [false, false, true]);
        }
    }

    #[test]
    fn flows_within_the_cluster_are_left_alone() {
        let by_service = Flow { destination: "10.96.0.9:443".parse().unwrap(), ..flow("192.0.2.1:443", NODE) };
        let flows = [flow("10.244.1.7:80", POD), by_service, flow("10.0.0.1:6443", POD)];
        let stale = |plan: Plan| flows.map(|flow| plan.is_stale(&Plan::default(), &flow));
        assert_eq!(stale(plan(Route::Here, |_| ())), [false; 3]);
        assert_eq!(stale(plan(Route::Here, |policy| policy.includes_cluster = true)), [true, true, false]);
    }
}
