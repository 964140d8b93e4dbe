//! Predicts which nodes would announce each Service if vipcast ran on all of them. Performs no I/O.
//!
//! It runs the daemon's translation and reconciliation once for each Node. The API does not show a node's interfaces,
//! so each one that is named is assumed to exist.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use kube::ResourceExt as _;
use serde::Deserialize;

use super::store::Store;
use super::translate::{NodeView, Translator};
use crate::inputs::follow::new_cache;
use crate::pools::Pools;
use crate::pools::model::{Coverage, EXCLUDE_LABEL, Model};
use crate::reconcile::{HostState, Reconciled, ReservedBy, ServiceCache, ServiceVerdict};
use crate::request::pooled::spellings;
use crate::request::watched::{EndpointObject, Service, Slice, WatchedService};
use vipcast_base::annotations::{ALLOCATED_FROM, INTERFACE, NODE_SELECTOR};
use vipcast_base::inventory::Inventory;
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;
use vipcast_base::peer::{PeerName, PeerSettings};
use vipcast_base::vip::{ObjectName, Route};
use vipcast_integrations::kube::nodes::Node;
use vipcast_settings::{Config, ServicesConfig};
use vipcast_wire::bgp::Family;

/// The objects of a cluster at one time.
pub struct Snapshot {
    pub store: Store,
    pub nodes: Vec<Node>,
    pub services: Vec<Service>,
    pub slices: Vec<EndpointSlice>,
}

#[derive(Clone, Deserialize)]
pub struct EndpointSlice(Slice);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    L2,
    Bgp,
}

/// The prediction for one address in the status of a Service.
pub struct Forecast {
    pub service: ObjectName,
    pub class: Option<String>,
    pub address: IpAddr,
    pub is_in_pool: bool,
    /// Whether the Service has the annotation that MetalLB writes with an allocation.
    pub is_allocated: bool,
    /// The interface that the Service names.
    pub interface: Option<String>,
    pub has_endpoints: bool,
    /// Whether it is a node's own address, which needs no announcement.
    pub is_on_node: bool,
    pub rejection: Option<Rejection>,
    /// The nodes that would announce it, and the others that its advertisements, peers and endpoints select.
    pub nodes: BTreeMap<Protocol, BTreeMap<String, Outcome>>,
}

/// Why an address is not served, whatever its advertisements say.
pub enum Rejection {
    OtherClass,
    OtherNamespace,
    Refused(Vec<Message>),
}

/// What one node would do for an address.
#[derive(Clone, PartialEq, Eq)]
pub enum Outcome {
    /// It advertises a route, or may be chosen to answer ARP and NDP.
    Announces,
    /// It is labelled as excluded from load balancers.
    Excluded,
    /// None of the sessions that should get the route carries its IP family.
    OtherFamily,
    Withholds(String),
}

pub fn inventory(nodes: &[Node]) -> Inventory {
    nodes.iter().map(|node| (node.name_any(), node.info())).collect()
}

/// Whether a node with these labels would announce nothing.
pub fn is_excluded(config: &Config, labels: &Labels) -> bool {
    config.honors_exclude_label && labels.contains_key(EXCLUDE_LABEL)
}

/// One forecast for each address of each load balancer, including those that vipcast would not manage.
pub fn predict(config: &Config, settings: &ServicesConfig, snapshot: Snapshot) -> Vec<Forecast> {
    let Snapshot { store, nodes, services, slices } = snapshot;
    let inventory = inventory(&nodes);
    let mut translator = Translator::default();
    let mut view = NodeView { inventory: &inventory, local: &Labels::new(), honors_exclude_label: false };
    let declared = translator.translate(&store, &view).model;
    view.honors_exclude_label = config.honors_exclude_label;
    let model = translator.translate(&store, &view).model;

    let services: Vec<_> = services.into_iter().map(WatchedService::with_labels).collect();
    let mut cache = new_cache(config, settings);
    cache.set_pools(&Pools::Objects(Arc::new(model)));
    let watched = services.iter().filter(|service| is_watched(settings, service));
    cache.replace_labelled(watched.map(|service| (service.object.clone(), service.labels.clone())));
    cache.replace_endpoints(std::iter::empty());
    for slice in slices.into_iter().filter_map(|EndpointSlice(slice)| EndpointObject::of_slice(slice)) {
        cache.apply_slice(slice.service, slice.summary);
    }

    let mut forecasts = Vec::new();
    for service in services.iter().filter(|service| service.object.spec.is_load_balancer()) {
        if !service.object.is_deleted {
            let addresses = service.object.ingress().into_iter();
            forecasts.extend(addresses.map(|address| Forecast::new(service, address, settings, &declared, &cache)));
        }
    }

    let mut host = HostState { nodes: Some(nodes.iter().flat_map(Node::addresses).collect()), ..HostState::default() };
    host.interfaces.extend(declared.l2.iter().flat_map(|advertisement| advertisement.interfaces.iter().cloned()));
    host.interfaces.extend(forecasts.iter().filter_map(|forecast| forecast.interface.clone()));
    for node in &nodes {
        let sessions = sessions(config, &translator, &store, node.labels());
        host.node = node.name_any();
        host.addresses = node.addresses().into_iter().collect();
        host.peers = sessions.iter().map(|session| session.settings.host.clone()).collect();
        host.reserved = host.peers.iter().filter_map(|peer| Some((peer.address()?, ReservedBy::Router))).collect();
        host.reserved.extend(config.vip_addresses().into_iter().map(|vip| (vip, ReservedBy::ControlPlane)));

        // A cache remembers its last host, so each node gets a copy.
        let reconciled = cache.clone().reconcile(&host);
        let result = NodeResult {
            config,
            declared: &declared,
            cache: &cache,
            name: &host.node,
            labels: node.labels(),
            sessions,
            reconciled,
        };
        for forecast in &mut forecasts {
            result.add_to(forecast);
        }
    }
    forecasts
}

fn is_watched(settings: &ServicesConfig, service: &WatchedService) -> bool {
    settings.namespace.as_ref().is_none_or(|namespace| *namespace == service.object.namespace)
}

impl Forecast {
    /// The parts that depend on no node.
    fn new(
        service: &WatchedService,
        address: IpAddr,
        settings: &ServicesConfig,
        model: &Model,
        cache: &ServiceCache,
    ) -> Self {
        let object = &service.object;
        let class = object.spec.load_balancer_class.clone();
        let rejection = if !settings.class.has(class.as_deref()) {
            Some(Rejection::OtherClass)
        } else if !is_watched(settings, service) {
            Some(Rejection::OtherNamespace)
        } else {
            None
        };
        Self {
            service: object.full_name(),
            class,
            address,
            is_in_pool: model.pool_of(address).is_some(),
            is_allocated: spellings(ALLOCATED_FROM).iter().any(|key| object.annotations.contains_key(key)),
            interface: object.annotations.get(INTERFACE).map(|name| name.trim().to_owned()),
            has_endpoints: cache.readiness(&object.full_name(), &[address]).has_endpoints(),
            is_on_node: false,
            rejection,
            nodes: BTreeMap::new(),
        }
    }
}

/// A BGP session of one node, with the BGPPeers that declare it.
struct Session {
    names: BTreeSet<PeerName>,
    settings: PeerSettings,
}

/// The sessions of the node with these labels. As in the speaker, the flags or else the oldest BGPPeer configure each.
fn sessions(config: &Config, translator: &Translator, store: &Store, labels: &Labels) -> Vec<Session> {
    let flags = config.bgp.peers.iter().map(|settings| (None, settings.clone()));
    let declared = translator.peers_of(store, labels).into_iter().map(|peer| (Some(peer.name), peer.settings));
    let mut sessions = BTreeMap::new();
    for (name, settings) in flags.chain(declared) {
        sessions.entry(settings.key()).or_insert(Session { names: BTreeSet::new(), settings }).names.extend(name);
    }
    sessions.into_values().collect()
}

/// The reconciliation of one node.
struct NodeResult<'a> {
    config: &'a Config,
    /// The model if no node is excluded by its label.
    declared: &'a Model,
    cache: &'a ServiceCache,
    name: &'a String,
    labels: &'a Labels,
    sessions: Vec<Session>,
    reconciled: Reconciled,
}

impl NodeResult<'_> {
    fn add_to(&self, forecast: &mut Forecast) {
        let address = forecast.address;
        let Some(verdict) = self.reconciled.desired.verdicts.get(&forecast.service) else { return };
        if !verdict.addresses.contains(&address) {
            let reasons = match verdict.refusals.as_slice() {
                [] if verdict.lists_nodes() => {
                    vec![Message::plain("the status lists the addresses of nodes, which one from a pool will replace")]
                }
                [] => vec![Message::plain("it is no usable address of the Service's IP families")],
                refusals => refusals.to_vec(),
            };
            forecast.is_on_node = self.reconciled.desired.node_addresses.addresses.contains(&address);
            forecast.rejection = Some(Rejection::Refused(reasons));
            return;
        }
        if verdict.evidence.on_nodes.contains(&address) {
            forecast.is_on_node = true;
            return;
        }

        for protocol in [Protocol::L2, Protocol::Bgp] {
            let outcome = match protocol {
                _ if is_excluded(self.config, self.labels) => Outcome::Excluded,
                Protocol::L2 => self.l2_outcome(verdict, address),
                Protocol::Bgp => self.bgp_outcome(verdict, address),
            };
            if outcome == Outcome::Announces || self.is_selected(protocol, verdict, address) {
                forecast.nodes.entry(protocol).or_default().insert(self.name.clone(), outcome);
            }
        }
    }

    fn l2_outcome(&self, verdict: &ServiceVerdict, address: IpAddr) -> Outcome {
        let mut claims = self.reconciled.desired.claims_of(verdict);
        if !claims.any(|claim| claim.vip.address() == address && !claim.via.is_routes()) {
            return withheld(verdict);
        }
        // One node answers for all Services at the address.
        let mut demands = self.reconciled.demands.get(&address).into_iter().flat_map(|demands| demands.iter());
        match demands.find(|demand| !demand.hints.selector.matches(Some(self.labels))) {
            Some(demand) => Outcome::Withholds(format!("{NODE_SELECTOR} of {} does not match", demand.service)),
            None => Outcome::Announces,
        }
    }

    fn bgp_outcome(&self, verdict: &ServiceVerdict, address: IpAddr) -> Outcome {
        let claims = self.reconciled.desired.claims_of(verdict).filter(|claim| claim.vip.address() == address);
        let routes = claims.flat_map(|claim| claim.via.routes());
        let receivers: Vec<&Session> = routes.flat_map(|route| self.receivers(route)).collect();
        if receivers.is_empty() {
            return withheld(verdict);
        }
        let family = if address.is_ipv4() { Family::Ipv4Unicast } else { Family::Ipv6Unicast };
        let is_carried = receivers.iter().any(|session| session.settings.families.contains(&family));
        if is_carried { Outcome::Announces } else { Outcome::OtherFamily }
    }

    fn receivers(&self, route: &Route) -> impl Iterator<Item = &Session> {
        self.sessions.iter().filter(|session| route.is_for(&session.names))
    }

    /// Whether the advertisements, peers and endpoints alone select this node, as they would for MetalLB.
    fn is_selected(&self, protocol: Protocol, verdict: &ServiceVerdict, address: IpAddr) -> bool {
        let (Some(pool), Some(request)) = (self.declared.pool_of(address), &verdict.pool_request) else { return false };
        if verdict.request.is_local && !self.cache.readiness(&verdict.name, &[address]).nodes().contains(self.name) {
            return false;
        }
        let selects =
            |coverage: &Coverage| coverage.covers(&pool.name, &request.labels) && coverage.nodes.contains(self.name);
        match protocol {
            Protocol::L2 => self.declared.l2.iter().any(|l2| selects(&l2.coverage)),
            Protocol::Bgp => {
                let mut advertisements = self.declared.bgp.iter().filter(|bgp| selects(&bgp.coverage));
                advertisements.any(|bgp| self.receivers(&bgp.route(address)).next().is_some())
            }
        }
    }
}

fn withheld(verdict: &ServiceVerdict) -> Outcome {
    // The reconciler gives no reason for an address that it leaves to the control plane.
    let reason = verdict.unserved_reason.as_ref().map(ToString::to_string);
    Outcome::Withholds(reason.unwrap_or_else(|| "the address is announced as a control-plane VIP".to_owned()))
}

#[cfg(test)]
mod tests;
