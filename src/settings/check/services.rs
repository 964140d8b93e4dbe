//! Validates the settings for LoadBalancer Services.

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
const NAMESPACE: &str = "kube-system";

/// The Service settings, or `Some(None)` if Services are off. `other` is the control-plane lease.
pub(super) fn services(
    reader: &mut Reader<'_>,
    other: Option<&LeaseConfig>,
    has_control_plane: bool,
) -> Option<Option<ServicesConfig>> {
    if !enabled::has_services(reader) {
        return Some(None);
    }

    let namespace = namespace(reader);
    let class = class(reader);
    let interface = interface(reader);
    let pool = pool(reader);
    let endpoints = reader.switch(&ENDPOINTS);
    let disables_updates = reader.switch(&SERVICE_UPDATES);
    let attach = reader.switch(&ATTACH_IP);
    let election = election(reader);
    let on_demand = reader.switch(&ON_DEMAND_ELECTION);
    let closes_ports = metallb::implied_switch(reader, &SERVICE_SECURITY);

    let needs_lease =
        election != Some(Election::None) || reader.text(&SERVICES_POOL).is_some() || on_demand == Some(true);
    let lease = if needs_lease { Some(separate_lease(reader, other)?) } else { None };
    let interface = interface?;

    // ARP and routing-table modes need the address to be bound.
    let is_bound = attach? || !enabled::has_bgp(reader) || enabled::has_arp(reader) || enabled::has_metallb(reader);
    Some(Some(ServicesConfig {
        namespace: namespace?,
        class: class?,
        lease,
        election: election?,
        leases_on_demand: on_demand?,
        interface: if is_bound { interface } else { Interface::None },
        reads_endpoints: endpoints?,
        closes_ports: closes_ports?,
        writes_status: !disables_updates?,
        pool: pool?,
        reserved: if has_control_plane { Vec::new() } else { vips::externally_managed(reader) },
    }))
}

/// The Lease for Services. It cannot be the control plane's, whose holder depends on the health of the API server.
/// Renaming it automatically would let a remaining kube-vip pod announce the same Services.
fn separate_lease(reader: &mut Reader<'_>, control_plane: Option<&LeaseConfig>) -> Option<LeaseConfig> {
    let lease = lease::named(reader, &SERVICES_LEASE)?;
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
    lease::named(&mut Reader::new(reader.raw, &facts), &SERVICES_LEASE)
}

/// `Some(None)` if the check is off.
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

fn namespace(reader: &mut Reader<'_>) -> Option<Option<String>> {
    let Some(name) = reader.text(&SERVICES_NAMESPACE) else { return Some(None) };
    if !is_dns_label(name) {
        let expected = "expected lower-case letters, digits and \"-\"";
        return reader.reject(&SERVICES_NAMESPACE, format!("{name:?} is not a valid namespace name; {expected}"));
    }
    Some(Some(name.to_owned()))
}

fn class(reader: &mut Reader<'_>) -> Option<Class> {
    let only = reader.switch(&LB_CLASS_ONLY);
    let legacy = reader.switch(&LB_CLASS_LEGACY);
    let class = Class { name: reader.text(&LB_CLASS_NAME)?.to_owned(), or_none: legacy? && !only? };
    Some(if enabled::has_metallb(reader) { metallb::class(reader, class) } else { class })
}

fn interface(reader: &mut Reader<'_>) -> Option<Interface> {
    if reader.text(&SERVICES_INTERFACE) == Some("auto") {
        return Some(Interface::Usual);
    }
    let name = reader.interface(&SERVICES_INTERFACE)?;
    Some(name.map_or(Interface::Usual, |name| Interface::Named(name.into())))
}

fn pool(reader: &mut Reader<'_>) -> Option<Option<PoolName>> {
    let Some(text) = reader.text(&SERVICES_POOL) else { return Some(None) };
    if text.split([',', '-', '/']).next().is_some_and(|first| first.trim().parse::<IpAddr>().is_ok()) {
        let remedy = "put them in a ConfigMap as range-global or cidr-global, and set its name here, such as kubevip";
        return reader
            .reject(&SERVICES_POOL, format!("{text:?} lists addresses instead of a ConfigMap name; {remedy}"));
    }

    let (namespace, name) = text.split_once('/').unwrap_or((NAMESPACE, text));
    if !is_dns_label(namespace) || !is_dns_subdomain(name) {
        return reader.reject(
            &SERVICES_POOL,
            format!("{text:?} is not a valid ConfigMap name; expected a value such as kubevip"),
        );
    }
    Some(Some(PoolName { namespace: namespace.to_owned(), name: name.to_owned() }))
}
