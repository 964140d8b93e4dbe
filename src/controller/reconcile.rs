//! Caches Services and their endpoints, and derives from them which addresses this node serves. Pure.
//!
//! Each edit of the cache marks the Services and addresses that it affects. [`ServiceCache::reconcile`] evaluates
//! those. This file has the cache and its edits. An evaluation has these steps:
//!
//! | Step | Module |
//! |---|---|
//! | Leave out what strict mode does not allow | [`boundary`], [`titles`] |
//! | Admit or refuse each requested address | [`addresses`], [`boundary`], [`reserved`], [`sharing`], [`on_nodes`], [`node_lists`] |
//! | Displace an allocation that a Service does not hold, and cannot get | [`arrivals`] |
//! | Leave a Service its former addresses if it does not get the requested ones | [`failed_edits`] |
//! | Choose the lease and the interface, and derive claims and demands | [`serving`], [`interfaces`], [`advertised`] |
//! | Derive the *verdict*, from which the status and the Events are written | [`verdict`], [`allocation`], [`status`] |
//! | Add what the Service needs of the kernel, and its findings | [`features`], [`remarks`] |
//! | Replace the earlier results | [`results`] |

mod addresses;
pub(super) mod admission;
mod advertised;
mod allocation;
mod arrivals;
mod boundary;
mod failed_edits;
mod features;
mod interfaces;
mod node_lists;
mod on_nodes;
pub(super) mod output;
mod overwrites;
mod remarks;
mod reserved;
mod results;
mod services;
mod serving;
mod sharing;
mod status;
mod titles;
mod unserved;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use self::admission::{Admission, ClusterReserved};
use self::advertised::PoolObjects;
pub(super) use self::interfaces::{Interfaces, LanInterface};
use self::output::Overwrites;
pub(crate) use self::output::ReservedBy;
pub use self::output::{DesiredServices, Reconciled, ServiceVerdict};
use self::reserved::{Reservations, Reserved};
use self::results::Results;
use self::services::{ServiceOptions, ServiceTable};
pub(super) use self::serving::dedicated_lease;
use self::titles::Titles;
pub use self::unserved::UnservedReason;
use crate::pools::Pools;
use crate::request::egress::Pods;
use crate::request::endpoints::{EndpointCache, EndpointSync, SliceSummary};
use crate::request::ignored::ignored_input;
use crate::request::names::Names;
use crate::request::needs::PodCache;
use crate::request::pooled::PooledService;
use crate::request::readiness::API_SERVICE;
use crate::request::record::Record;
use crate::request::{AddressSource, Readiness, ServiceObject, ServiceRequest, pooled, read};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::keyed::{Map, Set};
use vipcast_base::labels::Labels;
use vipcast_base::vip::{ObjectName, PeerHost, Vip};
use vipcast_settings::ServicesConfig;

/// The host state that reconciliation depends on. A copy is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostState {
    /// The node name.
    pub node: String,
    /// All addresses on the host, including those that another program has bound for Services.
    pub addresses: Set<IpAddr>,
    /// Addresses that another program may have added as VIPs.
    pub floating: Set<IpAddr>,
    /// The host addresses that the administrator has put on `lo` or a dummy interface.
    pub loopback: Set<IpAddr>,
    /// The addresses in `--address` that no other process or host announces.
    pub vacant_vips: Set<IpAddr>,
    /// The VIPs that this process has bound.
    pub bound: Set<Vip>,
    /// The BGP peers.
    pub peers: BTreeSet<PeerHost>,
    /// The names of its interfaces.
    pub interfaces: Set<String>,
    /// Addresses that no Service can have.
    pub reserved: Map<IpAddr, ReservedBy>,
    /// The addresses of all nodes; `None` until the Nodes are listed.
    pub nodes: Option<Set<IpAddr>>,
    /// The addresses for which another host on the LAN answers, each with its error message.
    pub answered_elsewhere: Map<IpAddr, String>,
    /// The unannounced addresses for which this node has found no other host.
    pub vacant: Set<IpAddr>,
    /// What all nodes reserve.
    pub cluster: ClusterReserved,
}

impl HostState {
    fn is_in_node_status(&self, address: IpAddr) -> bool {
        self.nodes.as_ref().is_some_and(|nodes| nodes.contains(&address))
    }
}

/// The cache of Services and their endpoints, together with the result of their last reconciliation.
#[derive(Clone, Debug)]
pub struct ServiceCache {
    pub(super) config: ServicesConfig,
    /// The supported number of Service addresses.
    address_limit: usize,
    services: ServiceTable,
    options: ServiceOptions,
    /// The allocations that follow edits of their Service.
    records: BTreeMap<ObjectName, Record>,
    titles: Titles,
    /// The Services whose status another controller has replaced.
    overwrites: BTreeMap<ObjectName, Overwrites>,
    /// `None` unless pools and advertisements are declared by objects.
    pooled: Option<PoolObjects>,
    /// The addresses of endpoints, kept only while a Service has egress.
    pods: PodCache,
    /// The DNS names that Services request.
    pub(super) names: Names,
    pub(super) interfaces: Interfaces,
    reservations: Reservations,
    endpoints: EndpointCache,
    /// The rules and the state that restrict which addresses a Service may use.
    pub(super) admission: Admission,
    /// Whether the Services have been listed.
    has_services: bool,

    /// The host state of the current or last reconciliation.
    host: HostState,
    /// What the edits since the last reconciliation affect.
    dirty: Dirty,
    /// The result of the last reconciliation, which the next one updates.
    results: Results,
}

/// What the next reconciliation has to evaluate.
#[derive(Clone, Debug, Default)]
struct Dirty {
    /// Set at startup, after a list, and by an input that affects every Service.
    is_all: bool,
    services: BTreeSet<ObjectName>,
    addresses: BTreeSet<IpAddr>,
}

impl ServiceCache {
    pub fn empty(config: ServicesConfig) -> Self {
        Self {
            address_limit: addresses::address_limit(config.election),
            config,
            services: ServiceTable::default(),
            options: ServiceOptions::default(),
            records: BTreeMap::new(),
            titles: Titles::default(),
            overwrites: BTreeMap::new(),
            pooled: None,
            pods: PodCache::new(),
            names: Names::default(),
            interfaces: Interfaces::default(),
            reservations: Reservations::default(),
            endpoints: EndpointCache::default(),
            admission: Admission::default(),
            has_services: false,
            host: HostState::default(),
            dirty: Dirty { is_all: true, ..Dirty::default() },
            results: Results::default(),
        }
    }

    /// Replaces all Services.
    #[cfg(test)]
    pub(crate) fn replace(&mut self, all: impl Iterator<Item = ServiceObject>) {
        self.replace_labelled(all.map(|object| (object, Labels::new())));
    }

    /// Replaces all Services, each of which comes with its labels.
    pub fn replace_labelled(&mut self, all: impl Iterator<Item = (ServiceObject, Labels)>) {
        let mut deleted: BTreeSet<ObjectName> = self.services.names().cloned().collect();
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
    pub fn apply(&mut self, object: &ServiceObject) {
        self.apply_labelled(object, Labels::new());
    }

    /// Adds or updates a Service with its labels.
    pub(super) fn apply_labelled(&mut self, object: &ServiceObject, labels: Labels) {
        let name = self.services.shared_name(object.full_name());
        self.reservations.set_cluster_ips(&name, &object.spec.cluster_ips, &mut self.dirty);

        match Record::of(object) {
            Some(record) => self.records.insert(name.clone(), record),
            None => self.records.remove(&name),
        };
        let request = self.parse_service(&name, object, labels);
        let is_managed = request.is_some();
        let changed_foreign = self.admission.apply(&name, object, is_managed);
        self.dirty.addresses.extend(changed_foreign);

        match &request {
            Some(request) => {
                let pool_request = self.pooled.as_ref().and_then(|pooled| pooled.requests.get(&name));
                let ignored = ignored_input(object, request, pool_request.map(Arc::as_ref));
                if !ignored.is_empty() {
                    self.options.ignored.insert(name.clone(), ignored);
                }
            }
            None => self.options.remove(&name),
        }
        let before = self.services.request(&name).map(Arc::as_ref);
        self.titles.apply(&name, object, before, request.as_ref());
        self.count_overwrite(&name, request.as_ref());
        self.services.put(&name, request, &mut self.dirty);
    }

    /// Removes a Service.
    pub fn remove(&mut self, name: &ObjectName) {
        self.services.remove(name, &mut self.dirty);
        self.options.remove(name);
        self.records.remove(name);
        self.titles.remove(name);
        self.overwrites.remove(name);
        if let Some(pooled) = &mut self.pooled {
            pooled.requests.remove(name);
        }
        self.names.remove(name);

        let released_foreign = self.admission.remove(name);
        self.dirty.addresses.extend(released_foreign);
        self.reservations.set_cluster_ips(name, &[], &mut self.dirty);
    }

    const fn reserved(&self) -> Reserved<'_> {
        let Self { reservations, config, host, services, admission, pooled, .. } = self;
        Reserved { state: reservations, config, host, services, admission, pooled: pooled.as_ref() }
    }

    /// Parses a Service, and stores the settings that are not part of its request. `None` if it is not managed.
    /// Unlike [`read`], this knows the previous version, so an invalid edit can keep the previous setting.
    fn parse_service(&mut self, name: &ObjectName, object: &ServiceObject, labels: Labels) -> Option<ServiceRequest> {
        let mut request = match &mut self.pooled {
            Some(pooled) => {
                pooled.requests.remove(name);
                let PooledService { request, pool_request } = pooled::read(object, labels, &self.config)?;
                pooled.requests.insert(name.clone(), Arc::new(pool_request));
                request
            }
            None => self.read_with_names(object)?,
        };

        self.options.apply(name, object, &self.config, &mut request);

        if let Some(before) = self.services.request(name) {
            failed_edits::release_removed(object, &mut request, before);
            failed_edits::release_expired(&mut request, before);
        }
        // With invalid BGP options, the routes keep their previous attributes.
        if request.attributes.is_none() {
            request.attributes = self.services.request(name).and_then(|before| before.attributes.clone());
        }
        if request.address_source == AddressSource::None && !request.addresses.is_empty() && request.interface.is_none()
        {
            // The pool's interface annotation was dropped together with the allocation.
            request.interface = self.services.request(name).and_then(|before| before.interface.clone());
        }
        Some(request)
    }

    /// Parses a Service with the addresses of its DNS names. Only the names of managed Services are resolved.
    fn read_with_names(&mut self, object: &ServiceObject) -> Option<ServiceRequest> {
        let request = read(object, &self.config);
        if request.as_ref().is_none_or(|request| request.address_source == AddressSource::Withdrawn) {
            self.names.remove(&object.full_name());
            return request;
        }
        let Some((resolved, warnings)) = self.names.substitute(object) else { return request };
        let mut request = read(&resolved, &self.config)?;
        request.errors.extend(warnings);
        Some(request)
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
    pub fn apply_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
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
        let service = self.services.shared_name(service);
        self.endpoints.insert(&service, summary);
        self.mark_endpoints_changed(service);
    }

    fn mark_endpoints_changed(&mut self, service: ObjectName) {
        // The endpoints of default/kubernetes are the API servers, whose addresses are reserved.
        if self.services.request(&service).is_some() || service.parts() == API_SERVICE {
            self.dirty.services.insert(service);
        }
    }

    /// The readiness of a Service in the IP families of these addresses.
    pub(super) fn readiness(&self, service: &ObjectName, addresses: &[IpAddr]) -> Readiness {
        let has_family = |family: IpVersion| addresses.iter().any(|address| IpVersion::of(*address) == family);
        let mut readiness = self.endpoints.readiness(service, has_family);
        if !readiness.has_endpoints() {
            // A pod may need its egress address to become ready, so it counts as serving although it is not ready.
            for (pod, node) in self.egress_pods(service).unwrap_or_default() {
                if has_family(IpVersion::of(pod)) {
                    readiness.add_endpoint(Some(node.as_str()), false, true);
                }
            }
        }
        readiness
    }

    /// The pods of a Service with egress. `None` if it has no egress.
    fn egress_pods(&self, service: &ObjectName) -> Option<Pods> {
        let has_egress = self.options.features.get(service)?.egress.is_some();
        if has_egress { Some(self.pods.of(service)) } else { None }
    }
}

/// Applies the pools, the host's subnets and the pods of egress Services to the cache.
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
        if self.options.with_egress.contains(service) {
            self.dirty.services.insert(service.clone());
        }
    }

    pub(super) fn clear_pods(&mut self) {
        self.pods.clear();
        self.dirty.services.extend(self.options.with_egress.iter().cloned());
    }

    /// Serves Services from pool objects and advertisements. It must be called before any Service is added.
    pub(super) fn use_pool_objects(&mut self) {
        self.pooled = Some(PoolObjects::default());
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
        self.admission.subnets = attachments.keys().copied().collect();
        self.interfaces.set_attachments(attachments, &mut self.dirty);
    }

    /// Keeps the addresses of endpoints only while a Service has egress. Returns whether they have to be listed again.
    pub(super) fn update_pod_cache(&mut self) -> bool {
        self.pods.enable(!self.has_services || !self.options.with_egress.is_empty())
    }

    /// Sets the interfaces on which ARP can be answered.
    pub(super) fn set_lan_interfaces(&mut self, interfaces: impl Iterator<Item = LanInterface>) {
        let Some(pooled) = &self.pooled else { return };
        self.interfaces.set_lans(interfaces.collect(), pooled, &mut self.dirty);
    }
}

/// Finds the Services that the changes since the last reconciliation affect, and evaluates them.
///
/// Services affect each other only through an address, the limit of addresses and the limit of VLANs.
impl ServiceCache {
    /// Computes the desired state for this host.
    pub fn reconcile(&mut self, host: &HostState) -> Reconciled {
        let mut dirty = self.take_dirty(host);
        for address in &dirty.addresses {
            if self.has_services {
                self.reservations.note_host_address(*address, host, &self.services);
            }
            self.results.put_usage(*address, self.services.address_state(*address));
        }

        // At the limit, the age of their Services decides between all addresses that no status has yet.
        let is_over_limit = self.results.requested_count() > self.address_limit;
        let was_over_limit = std::mem::replace(&mut self.results.is_over_limit, is_over_limit);
        if is_over_limit || was_over_limit {
            dirty.addresses.extend(&self.results.new_addresses);
        }
        self.evaluate_dirty(&mut dirty);

        // Only now is it known which VLANs are the oldest.
        let vlan_limit_changes = self.results.merge_needs();
        if !vlan_limit_changes.is_empty() {
            dirty.services.extend(vlan_limit_changes);
            self.evaluate_dirty(&mut dirty);
        }

        for address in &dirty.addresses {
            self.publish_reservation(*address);
        }
        self.results.reconciled.desired.node_addresses.has_ipvs = host.cluster.has_ipvs;
        self.results.reconciled.clone()
    }

    fn publish_reservation(&mut self, address: IpAddr) {
        let reserved_by = self.reserved().published_reservation(address, self.results.reconciled.desired.is_incomplete);
        let is_allocatable = self.reserved().is_allocatable_node_address(address);
        let desired = &mut self.results.reconciled.desired;
        desired.reserved.put(address, reserved_by);
        desired.node_addresses.addresses.put(address, is_allocatable);

        let mut users = self.services.by_address().get(&address).iter().filter_map(|name| desired.verdicts.get(name));
        let is_accepted =
            users.any(|verdict| verdict.addresses.contains(&address) && !verdict.evidence.on_nodes.contains(&address));
        self.reservations.note_accepted(address, is_accepted, &self.host, &mut self.dirty);
    }

    /// Adopts `host`, and returns all keys that changed inputs affect directly.
    fn take_dirty(&mut self, host: &HostState) -> Dirty {
        let mut dirty = std::mem::take(&mut self.dirty);
        self.mark_host_changes(host, &mut dirty);
        self.reserved().mark_changes(host, &self.results.new_addresses, &mut dirty);
        self.reservations.set_api_servers(self.endpoints.api_servers(), &mut dirty);
        self.interfaces.set_host(host, &self.services, self.pooled.as_ref(), &mut dirty);
        self.host = host.clone();

        let is_incomplete = !self.has_services
            || self.endpoints.sync == EndpointSync::Pending
            || host.nodes.is_none()
            || self.admission.awaits_pool;
        let was_incomplete = std::mem::replace(&mut self.results.reconciled.desired.is_incomplete, is_incomplete);
        if dirty.is_all || is_incomplete != was_incomplete {
            dirty.services.extend(self.services.names().cloned());
            dirty.addresses.extend(self.services.by_address().keys());
            dirty.addresses.extend(self.reserved().reservable_addresses());
            dirty.addresses.extend(self.results.reconciled.desired.reserved.keys());
        }
        dirty
    }

    fn mark_host_changes(&self, host: &HostState, dirty: &mut Dirty) {
        let before = &self.host;
        if host.node != before.node || host.peers != before.peers || host.cluster.has_ipvs != before.cluster.has_ipvs {
            dirty.is_all = true;
        }
        if host.cluster.node_names != before.cluster.node_names {
            dirty.services.extend(self.options.hints.keys().cloned());
        }
        if host.cluster.subnets != before.cluster.subnets {
            let families = |host: &HostState| BTreeSet::from_iter(host.cluster.subnets.iter().map(IpNetwork::is_ipv6));
            dirty.is_all |= families(host) != families(before);
        }
        dirty.addresses.extend(host.vacant.changed_keys(&before.vacant));
    }

    /// Extends `dirty` to everything that is connected to it by a shared address, and replaces the results for that.
    fn evaluate_dirty(&mut self, dirty: &mut Dirty) {
        self.services.mark_connected(dirty);

        let is_incomplete = self.results.reconciled.desired.is_incomplete;
        let evaluations = if is_incomplete { Vec::new() } else { self.evaluate(&dirty.services) };
        self.results.replace(dirty, evaluations);
    }
}

#[cfg(test)]
pub(super) mod tests;
