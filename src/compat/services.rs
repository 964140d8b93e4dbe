//! The controller for Services of type LoadBalancer.
//!
//! Preserves the released `vipcast::services`. It re-exports `controller` under the released names, and forwards each
//! renamed method.
//!
//! The released names cannot change. `Wanted` is the request of one Service, `Asked` is the desired state of all, and
//! to *see* an object is to apply it.
//!
//! | Released type | Converts to the daemon's |
//! |---|---|
//! | [`Wanted`] | `ServiceRequest` |
//! | [`Origin`] | `AddressSource` |
//! | [`ByDhcp`] | `DhcpRequest` |
//! | [`Host`] | `HostState` |
//! | [`Verdict`] | `ServiceVerdict` |
//! | [`Asked`] | `DesiredServices` |

#[cfg(feature = "daemon")]
mod tasks;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::vip::{Attributes, Interface, ObjectName, PeerHost, Vip};
use crate::compat::config::ServicesConfig;
use crate::compat::convert::{Released, convert_fields};
use crate::compat::vip::{Claim, Nodes};
use crate::controller::findings::NO_ELIGIBLE_NODE;
use crate::controller::pools::config_map::{AddressUsers, Allocation, Pool};
use crate::controller::request::evidence::Evidence;
use crate::controller::{
    self, AddressSource, DesiredServices, DhcpRequest, HostState, ServiceRequest, ServiceVerdict, UnservedReason,
};
pub use crate::controller::{
    Ingress, LoadBalancer, Port, Readiness, ReservedBy as Whose, ServiceCache as Services, ServiceObject as Object,
    ServiceSpec as Spec, ServiceStatus as Status, StatusCondition as Condition,
};

#[cfg(feature = "daemon")]
pub use tasks::{Assigner, Leaser, Writer, follow, follow_nodes, follow_pool};

/// IP address management for Services.
pub mod ipam {
    #[cfg(feature = "daemon")]
    pub use super::{Assigner, Leaser};

    /// Address pools in the ConfigMap format of kube-vip-cloud-provider.
    pub mod pool {
        use std::collections::BTreeMap;
        use std::net::IpAddr;
        use std::sync::Arc;

        use crate::compat::services::Wanted;
        pub use crate::controller::pools::config_map::{Allocation as Grant, Pool};

        /// The Services that use each address. An address with an empty list cannot be shared.
        pub type Taken = BTreeMap<IpAddr, Vec<Arc<Wanted>>>;
    }
}

impl Services {
    /// Creates an empty cache.
    #[must_use]
    pub fn new(config: ServicesConfig) -> Self {
        Self::empty(config.to_internal())
    }

    /// Adds or updates a Service.
    pub fn see(&mut self, object: &Object) {
        self.apply(object);
    }

    /// Removes a Service.
    pub fn forget(&mut self, name: &ObjectName) {
        self.remove(name);
    }

    /// Adds or updates an EndpointSlice or Endpoints object, or removes it if `readiness` is `None`.
    pub fn see_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        self.apply_endpoints(service, object, readiness);
    }

    /// Computes the desired state for this host.
    pub fn asked(&mut self, host: &Host) -> Asked {
        Asked::from_internal(&self.reconcile(&host.to_internal()).desired)
    }
}

impl Readiness {
    /// Adds an endpoint with its `ready` and `serving` conditions.
    pub fn see(&mut self, node: Option<&str>, ready: bool, serves: bool) {
        self.add_endpoint(node, ready, serves);
    }

    /// Whether any endpoint can receive traffic. Terminating endpoints count if there are no ready ones.
    #[must_use]
    pub const fn is_there(&self) -> bool {
        self.has_endpoints()
    }
}

impl Pool {
    /// Chooses addresses for a Service in this namespace.
    ///
    /// # Errors
    /// If the pool is missing, invalid or exhausted.
    pub fn grant(&self, namespace: &str, wanted: &Wanted, taken: &ipam::pool::Taken) -> Result<Allocation, String> {
        let mut address_users = AddressUsers::new();
        for (address, users) in taken {
            address_users.insert(*address, users.iter().map(Released::to_internal).collect());
        }

        // The released signature has neither the Service's current addresses nor the namespaces of the other Services.
        let current_addresses: &[IpAddr] = &[];
        let allocation = self.allocate(namespace, &wanted.to_internal(), current_addresses, &address_users, |_| false);
        allocation.map_err(|error| error.to_string())
    }
}

/// The validated request of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Distinguishes the Service from a later one with the same name.
    pub uid: String,
    /// The creation time. The older Service wins an address conflict.
    pub created: i64,
    /// The valid addresses.
    pub addresses: Vec<IpAddr>,
    /// The addresses to lease by DHCP.
    pub by_dhcp: Vec<ByDhcp>,
    /// The source of the addresses.
    pub origin: Origin,
    /// Whether each of its families is IPv6, starting with the primary one.
    pub families: Vec<bool>,
    /// Whether a dual-stack Service accepts a single family.
    pub one_is_enough: bool,
    /// The ports.
    pub ports: BTreeSet<Port>,
    /// Whether only nodes with an endpoint serve it.
    pub is_local: bool,
    /// The pod selector, kept only for policy Local, where it restricts address sharing.
    pub selector: BTreeMap<String, String>,
    /// Whether the Service is announced without endpoints.
    pub without_endpoints: bool,
    /// The interface to bind to; `None` for the default.
    pub interface: Option<Interface>,
    /// The lease whose holder serves the Service, if it names one.
    pub lease: Option<ObjectName>,
    /// Whether the Service requests a dedicated lease.
    pub own_election: bool,
    /// The BGP attributes; `None` if the annotation is invalid.
    pub attributes: Option<Attributes>,
    /// The addresses in its status.
    pub ingress: Vec<IpAddr>,
    /// Whether vipcast wrote the ingress addresses.
    pub is_assigned: bool,
    /// Whether it is being deleted, and waits for a cloud provider.
    pub awaits_cleanup: bool,
    /// The node named by the `vipHost` annotation.
    pub vip_host: Option<String>,
    /// Whether the Service is exempt from port filtering.
    pub is_open: bool,
    /// Validation errors.
    pub refusals: Vec<String>,
}

impl Wanted {
    /// Whether a node has already served the Service at this address. A status alone does not show that: another load
    /// balancer may have written it, and may still be answering.
    #[must_use]
    pub fn was_served_at(&self, address: IpAddr) -> bool {
        self.ingress.contains(&address) && self.vip_host.is_some()
    }

    /// Whether both Services can share an address: their ports differ and the same nodes serve them.
    #[must_use]
    pub fn goes_with(&self, other: &Self) -> bool {
        self.to_internal().can_share_with(&other.to_internal())
    }
}

convert_fields! {
    Wanted => ServiceRequest,
    cloned: [
        uid, created, addresses, families, is_local, selector, interface, lease, attributes, ingress,
        awaits_cleanup, vip_host
    ],
    renamed: [
        one_is_enough = allows_single_stack, without_endpoints = allows_no_endpoints,
        own_election = wants_dedicated_lease, is_assigned = is_status_ours, is_open = skips_port_filter
    ],
    converted: [by_dhcp = dhcp_requests, origin = address_source, ports = ports, refusals = errors],
    newer: |_| {
        marks: BTreeSet::new(), keep_connections: Default::default(), has_class: false, source_ranges: Vec::new(),
        is_ipv6_allocated: false, has_spec_address: false, has_invalid_address: false,
        former_addresses: Box::default(), has_cleanup_finalizer: false
    }
}

/// Parses a Service. Returns `None` if vipcast does not manage it.
#[must_use]
pub fn read(object: &Object, config: &ServicesConfig) -> Option<Wanted> {
    Released::from_internal(&controller::read(object, &config.to_internal()))
}

/// The source of a Service's addresses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    /// The annotation or `loadBalancerIP`.
    Words,
    /// A status written by another controller.
    Status,
    /// The Service requests no address and is eligible for allocation.
    #[default]
    None,
    /// The Service is being deleted or is ignored.
    Over,
}

impl Released for Origin {
    type Internal = AddressSource;

    fn from_internal(internal: &AddressSource) -> Self {
        match internal {
            AddressSource::Explicit => Self::Words,
            AddressSource::Status => Self::Status,
            AddressSource::None => Self::None,
            AddressSource::Withdrawn => Self::Over,
        }
    }

    fn to_internal(&self) -> AddressSource {
        match self {
            Self::Words => AddressSource::Explicit,
            Self::Status => AddressSource::Status,
            Self::None => AddressSource::None,
            Self::Over => AddressSource::Withdrawn,
        }
    }
}

/// A request for an address by DHCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ByDhcp {
    /// Whether to use DHCPv6.
    pub is_v6: bool,
    /// The hostname to send.
    pub host: String,
    /// The MAC address, if configured.
    pub mac: Option<[u8; 6]>,
    /// The leased or requested address.
    pub known: Option<IpAddr>,
}

impl Released for ByDhcp {
    type Internal = DhcpRequest;

    fn from_internal(internal: &DhcpRequest) -> Self {
        let DhcpRequest { is_v6, hostname, mac, preferred_address } = internal.clone();
        Self { is_v6, host: hostname, mac, known: preferred_address }
    }

    fn to_internal(&self) -> DhcpRequest {
        let Self { is_v6, host, mac, known } = self.clone();
        DhcpRequest { is_v6, hostname: host, mac, preferred_address: known }
    }
}

/// The host state that reconciliation depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Host {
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
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// The addresses of all nodes; `None` until the Nodes are listed.
    pub nodes: Option<BTreeSet<IpAddr>>,
    /// Address conflicts detected on the LAN while binding, each with its error message.
    pub answered_elsewhere: BTreeMap<IpAddr, String>,
}

impl Host {
    fn to_internal(&self) -> HostState {
        HostState {
            node: self.node.clone(),
            addresses: self.addresses.iter().copied().collect(),
            floating: self.floating.iter().copied().collect(),
            bound: self.bound.iter().copied().map(Vip::new).collect(),
            peers: self.peers.clone(),
            interfaces: self.interfaces.iter().cloned().collect(),
            reserved: self.reserved.clone().into_iter().collect(),
            nodes: self.nodes.as_ref().map(|nodes| nodes.iter().copied().collect()),
            answered_elsewhere: self.answered_elsewhere.clone().into_iter().collect(),
            ..HostState::default()
        }
    }
}

/// The result of reconciling one Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The namespace and name.
    pub name: ObjectName,
    /// The parsed request.
    pub wanted: Arc<Wanted>,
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

impl Released for Verdict {
    type Internal = ServiceVerdict;

    fn from_internal(internal: &ServiceVerdict) -> Self {
        Self {
            name: internal.name.clone(),
            addresses: internal.addresses.clone(),
            interface: internal.interface.clone(),
            served: internal.served.clone(),
            is_status_wrong: internal.is_status_wrong,
            needs_address: internal.needs_address,
            awaits_cleanup: internal.awaits_cleanup,
            wanted: Released::from_internal(&internal.request),
            nodes: Released::from_internal(&internal.nodes),
            refusals: Released::from_internal(&internal.refusals),
            why_not: internal.unserved_reason.as_ref().map(ToString::to_string),
            is_general: internal.is_reason_cluster_wide(),
            is_here: internal.is_served_here,
        }
    }

    fn to_internal(&self) -> ServiceVerdict {
        let unserved_reason = self.why_not.as_ref().map(|text| {
            if self.is_general {
                UnservedReason::everywhere(NO_ELIGIBLE_NODE, text.to_internal())
            } else {
                UnservedReason::NodeLocal(text.clone())
            }
        });
        ServiceVerdict {
            name: self.name.clone(),
            addresses: self.addresses.clone(),
            interface: self.interface.clone(),
            served: self.served.clone(),
            is_status_wrong: self.is_status_wrong,
            needs_address: self.needs_address,
            awaits_cleanup: self.awaits_cleanup,
            request: self.wanted.to_internal(),
            nodes: self.nodes.to_internal(),
            refusals: self.refusals.to_internal(),
            unserved_reason,
            is_served_here: self.is_here,
            pool_request: None,
            evidence: Evidence::default(),
            has_local_endpoint: false,
        }
    }
}

/// The desired state of all Services on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Asked {
    /// The VIPs that this node serves if it is elected.
    pub claims: Vec<Claim>,
    /// The leases besides the global one, each with its eligible nodes; `None` if all nodes are eligible.
    pub leases: BTreeMap<ObjectName, Option<BTreeSet<String>>>,
    /// The result for each Service.
    pub verdicts: Vec<Verdict>,
    /// Addresses that no Service can have, as this host sees it.
    pub reserved: BTreeMap<IpAddr, Whose>,
    /// Whether an initial list is still outstanding.
    pub is_incomplete: bool,
}

impl Released for Asked {
    type Internal = DesiredServices;

    fn from_internal(internal: &DesiredServices) -> Self {
        let verdicts = internal.by_age();
        Self {
            claims: verdicts.iter().flat_map(|verdict| internal.claims_of(verdict)).map(Claim::from_internal).collect(),
            leases: internal.leases.clone().into_iter().collect(),
            verdicts: verdicts.iter().map(|verdict| Verdict::from_internal(verdict)).collect(),
            reserved: internal.reserved.clone().into_iter().collect(),
            is_incomplete: internal.is_incomplete,
        }
    }

    fn to_internal(&self) -> DesiredServices {
        let mut claims = BTreeMap::<Vip, Vec<_>>::new();
        for claim in &self.claims {
            claims.entry(claim.vip).or_default().push(claim.to_internal());
        }
        let verdicts = self.verdicts.iter().map(|verdict| (verdict.name.clone(), Arc::new(verdict.to_internal())));
        DesiredServices {
            claims: claims.into_iter().map(|(vip, claims)| (vip, claims.into())).collect(),
            leases: self.leases.clone().into_iter().collect(),
            verdicts: verdicts.collect(),
            reserved: self.reserved.clone().into_iter().collect(),
            is_incomplete: self.is_incomplete,
            ..DesiredServices::default()
        }
    }
}
