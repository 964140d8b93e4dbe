//! Caches Services and their endpoints, and derives from them which addresses this node serves.

mod addresses;
mod needs;
mod verdict;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::Readiness;
use super::admission::Admission;
use super::ipam::record::Record;
use crate::controller::reconciled::Reconciled;
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::hints::Hints;

use super::names::Names;
use super::needs::{Needs, PodCache, Requests};
use super::request::{Origin, ServiceObject, ServiceRequest, read};
use crate::base::vip::{Claim, Interface, Nodes, ObjectName, PeerHost};
use crate::settings::{Election, ServicesConfig};

/// Number of leases that `--servicesElection` spreads Services over, which bounds the load on the API.
const SHARED_LEASES: u64 = 8;

/// The host state that reconciliation depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostState {
    /// The node name.
    pub node: String,
    /// All addresses on the host, including those bound for Services.
    pub addresses: BTreeSet<IpAddr>,
    /// Addresses that another program may have added as VIPs.
    pub floating: BTreeSet<IpAddr>,
    /// Addresses bound for Services.
    pub bound: BTreeSet<IpAddr>,
    /// The BGP peers.
    pub peers: BTreeSet<PeerHost>,
    /// The names of its interfaces.
    pub interfaces: BTreeSet<String>,
    /// Addresses that no Service can have.
    pub reserved: BTreeMap<IpAddr, ReservedBy>,
    /// The addresses of all nodes; `None` until the Nodes are listed.
    pub nodes: Option<BTreeSet<IpAddr>>,
    /// Address conflicts detected on the LAN while binding, each with its error message.
    pub answered_elsewhere: BTreeMap<IpAddr, String>,
}

/// The owner of a reserved address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReservedBy {
    /// An API server. All nodes know these addresses.
    ApiServer,
    /// A Service, as its ClusterIP. All nodes know these addresses.
    ClusterIp,
    /// A BGP peer or gateway of this node.
    Router,
    /// The control plane. Workers may not know its VIPs.
    ControlPlane,
    /// A node, or another host on the LAN.
    Node,
}

/// The result of reconciling one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceVerdict {
    /// The namespace and name.
    pub name: ObjectName,
    /// The parsed request.
    pub wanted: Arc<ServiceRequest>,
    /// The accepted addresses.
    pub addresses: Vec<IpAddr>,
    /// The interface that they are bound to.
    pub interface: Interface,
    /// Which nodes serve it.
    pub nodes: Nodes,
    /// The addresses that this node is eligible to serve, before leader election.
    pub served: Vec<IpAddr>,
    /// Why some or all addresses are not served.
    pub why_not: Option<String>,
    /// Whether `why_not` applies to all nodes and is not reported elsewhere.
    pub is_general: bool,
    /// Validation errors.
    pub refusals: Vec<String>,
    /// Whether the status needs an update.
    pub is_status_wrong: bool,
    /// Whether all `served` addresses are bound on this node, or need no binding.
    pub is_here: bool,
    /// Whether the allocator has to create or update its allocation.
    pub needs_address: bool,
    /// Whether it is being deleted, and waits for the cloud provider that vipcast replaces.
    pub awaits_cleanup: bool,
}

/// The desired state of all Services on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DesiredServices {
    /// The VIPs that this node serves if it is elected.
    pub claims: Vec<Claim>,
    /// The leases besides the global one, each with its eligible nodes; `None` if all nodes are eligible.
    pub leases: BTreeMap<ObjectName, Option<BTreeSet<String>>>,
    /// The result for each Service.
    pub verdicts: Vec<ServiceVerdict>,
    /// Addresses that no Service can have, as this host sees it.
    pub reserved: BTreeMap<IpAddr, ReservedBy>,
    /// Whether an initial list is still outstanding.
    pub is_incomplete: bool,
}

/// The cache of Services and their endpoints.
#[derive(Clone, Debug)]
pub struct ServiceCache {
    config: ServicesConfig,
    all: BTreeMap<ObjectName, Arc<ServiceRequest>>,
    /// For each Service, the sequence number of the last observed change to its ports or traffic policy.
    edits: BTreeMap<ObjectName, u64>,
    /// The allocations that follow edits of their Service.
    records: BTreeMap<ObjectName, Record>,
    hints: BTreeMap<ObjectName, Arc<Hints>>,
    /// Shared by the Services without placement annotations.
    no_hints: Arc<Hints>,
    /// The egress, flush and VLAN annotations of the Services that have any.
    requests: BTreeMap<ObjectName, Requests>,
    pub(super) pods: PodCache,
    pub(super) names: Names,
    /// The interface that is attached to each of this host's subnets.
    pub(super) attachments: BTreeMap<IpNetwork, Arc<str>>,
    /// Whether Services that name no interface use the one that is attached to their subnet.
    pub(super) selects_interface: bool,
    /// The ClusterIPs of all Services, of every type.
    cluster_ips: BTreeMap<ObjectName, Vec<IpAddr>>,
    /// By Service, then by EndpointSlice or Endpoints name.
    endpoints: BTreeMap<ObjectName, Vec<(String, Readiness)>>,
    /// The Service addresses of the previous reconciliation, which may still be bound.
    previous_addresses: BTreeSet<IpAddr>,
    /// Addresses that the host had while no Service used them. They stay reserved if a Service requests them later.
    host_addresses: BTreeSet<IpAddr>,
    pub(super) admission: Admission,
    has_services: bool,
    endpoint_sync: EndpointSync,
}

/// A reconciliation in progress.
struct Reconciliation {
    desired: DesiredServices,
    demands: Vec<Demand>,
    outdated: BTreeSet<ObjectName>,
    needs: Needs,
}

/// What reconciliation reads from the endpoints of one IP family.
#[cfg(feature = "daemon")]
#[derive(PartialEq)]
struct FamilySummary {
    has_endpoints: bool,
    /// `None` if it does not matter where the endpoints are.
    nodes: Option<BTreeSet<String>>,
}

/// The state of the endpoint cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndpointSync {
    Pending,
    Synced,
    /// The account cannot list endpoints, so the cache is empty or stale.
    Denied,
}

impl ServiceCache {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(config: ServicesConfig) -> Self {
        Self {
            config,
            all: BTreeMap::new(),
            edits: BTreeMap::new(),
            records: BTreeMap::new(),
            hints: BTreeMap::new(),
            no_hints: Arc::default(),
            requests: BTreeMap::new(),
            pods: PodCache::new(),
            names: Names::default(),
            attachments: BTreeMap::new(),
            selects_interface: false,
            cluster_ips: BTreeMap::new(),
            endpoints: BTreeMap::new(),
            previous_addresses: BTreeSet::new(),
            host_addresses: BTreeSet::new(),
            admission: Admission::default(),
            has_services: false,
            endpoint_sync: EndpointSync::Pending,
        }
    }

    #[cfg(feature = "daemon")]
    pub(super) const fn config(&self) -> &ServicesConfig {
        &self.config
    }

    /// Replaces all Services.
    pub fn replace(&mut self, all: impl Iterator<Item = ServiceObject>) {
        let mut deleted: BTreeSet<ObjectName> = self.cluster_ips.keys().cloned().collect();
        for object in all {
            deleted.remove(&object.full_name());
            self.apply(&object);
        }
        for name in &deleted {
            self.remove(name);
        }
        self.has_services = true;
    }

    /// Adds or updates a Service.
    pub(crate) fn apply(&mut self, object: &ServiceObject) {
        self.cluster_ips.insert(object.full_name(), cluster_ips(object));
        self.records.remove(&object.full_name());
        self.records.extend(Record::of(object).map(|record| (object.full_name(), record)));
        let managed = self.read(object);
        self.admission.apply(object, managed.is_some());

        let Some((name, wanted)) = managed else {
            self.all.remove(&object.full_name());
            return;
        };
        // The order of these edits decides a conflict between Services that share an address.
        let before = self.all.insert(name.clone(), wanted.clone());
        if before.is_some_and(|before| before.ports != wanted.ports || before.is_local != wanted.is_local) {
            let next = self.edits.values().max().map_or(0, |last| last + 1);
            self.edits.insert(name, next);
        }
    }

    /// Parses a Service. If its BGP options are invalid, its routes keep their previous attributes.
    fn read(&mut self, object: &ServiceObject) -> Option<(ObjectName, Arc<ServiceRequest>)> {
        let name = object.full_name();
        let previous = self.hints.remove(&name).unwrap_or_default();
        let requests = self.requests.remove(&name).unwrap_or_default();
        let mut wanted = self.read_with_names(object)?;
        if wanted.origin != Origin::Over {
            let requests = Requests::read(object, requests, &self.config, &mut wanted);
            if requests != Requests::default() {
                self.requests.insert(name.clone(), requests);
            }
        }
        let hints = super::hints::read(object, &previous, &mut wanted.refusals);
        if hints != Hints::default() {
            self.hints.insert(name.clone(), Arc::new(hints));
        }
        if wanted.attributes.is_none() {
            wanted.attributes = self.all.get(&name).and_then(|before| before.attributes.clone());
        }
        if wanted.origin == Origin::None && !wanted.addresses.is_empty() && wanted.interface.is_none() {
            // The pool's interface annotation was dropped together with the allocation.
            wanted.interface = self.all.get(&name).and_then(|before| before.interface.clone());
        }
        Some((name, Arc::new(wanted)))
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

    /// Removes a Service.
    pub(crate) fn remove(&mut self, name: &ObjectName) {
        self.all.remove(name);
        self.edits.remove(name);
        self.hints.remove(name);
        self.records.remove(name);
        self.requests.remove(name);
        self.names.remove(name);
        self.admission.remove(name);
        self.cluster_ips.remove(name);
    }

    /// Replaces all endpoints. Each item has the Service, the name of the object, and its readiness.
    pub fn replace_endpoints(&mut self, all: impl Iterator<Item = (ObjectName, String, Readiness)>) {
        self.endpoints.clear();
        for (service, object, readiness) in all {
            self.apply_endpoints(service, object, Some(readiness));
        }
        self.endpoint_sync = EndpointSync::Synced;
    }

    /// Continues without endpoint updates until the next [`Self::replace_endpoints`]. Services with policy Cluster are
    /// assumed to be ready; those with policy Local stay on the nodes that last had an endpoint.
    #[cfg(any(feature = "daemon", test))]
    pub(super) const fn mark_endpoints_denied(&mut self) {
        self.endpoint_sync = EndpointSync::Denied;
    }

    /// Adds or updates an EndpointSlice or Endpoints object, or removes it if `readiness` is `None`.
    pub(crate) fn apply_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        let slices = self.endpoints.entry(service.clone()).or_insert_with(|| Vec::with_capacity(1));
        slices.retain(|(name, _)| *name != object);
        slices.extend(readiness.map(|readiness| (object, readiness)));
        if slices.is_empty() {
            self.endpoints.remove(&service);
        }
    }

    /// What reconciliation reads from the endpoints of a Service. If it stays the same, so does the result.
    #[cfg(feature = "daemon")]
    pub(super) fn endpoint_summary(&self, service: &ObjectName) -> impl PartialEq + use<> {
        let pods = self.egress_pods(service);
        let mut families = Vec::new();
        if let Some(wanted) = self.all.get(service) {
            let depends_on_nodes = wanted.is_local || pods.is_some();
            for address in &wanted.addresses {
                let readiness = self.readiness(service, &[*address]);
                let nodes = depends_on_nodes.then(|| readiness.nodes().clone());
                families.push(FamilySummary { has_endpoints: readiness.has_endpoints(), nodes });
            }
        }

        let servers: BTreeSet<IpAddr> = self.slices(service).flat_map(|slice| slice.servers.clone()).collect();
        (families, servers, pods)
    }

    /// Computes the desired state for this host.
    pub(crate) fn reconcile(&mut self, host: &HostState) -> Reconciled {
        let is_incomplete = !self.has_services
            || self.endpoint_sync == EndpointSync::Pending
            || host.nodes.is_none()
            || self.admission.awaits_pool;
        if self.has_services {
            let served: BTreeSet<&IpAddr> = self.all.values().flat_map(|wanted| &wanted.ingress).collect();
            self.host_addresses.extend(host.addresses.iter().filter(|address| !served.contains(address)));
        }

        let desired = DesiredServices { is_incomplete, reserved: self.reserved(host), ..DesiredServices::default() };
        let mut outcome =
            Reconciliation { desired, demands: Vec::new(), outdated: BTreeSet::new(), needs: Needs::default() };
        if !is_incomplete {
            outcome.desired.verdicts.reserve_exact(self.all.len());
            self.add_services(&mut outcome, host);
            let desired = &mut outcome.desired;
            // The pool must not allocate an address that has a conflict.
            let unavailable = host.answered_elsewhere.keys().copied().chain(self.admission.unavailable());
            desired.reserved.extend(unavailable.map(|address| (address, ReservedBy::Node)));
            // Hold no election for a lease without eligible nodes.
            desired.leases.retain(|_, eligible| eligible.as_ref().is_none_or(|nodes| !nodes.is_empty()));
            self.previous_addresses =
                desired.verdicts.iter().flat_map(|verdict| verdict.addresses.iter().copied()).collect();
        }

        let Reconciliation { desired, demands, outdated, needs } = outcome;
        Reconciled { desired: Arc::new(desired), demands, outdated, needs: Arc::new(needs) }
    }

    fn slices(&self, service: &ObjectName) -> impl Iterator<Item = &Readiness> + use<'_> {
        self.endpoints.get(service).into_iter().flatten().map(|(_, readiness)| readiness)
    }

    /// The readiness of a Service in the IP families of these addresses.
    fn readiness(&self, service: &ObjectName, addresses: &[IpAddr]) -> Cow<'_, Readiness> {
        let has = |is_v6: bool| addresses.iter().any(|address| address.is_ipv6() == is_v6);
        let mut slices = self.slices(service).filter(|slice| slice.is_v6.is_none_or(has));
        let mut readiness = match (slices.next(), slices.next()) {
            (Some(only), None) => Cow::Borrowed(only),
            (first, second) => Cow::Owned(Readiness::join(first.into_iter().chain(second).chain(slices))),
        };
        if !readiness.has_endpoints() {
            // A pod may need its egress address to become ready.
            for (_, node) in self.egress_pods(service).iter().flatten().filter(|(pod, _)| has(pod.is_ipv6())) {
                readiness.to_mut().add_endpoint(Some(node), false, true);
            }
        }
        readiness
    }

    /// Whether the allocation of a Service is missing or outdated.
    fn needs_allocation(
        &self,
        name: &ObjectName,
        wanted: &ServiceRequest,
        accepted: &[IpAddr],
        host: &HostState,
    ) -> bool {
        // Without status updates, nothing records whether an address was ever announced.
        let is_occupied = |address: &IpAddr| self.config.writes_status && host.answered_elsewhere.contains_key(address);
        match wanted.origin {
            Origin::None => true,
            Origin::Words => self.records.get(name).is_some_and(|one| one.needs_update(wanted, accepted, is_occupied)),
            Origin::Status | Origin::Over => false,
        }
    }

    /// Joins the election for a per-Service or shared lease.
    fn join_election(
        &self,
        desired: &mut DesiredServices,
        name: &ObjectName,
        wanted: &ServiceRequest,
        nodes: &Nodes,
        addresses: &[IpAddr],
    ) {
        let Nodes::Holder(lease) = nodes else { return };
        if self.config.for_all().is_none_or(|for_all| for_all.lease() != *lease) {
            // A node is eligible for a shared lease if it can serve any of its Services.
            let eligible = desired.leases.entry(lease.clone()).or_insert_with(|| Some(BTreeSet::new()));
            if !wanted.is_local {
                *eligible = None;
            } else if let Some(nodes) = eligible {
                nodes.extend(self.readiness(name, addresses).nodes().iter().cloned());
            }
        }
    }

    /// Which nodes serve a Service.
    fn nodes(&self, name: &ObjectName, wanted: &ServiceRequest) -> Nodes {
        let own = || {
            let (namespace, name) = name.parts();
            ObjectName::new(namespace, &format!("kubevip-{name}"))
        };
        Nodes::Holder(match (self.config.election, &self.config.lease) {
            (Election::Each, Some(lease)) => match &wanted.lease {
                Some(named) => named.clone(),
                // The eligible nodes differ from Service to Service.
                None if wanted.is_local || wanted.own_election => own(),
                // Hash the address, so that Services that share it keep their lease when one of them is deleted.
                None => {
                    let address = wanted.addresses.first().map(ToString::to_string).unwrap_or_default();
                    let group = lease.lease().hash_with(&address) % SHARED_LEASES;
                    ObjectName::new(&lease.namespace, &format!("{}-{group}", lease.name))
                }
            },
            (_, Some(_)) if wanted.own_election && self.config.leases_on_demand => own(),
            (Election::One, Some(lease)) => lease.lease(),
            (Election::None, _) | (_, None) => return Nodes::All,
        })
    }
}

/// The ClusterIPs of a Service; a headless Service has none.
fn cluster_ips(object: &ServiceObject) -> Vec<IpAddr> {
    object.spec.cluster_ips.iter().filter_map(|text| text.parse().ok()).collect()
}

#[cfg(test)]
pub(super) mod tests;
