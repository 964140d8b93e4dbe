//! Validates the settings for LoadBalancer Services: which Services vipcast handles, how many nodes serve each, and
//! where its addresses come from and are bound.

use std::net::{IpAddr, SocketAddr};

use super::reader::{Reader, Validated};
use super::{Command, enabled, lease, metallb, vips};
use crate::options::{
    BIND_SERVICE_ADDRESSES, DISABLE_SERVICE_UPDATES, ENDPOINTS, KUBE_PROXY_HEALTH, LB_CLASS_LEGACY, LB_CLASS_NAME,
    LB_CLASS_ONLY, LEADER_ELECTION, ON_DEMAND_ELECTION, ONLY_SERVICE_PORTS, SERVICES_ELECTION, SERVICES_INTERFACE,
    SERVICES_LEASE, SERVICES_NAMESPACE, SERVICES_POOL,
};
use crate::scalar::{OFF, is_dns_label, is_dns_subdomain};
use crate::services::{Class, Election, PoolName, PortFilter, ServicesConfig};
use crate::{HostFacts, LeaseConfig};
use vipcast_base::vip::Interface;

/// The value of `--serviceInterface` that chooses the interface of each address by its subnet.
const AUTO_INTERFACE: &str = "auto";

/// The Service settings, or `None` if Services are off.
pub(super) fn parse_services(
    reader: &mut Reader<'_>,
    command: Command,
    control_plane_lease: Option<&LeaseConfig>,
) -> Validated<Option<ServicesConfig>> {
    if !enabled::has_services(reader) {
        return Ok(None);
    }

    // Read these options before the first `?`, so that their errors are reported together.
    let namespace = parse_watched_namespace(reader);
    let class = parse_load_balancer_class(reader);
    let interface = parse_default_interface(reader);
    let pool = parse_pool_config_map(reader);
    let reads_endpoints = reader.switch(&ENDPOINTS);
    let disables_updates = reader.switch(&DISABLE_SERVICE_UPDATES);
    let attaches_ip = reader.switch(&BIND_SERVICE_ADDRESSES);
    let election = select_election(reader);
    let leases_on_demand = reader.switch(&ON_DEMAND_ELECTION);
    let port_filter = parse_port_filter(reader);

    // A pool needs the lease even without an election, because only its holder allocates addresses.
    let has_pool = reader.text(&SERVICES_POOL).is_some();
    let has_election = election != Ok(Election::None) || leases_on_demand == Ok(true);
    let lease = if has_election || has_pool { Some(parse_services_lease(reader, control_plane_lease)?) } else { None };

    let interface = interface?;
    let binds_addresses = attaches_ip? || mode_needs_binding(reader);
    let mut config = ServicesConfig {
        namespace: namespace?,
        class: class?,
        lease,
        election: election?,
        leases_on_demand: leases_on_demand?,
        interface: if binds_addresses { interface } else { Interface::None },
        reads_endpoints: reads_endpoints?,
        port_filter: port_filter?,
        writes_status: !disables_updates?,
        pool: pool?,
        reserved: Vec::new(),
    };
    // Another process may manage the control-plane VIPs, and no Service may take them from it.
    if !enabled::has_control_plane(reader, command) {
        config.reserved = vips::externally_managed_vips(reader);
    }
    Ok(Some(config))
}

fn parse_port_filter(reader: &mut Reader<'_>) -> Validated<PortFilter> {
    if reader.is_default(&ONLY_SERVICE_PORTS) {
        return Ok(PortFilter::Default);
    }
    let is_on = reader.switch(&ONLY_SERVICE_PORTS)?;
    Ok(if is_on { PortFilter::Required } else { PortFilter::Off })
}

/// Whether Service addresses must be bound to an interface. With BGP alone they need not be, because kube-proxy
/// handles their traffic. With MetalLB's objects, any pool may use ARP.
fn mode_needs_binding(reader: &Reader<'_>) -> bool {
    !enabled::has_bgp(reader) || enabled::has_arp(reader) || enabled::has_metallb(reader)
}

/// The Lease for Services. It cannot be the control plane's, whose holder depends on the health of the API server.
/// Renaming it automatically would let a remaining kube-vip pod announce the same Services.
fn parse_services_lease(reader: &mut Reader<'_>, control_plane: Option<&LeaseConfig>) -> Validated<LeaseConfig> {
    let lease = lease::parse_lease(reader, &SERVICES_LEASE)?;
    if control_plane.is_some_and(|other| other.lease() == lease.lease()) {
        let remedy = "set a different name on all nodes, including those that still run kube-vip";
        return reader.reject(&SERVICES_LEASE, format!("{:?} is the control plane's Lease; {remedy}", lease.name));
    }
    Ok(lease)
}

/// The Services lease of a configuration without an election. That Lease is never acquired, but its settings also name
/// the Lease in which each node reports its health. `None` if there is an election, or if the settings are invalid.
pub(super) fn lease_without_election(reader: &Reader<'_>, services: &ServicesConfig) -> Option<LeaseConfig> {
    if services.lease.is_some() {
        return None;
    }
    // The controller falls back to the default lease, so errors go to a separate reader and are discarded.
    let facts = HostFacts::default();
    let mut scratch_reader = Reader::new(reader.raw, &facts);
    lease::parse_lease(&mut scratch_reader, &SERVICES_LEASE).ok()
}

/// The address of kube-proxy's health endpoint, or `None` if the check is off.
pub(super) fn parse_kube_proxy_health(reader: &mut Reader<'_>) -> Validated<Option<SocketAddr>> {
    let text = reader.required_text(&KUBE_PROXY_HEALTH)?;
    if text == OFF {
        return Ok(None);
    }
    if let Ok(address) = text.parse() {
        return Ok(Some(address));
    }

    let expected = "expected a value such as 127.0.0.1:10256, or off";
    reader.reject(&KUBE_PROXY_HEALTH, (format!("{text:?} is not an IP address with a port"), expected))
}

/// Whether there is an election for each Service, one for all of them, or none. As in kube-vip, ARP needs a single
/// owner, while routers can use several paths.
fn select_election(reader: &mut Reader<'_>) -> Validated<Election> {
    let is_requested = reader.switch(&LEADER_ELECTION)?;
    let per_service = reader.switch(&SERVICES_ELECTION)?;
    // MetalLB also chooses a node for each Service separately.
    if per_service || enabled::has_metallb(reader) {
        return Ok(Election::Each);
    }

    // With BGP, `--leaderElection` applies only to the control plane.
    let is_table_alone = enabled::has_table(reader) && !enabled::has_bgp(reader);
    let needs_single_owner = enabled::has_arp(reader) || (is_table_alone && is_requested);
    Ok(if needs_single_owner { Election::One } else { Election::None })
}

/// The namespace to watch, or `None` for all namespaces.
fn parse_watched_namespace(reader: &mut Reader<'_>) -> Validated<Option<String>> {
    let Some(name) = reader.text(&SERVICES_NAMESPACE) else { return Ok(None) };
    if !is_dns_label(name) {
        let expected = "expected lower-case letters, digits and \"-\"";
        return reader.reject(&SERVICES_NAMESPACE, format!("{name:?} is not a valid namespace name; {expected}"));
    }
    Ok(Some(name.to_owned()))
}

/// The `loadBalancerClass` to match.
fn parse_load_balancer_class(reader: &mut Reader<'_>) -> Validated<Class> {
    let requires_class = reader.switch(&LB_CLASS_ONLY);
    let is_legacy = reader.switch(&LB_CLASS_LEGACY);
    let name = reader.required_text(&LB_CLASS_NAME)?.to_owned();

    // Legacy handling also matches Services without a class, unless a class is explicitly required.
    let matches_classless = is_legacy? && !requires_class?;
    let class = Class { name, or_none: matches_classless };
    if enabled::has_metallb(reader) {
        return Ok(metallb::narrow_class(reader, class));
    }
    Ok(class)
}

/// Whether Service addresses go on the interface of their subnet, which is the default with MetalLB's objects.
pub(super) fn selects_interface(reader: &Reader<'_>) -> bool {
    match reader.text(&SERVICES_INTERFACE) {
        Some(name) => name == AUTO_INTERFACE,
        None => enabled::has_metallb(reader),
    }
}

/// The interface for Service addresses that neither an annotation nor their subnet assigns to another one.
fn parse_default_interface(reader: &mut Reader<'_>) -> Validated<Interface> {
    if reader.text(&SERVICES_INTERFACE) == Some(AUTO_INTERFACE) {
        return Ok(Interface::Usual);
    }
    let name = reader.interface(&SERVICES_INTERFACE)?;
    Ok(name.map_or(Interface::Usual, |name| Interface::Named(name.into())))
}

/// The pool ConfigMap, written as `[namespace/]name`, or `None` if allocation is off.
fn parse_pool_config_map(reader: &mut Reader<'_>) -> Validated<Option<PoolName>> {
    let Some(text) = reader.text(&SERVICES_POOL) else { return Ok(None) };
    // An IPv4 range is also a valid object name, so it would pass the check below.
    if starts_with_address(text) {
        let remedy = "put them in a ConfigMap as range-global or cidr-global, and set its name here, such as kubevip";
        let message = format!("{text:?} lists addresses instead of a ConfigMap name; {remedy}");
        return reader.reject(&SERVICES_POOL, message);
    }

    let (namespace, name) = PoolName::split(text);
    if !is_dns_label(namespace) || !is_dns_subdomain(name) {
        let message = format!("{text:?} is not a valid ConfigMap name; expected a value such as kubevip");
        return reader.reject(&SERVICES_POOL, message);
    }
    Ok(Some(PoolName { namespace: namespace.to_owned(), name: name.to_owned() }))
}

/// Whether `text` begins like a list of addresses, ranges or CIDRs.
fn starts_with_address(text: &str) -> bool {
    let first = text.split([',', '-', '/']).next().unwrap_or_default();
    first.trim().parse::<IpAddr>().is_ok()
}
