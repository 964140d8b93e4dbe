//! Caches Services and their endpoints, and derives from them which addresses this node serves.
//!
//! Each edit of the cache marks the Services and addresses that it affects. [`ServiceCache::reconcile`] evaluates
//! those.

mod absence;
mod addresses;
mod advertised;
mod endpoints;
mod leases;
mod needs;
mod pass;
mod reserved;
mod results;
mod serving;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use self::advertised::Pooled;
pub(super) use self::endpoints::SliceSummary;
use self::endpoints::{EndpointCache, EndpointSync};
use self::pass::Dirty;
use self::results::Results;
use super::admission::Admission;
use super::annotations::Annotations;
use super::egress::Pods;
use super::index::{AddressIndex, Index};
use super::ipam::pools::Pools;
use super::ipam::record::Record;
use super::names::Names;
use super::needs::{PodCache, Requests};
use super::request::pooled::{self, PooledService};
use super::request::{Origin, ServiceObject, ServiceRequest, WEIGHTED, read};
use super::{Readiness, ReservedBy, hints};
use crate::base::keyed::{Map, Set};
use crate::base::vip::{Interface, ObjectName, PeerHost, Vip};
use crate::ownership::placement::hints::{Hints, Labels};
use crate::settings::ServicesConfig;

/// The host state that reconciliation depends on. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostState {
    /// The node name.
    pub(crate) node: String,
    /// All addresses on the host, including those that another program has bound for Services.
    pub(crate) addresses: Set<IpAddr>,
    /// Addresses that another program may have added as VIPs.
    pub(crate) floating: Set<IpAddr>,
    /// The VIPs that this process has bound.
    pub(crate) bound: Set<Vip>,
    /// The BGP peers.
    pub(crate) peers: BTreeSet<PeerHost>,
    /// The names of its interfaces.
    pub(crate) interfaces: Set<String>,
    /// Addresses that no Service can have.
    pub(crate) reserved: Map<IpAddr, ReservedBy>,
    /// The addresses of all nodes; `None` until the Nodes are listed.
    pub(crate) nodes: Option<Set<IpAddr>>,
    /// Address conflicts detected on the LAN while binding, each with its error message.
    pub(crate) answered_elsewhere: Map<IpAddr, String>,
}

/// The cache of Services and their endpoints.
#[derive(Clone, Debug)]
pub struct ServiceCache {
    config: ServicesConfig,
    address_limit: usize,
    /// Every Service, with its request if vipcast manages it.
    all: BTreeMap<ObjectName, Option<Arc<ServiceRequest>>>,
    /// For each Service, the sequence number of the last observed change to its ports or traffic policy.
    edits: BTreeMap<ObjectName, u64>,
    edit_count: u64,
    /// The allocations that follow edits of their Service.
    records: BTreeMap<ObjectName, Record>,
    hints: BTreeMap<ObjectName, Arc<Hints>>,
    /// Shared by the Services without placement annotations.
    no_hints: Arc<Hints>,
    /// The egress, flush and VLAN annotations of the Services that have any.
    requests: BTreeMap<ObjectName, Requests>,
    egress_services: BTreeSet<ObjectName>,
    /// The Services whose routes are weighted by their endpoints.
    weighted_services: BTreeSet<ObjectName>,
    /// `None` unless pools and advertisements are declared by objects.
    pooled: Option<Pooled>,
    pods: PodCache,
    pub(super) names: Names,
    /// The interface that is attached to each of this host's subnets.
    attachments: BTreeMap<IpNetwork, Arc<str>>,
    /// Whether Services that name no interface use the one that is attached to their subnet.
    pub(super) selects_interface: bool,
    /// The ClusterIPs of all Services, of every type.
    cluster_ips: AddressIndex,
    /// The managed Services that request each address or have it in their status.
    by_address: Index<IpAddr>,
    /// The managed Services that name each interface.
    by_interface: Index<Arc<str>>,
    endpoints: EndpointCache,
    pub(super) admission: Admission,
    has_services: bool,

    /// The host state and the API servers of the current or last reconciliation.
    host: HostState,
    api_servers: BTreeSet<IpAddr>,
    /// The Service addresses of the previous reconciliation, which may still be bound.
    previous_addresses: BTreeSet<IpAddr>,
    /// Addresses that the host had while no Service used them. They stay reserved if a Service requests them later.
    host_addresses: BTreeSet<IpAddr>,
    dirty: Dirty,
    results: Results,
}

impl ServiceCache {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(config: ServicesConfig) -> Self {
        Self {
            address_limit: addresses::address_limit(config.election),
            config,
            all: BTreeMap::new(),
            edits: BTreeMap::new(),
            edit_count: 0,
            records: BTreeMap::new(),
            hints: BTreeMap::new(),
            no_hints: Arc::default(),
            requests: BTreeMap::new(),
            egress_services: BTreeSet::new(),
            weighted_services: BTreeSet::new(),
            pooled: None,
            pods: PodCache::new(),
            names: Names::default(),
            attachments: BTreeMap::new(),
            selects_interface: false,
            cluster_ips: AddressIndex::default(),
            by_address: Index::default(),
            by_interface: Index::default(),
            endpoints: EndpointCache::default(),
            admission: Admission::default(),
            has_services: false,
            host: HostState::default(),
            api_servers: BTreeSet::new(),
            previous_addresses: BTreeSet::new(),
            host_addresses: BTreeSet::new(),
            dirty: Dirty { is_all: true, ..Dirty::default() },
            results: Results::default(),
        }
    }

    #[cfg(feature = "daemon")]
    pub(super) const fn config(&self) -> &ServicesConfig {
        &self.config
    }

    /// Replaces all Services.
    pub fn replace(&mut self, all: impl Iterator<Item = ServiceObject>) {
        self.replace_labelled(all.map(|object| (object, Labels::new())));
    }

    /// Replaces all Services, each of which comes with its labels.
    pub(super) fn replace_labelled(&mut self, all: impl Iterator<Item = (ServiceObject, Labels)>) {
        let mut deleted: BTreeSet<ObjectName> = self.all.keys().cloned().collect();
        for (object, labels) in all {
            deleted.remove(&object.full_name());
            self.apply_labelled(&object, labels);
        }
        for name in &deleted {
            self.remove(name);
        }
        self.has_services = true;
        self.dirty.is_all = true;
    }

    /// Adds or updates a Service.
    pub(crate) fn apply(&mut self, object: &ServiceObject) {
        self.apply_labelled(object, Labels::new());
    }

    /// Adds or updates a Service that has these labels.
    pub(super) fn apply_labelled(&mut self, object: &ServiceObject, labels: Labels) {
        let name = self.shared_name(object.full_name());
        // A headless Service has no ClusterIP.
        let cluster_ips = object.spec.cluster_ips.iter().filter_map(|text| text.parse().ok());
        let changed_cluster_ips = self.cluster_ips.put(&name, cluster_ips.collect());
        self.dirty.addresses.extend(changed_cluster_ips);

        match Record::of(object) {
            Some(record) => self.records.insert(name.clone(), record),
            None => self.records.remove(&name),
        };
        let wanted = self.read(&name, object, labels);
        let is_managed = wanted.is_some();
        let changed_foreign = self.admission.apply(&name, object, is_managed);
        self.dirty.addresses.extend(changed_foreign);

        // The order of these edits decides a conflict between Services that share an address.
        if let (Some(before), Some(wanted)) = (self.request(&name), &wanted)
            && (before.ports != wanted.ports || before.is_local != wanted.is_local)
        {
            self.edit_count += 1;
            self.edits.insert(name.clone(), self.edit_count);
        }
        self.put_request(&name, wanted);
    }

    /// Removes a Service.
    pub(crate) fn remove(&mut self, name: &ObjectName) {
        self.put_request(name, None);
        self.all.remove(name);
        self.edits.remove(name);
        self.hints.remove(name);
        self.records.remove(name);
        self.requests.remove(name);
        self.egress_services.remove(name);
        self.weighted_services.remove(name);
        if let Some(pooled) = &mut self.pooled {
            pooled.requests.remove(name);
        }
        self.names.remove(name);

        let released_foreign = self.admission.remove(name);
        self.dirty.addresses.extend(released_foreign);
        let released_cluster_ips = self.cluster_ips.put(name, Vec::new());
        self.dirty.addresses.extend(released_cluster_ips);
    }

    /// Whether addresses are allocated.
    const fn has_pools(&self) -> bool {
        self.config.pool.is_some() || self.pooled.is_some()
    }

    /// The request of a managed Service.
    fn request(&self, name: &ObjectName) -> Option<&Arc<ServiceRequest>> {
        self.all.get(name)?.as_ref()
    }

    /// The stored copy of a name, so that all maps share one allocation.
    fn shared_name(&self, name: ObjectName) -> ObjectName {
        self.all.get_key_value(&name).map_or(name, |(stored, _)| stored.clone())
    }

    /// Stores a request, updates the indexes, and marks what the old and the new request affect.
    fn put_request(&mut self, name: &ObjectName, wanted: Option<ServiceRequest>) {
        let before = self.request(name).cloned();
        // The verdict keeps an equal request, which would otherwise exist twice.
        let wanted = if before.as_deref() == wanted.as_ref() { before.clone() } else { wanted.map(Arc::new) };

        if let Some(before) = &before {
            self.dirty.services.insert(name.clone());
            for address in before.addresses.iter().chain(&before.ingress) {
                self.by_address.remove(address, name);
                self.dirty.addresses.insert(*address);
            }
            if let Some(Interface::Named(interface)) = &before.interface {
                self.by_interface.remove(interface, name);
            }
        }
        if let Some(wanted) = &wanted {
            self.dirty.services.insert(name.clone());
            for address in wanted.addresses.iter().chain(&wanted.ingress) {
                self.by_address.insert(*address, name);
                self.dirty.addresses.insert(*address);
            }
            if let Some(Interface::Named(interface)) = &wanted.interface {
                self.by_interface.insert(interface.clone(), name);
            }
        }
        self.all.insert(name.clone(), wanted);
    }

    /// Parses a Service. If its BGP options are invalid, its routes keep their previous attributes.
    fn read(&mut self, name: &ObjectName, object: &ServiceObject, labels: Labels) -> Option<ServiceRequest> {
        let previous_hints = self.hints.remove(name).unwrap_or_default();
        let previous_requests = self.requests.remove(name).unwrap_or_default();
        self.egress_services.remove(name);
        self.weighted_services.remove(name);

        let mut wanted = match &mut self.pooled {
            Some(pooled) => {
                pooled.requests.remove(name);
                let PooledService { request, pool_request } = pooled::read(object, labels, &self.config)?;
                pooled.requests.insert(name.clone(), Arc::new(pool_request));
                request
            }
            None => self.read_with_names(object)?,
        };

        let is_weighted = read_weighted(object, &mut wanted);
        if is_weighted {
            self.weighted_services.insert(name.clone());
        }
        if wanted.origin != Origin::Over {
            let requests = Requests::read(object, previous_requests, &self.config, &mut wanted);
            if requests.egress.is_some() {
                self.egress_services.insert(name.clone());
            }
            if requests != Requests::default() {
                self.requests.insert(name.clone(), requests);
            }
        }
        let hints = hints::read(object, &previous_hints, &mut wanted.refusals);
        if hints != Hints::default() {
            self.hints.insert(name.clone(), Arc::new(hints));
        }

        if wanted.attributes.is_none() {
            wanted.attributes = self.request(name).and_then(|before| before.attributes.clone());
        }
        if wanted.origin == Origin::None && !wanted.addresses.is_empty() && wanted.interface.is_none() {
            // The pool's interface annotation was dropped together with the allocation.
            wanted.interface = self.request(name).and_then(|before| before.interface.clone());
        }
        Some(wanted)
    }

    /// Parses a Service with the addresses of its DNS names. Only the names of managed Services are resolved.
    fn read_with_names(&mut self, object: &ServiceObject) -> Option<ServiceRequest> {
        let wanted = read(object, &self.config);
        if wanted.as_ref().is_none_or(|wanted| wanted.origin == Origin::Over) {
            self.names.remove(&object.full_name());
            return wanted;
        }
        let Some((resolved, warnings)) = self.names.substitute(object) else { return wanted };
        let mut wanted = read(&resolved, &self.config)?;
        wanted.refusals.extend(warnings);
        Some(wanted)
    }

    /// Replaces all endpoints. Each item has the Service, the name of the object, and its readiness.
    pub fn replace_endpoints(&mut self, all: impl Iterator<Item = (ObjectName, String, Readiness)>) {
        self.endpoints.clear();
        for (service, object, readiness) in all {
            self.apply_endpoints(service, object, Some(readiness));
        }
        self.endpoints.sync = EndpointSync::Synced;
        self.dirty.is_all = true;
    }

    /// Adds or updates an EndpointSlice or Endpoints object, or removes it if `readiness` is `None`.
    pub(crate) fn apply_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        match readiness {
            Some(readiness) => self.apply_slice(service, SliceSummary::new(object, &readiness)),
            None => {
                self.endpoints.remove(&service, &object);
                self.mark_endpoints_changed(service);
            }
        }
    }

    /// Adds or updates an EndpointSlice or Endpoints object.
    pub(super) fn apply_slice(&mut self, service: ObjectName, summary: SliceSummary) {
        let service = self.shared_name(service);
        self.endpoints.insert(&service, summary);
        self.mark_endpoints_changed(service);
    }

    fn mark_endpoints_changed(&mut self, service: ObjectName) {
        // The endpoints of default/kubernetes are the API servers, whose addresses are reserved.
        if self.request(&service).is_some() || service.parts() == ("default", "kubernetes") {
            self.dirty.services.insert(service);
        }
    }

    /// The readiness of a Service in the IP families of these addresses.
    fn readiness(&self, service: &ObjectName, addresses: &[IpAddr]) -> Readiness {
        let has_family = |is_v6: bool| addresses.iter().any(|address| address.is_ipv6() == is_v6);
        let mut readiness = self.endpoints.readiness(service, has_family);
        if !readiness.has_endpoints() {
            // A pod may need its egress address to become ready, so it counts as serving although it is not ready.
            for (pod, node) in self.egress_pods(service).unwrap_or_default() {
                if has_family(pod.is_ipv6()) {
                    readiness.add_endpoint(Some(node.as_str()), false, true);
                }
            }
        }
        readiness
    }
}

/// Whether a Service asks for weighted ECMP and can have it. Otherwise a request adds a refusal.
fn read_weighted(object: &ServiceObject, wanted: &mut ServiceRequest) -> bool {
    let mut annotations = Annotations { object, errors: &mut wanted.refusals };
    if annotations.switch(WEIGHTED) != Some(true) || wanted.origin == Origin::Over {
        return false;
    }
    if !wanted.is_local {
        wanted.refusals.push(format!("{WEIGHTED} has no effect; set externalTrafficPolicy to Local"));
    }
    wanted.is_local
}

/// The inputs that only the daemon has.
#[cfg_attr(not(any(feature = "daemon", test)), expect(dead_code, reason = "only the daemon has these inputs"))]
impl ServiceCache {
    /// Whether an edit may have changed the result of reconciliation.
    pub(super) fn is_dirty(&self) -> bool {
        self.dirty.is_all || !self.dirty.services.is_empty() || !self.dirty.addresses.is_empty()
    }

    /// Continues without endpoint updates until the next [`Self::replace_endpoints`]. Services with policy Cluster are
    /// assumed to be ready; those with policy Local stay on the nodes that last had an endpoint.
    pub(super) fn mark_endpoints_denied(&mut self) {
        if self.endpoints.sync != EndpointSync::Denied {
            self.endpoints.sync = EndpointSync::Denied;
            self.dirty.is_all = true;
        }
    }

    /// Replaces the pods of one EndpointSlice or Endpoints object. `pods` is called only while a Service has egress.
    pub(super) fn apply_pods(&mut self, service: &ObjectName, object: &str, pods: impl FnOnce() -> Pods) {
        self.pods.apply(service, object, pods);
        if self.egress_services.contains(service) {
            self.dirty.services.insert(service.clone());
        }
    }

    pub(super) fn clear_pods(&mut self) {
        self.pods.clear();
        self.dirty.services.extend(self.egress_services.iter().cloned());
    }

    /// Serves Services from pool objects and advertisements. It must be called before any Service is added.
    pub(super) fn use_pool_objects(&mut self) {
        self.pooled = Some(Pooled::default());
    }

    /// Whether the labels of Services have an effect.
    pub(super) const fn needs_labels(&self) -> bool {
        self.pooled.is_some()
    }

    pub(super) fn set_pools(&mut self, pools: &Pools) {
        if self.admission.awaits_pool {
            self.admission.awaits_pool = false;
            self.dirty.is_all = true;
        }
        match (pools, &mut self.pooled) {
            (Pools::ConfigMap(pool), _) if self.admission.pool != **pool => self.admission.pool.clone_from(pool),
            (Pools::Objects(model), Some(pooled)) if pooled.model != *model => pooled.set_model(model.clone()),
            (Pools::ConfigMap(_) | Pools::Objects(_), _) => return,
        }
        self.dirty.is_all = true;
    }

    /// Sets the interface that is attached to each of this host's subnets.
    pub(super) fn set_attachments(&mut self, attachments: BTreeMap<IpNetwork, Arc<str>>) {
        if attachments != self.attachments {
            self.admission.subnets = attachments.keys().copied().collect();
            self.attachments = attachments;
            self.dirty.is_all = true;
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
