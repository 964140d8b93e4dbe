//! Validates the settings for LoadBalancer Services.

use std::net::IpAddr;

use super::reader::Reader;
use super::{enabled, lease, vips};
use crate::base::vip::Interface;
use crate::settings::LeaseConfig;
use crate::settings::options::{
    ATTACH_IP, ENDPOINTS, LB_CLASS_LEGACY, LB_CLASS_NAME, LB_CLASS_ONLY, LEADER_ELECTION, ON_DEMAND_ELECTION,
    SERVICE_SECURITY, SERVICE_UPDATES, SERVICES_ELECTION, SERVICES_INTERFACE, SERVICES_LEASE, SERVICES_NAMESPACE,
    SERVICES_POOL,
};
use crate::settings::scalar::{is_dns_label, is_dns_subdomain};
use crate::settings::services::{Class, Election, PoolName, ServicesConfig};

/// The default namespace of the pool ConfigMap, as in kube-vip-cloud-provider.
const NAMESPACE: &str = "kube-system";

/// The Service settings, or `Some(None)` if Services are off. `other` is the control-plane lease.
pub(super) fn services(
    r: &mut Reader<'_>,
    other: Option<&LeaseConfig>,
    has_control_plane: bool,
) -> Option<Option<ServicesConfig>> {
    if !enabled::has_services(r) {
        return Some(None);
    }
    let namespace = namespace(r);
    let class = class(r);
    let interface = interface(r);
    let pool = pool(r);
    let endpoints = r.switch(&ENDPOINTS);
    let disables_updates = r.switch(&SERVICE_UPDATES);
    let attach = r.switch(&ATTACH_IP);
    let election = election(r);
    let on_demand = r.switch(&ON_DEMAND_ELECTION);
    let closes_ports = r.switch(&SERVICE_SECURITY);
    let needs_lease = election != Some(Election::None) || r.text(&SERVICES_POOL).is_some() || on_demand == Some(true);
    let lease = if needs_lease { Some(separate_lease(r, other)?) } else { None };
    let interface = interface?;

    // ARP and routing-table modes need the address to be bound.
    let is_bound = attach? || !enabled::has_bgp(r) || enabled::has_arp(r);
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
        reserved: if has_control_plane { Vec::new() } else { vips::of_others(r) },
    }))
}

/// The Lease for Services. It cannot be the control plane's, whose holder depends on the health of the API server.
/// Renaming it automatically would let a remaining kube-vip pod announce the same Services.
fn separate_lease(r: &mut Reader<'_>, control_plane: Option<&LeaseConfig>) -> Option<LeaseConfig> {
    let lease = lease::named(r, &SERVICES_LEASE)?;
    if control_plane.is_some_and(|other| other.lease() == lease.lease()) {
        let remedy = "set a different name on all nodes, including those that still run kube-vip";
        return r.refuse(&SERVICES_LEASE, format!("{:?} is the control plane's Lease; {remedy}", lease.name));
    }
    Some(lease)
}

/// As in kube-vip: ARP needs a single owner, while routers can use several paths.
fn election(r: &mut Reader<'_>) -> Option<Election> {
    let is_requested = r.switch(&LEADER_ELECTION)?;
    let per_service = r.switch(&SERVICES_ELECTION)?;
    let needs_single_owner = enabled::has_arp(r) || (enabled::has_table(r) && !enabled::has_bgp(r) && is_requested);
    Some(match (per_service, needs_single_owner) {
        (true, _) => Election::Each,
        (false, true) => Election::One,
        (false, false) => Election::None,
    })
}

fn namespace(r: &mut Reader<'_>) -> Option<Option<String>> {
    let Some(name) = r.text(&SERVICES_NAMESPACE) else { return Some(None) };
    if !is_dns_label(name) {
        let expected = "expected lower-case letters, digits and \"-\"";
        return r.refuse(&SERVICES_NAMESPACE, format!("{name:?} is not a valid namespace name; {expected}"));
    }
    Some(Some(name.to_owned()))
}

fn class(r: &mut Reader<'_>) -> Option<Class> {
    let only = r.switch(&LB_CLASS_ONLY);
    let legacy = r.switch(&LB_CLASS_LEGACY);
    Some(Class { name: r.text(&LB_CLASS_NAME)?.to_owned(), or_none: legacy? && !only? })
}

fn interface(r: &mut Reader<'_>) -> Option<Interface> {
    if r.text(&SERVICES_INTERFACE) == Some("auto") {
        return Some(Interface::Usual);
    }
    let name = r.interface(&SERVICES_INTERFACE)?;
    Some(name.map_or(Interface::Usual, |name| Interface::Named(name.into())))
}

fn pool(r: &mut Reader<'_>) -> Option<Option<PoolName>> {
    let Some(text) = r.text(&SERVICES_POOL) else { return Some(None) };
    if text.split([',', '-', '/']).next().is_some_and(|first| first.trim().parse::<IpAddr>().is_ok()) {
        let remedy = "put them in a ConfigMap as range-global or cidr-global, and set its name here, such as kubevip";
        return r.refuse(&SERVICES_POOL, format!("{text:?} lists addresses instead of a ConfigMap name; {remedy}"));
    }
    let (namespace, name) = text.split_once('/').unwrap_or((NAMESPACE, text));
    if !is_dns_label(namespace) || !is_dns_subdomain(name) {
        return r.refuse(
            &SERVICES_POOL,
            format!("{text:?} is not a valid ConfigMap name; expected a value such as kubevip"),
        );
    }
    Some(Some(PoolName { namespace: namespace.to_owned(), name: name.to_owned() }))
}
