//! The parsed request of one Service.
//!
//! Preserves these parts of the released `vipcast::services`, whose names cannot change. [`Wanted`] converts to the
//! daemon's `ServiceRequest`, [`Origin`] to `AddressSource`, and [`ByDhcp`] to `DhcpRequest`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Object, Port};
use crate::base::vip::{Attributes, Interface, ObjectName};
use crate::compat::convert::Released;
use crate::controller::{self, AddressSource, DhcpRequest, ServiceRequest};
use crate::settings::ServicesConfig;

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

/// Parses a Service. Returns `None` if vipcast does not manage it.
#[must_use]
pub fn read(object: &Object, config: &ServicesConfig) -> Option<Wanted> {
    Released::from_internal(&controller::read(object, config))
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

impl Released for Wanted {
    type Internal = ServiceRequest;

    fn from_internal(internal: &ServiceRequest) -> Self {
        Self {
            uid: internal.uid.clone(),
            created: internal.created,
            addresses: internal.addresses.clone(),
            by_dhcp: Released::from_internal(&internal.dhcp_requests),
            origin: Released::from_internal(&internal.address_source),
            families: internal.families.clone(),
            one_is_enough: internal.allows_single_stack,
            ports: internal.ports.clone(),
            is_local: internal.is_local,
            selector: internal.selector.clone(),
            without_endpoints: internal.allows_no_endpoints,
            interface: internal.interface.clone(),
            lease: internal.lease.clone(),
            own_election: internal.wants_dedicated_lease,
            attributes: internal.attributes.clone(),
            ingress: internal.ingress.clone(),
            is_assigned: internal.is_status_ours,
            awaits_cleanup: internal.awaits_cleanup,
            vip_host: internal.vip_host.clone(),
            is_open: internal.skips_port_filter,
            refusals: internal.errors.clone(),
        }
    }

    fn to_internal(&self) -> ServiceRequest {
        ServiceRequest {
            uid: self.uid.clone(),
            created: self.created,
            addresses: self.addresses.clone(),
            dhcp_requests: self.by_dhcp.to_internal(),
            address_source: self.origin.to_internal(),
            families: self.families.clone(),
            allows_single_stack: self.one_is_enough,
            ports: self.ports.clone(),
            is_local: self.is_local,
            selector: self.selector.clone(),
            allows_no_endpoints: self.without_endpoints,
            interface: self.interface.clone(),
            lease: self.lease.clone(),
            wants_dedicated_lease: self.own_election,
            attributes: self.attributes.clone(),
            ingress: self.ingress.clone(),
            is_status_ours: self.is_assigned,
            marks: BTreeSet::new(),
            awaits_cleanup: self.awaits_cleanup,
            vip_host: self.vip_host.clone(),
            skips_port_filter: self.is_open,
            keep_connections: Default::default(),
            errors: self.refusals.clone(),
        }
    }
}
