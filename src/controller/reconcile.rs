//! Caches Services and their endpoints, and derives from them which addresses this node serves.
//!
//! Each edit of the cache marks the Services and addresses that it affects. [`ServiceCache::reconcile`] evaluates
//! those. This file has the cache and the edits of Services. An evaluation has these steps:
//!
//! | Step | Module |
//! |---|---|
//! | Find the affected Services | [`pass`] |
//! | Admit or refuse each requested address | [`addresses`], [`reserved`], [`sharing`] |
//! | Choose the lease | [`leases`] |
//! | Derive the claims for the announcer and the demands for placement | [`serving`], [`unserved`], [`advertised`] |
//! | Derive the *verdict*, from which the status and the Events are written | [`verdict`], [`status`] |
//! | Find the mistakes that refuse nothing | [`remarks`] |
//! | Replace the earlier results | [`results`] |

mod addresses;
mod advertised;
mod endpoints;
mod inputs;
mod leases;
mod needs;
mod parse;
mod pass;
mod readiness;
mod remarks;
mod reserved;
mod results;
mod serving;
mod sharing;
mod status;
mod unserved;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

#[cfg(feature = "daemon")]
pub(super) use self::advertised::LanInterface;
use self::advertised::PoolObjects;
use self::endpoints::EndpointCache;
pub(super) use self::endpoints::SliceSummary;
#[cfg(feature = "daemon")]
pub(super) use self::leases::dedicated_lease;
use self::pass::Dirty;
use self::results::Results;
use super::ReservedBy;
use super::admission::{Admission, ClusterReserved};
use super::index::{AddressIndex, Index};
use super::ipam::record::Record;
use super::names::Names;
use super::needs::FeatureRequests;
use super::needs::PodCache;
use super::request::{ServiceObject, ServiceRequest};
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
    /// The addresses for which another host on the LAN answers, each with its error message.
    pub(crate) answered_elsewhere: Map<IpAddr, String>,
    /// The unannounced addresses for which this node has found no other host.
    pub(crate) vacant: Set<IpAddr>,
    /// What all nodes reserve.
    pub(crate) cluster: ClusterReserved,
}

/// The cache of Services and their endpoints, together with the result of their last reconciliation.
#[derive(Clone, Debug)]
pub struct ServiceCache {
    config: ServicesConfig,
    /// The supported number of Service addresses.
    address_limit: usize,
    /// Every Service, with its request if vipcast manages it.
    services: BTreeMap<ObjectName, Option<Arc<ServiceRequest>>>,
    /// For each Service, the sequence number of the last observed change to its ports or traffic policy.
    last_edits: BTreeMap<ObjectName, u64>,
    /// The last sequence number in `last_edits`.
    edit_count: u64,
    /// The allocations that follow edits of their Service.
    records: BTreeMap<ObjectName, Record>,
    /// The placement annotations of the Services that have any.
    hints: BTreeMap<ObjectName, Arc<Hints>>,
    /// Shared by the Services without placement annotations.
    no_hints: Arc<Hints>,
    /// The egress, flush and VLAN annotations of the Services that have any.
    feature_requests: BTreeMap<ObjectName, FeatureRequests>,
    /// The Services with egress, for which the addresses of pods are needed.
    egress_services: BTreeSet<ObjectName>,
    /// The Services whose routes are weighted by their endpoints.
    weighted_services: BTreeSet<ObjectName>,
    /// `None` unless pools and advertisements are declared by objects.
    pooled: Option<PoolObjects>,
    /// The addresses of endpoints, kept only while a Service has egress.
    pods: PodCache,
    /// The DNS names that Services request.
    pub(super) names: Names,
    /// The interface that is attached to each of this host's subnets.
    attachments: BTreeMap<IpNetwork, Arc<str>>,
    /// Whether Services that name no interface use the one that is attached to their subnet.
    pub(super) selects_interface: bool,
    /// The default interface, if clients reach Service addresses only by ARP and NDP.
    pub(super) lan_interface: Option<Arc<str>>,
    /// The ClusterIPs of all Services, of every type.
    cluster_ips: AddressIndex,
    /// The managed Services that request each address or have it in their status.
    by_address: Index<IpAddr>,
    /// The managed Services that name each interface.
    by_interface: Index<Arc<str>>,
    endpoints: EndpointCache,
    /// The rules and the state that restrict which addresses a Service may use.
    pub(super) admission: Admission,
    /// Whether the Services have been listed.
    has_services: bool,

    /// The host state and the API servers of the current or last reconciliation.
    host: HostState,
    api_servers: BTreeSet<IpAddr>,
    /// The Service addresses of the previous reconciliation, which may still be bound.
    previous_addresses: BTreeSet<IpAddr>,
    /// Addresses that the host had while no Service used them. They stay reserved if a Service requests them later.
    host_addresses: BTreeSet<IpAddr>,
    /// What the edits since the last reconciliation affect.
    dirty: Dirty,
    /// The result of the last reconciliation, which the next one updates.
    results: Results,
}

impl ServiceCache {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(config: ServicesConfig) -> Self {
        Self {
            address_limit: addresses::address_limit(config.election),
            config,
            services: BTreeMap::new(),
            last_edits: BTreeMap::new(),
            edit_count: 0,
            records: BTreeMap::new(),
            hints: BTreeMap::new(),
            no_hints: Arc::default(),
            feature_requests: BTreeMap::new(),
            egress_services: BTreeSet::new(),
            weighted_services: BTreeSet::new(),
            pooled: None,
            pods: PodCache::new(),
            names: Names::default(),
            attachments: BTreeMap::new(),
            selects_interface: false,
            lan_interface: None,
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
        let mut deleted: BTreeSet<ObjectName> = self.services.keys().cloned().collect();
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
        let request = self.parse_service(&name, object, labels);
        let is_managed = request.is_some();
        let changed_foreign = self.admission.apply(&name, object, is_managed);
        self.dirty.addresses.extend(changed_foreign);

        // The order of these edits decides a conflict between Services that share an address.
        if let (Some(before), Some(request)) = (self.request(&name), &request)
            && (before.ports != request.ports || before.is_local != request.is_local)
        {
            self.edit_count += 1;
            self.last_edits.insert(name.clone(), self.edit_count);
        }
        self.put_request(&name, request);
    }

    /// Removes a Service.
    pub(crate) fn remove(&mut self, name: &ObjectName) {
        self.put_request(name, None);
        self.services.remove(name);
        self.last_edits.remove(name);
        self.hints.remove(name);
        self.records.remove(name);
        self.feature_requests.remove(name);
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
        self.services.get(name)?.as_ref()
    }

    /// The stored copy of a name, so that all maps share one allocation.
    fn shared_name(&self, name: ObjectName) -> ObjectName {
        self.services.get_key_value(&name).map_or(name, |(stored, _)| stored.clone())
    }

    /// Stores a request, updates the indexes, and marks what the old and the new request affect.
    fn put_request(&mut self, name: &ObjectName, request: Option<ServiceRequest>) {
        let before = self.request(name).cloned();
        // The verdict keeps an equal request, which would otherwise exist twice.
        let request = if before.as_deref() == request.as_ref() { before.clone() } else { request.map(Arc::new) };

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
        if let Some(request) = &request {
            self.dirty.services.insert(name.clone());
            for address in request.addresses.iter().chain(&request.ingress) {
                self.by_address.insert(*address, name);
                self.dirty.addresses.insert(*address);
            }
            if let Some(Interface::Named(interface)) = &request.interface {
                self.by_interface.insert(interface.clone(), name);
            }
        }
        self.services.insert(name.clone(), request);
    }
}

#[cfg(test)]
pub(super) mod tests;
