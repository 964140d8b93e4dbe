//! Egress from a Service's address, seen by a server behind the router.

pub(super) mod forwarding;
pub(super) mod ipvs;
pub(super) mod owner;
mod tunnel;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{node_address, node_address6};
use crate::parts::pods::{Pod, set_ready_endpoints};
use crate::parts::service::Service;
use crate::parts::source_server::{self, Flow, PORT, SourceServer};
use crate::scenarios::TIMEOUT;
use crate::wait;

/// The UDP port on which nodes forward egress traffic to the owner of the address.
const TUNNEL_PORT: u16 = 7480;

/// The host number of the first pod on a node. Further pods follow it.
const FIRST_POD: u8 = 5;

/// The addresses that the CNI plugin masquerades with.
fn node_addresses(number: u8) -> [IpAddr; 2] {
    [node_address(number), node_address6(number)]
}

/// Waits until a datagram of `length` bytes reaches the server from the address `expected`.
fn wait_flow(flow: &Flow, length: usize, expected: IpAddr) -> Result<()> {
    wait::until(&format!("the UDP flow to leave with {expected}"), TIMEOUT, || {
        let source = flow.source(length)?;
        ensure!(source == expected, "the source is {source}");
        Ok(())
    })
}

/// Waits until a node has no table, interface or policy rule of vipcast, apart from the `expected` lines.
fn wait_clean(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until(&format!("{} to have no egress state", node.name()), TIMEOUT, || {
        let tables = node.exec("nft", &["list", "tables"])?;
        let state = [tables, node.ip("-br link")?, node.ip("rule")?, node.ip("-6 rule")?].concat();
        let leftovers: Vec<&str> =
            state.lines().filter(|line| line.contains("vipcast") || line.contains("fwmark")).collect();
        ensure!(leftovers == expected, "leftover state: {leftovers:?}");
        Ok(())
    })
}

/// Connections to pods, Services and nodes are not translated.
fn expect_internal_traffic_untranslated(cluster: &Cluster, pod: &Pod, remote: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let pod_server = SourceServer::start(&remote.host)?;
    let node_server = SourceServer::start(cluster.site.node(1)?)?;
    let inner = Service::create(
        &cluster.api(1)?,
        "inner",
        &[],
        &json!({"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}),
    )?;
    set_ready_endpoints(&inner, PORT, &[remote])?;
    let object = inner.object()?;
    let cluster_ip = object.pointer("/spec/clusterIP").and_then(Value::as_str).context("no ClusterIP")?.parse()?;

    let direct_addresses = [remote.addresses, node_addresses(1)].concat();
    let direct_targets = direct_addresses.into_iter().map(|address| SocketAddr::new(address, PORT));
    for target in direct_targets.chain([SocketAddr::new(cluster_ip, 80)]) {
        wait::until(&format!("{target} to answer"), TIMEOUT, || {
            source_server::connect(&pod.host, target, Duration::from_secs(1))
        })?;
    }

    let sources = &pod_server.take_sources() | &node_server.take_sources();
    ensure!(vips.iter().all(|vip| !sources.contains(vip)), "connections within the cluster came from {sources:?}");
    Ok(())
}
