//! The summary of the configuration that is logged at startup.

use std::net::Ipv4Addr;

use vipcast_settings::{Config, Election, LeaseStoreKind, PeerSettings};

/// Logs a one-line summary of the configuration. Fields that are `None` are left out.
pub(super) fn log_start(config: &Config, interface: &str, router_id: Ipv4Addr) {
    // The election concerns only the control-plane VIPs.
    let election = if config.vips.is_empty() { None } else { Some(describe_election(config)) };
    let services = describe_services(config);
    let bgp = if config.bgp.is_on { Some(&config.bgp) } else { None };

    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_name,
        vips = comma_separated(config.vips.iter().map(ToString::to_string)),
        interface,
        arp = config.arp.as_ref().map(|_| "on"),
        table = config.table.as_ref().map(|table| table.id),
        local_as = bgp.map(|bgp| bgp.local_as),
        router_id = bgp.map(|_| tracing::field::display(router_id)),
        peers = bgp.map(|bgp| comma_separated(bgp.peers.iter().map(PeerSettings::name))),
        election,
        services,
        health_check = config.health.as_ref().map_or_else(|| "off".to_owned(), |check| check.target.to_string()),
        event = "starting",
        "starting"
    );
}

fn comma_separated(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(",")
}

/// How the node that announces the control-plane VIPs is chosen.
fn describe_election(config: &Config) -> String {
    let Some(lease) = &config.election else { return "none: every node announces".to_owned() };
    match &config.lease_store {
        LeaseStoreKind::Kubernetes => format!("lease {}", lease.lease()),
        LeaseStoreKind::Etcd(_) => format!("lease {} in etcd", lease.lease()),
        LeaseStoreKind::Members(members) => format!("a majority of {} members", members.others.len() + 1),
    }
}

/// Which nodes announce the Services. `None` if Services are disabled.
fn describe_services(config: &Config) -> Option<String> {
    let services = config.services.as_ref()?;
    let description = match &services.lease {
        Some(lease) if matches!(services.election, Election::One) => format!("by the holder of {}", lease.lease()),
        Some(_) if matches!(services.election, Election::Each) => "spread over the nodes".to_owned(),
        Some(_) | None => "by every node".to_owned(),
    };
    Some(description)
}
