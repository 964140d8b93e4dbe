//! Derives this node's egress state from the Services, their owners and the Nodes. Performs no I/O.
//!
//! Only the *owner*, the node that announces an address, can translate connections to it, because the replies arrive
//! there. Pods on other nodes leave untranslated, unless their Service has [`ALL_NODES`]. Their nodes then *forward*
//! the connections to the owner through a tunnel, and drop them while that is impossible.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use crate::dataplane::effects::{EgressState, Problem, Treatment};
use crate::dataplane::locator::Location;
use crate::request::egress::{Assignment, Pods};
use crate::request::needs::{Holder, ServiceRef};
use vipcast_base::annotations::ALL_NODES;
use vipcast_base::message::Message;
use vipcast_host::net::egress::{Hop, Peer, Plan, Policy, Route};
use vipcast_settings::EgressConfig;

/// Link-local, multicast and broadcast destinations.
const UNROUTED: [&str; 5] = ["169.254.0.0/16", "224.0.0.0/4", "255.255.255.255/32", "fe80::/10", "ff00::/8"];

/// What this node knows about the cluster.
#[derive(Debug)]
pub(super) struct Cluster<'a> {
    pub(super) node: &'a str,
    pub(super) config: &'a EgressConfig,
    /// The addresses of the Nodes, InternalIPs first.
    pub(super) nodes: BTreeMap<String, Vec<IpAddr>>,
    /// The pod networks of the Nodes.
    pub(super) pod_networks: BTreeMap<String, Vec<IpNetwork>>,
    /// The addresses on this host.
    pub(super) own_addresses: BTreeSet<IpAddr>,
    /// The API servers and the control-plane VIPs.
    pub(super) control_plane: BTreeSet<IpAddr>,
    /// Whether IPVS implements Services on this node.
    pub(super) has_ipvs: bool,
    /// The nodes whose tunnel packets do not arrive.
    pub(super) silent_nodes: BTreeSet<String>,
    /// Whether this node would notice such packets. If not, its own failure is the cause of the silence.
    pub(super) can_probe: bool,
}

/// What the kernel is to do, and what is reported about it.
#[derive(Debug, Default)]
pub(super) struct EgressOutcome {
    pub(super) plan: Plan,
    pub(super) states: Vec<EgressState>,
    pub(super) problems: Vec<Problem>,
    /// The nodes at the other end of the tunnel.
    pub(super) peers: BTreeMap<String, Peer>,
}

impl Cluster<'_> {
    /// Plans for the `assignments`, which are ordered by the age of their Service.
    pub(super) fn plan(&self, assignments: &[Assignment], locations: &BTreeMap<IpAddr, Location>) -> EgressOutcome {
        let mut outcome = EgressOutcome::default();
        let node_addresses: BTreeSet<IpAddr> = self.nodes.values().flatten().copied().collect();
        // Connections to these addresses are never translated, and a pod that has one uses the host's network.
        let hosts: BTreeSet<IpAddr> =
            node_addresses.iter().chain(&self.own_addresses).chain(&self.control_plane).copied().collect();
        let forwarded_by = forwarding_services(assignments);

        for assignment in assignments {
            let mut warnings = BTreeSet::new();
            let pods = self.usable_pods(assignment, &hosts, &forwarded_by, &mut warnings);
            // Replies must reach the node that translated the connection, which ECMP does not guarantee.
            let location = match locations.get(&assignment.target.address) {
                Some(location) if assignment.target.holder != Holder::Several => location,
                Some(_) | None => &Location::Nowhere,
            };
            let policy = self.build_policy(assignment, &pods, location, &mut warnings);
            if !policy.local_pods.is_empty() {
                warnings.extend(sharing_warning(assignment, assignments, location));
            }

            self.add_peers(&mut outcome.peers, &policy, &pods, location);
            outcome.states.push(self.describe_policy(assignment, &policy, location));
            let has_pods = !policy.local_pods.is_empty() || !policy.remote_pods.is_empty();
            if has_pods {
                outcome.plan.policies.push(policy);
            }
            for text in warnings {
                outcome.problems.push(Problem { service: Some(assignment.target.service.clone()), text });
            }
        }

        // The tunnel exists even on a node without pods, so that a failover only has to replace routes.
        if assignments.iter().any(|assignment| assignment.request.covers_all_nodes) {
            outcome.plan.tunnel_port = Some(self.config.tunnel_port);
            outcome.plan.nodes = node_addresses;
        }
        if !outcome.plan.policies.is_empty() {
            self.add_exemptions(&mut outcome.plan, hosts);
        }
        outcome
    }

    /// Adds the destinations that belong to the cluster or are not routed, which keep the pod's source address.
    fn add_exemptions(&self, plan: &mut Plan, hosts: BTreeSet<IpAddr>) {
        plan.has_ipvs = self.has_ipvs;
        let unrouted = UNROUTED.iter().filter_map(|text| text.parse().ok());
        plan.exempt = hosts.into_iter().map(IpNetwork::from).chain(unrouted).collect();
        let configured_networks = self.config.pod_networks.iter().chain(&self.config.service_networks);
        plan.cluster = self.pod_networks.values().flatten().chain(configured_networks).copied().collect();
    }

    /// The pods that can be translated. Each node warns only of its own pods.
    fn usable_pods(
        &self,
        assignment: &Assignment,
        hosts: &BTreeSet<IpAddr>,
        forwarded_by: &BTreeMap<IpAddr, &ServiceRef>,
        warnings: &mut BTreeSet<Message>,
    ) -> Pods {
        let mut pods = Pods::new();
        for (pod, node) in &assignment.pods {
            let refusal = if hosts.contains(pod) {
                Some(Message::new("pods with hostNetwork get no egress address", "use the pod network"))
            } else if let Some(&forwarder) = forwarded_by.get(pod)
                && *forwarder != assignment.target.service
            {
                Some(Message::new(
                    format!("some pods already leave by {}, which has {ALL_NODES}", forwarder.name),
                    "change a selector",
                ))
            } else {
                None
            };

            if refusal.is_none() {
                pods.insert(*pod, node.clone());
            }
            if node == self.node {
                warnings.extend(refusal.or_else(|| self.pod_network_warning(*pod)));
            }
        }
        pods
    }

    /// A warning if a local pod is in none of the known pod networks.
    fn pod_network_warning(&self, pod: IpAddr) -> Option<Message> {
        let mut networks = self.pod_networks.get(self.node).into_iter().flatten().chain(&self.config.pod_networks);
        if networks.any(|network| network.contains(pod)) {
            return None;
        }
        Some(Message::new(
            "the pod network is unknown, so connections between pods may be translated",
            "set egress_podcidr",
        ))
    }

    /// The rules for the usable `pods` of one assignment.
    fn build_policy(
        &self,
        assignment: &Assignment,
        pods: &Pods,
        location: &Location,
        warnings: &mut BTreeSet<Message>,
    ) -> Policy {
        let request = &assignment.request;
        let local_pods: BTreeSet<IpAddr> =
            pods.iter().filter(|(_, node)| *node == self.node).map(|(pod, _)| *pod).collect();

        let route = match location {
            Location::Here => Route::Here,
            // Only a node that has pods to forward needs a hop to the owner.
            Location::On(node) if request.covers_all_nodes && !local_pods.is_empty() => {
                self.hop_or_warn(node, warnings).map_or(Route::Elsewhere, Route::Via)
            }
            Location::On(_) => Route::Elsewhere,
            Location::Nowhere => Route::Nowhere,
        };

        // The owner also translates what other nodes forward, and needs a way back for the replies.
        let mut remote_pods = BTreeMap::new();
        if request.covers_all_nodes && route == Route::Here {
            for (pod, node) in pods.iter().filter(|(_, node)| *node != self.node) {
                if let Some(hop) = self.hop_or_warn(node, warnings) {
                    remote_pods.insert(*pod, hop);
                }
            }
        }
        Policy {
            address: assignment.target.address,
            route,
            is_guarded: request.covers_all_nodes,
            local_pods,
            remote_pods,
            allowed: request.allowed.clone(),
            denied: request.denied.clone(),
            ports: request.ports.clone(),
            includes_cluster: request.includes_cluster && !self.config.always_excludes_cluster,
        }
    }

    /// The tunnel endpoints for another node. Adds a warning if there are none, or if they do not work.
    fn hop_or_warn(&self, node: &str, warnings: &mut BTreeSet<Message>) -> Option<Hop> {
        let hop = self.find_hop(node);
        if hop.is_none() {
            let remedy = "allow vipcast to list Nodes, and give both an address of the same family";
            warnings.insert(Message::new(format!("cannot forward egress traffic to node {node}"), remedy));
        } else if self.can_probe && self.silent_nodes.contains(node) {
            warnings.insert(Message::new(
                format!("no egress tunnel packets arrive from node {node}"),
                format!(
                    "allow UDP port {} in both directions, and run this version of vipcast on that node, with Linux \
                     5.12 or later",
                    self.config.tunnel_port
                ),
            ));
        }
        hop
    }

    /// Adds the owner that a policy forwards to, or the nodes that forward to this one.
    fn add_peers(&self, peers: &mut BTreeMap<String, Peer>, policy: &Policy, pods: &Pods, location: &Location) {
        if let (Route::Via(hop), Location::On(owner)) = (policy.route, location) {
            peers.insert(owner.clone(), Peer { hop, addresses: self.addresses_of(owner), is_owner: true });
        }
        for (pod, node) in pods {
            let Some(&hop) = policy.remote_pods.get(pod) else { continue };
            // A node that also owns an address keeps that entry.
            if !peers.contains_key(node) {
                peers.insert(node.clone(), Peer { hop, addresses: self.addresses_of(node), is_owner: false });
            }
        }
    }

    fn addresses_of(&self, node: &str) -> Vec<IpAddr> {
        self.nodes.get(node).cloned().unwrap_or_default()
    }

    /// The addresses between which the tunnel to another node runs: the first address of its Node for which this one
    /// has a source address of the same family. Receivers accept only the addresses of Nodes.
    fn find_hop(&self, node: &str) -> Option<Hop> {
        // A Node may list an address that is on none of its interfaces, which cannot be a source.
        let sources = self.nodes.get(self.node)?.iter().filter(|address| self.own_addresses.contains(address));
        Hop::between(sources, self.nodes.get(node)?)
    }

    /// Describes a policy for the status.
    fn describe_policy(
        &self,
        Assignment { target, .. }: &Assignment,
        policy: &Policy,
        location: &Location,
    ) -> EgressState {
        let is_owner_silent = matches!(location, Location::On(owner) if self.silent_nodes.contains(owner));
        EgressState {
            service: target.service.name.clone(),
            address: if target.address.is_unspecified() { None } else { Some(target.address) },
            owner: match location {
                Location::Here => Some(self.node.to_owned()),
                Location::On(node) => Some(node.clone()),
                Location::Nowhere => None,
            },
            treatment: match policy.route {
                Route::Here => Treatment::Translated,
                Route::Via(_) if is_owner_silent => Treatment::Blocked,
                Route::Via(_) => Treatment::Forwarded,
                // A node without pods needs no hop to the owner, so a missing one is no failure.
                Route::Elsewhere if policy.is_guarded && policy.local_pods.is_empty() => Treatment::Forwarded,
                Route::Elsewhere | Route::Nowhere if policy.is_guarded => Treatment::Dropped,
                Route::Elsewhere | Route::Nowhere => Treatment::Untranslated,
            },
            pods: policy.local_pods.len() + policy.remote_pods.len(),
        }
    }
}

/// The Service that forwards each pod. A pod is routed to one owner, so the oldest such Service has it alone.
fn forwarding_services(oldest_first: &[Assignment]) -> BTreeMap<IpAddr, &ServiceRef> {
    let mut services = BTreeMap::new();
    for assignment in oldest_first.iter().filter(|assignment| assignment.request.covers_all_nodes) {
        for pod in assignment.pods.keys() {
            services.entry(*pod).or_insert(&assignment.target.service);
        }
    }
    services
}

fn has_pod_on(assignment: &Assignment, node: &str) -> bool {
    assignment.pods.values().any(|pod_node| pod_node == node)
}

/// A warning if the pods of another Service hold a shared address on a node where this Service has none.
fn sharing_warning(assignment: &Assignment, assignments: &[Assignment], location: &Location) -> Option<Message> {
    let Location::On(owner) = location else { return None };
    // Forwarded pods do get the address. With a pod on the owner, the sharing is not what keeps it from the others.
    if assignment.request.covers_all_nodes || has_pod_on(assignment, owner) {
        return None;
    }
    let address = assignment.target.address;
    let other = assignments.iter().find(|other| other.target.address == address && has_pod_on(other, owner))?;
    Some(Message::new(
        format!(
            "pods leave with their node's address, because {address} is on node {owner} with the pods of {}",
            other.target.service.name
        ),
        format!("set {ALL_NODES}, or choose a different address"),
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::request::egress::EgressRequest;
    use crate::request::needs::Target;
    use vipcast_base::vip::ObjectName;

    const VIP: &str = "10.0.0.80";
    const PODS: [(&str, &str); 2] = [("10.244.1.5", "n1"), ("10.244.2.5", "n2")];

    // The values of `covers_all_nodes`.
    const FORWARDING: bool = true;
    const OWNER_ONLY: bool = false;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn assignment(name: &str, covers_all_nodes: bool, pods: &[(&str, &str)]) -> Assignment {
        let service = ServiceRef { name: ObjectName::new("a", name), uid: String::new() };
        Assignment {
            target: Target { service, address: ip(VIP), holder: Holder::Elected(None) },
            request: Arc::new(EgressRequest { covers_all_nodes, ..EgressRequest::default() }),
            pods: pods.iter().map(|(pod, node)| (ip(pod), (*node).to_owned())).collect(),
        }
    }

    /// The outcome on n1, which has only an IPv4 address of its own.
    fn plan(assignments: &[Assignment], location: Location) -> EgressOutcome {
        plan_with_silent(assignments, location, &[])
    }

    fn plan_with_silent(assignments: &[Assignment], location: Location, silent_nodes: &[&str]) -> EgressOutcome {
        cluster(&EgressConfig::default(), silent_nodes).plan(assignments, &[(ip(VIP), location)].into())
    }

    fn cluster<'a>(config: &'a EgressConfig, silent_nodes: &[&str]) -> Cluster<'a> {
        let nodes =
            [("n1", vec!["203.0.113.1", "10.0.0.1"]), ("n2", vec!["fd00::2", "10.0.0.2"]), ("n3", vec!["fd00::3"])];
        Cluster {
            node: "n1",
            config,
            nodes: nodes.map(|(node, all)| (node.to_owned(), all.into_iter().map(ip).collect())).into(),
            pod_networks: [("n1".to_owned(), vec!["10.244.1.0/24".parse().unwrap()])].into(),
            own_addresses: [ip("10.0.0.1")].into(),
            control_plane: BTreeSet::new(),
            has_ipvs: false,
            silent_nodes: silent_nodes.iter().map(|node| (*node).to_owned()).collect(),
            can_probe: true,
        }
    }

    #[test]
    fn the_owner_and_the_opt_in_decide_what_happens_to_each_pod() {
        use Treatment::{Dropped, Forwarded, Translated, Untranslated};
        let hop = Hop { from: ip("10.0.0.1"), to: ip("10.0.0.2") };
        let on = |node: &str| Location::On(node.to_owned());
        // Expects the route, the treatment, the number of pods and the number of warnings. n3 has only IPv6, so there is
        // no hop to it.
        for (all_nodes, location, expected) in [
            (OWNER_ONLY, Location::Here, (Route::Here, Translated, 1, 0)),
            (OWNER_ONLY, on("n2"), (Route::Elsewhere, Untranslated, 1, 0)),
            (OWNER_ONLY, Location::Nowhere, (Route::Nowhere, Untranslated, 1, 0)),
            (FORWARDING, Location::Here, (Route::Here, Translated, 2, 0)),
            (FORWARDING, on("n2"), (Route::Via(hop), Forwarded, 1, 0)),
            (FORWARDING, on("n3"), (Route::Elsewhere, Dropped, 1, 1)),
            (FORWARDING, Location::Nowhere, (Route::Nowhere, Dropped, 1, 0)),
        ] {
            let EgressOutcome { plan, states, problems, .. } = plan(&[assignment("web", all_nodes, &PODS)], location);
            assert_eq!((plan.policies[0].route, states[0].treatment, states[0].pods, problems.len()), expected);
            assert_eq!(plan.tunnel_port.is_some(), all_nodes);
        }
    }

    #[test]
    fn a_node_without_its_rules_does_not_blame_the_port() {
        let config = EgressConfig::default();
        let cluster = Cluster { can_probe: false, ..cluster(&config, &["n2"]) };
        let locations = [(ip(VIP), Location::On("n2".to_owned()))].into();
        let outcome = cluster.plan(&[assignment("web", FORWARDING, &PODS)], &locations);
        assert_eq!((outcome.states[0].treatment, outcome.problems.len()), (Treatment::Blocked, 0));
    }

    #[test]
    fn both_ends_probe_the_tunnel_and_report_a_silent_peer() {
        let hop = Hop { from: ip("10.0.0.1"), to: ip("10.0.0.2") };
        let warning = "no egress tunnel packets arrive from node n2; allow UDP port 7480 in both directions, and run this \
                       version of vipcast on that node, with Linux 5.12 or later";
        for (location, is_owner, treatment) in
            [(Location::On("n2".to_owned()), true, Treatment::Blocked), (Location::Here, false, Treatment::Translated)]
        {
            let outcome = plan_with_silent(&[assignment("web", FORWARDING, &PODS)], location, &["n2"]);
            let peer = Peer { hop, addresses: vec![ip("fd00::2"), ip("10.0.0.2")], is_owner };
            assert_eq!(outcome.peers, [("n2".to_owned(), peer)].into());
            assert_eq!(outcome.states[0].treatment, treatment);
            assert_eq!(outcome.problems.iter().map(|problem| problem.text.to_string()).collect::<Vec<_>>(), [warning]);
        }
    }

    #[test]
    fn a_node_without_pods_has_no_state_unless_a_service_forwards() {
        assert_eq!(plan(&[assignment("web", OWNER_ONLY, &PODS[1..])], Location::Here).plan, Plan::default());
        let forwarding = plan(&[assignment("web", FORWARDING, &PODS[1..])], Location::Nowhere).plan;
        assert_eq!(forwarding.policies.len(), 0);
        assert_eq!(forwarding.nodes.len(), 5, "the addresses of all three Nodes");
    }

    #[test]
    fn an_address_that_several_nodes_announce_has_no_owner() {
        let mut shared = assignment("web", OWNER_ONLY, &PODS);
        shared.target.holder = Holder::Several;
        assert_eq!(plan(&[shared], Location::Here).plan.policies[0].route, Route::Nowhere);
    }

    #[test]
    fn a_service_whose_shared_address_follows_other_pods_gets_a_warning() {
        let warnings = |all_nodes, pods: &[(&str, &str)]| -> Vec<Message> {
            let both = [assignment("old", OWNER_ONLY, &[("10.244.2.9", "n2")]), assignment("new", all_nodes, pods)];
            plan(&both, Location::On("n2".to_owned())).problems.into_iter().map(|problem| problem.text).collect()
        };
        let expected = "pods leave with their node's address, because 10.0.0.80 is on node n2 with the pods of a/old; set \
                        vipcast.io/egress-all-nodes, or choose a different address";
        assert_eq!(warnings(OWNER_ONLY, &PODS[..1]), [expected]);
        assert_eq!(warnings(FORWARDING, &PODS[..1]), [""; 0]);
        assert_eq!(warnings(OWNER_ONLY, &PODS), [""; 0]);
    }

    #[test]
    fn unusable_pods_are_left_out_with_a_warning() {
        let forwarded_pod = PODS[0];
        let host_network_pods = [("10.0.0.1", "n1"), ("10.0.0.2", "n2")];
        let pod_in_unknown_network = ("192.168.7.5", "n1");
        let others = [forwarded_pod, host_network_pods[0], host_network_pods[1], pod_in_unknown_network];
        let outcome =
            plan(&[assignment("old", OWNER_ONLY, &others), assignment("new", FORWARDING, &PODS)], Location::Here);
        assert_eq!(outcome.plan.policies[0].local_pods, [ip("192.168.7.5")].into());
        let expected = [
            "pods with hostNetwork get no egress address; use the pod network",
            "some pods already leave by a/new, which has vipcast.io/egress-all-nodes; change a selector",
            "the pod network is unknown, so connections between pods may be translated; set egress_podcidr",
        ];
        assert_eq!(outcome.problems.iter().map(|problem| problem.text.to_string()).collect::<Vec<_>>(), expected);
    }

    fn networks(texts: &[&str]) -> BTreeSet<IpNetwork> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn nodes_the_control_plane_and_the_clusters_networks_are_exempt() {
        let [pod_networks, service_networks] =
            ["10.245.0.0/16", "10.96.0.0/12"].map(|text| vec![text.parse().unwrap()]);
        let config = EgressConfig { pod_networks, service_networks, ..EgressConfig::default() };
        let cluster = Cluster {
            own_addresses: [ip("10.0.0.1"), ip("192.168.0.1")].into(),
            control_plane: [ip("10.0.0.40")].into(),
            has_ipvs: true,
            ..cluster(&config, &[])
        };
        let plan = cluster.plan(&[assignment("web", OWNER_ONLY, &PODS)], &[(ip(VIP), Location::Here)].into()).plan;

        let hosts = ["10.0.0.1", "10.0.0.2", "10.0.0.40", "192.168.0.1", "203.0.113.1", "fd00::2", "fd00::3"];
        let unrouted = ["169.254.0.0/16", "224.0.0.0/4", "255.255.255.255", "fe80::/10", "ff00::/8"];
        assert_eq!(plan.exempt, &networks(&hosts) | &networks(&unrouted));
        assert_eq!(plan.cluster, networks(&["10.244.1.0/24", "10.245.0.0/16", "10.96.0.0/12"]));
        assert!(plan.has_ipvs);
    }

    #[test]
    fn a_policy_has_the_limits_of_its_service_and_the_node_can_exclude_the_cluster() {
        let request = EgressRequest {
            allowed: networks(&["198.51.100.0/24"]),
            denied: networks(&["198.51.100.7"]),
            ports: [(6, 443)].into(),
            includes_cluster: true,
            ..EgressRequest::default()
        };
        let web = [Assignment { request: Arc::new(request.clone()), ..assignment("web", OWNER_ONLY, &PODS) }];
        for always_excludes_cluster in [false, true] {
            let config = EgressConfig { always_excludes_cluster, ..EgressConfig::default() };
            let policy = cluster(&config, &[]).plan(&web, &[(ip(VIP), Location::Here)].into()).plan.policies.remove(0);
            assert_eq!(
                (&policy.allowed, &policy.denied, &policy.ports),
                (&request.allowed, &request.denied, &request.ports)
            );
            assert_eq!(policy.includes_cluster, !always_excludes_cluster);
        }
    }
}
