//! Parses and validates the spec and annotations of one Service, into a [`ServiceRequest`]. Pure.
//!
//! Parsing never fails. An invalid setting is left out and adds a message to [`ServiceRequest::errors`], which
//! becomes an Event. This file reads kube-vip's annotations; [`pooled`] reads MetalLB's.

mod addresses;
pub(super) mod annotations;
mod dhcp;
pub(super) mod egress;
pub(super) mod endpoints;
pub mod evidence;
pub(super) mod flush;
pub(super) mod hints;
pub(super) mod ignored;
pub(super) mod names;
pub(super) mod needs;
mod object;
mod options;
pub(crate) mod pooled;
pub(super) mod readiness;
pub(super) mod record;
pub(super) mod spelling;
pub(super) mod vlan;
pub(super) mod watched;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

pub(super) use self::addresses::names_family;
use self::addresses::{address_texts, former_addresses, missing_family_warning, override_warning, parse_addresses};
use self::dhcp::extract_dhcp_requests;
use self::evidence::Mark;
pub use self::object::ServiceObject;
pub(super) use self::object::or_default;
#[cfg(test)]
pub(crate) use self::object::{Ingress, StatusCondition};
pub(super) use self::object::{PROTOCOLS, TCP};
pub(crate) use self::object::{Port, ServiceSpec, ServiceStatus};
pub(crate) use self::options::KeepConnections;
use self::options::{annotation_warnings, parse_bgp_options, parse_interface, parse_lease};
pub use self::readiness::Readiness;
use self::record::Record;
use vipcast_base::annotations::{
    ANY_NODE, IGNORE, INTERFACE, LEASE, LEASED_IPV4, LEASED_IPV6, OWN_ELECTION, SKIP_PORT_FILTER, VIP_HOST,
    WITHOUT_ENDPOINTS,
};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::vip::{Attributes, Interface, ObjectName};
use vipcast_settings::ServicesConfig;

/// The IPv4 and the IPv6 address that were leased by DHCP.
pub(super) const LEASED: [&str; 2] = [LEASED_IPV4, LEASED_IPV6];
/// The status condition that marks ingress addresses as written by vipcast at the Service's request.
pub(super) const ASSIGNED: &str = "vipcast.io/Assigned";

/// The value of the interface annotation that selects the interface in the address's subnet.
pub(super) const AUTO_INTERFACE: &str = "auto";

/// Maximum number of addresses per Service.
pub(super) const MAX_ADDRESSES: usize = 16;

/// Where the addresses of a Service come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AddressSource {
    /// The address annotation or `spec.loadBalancerIP`, which the user or the allocator has set.
    Explicit,
    /// The status, which another controller has written or, with MetalLB's pools, the allocator.
    Status,
    /// The Service requests no address and is eligible for allocation.
    #[default]
    None,
    /// The Service is being deleted or is ignored, so it gets no address. Only cleanup remains.
    Withdrawn,
}

/// A request for an address by DHCP.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DhcpRequest {
    /// Selects DHCPv4 or DHCPv6.
    pub(crate) family: IpVersion,
    /// The hostname to send.
    pub(crate) hostname: String,
    /// The MAC address, if configured.
    pub(crate) mac: Option<[u8; 6]>,
    /// The address to ask the server for: the one that is leased, or else the one that the user requests.
    pub(crate) preferred_address: Option<IpAddr>,
}

/// The validated request of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceRequest {
    /// Distinguishes the Service from a later one with the same name.
    pub uid: String,
    /// The creation time. The older Service wins an address conflict.
    pub created: i64,
    /// The valid addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether any requested address is invalid.
    pub has_invalid_address: bool,
    /// The addresses that vipcast has written to its status, and that it no longer requests. It keeps them while its
    /// request fails.
    pub former_addresses: Box<[IpAddr]>,
    /// The addresses to lease by DHCP.
    pub dhcp_requests: Vec<DhcpRequest>,
    /// The source of the addresses.
    pub address_source: AddressSource,
    /// Whether `spec.loadBalancerIP` is set, even to an invalid value.
    pub has_spec_address: bool,
    /// Whether the allocator has chosen its IPv6 address, if it has one.
    pub is_ipv6_allocated: bool,
    /// Its IP families, starting with the primary one.
    pub families: Vec<IpVersion>,
    /// Whether a dual-stack Service accepts a single family.
    pub allows_single_stack: bool,
    /// Sorted and distinct. A set would take ten times the memory for a single port.
    pub ports: Box<[Port]>,
    /// Whether only nodes with an endpoint serve it.
    pub is_local: bool,
    /// The pod selector, kept only for policy Local, where it restricts address sharing.
    pub selector: BTreeMap<String, String>,
    /// Whether the Service is announced without endpoints.
    pub allows_no_endpoints: bool,
    /// The interface to bind to; `None` for the default.
    pub interface: Option<Interface>,
    /// The lease whose holder serves the Service, if it names one.
    pub lease: Option<ObjectName>,
    /// Whether the Service requests a dedicated lease.
    pub wants_dedicated_lease: bool,
    /// The BGP attributes; `None` if the annotation is invalid.
    pub attributes: Option<Attributes>,
    /// The addresses in its status.
    pub ingress: Vec<IpAddr>,
    /// Whether vipcast wrote the ingress addresses, as the condition [`ASSIGNED`] shows.
    pub is_status_ours: bool,
    /// What the status records about those addresses.
    pub marks: BTreeSet<Mark>,
    /// Whether it is being deleted, and waits for a cloud provider.
    pub awaits_cleanup: bool,
    /// Whether it has the finalizer of a cloud provider or of ServiceLB.
    pub has_cleanup_finalizer: bool,
    /// The node named by the `vipHost` annotation.
    pub vip_host: Option<String>,
    /// Whether the Service is exempt from port filtering.
    pub skips_port_filter: bool,
    pub keep_connections: KeepConnections,
    /// Whether it has a `spec.loadBalancerClass`.
    pub has_class: bool,
    /// `spec.loadBalancerSourceRanges`.
    pub source_ranges: Vec<IpNetwork>,
    /// The errors in its settings. Each becomes an Event.
    pub errors: Vec<Message>,
}

impl ServiceRequest {
    /// Whether a node has already served the Service at this address. Only a status that vipcast wrote shows that:
    /// another load balancer may not have probed, or may still be answering.
    #[must_use]
    pub(crate) fn was_served_at(&self, address: IpAddr) -> bool {
        // Earlier releases set no mark, and left `vipHost` out instead. Its presence proves nothing.
        let is_unannounced = self.marks.contains(&Mark::Unannounced(address)) || self.vip_host.is_none();
        self.is_status_ours && self.ingress.contains(&address) && !is_unannounced
    }

    /// Whether it has an address only because the status lists it, and vipcast has not admitted it there as a node's.
    pub(crate) fn is_from_status(&self, address: IpAddr) -> bool {
        self.address_source == AddressSource::Status
            && self.ingress.contains(&address)
            && !self.marks.contains(&Mark::OnNode(address))
    }

    /// Whether it has an address only because its request for another one has failed.
    pub(crate) fn falls_back_to(&self, address: IpAddr) -> bool {
        self.former_addresses.contains(&address) && self.addresses.contains(&address)
    }

    /// The addresses that it requests, and those that it may fall back to.
    pub(crate) fn possible_addresses(&self) -> impl Iterator<Item = &IpAddr> {
        self.addresses.iter().chain(&self.former_addresses)
    }

    pub(crate) fn has_port_of(&self, other: &Self) -> bool {
        other.ports.iter().any(|port| self.ports.binary_search(port).is_ok())
    }

    /// Whether both Services can share an address: their ports differ and the same nodes serve them.
    #[must_use]
    pub(crate) fn can_share_with(&self, other: &Self) -> bool {
        !self.has_port_of(other) && self.is_local == other.is_local && self.selector == other.selector
    }
}

/// Parses a Service. Returns `None` if vipcast does not manage it.
#[must_use]
pub(crate) fn read(object: &ServiceObject, config: &ServicesConfig) -> Option<ServiceRequest> {
    let ServiceObject { annotations, spec, .. } = object;
    if !spec.is_load_balancer() || !config.class.has(spec.load_balancer_class.as_deref()) {
        return None;
    }
    let is_status_ours = object.is_status_ours();
    if object.is_deleted || object.is_enabled(IGNORE) {
        return cleanup_request(object, is_status_ours);
    }

    let mut errors = annotation_warnings(object);

    // Collect the addresses as text. An allocation follows later edits of the spec.
    let ingress = object.ingress();
    let (mut texts, address_source) = address_texts(object, &ingress, is_status_ours);
    let address_source = await_correction(object, config, address_source, &mut errors);
    let families: Vec<IpVersion> = spec.ip_families.iter().map(|family| IpVersion::named(family)).collect();
    let record = Record::of(object);
    if let Some(record) = &record {
        texts = record.effective(&families).iter().map(ToString::to_string).collect();
    }
    errors.extend(override_warning(object, &texts));
    let dhcp_requests = extract_dhcp_requests(&mut texts, object, &mut errors);

    let is_local = spec.is_local() && !object.is_enabled(ANY_NODE);
    let lease = annotations.get(LEASE).and_then(|text| parse_lease(text, is_local, &object.namespace, &mut errors));

    // Validate the addresses.
    let earlier_errors = errors.len();
    let mut addresses = parse_addresses(&texts, &families, &mut errors);
    let is_empty_list = address_source == AddressSource::Explicit && texts.is_empty() && dhcp_requests.is_empty();
    let has_invalid_address = errors.len() > earlier_errors || is_empty_list;
    let former_addresses = if address_source == AddressSource::Explicit && is_status_ours && config.writes_status {
        former_addresses(object, &addresses, record.as_ref())
    } else {
        Box::default()
    };
    if address_source == AddressSource::None && config.pool.is_some() {
        // `kubectl replace` drops the allocation but not the status, which applies until the allocator restores it.
        addresses.extend(ingress.iter().filter(|address| has_family(&families, **address)));
    }

    // The allocator adds a missing family itself, so only other Services need a warning.
    let allows_single_stack = spec.ip_family_policy.as_deref() != Some("RequireDualStack");
    let is_pooled = config.pool.is_some() && (record.is_some() || address_source == AddressSource::None);
    if !allows_single_stack && !is_pooled {
        errors.extend(missing_family_warning(&addresses, &dhcp_requests));
    }

    let interface = annotations.get(INTERFACE).and_then(|text| parse_interface(text, config, &mut errors));
    let attributes = parse_bgp_options(object, &mut errors);
    Some(ServiceRequest {
        has_invalid_address,
        former_addresses,
        dhcp_requests,
        address_source,
        is_ipv6_allocated: record.is_some_and(|record| record.pinned.is_none_or(|pinned| pinned.is_ipv4())),
        addresses,
        families,
        allows_single_stack,
        is_local,
        selector: if is_local { spec.selector.clone() } else { BTreeMap::new() },
        interface,
        lease,
        attributes,
        ingress,
        is_status_ours,
        keep_connections: KeepConnections::parse(object, &mut errors),
        errors,
        ..read_plain_fields(object)
    })
}

/// Treats a misspelled address annotation as an invalid request, if the Service would get its first address instead.
fn await_correction(
    object: &ServiceObject,
    config: &ServicesConfig,
    source: AddressSource,
    errors: &mut Vec<Message>,
) -> AddressSource {
    let awaits_pool = source == AddressSource::None && config.pool.is_some() && object.ingress().is_empty();
    if awaits_pool && let Some(error) = spelling::misspelled_request(&object.annotations) {
        errors.push(error);
        return AddressSource::Explicit;
    }
    source
}

/// The fields that need no validation, and depend on no other.
fn read_plain_fields(object: &ServiceObject) -> ServiceRequest {
    let ServiceObject { annotations, spec, .. } = object;
    ServiceRequest {
        uid: object.uid.clone(),
        created: object.created,
        has_spec_address: spec.requested_address().is_some(),
        ports: BTreeSet::from_iter(&spec.ports).into_iter().cloned().collect(),
        allows_no_endpoints: object.is_enabled(WITHOUT_ENDPOINTS),
        wants_dedicated_lease: object.is_enabled(OWN_ELECTION),
        marks: Mark::all_of(object),
        vip_host: annotations.get(VIP_HOST).cloned(),
        skips_port_filter: object.is_enabled(SKIP_PORT_FILTER),
        has_class: spec.load_balancer_class.is_some(),
        has_cleanup_finalizer: object.has_cleanup_finalizer,
        // The API server accepts spaces around a range.
        source_ranges: spec.source_ranges.iter().filter_map(|text| text.trim().parse().ok()).collect(),
        ..ServiceRequest::default()
    }
}

/// The request of a deleted or ignored Service. `None` for an ignored one whose status vipcast did not write.
fn cleanup_request(object: &ServiceObject, is_status_ours: bool) -> Option<ServiceRequest> {
    if !object.is_deleted && !is_status_ours {
        return None;
    }
    Some(ServiceRequest {
        uid: object.uid.clone(),
        address_source: AddressSource::Withdrawn,
        is_status_ours,
        awaits_cleanup: object.is_deleted && object.has_cleanup_finalizer,
        has_cleanup_finalizer: object.has_cleanup_finalizer,
        ..ServiceRequest::default()
    })
}

/// Whether a Service with these IP families can use the address.
pub(super) fn has_family(families: &[IpVersion], address: IpAddr) -> bool {
    families.is_empty() || families.contains(&IpVersion::of(address))
}

#[cfg(test)]
mod tests;
