//! The interface and the address family that a process chooses for its heartbeats when it starts.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::late_link::wait_start_on_lan;
use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, OPS_HOST, node_address6, node_numbers};
use crate::lan;
use crate::nodes::{Fault, Nodes};
use crate::parts::router::RouterKind;
use crate::support::services::observe::status_document;
use crate::support::services::{WEB_HOST, lan_address, lan_spec, ready_service};
use crate::wait::{self, TIMEOUT};

/// Longer than two of the intervals in which a node considers another family.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// Runs a scenario that changes the nodes' addresses or routes, and restores them even if it fails.
pub(super) fn restoring(cluster: &mut Cluster, scenario: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let result = scenario(cluster);
    let lab = &cluster.site.lab;
    for (node, number) in lab.nodes.iter().zip(1..) {
        node.ip("route flush exact 0.0.0.0/0")?;
        lab.renew_uplink(node, number)?;
    }
    result
}

/// Replaces the node's IPv4 default route by a worse one through the management network.
pub(super) fn prefer_management(node: &Host) -> Result<()> {
    node.ip("route del default")?;
    node.ip(&format!("route add default via {} metric 100", Net::Management.v4(OPS_HOST))).map(drop)
}

/// A node with the options of `manifest services` starts without its better default route.
pub(super) fn late_route(cluster: &mut Cluster) -> Result<()> {
    prefer_management(cluster.site.node(1)?)?;
    let spec = lan_spec(cluster, 1)?.without("interface").flag("serviceInterface", "auto");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    vipcast.wait_log(&event("starting").field("interface", Net::Management.device()), TIMEOUT)?;
    cluster.site.node(1)?.ip(&format!("route add default via {}", Net::Data.v4(2)))?;
    ready_service(&cluster.api(1)?, "web", lan_address(WEB_HOST), &[])?;
    wait_start_on_lan(&vipcast)
}

/// On `lo`, the status advises neither an address nor, once there is one, a firewall rule.
pub(super) fn loopback(cluster: &mut Cluster) -> Result<()> {
    for number in [1, 2] {
        let spec = cluster.lan_spec(number, "lo")?;
        cluster.site.vipcast(number, &spec)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;
    let wait_reason = |expected: &str| {
        wait::until(&format!("the reason {expected:?}"), TIMEOUT, || {
            let status = status_document(cluster.site.node(leader)?)?;
            ensure!(status.text_at("/failover/reason") == expected, "the status is {status:#}");
            Ok(())
        })
    };
    wait_reason("lo leads to no other node, so it carries no heartbeats")?;
    for number in [1, 2] {
        cluster.site.node(number)?.ip(&format!("address add 10.66.{number}.1/24 dev lo"))?;
    }
    wait_reason("no node acknowledges heartbeats, because the interface of the VIPs leads to no other node")
}

fn heartbeat_address(cluster: &Cluster, number: u8) -> Result<IpAddr> {
    let status = status_document(cluster.site.node(number)?)?;
    Ok(status.text_at("/failover/address").parse::<SocketAddr>()?.ip())
}

/// Starts all nodes with this VIP, n1 first.
fn start_nodes(cluster: &mut Cluster, vip: IpAddr) -> Result<Nodes> {
    let mut nodes = Nodes::default();
    for number in node_numbers() {
        let spec = cluster.lan_spec(number, Net::Data.device())?.flag("address", vip);
        nodes.start(&mut cluster.site, number, spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
        wait::until("an address for heartbeats", TIMEOUT, || heartbeat_address(cluster, number))?;
    }
    Ok(nodes)
}

/// Starts all nodes, the `early` ones before their IPv4 addresses have come.
fn start_early(cluster: &mut Cluster, early: &[u8]) -> Result<Nodes> {
    for &number in early {
        cluster.site.lab.remove_address(cluster.site.node(number)?, number)?;
    }
    let nodes = start_nodes(cluster, lan::vip())?;
    expect_ipv6(cluster, early)?;
    Ok(nodes)
}

fn expect_ipv6(cluster: &Cluster, numbers: &[u8]) -> Result<()> {
    for &number in numbers {
        ensure!(heartbeat_address(cluster, number)?.is_ipv6(), "n{number} does not use IPv6");
    }
    Ok(())
}

/// No Lease relies on the heartbeats of the `early` nodes, so each changes once its IPv4 address has come.
fn late_ipv4(cluster: &mut Cluster, early: &[u8]) -> Result<()> {
    let nodes = start_early(cluster, early)?;
    for &number in early {
        cluster.site.lab.restore_address(cluster.site.node(number)?, number)?;
        nodes.vipcast(number)?.wait_log(&event("heartbeat_family_changed"), TIMEOUT)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;
    heartbeats::wait_ready(nodes.vipcast(leader)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT).map(drop)
}

pub(super) fn late_ipv4_on_leader(cluster: &mut Cluster) -> Result<()> {
    late_ipv4(cluster, &[1])
}

pub(super) fn late_ipv4_on_followers(cluster: &mut Cluster) -> Result<()> {
    late_ipv4(cluster, &[2, 3])
}

/// The leader has named n2 as its successor before their IPv4 addresses come.
pub(super) fn late_ipv4_on_pair(cluster: &mut Cluster) -> Result<()> {
    // A leader names a single successor only if its gateway answers.
    cluster.site.router_host(RouterKind::Bird)?;
    let pair = [1, 2];
    let mut nodes = start_early(cluster, &pair)?;
    let successor_count = 1;
    heartbeats::wait_ready(nodes.vipcast(1)?, Role::Leader, successor_count, TIMEOUT)?;
    for number in pair {
        cluster.site.lab.restore_address(cluster.site.node(number)?, number)?;
        wait::holds("heartbeats over IPv6", QUIET_TIME, || expect_ipv6(cluster, &pair))?;
    }

    // Without n1, no Lease relies on IPv6.
    nodes.inject(&cluster.site, 1, Fault::Killed)?;
    let leader = cluster.wait_holder_other_than(1, TIMEOUT)?;
    nodes.vipcast(2)?.wait_log(&event("heartbeat_family_changed"), TIMEOUT)?;
    nodes.heal(&mut cluster.site, 1, Fault::Killed)?;
    heartbeats::wait_ready(nodes.vipcast(leader)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT).map(drop)
}

/// The VIP is an IPv6 address, and n3 never gets one of its own.
pub(super) fn partial_ipv6(cluster: &mut Cluster) -> Result<()> {
    let edit = |cluster: &Cluster, number, verb: &str| {
        cluster.site.node(number)?.ip(&format!("address {verb} {}/64 dev data0 nodad", node_address6(number)))
    };
    for number in node_numbers() {
        edit(cluster, number, "del")?;
    }
    let nodes = start_nodes(cluster, lan::vip6())?;
    let has_successors = || heartbeats::wait_ready(nodes.vipcast(1)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT);
    has_successors()?;

    for number in [1, 2] {
        edit(cluster, number, "add")?;
    }
    wait::holds("heartbeats over IPv4", QUIET_TIME, || {
        for number in node_numbers() {
            ensure!(heartbeat_address(cluster, number)?.is_ipv4(), "n{number} has changed to IPv6");
        }
        Ok(())
    })?;
    has_successors().map(drop)
}
