//! Validates `--loadBalancers` and kube-vip's load balancer options.
//!
//! A load balancer is a TCP proxy in this process. It listens on a port of all addresses, or only of the VIPs, and
//! forwards connections to its backends. If it lists none, they are the election members or the cluster's API servers.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::reader::{Invalid, Reader, Validated};
use super::{enabled, vips};
use crate::options::{
    ADD_PEERS, LB_BACKEND_PORT, LB_BACKENDS, LB_BIND, LB_PORT, LB_TYPE, LOAD_BALANCER, LOAD_BALANCERS, PORT,
};
use crate::scalar::{decimal, host_port, is_host_port, listed, split_host_port};
use crate::{BalancerConfig, LeaseStoreKind};

/// The remedy for a forwarding loop or a port conflict.
const LOOP_REMEDY: &str = "listen only on the VIPs (;vip, --lbBindToVip or bindToVip: true), or use another port";

/// Why an item of `--loadBalancers` is invalid. The message follows the quoted item.
#[derive(Debug, thiserror::Error)]
enum BalancerError<'a> {
    #[error("does not begin with a port; expected PORT;backends=HOST:PORT …")]
    NoPort,
    #[error("has {0:?}, which is not a valid backend; expected HOST:PORT")]
    Backend(&'a str),
    #[error("has {0:?}, which is an unknown key; expected backends, vip or type")]
    UnknownKey(&'a str),
    #[error("{0:?} is not a supported protocol; expected tcp or http")]
    Protocol(&'a str),
}

/// All load balancers.
pub(super) fn parse_balancers(
    reader: &mut Reader<'_>,
    store: Option<&LeaseStoreKind>,
) -> Validated<Vec<BalancerConfig>> {
    let mut balancers = Vec::new();
    let mut is_valid = true;
    for text in listed(reader.text(&LOAD_BALANCERS).unwrap_or_default()) {
        match parse_item(text) {
            Ok(balancer) => balancers.push(balancer),
            Err(reason) => {
                reader.error(&LOAD_BALANCERS, format!("{text:?} {reason}"));
                is_valid = false;
            }
        }
    }
    if has_kube_vip_balancer(reader) {
        balancers.push(parse_kube_vip_balancer(reader)?);
    }

    // If this leaves the backends empty, the daemon discovers the API servers.
    for balancer in balancers.iter_mut().filter(|balancer| balancer.servers.is_empty()) {
        balancer.servers = member_backends(reader, store)?;
    }

    let are_usable = check_ports_and_backends(reader, &balancers, store);
    if is_valid && are_usable { Ok(balancers) } else { Err(Invalid) }
}

/// Reports duplicate ports and unusable backends. Returns whether there are none.
fn check_ports_and_backends(
    reader: &mut Reader<'_>,
    balancers: &[BalancerConfig],
    store: Option<&LeaseStoreKind>,
) -> bool {
    let mut is_valid = true;
    let mut ports = BTreeSet::new();
    for balancer in balancers {
        let port = balancer.port;
        if !ports.insert(port) {
            let remedy = "give each load balancer its own port (--enableLoadBalancer uses --lbPort)";
            reader.error(&LOAD_BALANCERS, format!("port {port} is used twice; {remedy}"));
            is_valid = false;
        }
        if let Some(error) = backend_error(reader, balancer, store) {
            reader.error(&LOAD_BALANCERS, format!("port {port} {error}"));
            is_valid = false;
        }
    }
    is_valid
}

/// Whether any load balancer is configured.
pub(super) fn are_configured(reader: &Reader<'_>) -> bool {
    !reader.is_default(&LOAD_BALANCERS) || has_kube_vip_balancer(reader)
}

/// Whether kube-vip's options configure a load balancer. v0.1.5 had no enable flag, so the settings alone enable it.
fn has_kube_vip_balancer(reader: &Reader<'_>) -> bool {
    let has_settings = [&LB_TYPE, &LB_BACKENDS].into_iter().any(|spec| !reader.is_default(spec));
    enabled::is_on(reader, &LOAD_BALANCER) || (reader.is_default(&LOAD_BALANCER) && has_settings)
}

/// Whether Kubernetes is available for discovering API servers.
fn has_kubernetes(reader: &Reader<'_>, store: Option<&LeaseStoreKind>) -> bool {
    enabled::has_services(reader) || store == Some(&LeaseStoreKind::Kubernetes)
}

/// The election members as backends, if `--addPeersToLB` is set.
fn member_backends(reader: &mut Reader<'_>, store: Option<&LeaseStoreKind>) -> Validated<Vec<String>> {
    if !reader.switch(&ADD_PEERS)? {
        return Ok(Vec::new());
    }
    let Some(LeaseStoreKind::Members(members)) = store else { return Ok(Vec::new()) };
    let port: u16 = reader.number(&LB_BACKEND_PORT)?;
    let all_members = members.others.iter().chain([&members.own]);
    Ok(all_members.map(|member| host_port(&member.host, port)).collect())
}

/// The error for missing backends or a forwarding loop, if any.
fn backend_error(reader: &Reader<'_>, balancer: &BalancerConfig, store: Option<&LeaseStoreKind>) -> Option<String> {
    let BalancerConfig { port, at_vips, servers, .. } = balancer;
    // An invalid lease store has already been reported.
    if servers.is_empty() && store.is_some() && !has_kubernetes(reader, store) {
        return Some(
            "has no backends, and API servers cannot be discovered without Kubernetes; list the backends".to_owned(),
        );
    }

    // Without backends it fronts the API servers, and the local one already listens on this port.
    let is_api_port = decimal(reader.raw.get(&PORT).text) == Some(u64::from(*port));
    if servers.is_empty() && !at_vips && is_api_port {
        return Some(format!("conflicts with the API server; {LOOP_REMEDY}"));
    }

    // A backend that leads back to a load balancer would forward connections in a loop.
    for server in servers {
        let Some((host, backend_port)) = split_host_port(server) else { continue };
        if host.parse::<IpAddr>().is_ok_and(|address| vips::is_forbidden_target(reader, address)) {
            return Some(format!("has the backend {server}, which is a VIP; use the servers' own addresses"));
        }
        if !at_vips && backend_port == *port && is_self_or_member(reader, host, store) {
            return Some(format!("has the backend {server}, which is the load balancer itself; {LOOP_REMEDY}"));
        }
    }
    None
}

/// Whether `host` is this node or another member, which runs the same load balancers.
fn is_self_or_member(reader: &Reader<'_>, host: &str, store: Option<&LeaseStoreKind>) -> bool {
    let is_member = match store {
        Some(LeaseStoreKind::Members(members)) => {
            members.own.host == host || members.others.iter().any(|member| member.host == host)
        }
        Some(LeaseStoreKind::Kubernetes | LeaseStoreKind::Etcd(_)) | None => false,
    };
    let is_own_address = match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || reader.facts.addresses.contains(&address),
        Err(_) => false,
    };
    is_member || host == "localhost" || is_own_address
}

/// The load balancer of `--enableLoadBalancer`. It fronts all API servers at the VIP, unless legacy options list
/// backends.
fn parse_kube_vip_balancer(reader: &mut Reader<'_>) -> Validated<BalancerConfig> {
    let port = reader.number(&LB_PORT);
    let binds_to_vip = reader.switch(&LB_BIND)?;
    let servers: Vec<String> = listed(reader.text(&LB_BACKENDS).unwrap_or_default()).map(str::to_owned).collect();
    if let Some(backend) = servers.iter().find(|server| !is_host_port(server)) {
        return reader.reject(&LB_BACKENDS, format!("{backend:?} is not a valid backend; expected HOST:PORT"));
    }
    let is_http = match parse_is_http(reader.text(&LB_TYPE).unwrap_or_default()) {
        Ok(is_http) => is_http,
        Err(reason) => return reader.reject(&LB_TYPE, reason.to_string()),
    };
    Ok(BalancerConfig { port: port?, at_vips: binds_to_vip || servers.is_empty(), servers, is_http })
}

/// Parses `PORT;vip;type=tcp;backends=HOST:PORT …`.
fn parse_item(text: &str) -> Result<BalancerConfig, BalancerError<'_>> {
    let mut fields = text.split(';').map(str::trim);
    let port_field = fields.next().unwrap_or_default();
    let Ok(port @ 1..) = port_field.parse::<u16>() else { return Err(BalancerError::NoPort) };

    let mut balancer = BalancerConfig { port, at_vips: false, servers: Vec::new(), is_http: false };
    for field in fields.filter(|field| !field.is_empty()) {
        // A key without a value is a switch that is on.
        match field.split_once('=').unwrap_or((field, "true")) {
            ("vip", "true") => balancer.at_vips = true,
            ("vip", "false") => balancer.at_vips = false,
            ("type", text) => balancer.is_http = parse_is_http(text)?,
            ("backends", list) => {
                if let Some(backend) = list.split_whitespace().find(|server| !is_host_port(server)) {
                    return Err(BalancerError::Backend(backend));
                }
                balancer.servers = list.split_whitespace().map(str::to_owned).collect();
            }
            (key, _) => return Err(BalancerError::UnknownKey(key)),
        }
    }
    Ok(balancer)
}

/// Parses the type. Returns `true` for HTTP.
fn parse_is_http(text: &str) -> Result<bool, BalancerError<'_>> {
    match text.to_ascii_lowercase().as_str() {
        "" | "tcp" => Ok(false),
        "http" => Ok(true),
        _ => Err(BalancerError::Protocol(text)),
    }
}
