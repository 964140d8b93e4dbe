//! Egress from a Service's address, seen by a server behind the router.
//!
//! vipcast translates the source address of a Service's pods to the Service's address. That happens on the node that
//! owns the address, and other nodes can forward their pods' traffic to it through a tunnel (docs/design/egress.md).
//! Arrays of two addresses hold the IPv4 and then the IPv6 one.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{node_address, node_address6};
use crate::parts::pods::{Pod, set_ready_endpoints};
use crate::parts::source_server::{self, Flow, PORT, SourceServer};
use crate::support::services::{cluster_ip, create_internal_service};
use crate::wait::{self, TIMEOUT};

/// n2, which owns the Service's addresses unless a step moves them.
pub(super) const OWNER: u8 = 2;
/// n3, which also runs pods. It forwards their traffic to the owner if the Service requests that.
pub(super) const REMOTE_NODE: u8 = 3;
/// n1, which runs no pods.
pub(super) const SPARE_NODE: u8 = 1;

/// The port of a Service that [`create_internal_service`] creates.
pub(super) const SERVICE_PORT: u16 = 80;
/// The UDP port on which nodes forward egress traffic to the owner of the address.
pub(super) const TUNNEL_PORT: u16 = 7480;

/// The host number of the first pod on a node. Further pods follow it.
pub(super) const FIRST_POD: u8 = 5;

/// The addresses that the CNI plugin masquerades with.
pub(super) fn node_addresses(number: u8) -> [IpAddr; 2] {
    [node_address(number), node_address6(number)]
}

/// Waits until a datagram of `length` bytes reaches the server from the address `expected`.
pub(super) fn wait_flow(flow: &Flow, length: usize, expected: IpAddr) -> Result<()> {
    wait::until(&format!("the UDP flow to leave with {expected}"), TIMEOUT, || {
        let source = flow.source(length)?;
        ensure!(source == expected, "the source is {source}");
        Ok(())
    })
}

/// Lists the nftables tables, apart from those that any Service causes: the loop guard, and the port filter's.
fn egress_tables(node: &Host) -> Result<String> {
    let mut tables = String::new();
    for table in node.exec("nft", &["list", "tables"])?.lines() {
        let rules = node.exec("nft", &[&format!("list {table}")])?;
        let is_for_any_service = rules.contains("chain loop-guard") || rules.contains("chain services {");
        if !is_for_any_service {
            tables.push_str(table);
            tables.push('\n');
        }
    }
    Ok(tables)
}

/// Waits until a node has no table, interface or policy rule of vipcast, apart from the `expected` lines.
pub(super) fn wait_clean(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until(&format!("{} to have no egress state", node.name()), TIMEOUT, || {
        let state = [egress_tables(node)?, node.ip("-br link")?, node.ip("rule")?, node.ip("-6 rule")?].concat();
        // vipcast's policy rules have no name, but they are the only ones that match a packet mark.
        let leftovers =
            Vec::from_iter(state.lines().filter(|line| line.contains("vipcast") || line.contains("fwmark")));
        ensure!(leftovers == expected, "leftover state: {leftovers:?}");
        Ok(())
    })
}

/// The connections of `pod` to another pod, to a ClusterIP and to a node do not come from the `vips`.
pub(super) fn expect_internal_traffic_untranslated(
    cluster: &Cluster,
    pod: &Pod,
    peer_pod: &Pod,
    vips: [IpAddr; 2],
) -> Result<()> {
    let pod_server = SourceServer::start(&peer_pod.host)?;
    let node_server = SourceServer::start(cluster.site.node(SPARE_NODE)?)?;
    let internal_service = create_internal_service(&cluster.api(1)?, "inner")?;
    set_ready_endpoints(&internal_service, PORT, &[peer_pod])?;
    let service_target = SocketAddr::new(cluster_ip(&internal_service)?, SERVICE_PORT);

    let direct_addresses = [peer_pod.addresses, node_addresses(SPARE_NODE)].concat();
    let direct_targets = direct_addresses.into_iter().map(|address| SocketAddr::new(address, PORT));
    for target in direct_targets.chain([service_target]) {
        wait::until(&format!("{target} to answer"), TIMEOUT, || {
            source_server::connect(&pod.host, target, Duration::from_secs(1))
        })?;
    }

    let sources = &pod_server.take_sources() | &node_server.take_sources();
    ensure!(vips.iter().all(|vip| !sources.contains(vip)), "connections within the cluster came from {sources:?}");
    Ok(())
}
