//! Parses and validates the spec and annotations of one Service.

mod object;
pub(crate) mod pooled;
pub(super) mod spelling;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

#[cfg(feature = "daemon")]
pub(super) use self::object::or_default;
pub use self::object::{Ingress, LoadBalancer, Port, ServiceObject, ServiceSpec, ServiceStatus, StatusCondition};
use super::annotations::Annotations;
use super::ipam::record::{ALLOCATED, Record};
use crate::base::vip::{Attributes, Interface, ObjectName};
use crate::ownership::placement::hints::INTERFACE;
use crate::settings::{ServicesConfig, attributes, is_dns_subdomain, is_interface_name, listed, shortened, virtual_ip};

/// Comma-separated addresses and DNS names. Takes precedence over all other sources.
pub(super) const ADDRESSES: &str = "kube-vip.io/loadbalancerIPs";
/// Excludes the Service from vipcast.
const IGNORE: &str = "kube-vip.io/ignore";
/// A lease that Services share.
const LEASE: &str = "kube-vip.io/leaseName";
/// Gives the Service a dedicated lease.
const OWN_ELECTION: &str = "kube-vip.io/forcePerServiceElection";
/// Announces the Service even without endpoints.
const WITHOUT_ENDPOINTS: &str = "kube-vip.io/allow-reconcile-without-endpoints";
/// Exempts the Service from port filtering.
const SKIP_PORT_FILTER: &str = "kube-vip.io/ignore-service-security";
/// BGP attributes in the syntax of `--vipOptions`.
pub(super) const OPTIONS: &str = "vipcast.io/options";
/// Weights the route of each node by its number of ready endpoints.
pub(super) const WEIGHTED: &str = "vipcast.io/weighted-ecmp";
/// The node that owns the addresses, written by that node.
pub(super) const VIP_HOST: &str = "kube-vip.io/vipHost";
/// The IPv4 and the IPv6 address that were leased by DHCP.
pub(super) const LEASED: [&str; 2] = ["vipcast.io/dhcp-ipv4", "vipcast.io/dhcp-ipv6"];
/// The address to request by DHCP. kube-vip also stores the leased address here.
const REQUESTED_IP: &str = "kube-vip.io/requestedIP";
/// The DHCP hostname and MAC address.
const DHCP_HOSTNAME: &str = "kube-vip.io/loadbalancerHostname";
const MAC_ADDRESS: &str = "kube-vip.io/hwaddr";
/// The status condition that marks ingress addresses as written by vipcast at the Service's request.
pub const ASSIGNED: &str = "vipcast.io/Assigned";

/// Unsupported kube-vip annotations, each with an explanation.
const UNSUPPORTED: [(&str, &str); 1] = [("kube-vip.io/forwardUPNP", "UPnP port forwarding is not supported")];

/// Maximum number of addresses per Service.
pub(super) const MAX_ADDRESSES: usize = 16;
/// Maximum number of reported errors about the BGP options.
const MAX_OPTION_ERRORS: usize = 16;
/// Maximum length of an error about the BGP options, in characters.
const MAX_ERROR_CHARS: usize = 200;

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
pub struct DhcpRequest {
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
pub struct ServiceRequest {
    /// Distinguishes the Service from a later one with the same name.
    pub uid: String,
    /// The creation time. The older Service wins an address conflict.
    pub created: i64,
    /// The valid addresses.
    pub addresses: Vec<IpAddr>,
    /// The addresses to lease by DHCP.
    pub by_dhcp: Vec<DhcpRequest>,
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

impl ServiceRequest {
    /// Whether a node has already served the Service at this address. A status alone does not show that: another load
    /// balancer may have written it, and may still be answering.
    #[must_use]
    pub fn was_served_at(&self, address: IpAddr) -> bool {
        self.ingress.contains(&address) && self.vip_host.is_some()
    }

    /// Whether both Services can share an address: their ports differ and the same nodes serve them.
    #[must_use]
    pub(crate) fn can_share_with(&self, other: &Self) -> bool {
        self.ports.is_disjoint(&other.ports) && self.is_local == other.is_local && self.selector == other.selector
    }
}

/// Parses a Service. Returns `None` if vipcast does not manage it.
#[must_use]
pub fn read(object: &ServiceObject, config: &ServicesConfig) -> Option<ServiceRequest> {
    let ServiceObject { annotations, spec, status, .. } = object;
    let is_on = |key| annotations.get(key).is_some_and(|text| text.trim() == "true");
    if spec.kind != "LoadBalancer" || !config.class.has(spec.load_balancer_class.as_deref()) {
        return None;
    }
    let is_assigned = status.conditions.iter().any(|condition| condition.kind == ASSIGNED);
    if object.is_deleted || is_on(IGNORE) {
        return cleanup_request(object, is_assigned);
    }

    let mut refusals = annotation_warnings(object);
    let ingress = object.ingress();
    let (mut texts, origin) = requested_addresses(annotations.get(ADDRESSES), spec, &ingress, is_assigned);
    let families: Vec<bool> = spec.ip_families.iter().map(|family| family == "IPv6").collect();
    let record = Record::of(object);
    if let Some(record) = &record {
        texts = record.effective(&families).iter().map(ToString::to_string).collect();
    }
    refusals.extend(override_warning(object, &texts));

    let by_dhcp = extract_dhcp_requests(&mut texts, object, &mut refusals);
    let is_local = spec.external_traffic_policy.as_deref() == Some("Local");
    let lease = annotations.get(LEASE).and_then(|text| parse_lease(text, is_local, &object.namespace, &mut refusals));
    let mut addresses = parse_addresses(&texts, &families, &mut refusals);
    if origin == Origin::None && config.pool.is_some() {
        // `kubectl replace` drops the allocation but not the status, which applies until the allocator restores it.
        addresses.extend(ingress.iter().filter(|address| has_family(&families, **address)));
    }

    // The allocator adds a missing family itself, so only other Services need a warning.
    let one_is_enough = spec.ip_family_policy.as_deref() != Some("RequireDualStack");
    let is_pooled = config.pool.is_some() && (record.is_some() || origin == Origin::None);
    if !one_is_enough && !is_pooled {
        refusals.extend(missing_family_warning(&addresses, &by_dhcp));
    }

    let interface = annotations.get(INTERFACE).and_then(|text| parse_interface(text, config, &mut refusals));
    let attributes = parse_bgp_options(object, &mut refusals);
    Some(ServiceRequest {
        uid: object.uid.clone(),
        created: object.created,
        by_dhcp,
        origin,
        addresses,
        families,
        one_is_enough,
        ports: spec.ports.iter().cloned().collect(),
        is_local,
        selector: if is_local { spec.selector.clone() } else { BTreeMap::new() },
        without_endpoints: is_on(WITHOUT_ENDPOINTS),
        interface,
        lease,
        own_election: is_on(OWN_ELECTION),
        attributes,
        ingress,
        is_assigned,
        awaits_cleanup: false,
        vip_host: annotations.get(VIP_HOST).cloned(),
        is_open: is_on(SKIP_PORT_FILTER),
        refusals,
    })
}

/// A warning if a Service that requires both IP families requests only one.
fn missing_family_warning(addresses: &[IpAddr], by_dhcp: &[DhcpRequest]) -> Option<String> {
    let has_v4 = addresses.iter().any(IpAddr::is_ipv4) || by_dhcp.iter().any(|request| !request.is_v6);
    let has_v6 = addresses.iter().any(IpAddr::is_ipv6) || by_dhcp.iter().any(|request| request.is_v6);
    if has_v4 == has_v6 {
        return None;
    }
    let missing = if has_v4 { "IPv6" } else { "IPv4" };
    Some(format!("ipFamilyPolicy is RequireDualStack but no {missing} address is requested; add one to {ADDRESSES}"))
}

/// A warning if the owner set a `loadBalancerIP` that is not among the `effective` addresses.
fn override_warning(object: &ServiceObject, effective: &[String]) -> Option<String> {
    let requested = object.spec.load_balancer_ip.as_deref().map(str::trim).filter(|text| !text.is_empty())?;
    let allocated = object.annotations.get(ALLOCATED).map_or("", String::as_str);
    let is_same = |text: &str| text == requested || virtual_ip(text).is_ok_and(|vip| virtual_ip(requested) == Ok(vip));
    let is_known = effective.iter().map(String::as_str).chain(listed(allocated)).any(is_same);
    if is_known {
        return None;
    }
    let shown = shortened(requested);
    Some(format!("spec.loadBalancerIP {shown} is overridden by {ADDRESSES}; remove one of them"))
}

/// A warning for each annotation that is unsupported, misspelled, or a switch that is neither on nor off.
fn annotation_warnings(object: &ServiceObject) -> Vec<String> {
    let mut errors = unsupported_warnings(&object.annotations);
    errors.extend(spelling::misspelled(&object.annotations));
    let mut annotations = Annotations { object, errors: &mut errors };
    for key in [IGNORE, OWN_ELECTION, WITHOUT_ENDPOINTS, SKIP_PORT_FILTER] {
        annotations.switch(key);
    }
    errors
}

/// A warning for each unsupported annotation.
fn unsupported_warnings(annotations: &BTreeMap<String, String>) -> Vec<String> {
    let is_set = |key: &str| annotations.get(key).is_some_and(|text| !matches!(text.trim(), "" | "false"));
    UNSUPPORTED.iter().filter(|(key, _)| is_set(key)).map(|(key, why)| format!("{key} has no effect: {why}")).collect()
}

/// The request of a deleted or ignored Service; `None` if there is nothing to clean up.
fn cleanup_request(object: &ServiceObject, is_assigned: bool) -> Option<ServiceRequest> {
    if !object.is_deleted && !is_assigned {
        return None;
    }
    Some(ServiceRequest {
        uid: object.uid.clone(),
        origin: Origin::Over,
        is_assigned,
        awaits_cleanup: object.awaits_cleanup,
        ..ServiceRequest::default()
    })
}

/// The requested addresses in kube-vip's order of precedence: the annotation, then a status written by another
/// controller, in which `loadBalancerIP` replaces the address of its family.
fn requested_addresses(
    annotation: Option<&String>,
    spec: &ServiceSpec,
    ingress: &[IpAddr],
    is_assigned: bool,
) -> (Vec<String>, Origin) {
    let requested = spec.load_balancer_ip.as_deref().map(str::trim).filter(|text| !text.is_empty());
    if let Some(text) = annotation.map(|text| text.trim()).filter(|text| !text.is_empty()) {
        // One item beyond the limit is kept, so that `parse_addresses` reports the excess.
        return (listed(text).take(MAX_ADDRESSES + 1).map(str::to_owned).collect(), Origin::Words);
    }

    // A status that vipcast wrote is the result of a request, and not itself one.
    let requested_family = requested.and_then(|text| text.parse::<IpAddr>().ok()).map(|address| address.is_ipv4());
    let foreign = ingress.iter().filter(|address| !is_assigned && Some(address.is_ipv4()) != requested_family);
    let foreign: Vec<String> = foreign.map(ToString::to_string).collect();
    let origin = if !foreign.is_empty() {
        Origin::Status
    } else if requested.is_some() {
        Origin::Words
    } else {
        Origin::None
    };
    (requested.map(str::to_owned).into_iter().chain(foreign).collect(), origin)
}

/// Turns `0.0.0.0` and `::` into DHCP requests, and replaces them in `texts` with the leased addresses.
fn extract_dhcp_requests(
    texts: &mut Vec<String>,
    object: &ServiceObject,
    refusals: &mut Vec<String>,
) -> Vec<DhcpRequest> {
    let annotation = |key: &str| object.annotations.get(key).map(|text| text.trim()).filter(|text| !text.is_empty());
    let mut wanted = Vec::new();
    for (placeholder, leased) in ["0.0.0.0", "::"].into_iter().zip(LEASED) {
        let is_v6 = placeholder == "::";
        let family = family_name(is_v6);
        // A placeholder of the wrong family stays in the list and fails validation.
        let has_family = object.spec.ip_families.is_empty() || object.spec.ip_families.iter().any(|own| own == family);
        let is_requested = texts.iter().any(|text| text == placeholder);
        if !has_family || !is_requested {
            continue;
        }
        texts.retain(|text| text != placeholder);
        texts.extend(annotation(leased).map(str::to_owned));

        // A leased address takes precedence over a requested one.
        let requested = annotation(REQUESTED_IP).into_iter().flat_map(listed);
        let candidates = annotation(leased).into_iter().chain(requested);
        let known =
            candidates.filter_map(|text| text.parse::<IpAddr>().ok()).find(|address| address.is_ipv6() == is_v6);
        let mac = annotation(MAC_ADDRESS).and_then(|text| configured_mac(text, refusals));
        wanted.push(DhcpRequest {
            is_v6,
            host: annotation(DHCP_HOSTNAME).unwrap_or(&object.name).to_owned(),
            mac,
            known,
        });
    }
    wanted
}

fn configured_mac(text: &str, refusals: &mut Vec<String>) -> Option<[u8; 6]> {
    let mac = parse_mac(text);
    if mac.is_none() {
        refusals.push(format!("{MAC_ADDRESS}: {} is not a valid MAC address; using a generated one", shortened(text)));
    }
    mac
}

fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let octets = text.split(':').map(|octet| u8::from_str_radix(octet, 16).ok()).collect::<Option<Vec<u8>>>()?;
    octets.try_into().ok()
}

/// The name of an IP family, as in `spec.ipFamilies`.
pub(super) const fn family_name(is_v6: bool) -> &'static str {
    if is_v6 { "IPv6" } else { "IPv4" }
}

/// Whether a Service with these IP families can use the address.
pub(super) fn has_family(families: &[bool], address: IpAddr) -> bool {
    families.is_empty() || families.contains(&address.is_ipv6())
}

fn parse_addresses(texts: &[String], families: &[bool], refusals: &mut Vec<String>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for text in texts.iter().take(MAX_ADDRESSES) {
        let shown = shortened(text);
        let address = match virtual_ip(text) {
            Ok(vip) => vip.address(),
            Err(reason) => {
                refusals.push(format!("{shown} {reason}"));
                continue;
            }
        };

        if !has_family(families, address) {
            let family = family_name(address.is_ipv6());
            refusals.push(format!("{shown} is an {family} address, but spec.ipFamilies does not include that family"));
        } else if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if texts.len() > MAX_ADDRESSES {
        refusals.push(format!("more than {MAX_ADDRESSES} addresses requested; using the first {MAX_ADDRESSES}"));
    }
    addresses
}

fn parse_interface(text: &str, config: &ServicesConfig, refusals: &mut Vec<String>) -> Option<Interface> {
    let name = text.trim();
    if config.interface == Interface::None || name.is_empty() || name == "auto" {
        return None;
    }
    if !is_interface_name(name) {
        refusals.push(format!(
            "{INTERFACE}: {} is not a valid interface name; using the default interface",
            shortened(name)
        ));
        return None;
    }
    Some(Interface::Named(name.into()))
}

/// The shared lease that an annotation names. A prefix keeps it apart from the leases of other programs.
fn parse_lease(text: &str, is_local: bool, namespace: &str, refusals: &mut Vec<String>) -> Option<ObjectName> {
    if is_local {
        let why = "the pods of Services that share a lease may be on different nodes";
        refusals.push(format!("{LEASE} has no effect with externalTrafficPolicy Local: {why}"));
        return None;
    }
    // Per-Service lease names contain no dot.
    let name = format!("kubevip.{}", text.rsplit('/').next().unwrap_or_default());
    if is_dns_subdomain(&name) {
        return Some(ObjectName::new(namespace, &name));
    }
    refusals.push(format!("{LEASE}: {} is not a valid lease name; using the default lease", shortened(text)));
    None
}

/// The BGP attributes; `None` if the annotation is invalid.
fn parse_bgp_options(object: &ServiceObject, refusals: &mut Vec<String>) -> Option<Attributes> {
    let Some(text) = object.annotations.get(OPTIONS) else { return Some(Attributes::default()) };
    match attributes(text) {
        Ok(attributes) => Some(attributes),
        Err(errors) => {
            for error in errors.iter().take(MAX_OPTION_ERRORS) {
                // The errors quote input of any length.
                let shown: String = error.chars().take(MAX_ERROR_CHARS).collect();
                refusals.push(format!("{OPTIONS}: {shown}"));
            }
            None
        }
    }
}

#[cfg(test)]
mod tests;
