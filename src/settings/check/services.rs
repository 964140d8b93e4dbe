//! Validates the settings for LoadBalancer Services.
//!
//! A function that validates an option returns `None` after it has recorded an error in the [`Reader`].

use std::net::{IpAddr, SocketAddr};

use super::reader::Reader;
use super::{enabled, lease, metallb, vips};
use crate::base::vip::Interface;
use crate::settings::options::{
    ATTACH_IP, ENDPOINTS, KUBE_PROXY_HEALTH, LB_CLASS_LEGACY, LB_CLASS_NAME, LB_CLASS_ONLY, LEADER_ELECTION,
    ON_DEMAND_ELECTION, SERVICE_SECURITY, SERVICE_UPDATES, SERVICES_ELECTION, SERVICES_INTERFACE, SERVICES_LEASE,
    SERVICES_NAMESPACE, SERVICES_POOL,
};
use crate::settings::scalar::{is_dns_label, is_dns_subdomain};
use crate::settings::services::{Class, Election, PoolName, ServicesConfig};
use crate::settings::{HostFacts, LeaseConfig};

/// The default namespace of the pool ConfigMap, as in kube-vip-cloud-provider.
const DEFAULT_POOL_NAMESPACE: &str = "kube-system";

/// The Service settings, or `Some(None)` if Services are off.
pub(super) fn services(
    reader: &mut Reader<'_>,
    control_plane_lease: Option<&LeaseConfig>,
    has_control_plane: bool,
) -> Option<Option<ServicesConfig>> {
    if !enabled::has_services(reader) {
        return Some(None);
    }

    // Read these options before the first `?`, so that their errors are reported together.
    let namespace = namespace(reader);
    let class = class(reader);
    let interface = interface(reader);
    let pool = pool(reader);
    let reads_endpoints = reader.switch(&ENDPOINTS);
    let disables_updates = reader.switch(&SERVICE_UPDATES);
    let attaches_ip = reader.switch(&ATTACH_IP);
    let election = election(reader);
    let leases_on_demand = reader.switch(&ON_DEMAND_ELECTION);
    let closes_ports = metallb::implied_switch(reader, &SERVICE_SECURITY);

    // A pool needs the lease even without an election, because only its holder allocates addresses.
    let has_pool = reader.text(&SERVICES_POOL).is_some();
    let has_election = election != Some(Election::None) || leases_on_demand == Some(true);
    let lease = if has_election || has_pool { Some(separate_lease(reader, control_plane_lease)?) } else { None };

    let mut config = ServicesConfig {
        namespace: namespace?,
        class: class?,
        lease,
        election: election?,
        leases_on_demand: leases_on_demand?,
        interface: interface?,
        reads_endpoints: reads_endpoints?,
        closes_ports: closes_ports?,
        writes_status: !disables_updates?,
        pool: pool?,
        reserved: Vec::new(),
    };
    let binds_addresses = attaches_ip? || mode_needs_binding(reader);
    if !binds_addresses {
        config.interface = Interface::None;
    }
    // Another process may manage the control-plane VIPs, and no Service may take them from it.
    if !has_control_plane {
        config.reserved = vips::externally_managed(reader);
    }
    Some(Some(config))
}

/// ARP and routing-table modes need the address to be bound. With MetalLB's objects, any pool may use ARP.
fn mode_needs_binding(reader: &Reader<'_>) -> bool {
    !enabled::has_bgp(reader) || enabled::has_arp(reader) || enabled::has_metallb(reader)
}

/// The Lease for Services. It cannot be the control plane's, whose holder depends on the health of the API server.
/// Renaming it automatically would let a remaining kube-vip pod announce the same Services.
fn separate_lease(reader: &mut Reader<'_>, control_plane: Option<&LeaseConfig>) -> Option<LeaseConfig> {
    let lease = lease::from_option(reader, &SERVICES_LEASE)?;
    if control_plane.is_some_and(|other| other.lease() == lease.lease()) {
        let remedy = "set a different name on all nodes, including those that still run kube-vip";
        return reader.reject(&SERVICES_LEASE, format!("{:?} is the control plane's Lease; {remedy}", lease.name));
    }
    Some(lease)
}

/// The settings of the Services lease for a configuration without an election, which needs them only for the member
/// Leases. Invalid settings are no error there, so their findings are discarded.
pub(super) fn member_lease(reader: &Reader<'_>, services: &ServicesConfig) -> Option<LeaseConfig> {
    if services.lease.is_some() {
        return None;
    }
    let facts = HostFacts::default();
    let mut scratch_reader = Reader::new(reader.raw, &facts);
    lease::from_option(&mut scratch_reader, &SERVICES_LEASE)
}

/// The address of kube-proxy's health endpoint, or `Some(None)` if the check is off.
pub(super) fn kube_proxy_health(reader: &mut Reader<'_>) -> Option<Option<SocketAddr>> {
    let text = reader.text(&KUBE_PROXY_HEALTH)?;
    if text == "off" {
        return Some(None);
    }
    if let Ok(address) = text.parse() {
        return Some(Some(address));
    }

    let expected = "expected a value such as 127.0.0.1:10256, or off";
    reader.reject(&KUBE_PROXY_HEALTH, format!("{text:?} is not an IP address with a port; {expected}"))
}

/// As in kube-vip: ARP needs a single owner, while routers can use several paths.
fn election(reader: &mut Reader<'_>) -> Option<Election> {
    let is_requested = reader.switch(&LEADER_ELECTION)?;
    let per_service = reader.switch(&SERVICES_ELECTION)?;
    if per_service || enabled::has_metallb(reader) {
        return Some(Election::Each);
    }
    let is_table_alone = enabled::has_table(reader) && !enabled::has_bgp(reader);
    let needs_single_owner = enabled::has_arp(reader) || (is_table_alone && is_requested);
    Some(if needs_single_owner { Election::One } else { Election::None })
}

/// The namespace to watch, or `Some(None)` for all namespaces.
fn namespace(reader: &mut Reader<'_>) -> Option<Option<String>> {
    let Some(name) = reader.text(&SERVICES_NAMESPACE) else { return Some(None) };
    if !is_dns_label(name) {
        let expected = "expected lower-case letters, digits and \"-\"";
        return reader.reject(&SERVICES_NAMESPACE, format!("{name:?} is not a valid namespace name; {expected}"));
    }
    Some(Some(name.to_owned()))
}

/// The `loadBalancerClass` to match.
fn class(reader: &mut Reader<'_>) -> Option<Class> {
    let requires_class = reader.switch(&LB_CLASS_ONLY);
    let is_legacy = reader.switch(&LB_CLASS_LEGACY);
    let name = reader.text(&LB_CLASS_NAME)?.to_owned();

    // Legacy handling also matches Services without a class, unless a class is explicitly required.
    let or_none = is_legacy? && !requires_class?;
    let class = Class { name, or_none };
    if enabled::has_metallb(reader) {
        return Some(metallb::class(reader, class));
    }
    Some(class)
}

/// The default interface for Service addresses.
fn interface(reader: &mut Reader<'_>) -> Option<Interface> {
    if reader.text(&SERVICES_INTERFACE) == Some("auto") {
        return Some(Interface::Usual);
    }
    let name = reader.interface(&SERVICES_INTERFACE)?;
    Some(name.map_or(Interface::Usual, |name| Interface::Named(name.into())))
}

/// The pool ConfigMap, written as `[namespace/]name`, or `Some(None)` if allocation is off.
fn pool(reader: &mut Reader<'_>) -> Option<Option<PoolName>> {
    let Some(text) = reader.text(&SERVICES_POOL) else { return Some(None) };
    // An IPv4 range is also a valid object name, so it would pass the check below.
    if starts_with_address(text) {
        let remedy = "put them in a ConfigMap as range-global or cidr-global, and set its name here, such as kubevip";
        let message = format!("{text:?} lists addresses instead of a ConfigMap name; {remedy}");
        return reader.reject(&SERVICES_POOL, message);
    }

    let (namespace, name) = text.split_once('/').unwrap_or((DEFAULT_POOL_NAMESPACE, text));
    if !is_dns_label(namespace) || !is_dns_subdomain(name) {
        let message = format!("{text:?} is not a valid ConfigMap name; expected a value such as kubevip");
        return reader.reject(&SERVICES_POOL, message);
    }
    Some(Some(PoolName { namespace: namespace.to_owned(), name: name.to_owned() }))
}

/// Whether `text` begins like a list of addresses, ranges or CIDRs.
fn starts_with_address(text: &str) -> bool {
    let first = text.split([',', '-', '/']).next().unwrap_or_default();
    first.trim().parse::<IpAddr>().is_ok()
}
