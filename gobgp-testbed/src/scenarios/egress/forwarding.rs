//! Egress for the pods on all nodes, which forward their traffic to the owner of the address.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::fixture::{
    FIRST_POD, OWNER, REMOTE_NODE, SPARE_NODE, TUNNEL_PORT, expect_internal_traffic_untranslated, node_addresses,
    wait_clean, wait_flow,
};
use super::tunnel::expect_only_nodes_may_forward;
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, print_timing};
use crate::heartbeats::{Role, wait_ready};
use crate::host::Host;
use crate::outcome::timing;
use crate::parts::egress::{ALL_NODES, AnnounceMode, EGRESS, EgressFixture, server, wait_sources};
use crate::parts::pods::{Pod, set_ready_endpoints};
use crate::parts::prometheus::wait_alert;
use crate::parts::service::Service;
use crate::parts::source_server::{self, Flow, PORT};
use crate::parts::tunnel::expect_closed_by_filter;
use crate::process::Process;
use crate::support::services::observe::{status_document, wait_host};
use crate::support::services::{SELECTOR, annotate};
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The longest time from the owner's power loss to a new connection.
const FAILOVER_BOUND: Duration = Duration::from_secs(4);
/// Short, so that the time of the failover is measured precisely.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(50);
/// How soon removed state must return. The periodic refresh takes 15 s.
const RESTORE_BOUND: Duration = Duration::from_secs(2);

/// In BGP mode, other nodes forward their pods' egress traffic to the owner.
pub(super) fn from_all_nodes(cluster: &mut Cluster) -> Result<()> {
    let fixture = EgressFixture::start(cluster, AnnounceMode::Bgp)?;

    // The first two pods belong to the Service, on its owner and on another node.
    let local_pod = fixture.network.pod(cluster, OWNER, FIRST_POD)?;
    let remote_pod = fixture.network.pod(cluster, REMOTE_NODE, FIRST_POD)?;
    let bystander = fixture.network.pod(cluster, REMOTE_NODE, FIRST_POD + 1)?;
    let n2 = cluster.site.node(OWNER)?.clone();
    let n3 = cluster.site.node(REMOTE_NODE)?.clone();

    // The addresses return to n2 whenever it can serve them, because the steps below rely on that.
    let annotations = [
        (EGRESS, "true"),
        (ALL_NODES, "true"),
        ("vipcast.io/preferred-nodes", "n2,n1"),
        ("vipcast.io/fail-back", "true"),
    ];
    let web = fixture.service(cluster, &annotations)?;
    set_ready_endpoints(&web, PORT, &[&local_pod, &remote_pod])?;

    // n2 owns the addresses, n1 can take them over, and n3 forwards.
    let owner = fixture.vipcast(cluster, OWNER)?;
    wait_host(&web, OWNER)?;
    let standby = fixture.vipcast(cluster, SPARE_NODE)?;
    let mut forwarder = fixture.vipcast(cluster, REMOTE_NODE)?;
    wait_sources(&local_pod, fixture.vips)?;
    wait_sources(&remote_pod, fixture.vips)?;
    wait_sources(&bystander, node_addresses(REMOTE_NODE))?;

    expect_internal_traffic_untranslated(cluster, &remote_pod, &local_pod, fixture.vips)?;
    expect_status(&n3, fixture.vips)?;
    expect_large_packets_pass(cluster, &remote_pod, fixture.vips)?;
    expect_only_nodes_may_forward(cluster, &fixture, &remote_pod, &bystander)?;
    expect_kubespan_marks_avoided(&n2, &n3, &remote_pod, fixture.vips)?;
    expect_removed_state_restored(&n3, &remote_pod, fixture.vips)?;
    expect_blocked_tunnel_reported(cluster, &web, &remote_pod, fixture.vips)?;

    // Without an owner, or without vipcast on its node, the pod's traffic is dropped rather than masqueraded.
    annotate(&web, &json!({SELECTOR: "missing"}))?;
    wait_dropped(&remote_pod, "without an owner")?;
    annotate(&web, &json!({SELECTOR: null}))?;
    wait_host(&web, OWNER)?;
    wait_sources(&remote_pod, fixture.vips)?;

    forwarder.kill();
    wait_dropped(&remote_pod, "while vipcast is down")?;
    forwarder = fixture.vipcast(cluster, REMOTE_NODE)?;
    wait_sources(&remote_pod, fixture.vips)?;

    expect_power_loss_survived(cluster, &fixture, &owner, &remote_pod)?;

    // A stopped process leaves only the table that drops untranslated packets.
    standby.terminate(TIMEOUT)?;
    wait_clean(cluster.site.node(SPARE_NODE)?, &["table inet vipcast-egress"])?;
    wait_sources(&remote_pod, fixture.vips)?;

    // A reload of the host's firewall deletes the guard.
    forwarder.kill();
    n3.nft("delete table inet vipcast-egress")?;
    expect_closed_by_filter(&cluster.site.lab, &n3, REMOTE_NODE, "vipcast-egress", TUNNEL_PORT)?;

    // The next process removes what a killed one left, if no Service needs it.
    web.delete()?;
    cluster.site.lab.power_on_all()?;
    for number in 1..=3 {
        fixture.vipcast(cluster, number)?;
        wait_clean(cluster.site.node(number)?, &[])?;
    }

    wait_sources(&remote_pod, node_addresses(REMOTE_NODE))
}

/// Waits until the pod reaches the server in neither address family.
fn wait_dropped(pod: &Pod, situation: &str) -> Result<()> {
    wait::until(&format!("connections to be dropped {situation}"), TIMEOUT, || {
        let is_dropped = server().iter().all(|server| source_server::source(&pod.host, *server).is_err());
        ensure!(is_dropped, "the server answers");
        Ok(())
    })
}

/// Powers off the owner, n2. The pod soon connects again, and has never left with any address but the Service's.
fn expect_power_loss_survived(cluster: &Cluster, fixture: &EgressFixture, owner: &Process, pod: &Pod) -> Result<()> {
    let n2 = cluster.site.node(OWNER)?;
    // The owner must have set up fast failover with both other nodes.
    let successor_count = 2;
    wait_ready(owner, Role::ServiceOwner, successor_count, TIMEOUT)?;
    let failed_at = clock::now();

    // A running owner would notice that its first link is gone, and give up fast failover over the second.
    owner.freeze()?;
    cluster.site.lab.power_off(n2)?;
    owner.kill();

    let target = SocketAddr::new(server()[0], PORT);
    wait::until("a new connection", TIMEOUT, || source_server::connect(&pod.host, target, CONNECT_TIMEOUT))?;
    let elapsed = clock::since(failed_at);
    print_timing("new connections after the owner's power loss", elapsed);
    timing!(elapsed < FAILOVER_BOUND, "failover took {elapsed:?}");

    wait_sources(pod, fixture.vips)?;
    let sources = fixture.source_server.take_sources();
    ensure!(sources == fixture.vips.into(), "the pod left with {sources:?}");
    Ok(())
}

/// Fails unless the status of the forwarding node shows one pod, forwarded to n2, for each VIP.
fn expect_status(node: &Host, vips: [IpAddr; 2]) -> Result<()> {
    let status = status_document(node)?;
    let expected = vips
        .map(|vip| json!({"service": "default/web", "address": vip, "owner": "n2", "state": "forwarded", "pods": 1}));
    ensure!(status.pointer("/service_features/egress") == Some(&json!(expected)), "the status is {status:#}");
    Ok(())
}

/// Only the owner's firewall drops the tunnel's packets. The forwarding node notices it nevertheless.
fn expect_blocked_tunnel_reported(cluster: &Cluster, web: &Service, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let forwarder = cluster.site.node(REMOTE_NODE)?;
    wait::until("all VIPs to be up", TIMEOUT, || expect_all_vips_up(forwarder))?;

    let chain = format!("chain input {{ type filter hook input priority 100; udp dport {TUNNEL_PORT} drop; }}");
    let firewall = NetworkChange::table(cluster.site.node(OWNER)?, &chain)?;
    wait_dropped(pod, "by the firewall")?;

    // Both ends report the problem, and so do the alert and the readiness of the VIPs.
    for (node, peer) in [("n2", "n3"), ("n3", "n2")] {
        let problem = format!("no egress tunnel packets arrive from node {peer}");
        let remedy = format!(
            "allow UDP port {TUNNEL_PORT} in both directions, and run this version of vipcast on that node, with Linux \
             5.12 or later"
        );
        web.wait_event(&format!("Warning NodeProblem: node {node}: {problem}; {remedy}"), TIMEOUT)?;
    }
    wait_alert(&cluster.site.lab.nodes, "VipcastEgressBlocked", "instance", &["n3:2112"], TIMEOUT)?;
    let error = expect_all_vips_up(forwarder).err().context("status --cluster --ready succeeds")?;
    ensure!(error.to_string().contains("2 of 2 VIPs are degraded"), "the error is {error}");

    // The probes alone end the report, without traffic from the pod.
    drop(firewall);
    wait::until("the tunnel to be reported as working", TIMEOUT, || expect_status(forwarder, vips))?;
    wait_sources(pod, vips)
}

/// Runs `vipcast status --cluster --ready` on a node. The error includes its output.
fn expect_all_vips_up(node: &Host) -> Result<()> {
    node.exec(paths::vipcast()?, &["status", "--cluster", "--node", "127.0.0.1", "--ready"]).map(drop)
}

/// Egress still works if the nodes drop every packet with one of KubeSpan's marks (0x20 and 0x40). KubeSpan would not
/// encrypt such a tunnel packet.
fn expect_kubespan_marks_avoided(owner: &Host, forwarder: &Host, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let chain = "chain output { type filter hook output priority 0; meta mark & 0x60 != 0 drop; }";
    let _filters = [NetworkChange::table(owner, chain)?, NetworkChange::table(forwarder, chain)?];
    wait_sources(pod, vips)
}

/// The tunnel's address, the policy rules, the routes and the postrouting chain of a node. vipcast marks its routes and
/// rules with protocol 118.
fn forwarding_state(node: &Host) -> Result<String> {
    let mut lines = vec![node.ip("-br -4 address show dev vipcast-egress")?];
    for family in ["-4", "-6"] {
        lines.push(node.ip(&format!("{family} rule show"))?);
        lines.push(node.ip(&format!("{family} route show table all proto 118"))?);
    }
    lines.push(node.exec("nft", &["list chain inet vipcast-egress postrouting"])?);
    Ok(lines.concat())
}

/// Each part of a forwarding node's state returns long before the periodic refresh.
fn expect_removed_state_restored(node: &Host, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let expected = forwarding_state(node)?;
    for (program, arguments) in [
        ("ip", "-4 rule flush protocol 118"),
        ("ip", "-6 route flush table all proto 118"),
        ("ip", "-4 address flush dev vipcast-egress"),
        ("ip", "link set vipcast-egress down"),
        ("ip", "link delete vipcast-egress"),
        ("nft", "flush table inet vipcast-egress"),
        ("nft", "delete table inet vipcast-egress"),
    ] {
        node.exec(program, &arguments.split(' ').collect::<Vec<_>>())?;
        wait::promptly(&format!("the state to return after {program} {arguments}"), RESTORE_BOUND, || {
            let actual = forwarding_state(node)?;
            ensure!(actual == expected, "expected\n{expected}\nfound\n{actual}");
            Ok(())
        })?;
    }

    wait_sources(pod, vips)
}

/// TCP works even if both ends ignore ICMP errors, and UDP datagrams are fragmented.
fn expect_large_packets_pass(cluster: &Cluster, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    const TRANSFER_MEBIBYTES: u32 = 1;
    /// Several times the MTU.
    const DATAGRAM_BYTES: usize = 4000;

    // Without path MTU discovery, only the clamped MSS makes segments fit the tunnel.
    let filter = "chain input { type filter hook input priority 0; icmp type destination-unreachable drop; \
                  icmpv6 type packet-too-big drop; }";
    let filters = [NetworkChange::table(&pod.host, filter)?, NetworkChange::table(&cluster.site.lab.client, filter)?];
    for server in server() {
        source_server::transfer(&pod.host, server, TRANSFER_MEBIBYTES)?;
    }

    // UDP relies on path MTU discovery.
    drop(filters);
    for (server, vip) in server().into_iter().zip(vips) {
        let flow = Flow::open(&pod.host, server)?;
        wait_flow(&flow, DATAGRAM_BYTES, vip)?;
    }
    Ok(())
}
