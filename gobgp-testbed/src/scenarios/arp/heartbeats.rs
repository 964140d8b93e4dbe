//! The interface and the address family that a process chooses for its heartbeats when it starts.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::late_link::wait_start_on_lan;
use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::json::Lookup as _;
use crate::lab::{Net, OPS_HOST, node_address6, node_numbers};
use crate::lan;
use crate::nodes::Nodes;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::vipcast::{self, VipcastSpec};
use crate::paths;
use crate::support::services::observe::{status_document, wait_owner};
use crate::support::services::{WEB_HOST, lan_address, lan_spec, ready_service};
use crate::wait::{self, TIMEOUT};

const ELSEWHERE: &str = "heartbeats_elsewhere";
const REMEDY: &str = "set --interface (vip_interface) to data0";
/// Longer than the interval of the checks, and than two of those in which a node considers another family.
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

fn finding(cluster: &Cluster, number: u8, code: &str) -> Result<Option<Value>> {
    let status = status_document(cluster.site.node(number)?)?;
    Ok(status.items_at("/findings").iter().find(|finding| finding.text_at("/code") == code).cloned())
}

/// Waits until the status and `check` both name the Services' interface.
fn wait_advice(cluster: &Cluster, number: u8, spec: &VipcastSpec, interface: &str) -> Result<()> {
    let found = wait::until(&format!("{ELSEWHERE} on n{number}"), TIMEOUT, || {
        finding(cluster, number, ELSEWHERE)?.context("it is absent")
    })?;
    let remedy = found.text_at("/remedy");
    let names_interface = found.text_at("/cause").starts_with(&format!("use {interface},"));
    ensure!(names_interface && remedy.starts_with(REMEDY), "the finding is {found}");

    let node = cluster.site.node(number)?;
    let socket = vipcast::socket("vipcast", node);
    expect_check_advises(cluster, number, &spec.clone().flag("controlSocket", socket.display()))
}

fn expect_check_advises(cluster: &Cluster, number: u8, spec: &VipcastSpec) -> Result<()> {
    let mut command = cluster.site.node(number)?.command(paths::vipcast()?);
    let text = String::from_utf8(command.args(spec.clone().check().args()).output()?.stdout)?;
    ensure!(text.split_whitespace().collect::<Vec<_>>().join(" ").contains(REMEDY), "`check` prints {text}");
    Ok(())
}

fn expect_no_advice(cluster: &Cluster, nodes: &[u8]) -> Result<()> {
    let is_absent = || {
        for number in nodes {
            let found = finding(cluster, *number, ELSEWHERE)?;
            ensure!(found.is_none(), "n{number} has {found:?}");
        }
        Ok(())
    };
    wait::until("no advice on the interface", TIMEOUT, is_absent)?;
    wait::holds("no advice on the interface", QUIET_TIME, is_absent)
}

/// The default route of n1 uses the management network, n2 starts without its better route, and n3 is ordinary.
pub(super) fn two_networks(cluster: &mut Cluster) -> Result<()> {
    let mut nodes = Nodes::default();
    let mut specs = Vec::new();
    for number in node_numbers() {
        if number < 3 {
            let node = cluster.site.node(number)?;
            node.ip("route del default")?;
            node.ip(&format!("route add default via {} metric 100", Net::Management.v4(OPS_HOST)))?;
        }
        // These are the options of `manifest services`.
        let spec = lan_spec(cluster, number)?.without("interface").flag("serviceInterface", "auto");
        nodes.start(&mut cluster.site, number, spec.clone())?;
        specs.push(spec);
    }
    let [first, _, _] = &specs[..] else { bail!("expected three nodes") };
    expect_no_advice(cluster, &[1, 2, 3])?;
    cluster.site.node(2)?.ip(&format!("route add default via {}", Net::Data.v4(2)))?;

    let api = cluster.api(1)?;
    ready_service(&api, "web", lan_address(WEB_HOST), &[])?;
    wait_advice(cluster, 1, first, Net::Management.device())?;
    wait_start_on_lan(nodes.vipcast(2)?)?;
    // `check` needs no running process for that.
    expect_check_advises(cluster, 1, first)?;

    let internal = ready_service(&api, "internal", Net::Management.v4(WEB_HOST).into(), &[])?;
    expect_no_advice(cluster, &[1, 2, 3])?;
    internal.delete()?;

    // n1 follows the remedy.
    nodes.vipcast(1)?.terminate(TIMEOUT)?;
    nodes.start(&mut cluster.site, 1, first.clone().flag("interface", Net::Data.device()))?;
    expect_no_advice(cluster, &[1, 2, 3])?;
    let owner = wait_owner(cluster, lan_address(WEB_HOST))?;
    heartbeats::wait_ready(nodes.vipcast(owner)?, Role::ServiceOwner, MAX_SUCCESSORS, TIMEOUT).map(drop)
}

/// With MetalLB's objects and no default route, a process chooses `lo`.
pub(super) fn no_default_route(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let address = lan_address(WEB_HOST);
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": [format!("{address}/32")]})))?;
    api.apply(&object("L2Advertisement", "all", json!({})))?;
    for family in ["-4", "-6"] {
        cluster.site.node(1)?.ip(&format!("{family} route del default"))?;
    }
    let spec = installation.spec(cluster, 1)?;
    let ordinary = installation.spec(cluster, 2)?;
    let vipcasts = [cluster.site.vipcast(1, &spec)?, cluster.site.vipcast(2, &ordinary)?];

    let web = ready_service(&api, "web", address, &[])?;
    wait_advice(cluster, 1, &spec, "lo")?;
    expect_no_advice(cluster, &[2])?;
    vipcasts.iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
    web.delete()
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

/// The leader and another node start before their IPv4 addresses have come.
pub(super) fn late_ipv4(cluster: &mut Cluster) -> Result<()> {
    let early = [1, 2];
    for number in early {
        cluster.site.lab.remove_address(cluster.site.node(number)?, number)?;
    }
    let nodes = start_nodes(cluster, lan::vip())?;
    for number in early {
        ensure!(heartbeat_address(cluster, number)?.is_ipv6(), "n{number} does not use IPv6");
    }

    for number in early {
        cluster.site.lab.restore_address(cluster.site.node(number)?, number)?;
        nodes.vipcast(number)?.wait_log(&event("heartbeat_family_changed"), TIMEOUT)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;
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
