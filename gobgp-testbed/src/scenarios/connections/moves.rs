//! Open connections through planned moves, with kube-proxy and a pod on each node.
//!
//! The nodes filter reverse paths strictly, and the client receives no ICMP errors.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, host_prefix, print_timing, start_multipath_router};
use crate::fabric::{Fabric, Layout};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, management_address, node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::api::NODES;
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::pods::set_rollout_endpoints;
use crate::parts::router::{Router, RouterKind};
use crate::parts::streams::{self, IdleStream, Streams};
use crate::process::Process;
use crate::support::connections::{
    COUNT, DOWNTIME, Fixture, KEEP, LAN_VIPS, ROUTED_VIPS, arp_spec, expect_alive, expect_no_tunnel, for_services,
    keeping,
};
use crate::support::control::{BOOT, Control};
use crate::support::monitoring::expect_metrics;
use crate::wait::{self, TIMEOUT};

/// How soon the clients of a dead node must be reset.
const RESET_BOUND: Duration = Duration::from_secs(2);

pub(super) fn arp(cluster: &mut Cluster) -> Result<()> {
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    fixture.start(cluster, arp_spec)?;
    expect_no_state(cluster)?;
    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout", &[&on_n1])?;
    wait_metric(cluster.site.node(1)?, "vipcast_kept_connections 30")?;
    wait_metric(cluster.site.node(2)?, "vipcast_forwarded_addresses 2")?;
    // No other node has a ready pod, so the addresses stay.
    fixture.restart(cluster, 2, &[&on_n1])?;
    fixture.wait_only(2)?;

    let on_n2 = fixture.open()?;
    let idle = fixture.open_idle()?;
    // When the addresses return, n2 must not mistake n3's connections for its own closed ones.
    let ports = fixture.unused_ports();
    fixture.open_and_close(&ports)?;
    fixture.roll_out(3)?;
    let on_n3 = fixture.open()?;
    let reusing = Streams::open(&fixture.client, &ports, &fixture.vips, fixture.port)?;
    expect_usable(idle)?;
    fixture.roll_out(2)?;
    expect_alive("a move on and back", &[&on_n1, &on_n2, &on_n3, &reusing])?;
    drop(reusing);

    fixture.set_ready(&[1, 2, 3])?;
    for number in [1, 3, 2] {
        fixture.restart(cluster, number, &[&on_n1, &on_n2, &on_n3])?;
    }

    // n3's connections pass the tunnel beside those of the dead node.
    fixture.roll_out(2)?;
    expect_alive("a rollout after the restarts", &[&on_n1, &on_n2, &on_n3])?;
    expect_reset_by_failure(cluster, 1, on_n1)?;
    expect_alive("the failure of another node", &[&on_n2, &on_n3])?;
    expect_reset_by_failure(cluster, 3, on_n3)
}

pub(super) fn bgp(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &ROUTED_VIPS, ProxyMode::Nftables)?;
    fixture.start(cluster, |cluster, number| {
        Ok(for_services(cluster.spec(number, &[&router])?).switch("servicesElection"))
    })?;
    let _racks = route_between_nodes(cluster, &router)?;
    expect_reset_by_default(cluster, &fixture)?;

    // The annotation works without the flag.
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "true"}}}))?;
    // With policy Cluster, the first node also masquerades the connections.
    fixture.service.patch(&json!({"spec": {"externalTrafficPolicy": "Cluster"}}))?;
    fixture.set_ready(&[1, 2, 3])?;
    let streams = fixture.open()?;

    let control = Control::of(cluster.site.node(1)?);
    control.run_ok(&["drain"])?;
    expect_alive("a drain", &[&streams])?;
    let error = control.run_ok(&["drain", "--wait", "--timeout", "1"]).err().context("the drain has not waited")?;
    for expected in ["open connections remain: 30", "open connections of Service default/web, until 20"] {
        ensure!(format!("{error:#}").contains(expected), "{error:#}");
    }
    streams.half_close()?;
    wait_metric(cluster.site.node(1)?, "vipcast_kept_connections 15")?;
    let downloads = streams.survivors(TIMEOUT)?;
    ensure!(downloads == COUNT / 2, "{downloads} half-closed downloads go on");
    drop(streams);
    let output = control.run(&["drain", "--wait", "--timeout", "30"])?;
    ensure!(output.out.contains("no open connections remain; "), "{output:?}");
    wait::until("the tunnels to be removed", TIMEOUT, || expect_no_state(cluster))?;
    control.undrain()?;

    fixture.select(1, "false")?;
    let streams = fixture.open()?;
    fixture.select(2, "false")?;
    streams.wait_reset(TIMEOUT)?;
    expect_no_state(cluster)?;

    let streams = fixture.open()?;
    fixture.fail_back(3)?;
    expect_alive("a fail-back", &[&streams])?;
    fixture.select(3, "1")?;
    streams.wait_reset(TIMEOUT)?;

    let _firewall = NetworkChange::input_filter(cluster.site.node(3)?, "udp dport 7481 drop")?;
    let streams = fixture.open()?;
    fixture.select(1, "true")?;
    wait_unreachable(cluster.site.node(1)?, "n3")?;
    streams.wait_reset(TIMEOUT)
}

/// Waits until `node` reports that it cannot forward to `carrier`.
pub(super) fn wait_unreachable(node: &Host, carrier: &str) -> Result<()> {
    wait::until("the finding", TIMEOUT, || {
        let status = Control::of(node).status(BOOT)?;
        let findings = status.items_at("/findings");
        let finding = findings.iter().find(|finding| finding.text_at("/code") == "connections_unreachable");
        let text = finding.with_context(|| format!("the findings are {findings:?}"))?.to_string();
        ensure!(text.contains(carrier) && text.contains("UDP port 7481"), "the finding is {text}");
        Ok(())
    })
}

/// Without the flag and the annotation, a rollout creates no tunnel, rule or Lease. It ends on n1 again.
fn expect_reset_by_default(cluster: &Cluster, fixture: &Fixture) -> Result<()> {
    // The node of the reset connections keeps their conntrack entries, which must not count on n1 later.
    fixture.roll_out(3)?;
    let streams = fixture.open()?;
    // Segments that reach the new owner before kube-proxy's rules must not be trapped in conntrack.
    fixture.network.proxies.iter().try_for_each(Process::freeze)?;
    fixture.roll_out(2)?;
    fixture.network.proxies.iter().try_for_each(Process::thaw)?;
    expect_no_state(cluster)?;
    streams.wait_reset(TIMEOUT)?;
    let leases = json!(cluster.api(1)?.list("/apis/coordination.k8s.io/v1/leases")?).to_string();
    ensure!(
        leases.contains("plndr-svcs-lock") && !leases.contains("vipcast.io/connections"),
        "the Leases are {leases}"
    );
    fixture.roll_out(1)
}

pub(super) fn ecmp(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &ROUTED_VIPS, ProxyMode::Nftables)?;
    fixture.start(cluster, |cluster, number| {
        Ok(for_services(cluster.spec(number, &[&router])?).without("leaderElection"))
    })?;
    router.host().sysctl(&["net.ipv4.fib_multipath_hash_policy=1", "net.ipv6.fib_multipath_hash_policy=1"])?;
    expect_no_state(cluster)?;
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "true"}}}))?;
    wait_metric(cluster.site.node(2)?, "vipcast_forwarded_addresses 2")?;
    wait_metric(cluster.site.node(3)?, "vipcast_forwarded_addresses 2")?;
    let on_n1 = fixture.open()?;
    fixture.set_ready(&[1, 2, 3])?;
    fixture.wait_paths(&router, 3)?;
    expect_alive("two joins", &[&on_n1])?;

    wait_metric(cluster.site.node(1)?, "vipcast_forwarded_addresses 2")?;
    let spread = fixture.open()?;
    fixture.restart(cluster, 2, &[&on_n1, &spread])?;
    fixture.wait_paths(&router, 3)?;
    expect_alive("a new process", &[&on_n1, &spread])?;

    fixture.set_ready(&[2, 3])?;
    fixture.wait_paths(&router, 2)?;
    expect_alive("a rollout", &[&on_n1, &spread])?;
    fixture.set_ready(&[1, 2, 3])?;
    fixture.wait_paths(&router, 3)?;

    let output = Control::of(cluster.site.node(1)?).run(&["drain"])?;
    ensure!(output.out.contains("open connections still pass through it"), "{output:?}");
    fixture.wait_paths(&router, 2)?;
    expect_alive("a drain", &[&on_n1, &spread])?;
    expect_reset_by_failure(cluster, 1, on_n1)?;

    // A download ends only when the server's next segment is refused.
    drop(spread);
    let survivors = || cluster.site.lab.nodes.iter().skip(1);
    wait::until("the connections to be closed", TIMEOUT, || {
        survivors().try_for_each(|node| expect_no_open_connection(node, fixture.port))
    })?;
    fixture.stop_all()?;
    survivors().try_for_each(expect_no_tunnel)
}

pub(super) fn metallb(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    // The pod network creates its own Nodes.
    cluster.delete_all(NODES)?;
    installation.api.apply(&object("IPAddressPool", "lan", json!({"addresses": LAN_VIPS.map(host_prefix)})))?;
    installation.api.apply(&object("L2Advertisement", "lan", json!({})))?;
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Iptables)?;
    fixture.start(cluster, |cluster, number| installation.spec(cluster, number).map(keeping))?;

    // Segments that reach the new owner before kube-proxy's rules must leave no conntrack entry that traps them.
    let on_n1 = fixture.open()?;
    fixture.network.proxies.iter().try_for_each(Process::freeze)?;
    fixture.roll_out(2)?;
    expect_alive("a rollout ahead of kube-proxy", &[&on_n1])?;
    fixture.network.proxies.iter().try_for_each(Process::thaw)?;
    let on_n2 = fixture.open()?;
    fixture.set_ready(&[2, 3])?;
    fixture.restart(cluster, 2, &[&on_n1, &on_n2])?;
    expect_reset_by_failure(cluster, 2, on_n2)?;
    expect_alive("the failure of another node", &[&on_n1])
}

pub(super) fn racks(cluster: &mut Cluster) -> Result<()> {
    // The fabric forwards only IPv4.
    let mut fixture = Fixture::new(cluster, &ROUTED_VIPS[..1], ProxyMode::Nftables)?;
    let fabric = Fabric::start(&mut cluster.site, Layout::THREE_RACKS)?;
    for number in node_numbers() {
        set_node_address(cluster, number, fabric.layout.node_address(number))?;
    }
    fixture.start(cluster, |cluster, number| {
        Ok(keeping(for_services(fabric.peered(cluster.spec(number, &[])?, number))).switch("servicesElection"))
    })?;

    let earlier = fixture.open()?;
    set_rollout_endpoints(&fixture.service, streams::PORT, &[fixture.first_pod()?], &[])?;
    wait::holds("the connections", DOWNTIME, || expect_alive("the termination of the only pod", &[&earlier]))?;
    let later = fixture.open()?;
    let idle = fixture.open_idle()?;

    fixture.set_ready(&[1, 2])?;
    Control::of(cluster.site.node(1)?).run_ok(&["drain"])?;
    fixture.wait_only(2)?;
    expect_alive("a drain", &[&earlier, &later])?;
    expect_usable(idle)
}

pub(super) fn metallb_ecmp(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    router.host().sysctl(&["net.ipv4.fib_multipath_hash_policy=1"])?;
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    cluster.delete_all(NODES)?;
    let peer = json!({"myASN": NODE_AS, "peerASN": router.asn(), "peerAddress": router.kind().address()});
    installation.api.apply(&object("BGPPeer", "router", peer))?;
    installation.api.apply(&object("IPAddressPool", "routed", json!({"addresses": ROUTED_VIPS.map(host_prefix)})))?;
    installation.api.apply(&object("BGPAdvertisement", "routed", json!({})))?;
    // An IPv4 BGPPeer gets only IPv4 routes.
    let mut fixture = Fixture::new(cluster, &ROUTED_VIPS[..1], ProxyMode::Nftables)?;
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "true"}}}))?;
    fixture.start(cluster, |cluster, number| installation.spec(cluster, number))?;
    wait_metric(cluster.site.node(2)?, "vipcast_forwarded_addresses 1")?;
    wait_metric(cluster.site.node(3)?, "vipcast_forwarded_addresses 1")?;

    let on_n1 = fixture.open()?;
    fixture.set_ready(&[1, 2, 3])?;
    fixture.wait_paths(&router, 3)?;
    expect_alive("two joins", &[&on_n1])?;
    Control::of(cluster.site.node(1)?).run_ok(&["drain"])?;
    fixture.wait_paths(&router, 2)?;
    expect_alive("a drain", &[&on_n1])
}

pub(super) fn link_loss(cluster: &mut Cluster) -> Result<()> {
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    node_numbers().try_for_each(|number| set_node_address(cluster, number, management_address(number)))?;
    fixture.start(cluster, arp_spec)?;
    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout with the tunnel on another link", &[&on_n1])?;

    let _on_n2 = fixture.open()?;
    let idle = fixture.open_idle()?;
    fixture.set_ready(&[2, 3])?;
    cluster.site.lab.drop_carrier(cluster.site.node(2)?, Net::Data)?;
    fixture.wait_only(3)?;
    expect_reset_on_request("the loss of the link", idle)
}

/// With BGP, only the sessions show that a previous owner has lost the link to its clients.
pub(super) fn uplink_loss(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &ROUTED_VIPS, ProxyMode::Nftables)?;
    node_numbers().try_for_each(|number| set_node_address(cluster, number, management_address(number)))?;
    fixture.start(cluster, |cluster, number| {
        Ok(keeping(for_services(cluster.spec(number, &[&router])?)).switch("servicesElection"))
    })?;
    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout with the tunnel on another link", &[&on_n1])?;
    cluster.site.lab.cut_all(&[cluster.site.node(1)?.clone()], &[Net::Data])?;
    on_n1.wait_reset(TIMEOUT)
}

/// With ECMP, a node that withdraws because of a fault keeps no connections.
pub(super) fn ecmp_fault(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &ROUTED_VIPS, ProxyMode::Nftables)?;
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "true"}}}))?;
    fixture.start(cluster, |cluster, number| {
        Ok(for_services(cluster.spec(number, &[&router])?).without("leaderElection"))
    })?;
    wait_metric(cluster.site.node(2)?, "vipcast_forwarded_addresses 2")?;
    wait_metric(cluster.site.node(3)?, "vipcast_forwarded_addresses 2")?;
    let on_n1 = fixture.open()?;
    fixture.set_ready(&[1, 2, 3])?;
    fixture.wait_paths(&router, 3)?;
    expect_alive("two joins", &[&on_n1])?;

    let status = json!({"conditions": [{"type": "NetworkUnavailable", "status": "True"}]});
    cluster.api(1)?.merge(&format!("{NODES}/n1/status"), &json!({"status": status}))?;
    fixture.wait_paths(&router, 2)?;
    on_n1.wait_reset(TIMEOUT)
}

pub(super) fn forbidden(cluster: &mut Cluster) -> Result<()> {
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "true"}}}))?;
    fixture.start(cluster, |cluster, number| {
        Ok(arp_spec(cluster, number)?.without("servicesKeepConnections").flag("servicesKeepConnectionsPort", "0"))
    })?;
    let _streams = fixture.open()?;
    let idle = fixture.open_idle()?;
    fixture.roll_out(2)?;
    expect_no_state(cluster)?;
    expect_reset_on_request("a rollout", idle)
}

/// As after any failure, only a client that sends can be reset.
pub(super) fn expect_reset_on_request(event: &str, idle: Vec<IdleStream>) -> Result<()> {
    for mut stream in idle {
        let result = stream.download().map_err(|error| error.kind());
        ensure!(result == Err(ErrorKind::ConnectionReset), "a request after {event} ended with {result:?}");
    }
    Ok(())
}

pub(super) fn set_node_address(cluster: &Cluster, number: u8, address: Ipv4Addr) -> Result<()> {
    let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
    cluster.api(1)?.merge(&format!("{NODES}/n{number}/status"), &json!({"status": status}))
}

/// Sends the traffic between the nodes through the router, as between racks.
fn route_between_nodes(cluster: &Cluster, router: &Router) -> Result<Vec<NetworkChange>> {
    const ROUTER_HOST: u8 = 2;
    let no_redirects = "chain out { type filter hook output priority 0; icmp type redirect drop; }";
    let mut changes = vec![NetworkChange::table(router.host(), no_redirects)?];
    for (node, number) in cluster.site.lab.nodes.iter().zip(1..) {
        // Only the tunnel is routed, so that the pod network keeps its next hops.
        let route = format!("default via {} table 83", Net::Data.v4(ROUTER_HOST));
        changes.push(NetworkChange::ip(node, &format!("route add {route}"), &format!("route del {route}"))?);
        let rule = format!("from {} ipproto udp dport 7481 lookup 83", node_address(number));
        changes.push(NetworkChange::ip(node, &format!("rule add {rule}"), &format!("rule del {rule}"))?);
    }
    Ok(changes)
}

pub(super) fn expect_usable(idle: Vec<IdleStream>) -> Result<()> {
    for mut stream in idle {
        stream.upload().context("failed to send on a connection that was idle during the move")?;
        stream.download().context("failed to receive on a connection that was idle during the move")?;
    }
    Ok(())
}

fn expect_reset_by_failure(cluster: &Cluster, number: u8, streams: Streams) -> Result<()> {
    cluster.site.lab.cut_all(&[cluster.site.node(number)?.clone()], &[Net::Data])?;
    let from = clock::now();
    streams.wait_reset(TIMEOUT)?;
    let delay = clock::since(from);
    print_timing("failure of a previous owner until its last client is reset", delay);
    timing!(delay < RESET_BOUND, "the clients of n{number} were reset after {delay:?}");
    Ok(())
}

pub(super) fn expect_no_state(cluster: &Cluster) -> Result<()> {
    cluster.site.lab.nodes.iter().try_for_each(expect_no_tunnel)
}

/// The node can still have entries of earlier scenarios, whose Services had other ports.
fn expect_no_open_connection(node: &Host, service_port: u16) -> Result<()> {
    const OPEN_STATES: [&str; 4] = ["SYN_RECV", "ESTABLISHED", "FIN_WAIT", "CLOSE_WAIT"];
    let table = node.exec("cat", &["/proc/thread-self/net/nf_conntrack"])?;
    let port = format!("dport={service_port} src=");
    let answered = table.lines().filter(|entry| entry.contains(&port) && !entry.contains("[UNREPLIED]"));
    let open: Vec<_> = answered.filter(|entry| OPEN_STATES.iter().any(|state| entry.contains(state))).collect();
    ensure!(open.is_empty(), "{} has open connections: {open:?}", node.name());
    Ok(())
}

fn wait_metric(node: &Host, line: &str) -> Result<()> {
    wait::until(line, TIMEOUT, || expect_metrics(node, &[line]))
}
