//! Finds the L2Advertisements and BGPAdvertisements that cover a Service, and what they mean for this node. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::UnservedReason;
use crate::findings::{NOT_ADVERTISED, similar};
use crate::pools::choice::Applicant;
use crate::pools::model::{BgpAdvertisement, Coverage, EXCLUDE_LABEL, L2Advertisement, Model, PoolId};
use crate::request::pooled::PoolRequest;
use crate::request::{Readiness, ServiceRequest};
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;
use vipcast_base::vip::{Interface, ObjectName, Route};
use vipcast_ownership_core::placement::hints::NodeGroup;
use vipcast_settings::shortened;

/// The name prefixes of the interfaces that lead to pods, virtual machines and overlays. An L2Advertisement covers one
/// only by naming it.
const INTERNAL_INTERFACES: &[&str] = &[
    "antrea-",
    "azv",
    "cali",
    "cbr",
    "cilium_",
    "cni",
    "docker",
    "dummy",
    "eni",
    "flannel",
    "gke",
    "kube-",
    "lxc",
    "nodelocaldns",
    "ovn-k8s-",
    "tap",
    "tunl",
    "veth",
    "virbr",
    "vnet",
    "vxlan-v6.calico",
    "vxlan.calico",
];

pub(super) const EXCLUSION_REMEDY: &str = "remove the label, or set --servicesHonorExcludeLabel=false";

pub(super) fn is_internal(interface: &str) -> bool {
    INTERNAL_INTERFACES.iter().any(|prefix| interface.starts_with(prefix))
}

fn allows(advertisement: &L2Advertisement, interface: &str) -> bool {
    if advertisement.interfaces.is_empty() {
        !is_internal(interface)
    } else {
        advertisement.interfaces.contains(interface)
    }
}

/// The inputs of a cache whose Services are served from pool objects and advertisements.
#[derive(Clone, Debug, Default)]
pub(super) struct PoolObjects {
    pub(super) model: Arc<Model>,
    /// The nodes of each L2 advertisement in the model. All Services share them.
    groups: Vec<Arc<NodeGroup>>,
    /// What each managed Service asks of the pools.
    pub(super) requests: BTreeMap<ObjectName, Arc<PoolRequest>>,
}

impl PoolObjects {
    pub(super) fn set_model(&mut self, model: Arc<Model>) {
        self.groups = model.l2.iter().map(node_group).map(Arc::new).collect();
        self.model = model;
    }

    /// Whether an advertisement names this interface.
    pub(super) fn names_interface(&self, name: &str) -> bool {
        self.model.l2.iter().any(|advertisement| advertisement.interfaces.contains(name))
    }

    /// The advertisements for the addresses of a Service.
    pub(super) fn advertised<'a>(&'a self, applicant: &'a Applicant<'a>, node: &'a str) -> Advertisements<'a> {
        let pool = applicant.current_pool(&self.model);
        let labels = &applicant.pool_request.labels;
        let model = &self.model;
        let mut advertisements = Advertisements { model, labels, node, pool, l2: Vec::new(), bgp: Vec::new() };
        let Some(pool) = pool else { return advertisements };

        // The labels of a pool that was deleted before this process started survive only in its Services.
        let former_labels = if model.is_deleted(pool) { applicant.pool_request.pool_labels.as_ref() } else { None };
        let covers = |coverage: &Coverage| {
            let was_selected = former_labels.is_some_and(|former| coverage.selects(former));
            coverage.covers(pool, labels) || (was_selected && coverage.announces(labels))
        };
        for (advertisement, group) in self.model.l2.iter().zip(&self.groups) {
            if covers(&advertisement.coverage) {
                advertisements.l2.push((advertisement, group));
            }
        }
        advertisements.bgp = self.model.bgp.iter().filter(|advertisement| covers(&advertisement.coverage)).collect();
        advertisements
    }
}

fn node_group(advertisement: &L2Advertisement) -> NodeGroup {
    let weight = |node| advertisement.weights.get(node).copied().unwrap_or_default();
    advertisement.coverage.nodes.iter().map(|node| (node.clone(), weight(node))).collect()
}

/// The advertisements that cover one Service and select any node.
pub(super) struct Advertisements<'a> {
    model: &'a Model,
    /// The labels of the Service.
    labels: &'a Labels,
    /// This node's name.
    node: &'a str,
    /// `None` if the addresses are from no pool.
    pool: Option<&'a PoolId>,
    /// Each L2 advertisement with its nodes.
    l2: Vec<(&'a L2Advertisement, &'a Arc<NodeGroup>)>,
    bgp: Vec<&'a BgpAdvertisement>,
}

impl Advertisements<'_> {
    /// Whether a node has to be elected to answer ARP and NDP.
    pub(super) fn has_l2(&self) -> bool {
        !self.l2.is_empty()
    }

    pub(super) fn node_groups(&self) -> Vec<Arc<NodeGroup>> {
        self.l2.iter().map(|(_, group)| Arc::clone(group)).collect()
    }

    /// The routes that this node advertises for an address.
    pub(super) fn routes(&self, address: IpAddr) -> Vec<Route> {
        let local_advertisements =
            self.bgp.iter().filter(|advertisement| advertisement.coverage.nodes.contains(self.node));
        local_advertisements.map(|advertisement| advertisement.route(address)).collect()
    }

    /// Why this node does not advertise a Service that has no L2 advertisement. `base_obstacle` is the reason that
    /// applies without regard to advertisements.
    pub(super) fn bgp_obstacle(
        &self,
        request: &ServiceRequest,
        readiness: &Readiness,
        base_obstacle: Option<UnservedReason>,
    ) -> Option<UnservedReason> {
        let Some(pool) = self.pool else {
            let reason = Message::new("the address is in no IPAddressPool", "add it to one");
            return Some(UnservedReason::everywhere(NOT_ADVERTISED, reason));
        };
        if self.bgp.is_empty() {
            return Some(UnservedReason::everywhere(NOT_ADVERTISED, self.explain_uncovered(pool)));
        }
        if request.is_local && !readiness.nodes().iter().any(|node| self.has_route_from(node)) {
            let reason = Message::new(
                "externalTrafficPolicy is Local and no BGPAdvertisement selects a node with an endpoint",
                "correct its nodeSelectors, or move the pods",
            );
            return Some(UnservedReason::everywhere(NOT_ADVERTISED, reason));
        }
        if base_obstacle.is_none() && !self.has_route_from(self.node) {
            return Some(self.explain_unselected("BGPAdvertisement", self.model.bgp.iter().map(|bgp| &bgp.coverage)));
        }
        base_obstacle
    }

    /// Why none of `all` advertisements of a kind has this node announce the Service.
    fn explain_unselected<'c>(&self, kind: &str, mut all: impl Iterator<Item = &'c Coverage>) -> UnservedReason {
        if all.any(|coverage| self.is_for_service(coverage) && coverage.excluded_nodes.contains(self.node)) {
            return UnservedReason::excluded();
        }
        if self.model.unavailable_nodes.contains(self.node) {
            return UnservedReason::Ineligible("this node has the condition NetworkUnavailable".to_owned());
        }
        UnservedReason::Ineligible(format!("no {kind} selects this node"))
    }

    pub(super) fn has_bgp(&self) -> bool {
        !self.bgp.is_empty()
    }

    pub(super) fn has_route_from(&self, node: &str) -> bool {
        self.bgp.iter().any(|advertisement| advertisement.coverage.nodes.contains(node))
    }

    /// The advertisements for the Service's pool and labels, including those that select no node.
    fn matching(&self) -> impl Iterator<Item = &Coverage> {
        self.model.coverages().filter(|coverage| self.is_for_service(coverage))
    }

    fn is_for_service(&self, coverage: &Coverage) -> bool {
        self.pool.is_some_and(|pool| coverage.has_pool(pool)) && coverage.services.matches(self.labels)
    }

    /// Why no advertisement covers the Service, from the one that comes closest.
    fn explain_uncovered(&self, pool: &PoolId) -> Message {
        if let Some(Coverage { source, .. }) = self.matching().find(|coverage| !coverage.excluded_nodes.is_empty()) {
            return Message::new(
                format!("every node that {source} selects has the label {EXCLUDE_LABEL}"),
                EXCLUSION_REMEDY,
            );
        }
        if let Some(Coverage { source, .. }) = self.matching().next() {
            return Message::new(
                format!("{source} selects no node whose network is available"),
                "correct its nodeSelectors",
            );
        }
        if let Some(Coverage { source, .. }) = self.model.coverages().find(|coverage| coverage.has_pool(pool)) {
            return Message::new(
                format!("the serviceSelectors of {source} do not match"),
                "correct them, or label the Service",
            );
        }
        for Coverage { source, pools, .. } in self.model.coverages() {
            let listed = pools.iter().flatten();
            let unknown = listed.filter(|name| self.model.pools.iter().all(|pool| pool.name != **name));
            if let Some(typo) = similar(pool, unknown.map(|name| &**name)).map(shortened) {
                return Message::new(
                    format!("{source} lists the pool {typo}, which does not exist"),
                    format!("did you mean {pool}?"),
                );
            }
        }
        if let Some(source) = self.model.rejected_advertisements.first() {
            return Message::new(
                format!("no valid advertisement covers pool {pool}, and {source} is invalid"),
                "correct it",
            );
        }
        let remedy = match self.model.coverages().next() {
            Some(_) => "list it in the ipAddressPools of one, or add another",
            None => "add an L2Advertisement or a BGPAdvertisement",
        };
        Message::new(format!("no advertisement covers pool {pool}"), remedy)
    }

    /// The reason if only the exclusion label keeps a Service with policy Local from the nodes of its `endpoints`.
    pub(super) fn explain_excluded(&self, endpoints: &BTreeSet<String>) -> Option<Message> {
        if self.matching().any(|coverage| !coverage.nodes.is_disjoint(endpoints)) {
            return None;
        }
        let node = self.matching().find_map(|coverage| coverage.excluded_nodes.intersection(endpoints).next())?;
        Some(Message::new(
            format!("externalTrafficPolicy is Local and the endpoint's node {node} has the label {EXCLUDE_LABEL}"),
            EXCLUSION_REMEDY,
        ))
    }

    /// The reason if the Service has only BGPAdvertisements, and none of their peers exists.
    pub(super) fn explain_unknown_peers(&self) -> Option<Message> {
        let unknown = &self.model.unknown_peers;
        if self.has_l2() || !self.bgp.iter().all(|bgp| bgp.peers.as_ref().is_some_and(|all| all.is_subset(unknown))) {
            return None;
        }
        let BgpAdvertisement { coverage, peers, .. } = self.bgp.first()?;
        let peer = shortened(peers.as_ref()?.first()?);
        Some(Message::new(
            format!("{} lists the peer {peer}, which is no valid BGPPeer", coverage.source),
            "correct its peers",
        ))
    }

    /// The L2 advertisements that select this node.
    fn l2_for_this_node(&self) -> impl Iterator<Item = &L2Advertisement> {
        self.l2.iter().filter(|(_, group)| group.contains_key(self.node)).map(|(advertisement, _)| *advertisement)
    }

    /// The interfaces that the advertisements name, for any node.
    pub(super) fn listed_interfaces(&self) -> Box<[Arc<str>]> {
        let names = self.l2.iter().flat_map(|(advertisement, _)| &advertisement.interfaces);
        names.map(|name| name.as_str().into()).collect()
    }

    /// The interface that the Service names, if no advertisement allows it on any node.
    pub(super) fn excluded_interface<'r>(&self, request: &'r ServiceRequest) -> Option<&'r str> {
        let Some(Interface::Named(name)) = &request.interface else { return None };
        let is_allowed = self.l2.iter().any(|(advertisement, _)| allows(advertisement, name));
        if is_allowed { None } else { Some(name) }
    }

    pub(super) fn allows_here(&self, interface: &str) -> bool {
        self.l2_for_this_node().any(|advertisement| allows(advertisement, interface))
    }

    /// The interfaces on which this node may answer, or `None` for any.
    pub(super) fn interfaces(&self) -> Option<BTreeSet<&str>> {
        if self.l2_for_this_node().any(|advertisement| advertisement.interfaces.is_empty()) {
            return None;
        }
        Some(self.l2_for_this_node().flat_map(|advertisement| &advertisement.interfaces).map(String::as_str).collect())
    }

    /// Why the L2 advertisements keep this node from answering on `binding`.
    pub(super) fn l2_obstacle(&self, request: &ServiceRequest, binding: &Interface) -> Option<UnservedReason> {
        if self.l2_for_this_node().next().is_none() {
            return Some(self.explain_unselected("L2Advertisement", self.model.l2.iter().map(|l2| &l2.coverage)));
        }
        if *binding != Interface::None {
            return None;
        }
        if let Some(Interface::Named(name)) = &request.interface {
            return Some(UnservedReason::NodeLocal(format!("no L2Advertisement allows {name} on this node")));
        }
        let names: Vec<&str> = self.interfaces().into_iter().flatten().collect();
        Some(UnservedReason::NodeLocal(format!(
            "this node has none of the L2Advertisement's interfaces: {}",
            names.join(", ")
        )))
    }
}
