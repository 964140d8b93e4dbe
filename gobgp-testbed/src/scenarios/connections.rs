//! Open connections through planned moves, with kube-proxy and a pod on each node.
//!
//! The nodes filter reverse paths strictly, and the client receives no ICMP errors.

mod faults;
mod firewall;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::control::{BOOT, Control};
use super::expect::{NetworkChange, host_prefix, print_timing, start_multipath_router};
use super::monitoring::expect_metrics;
use super::{Area, Run, Scenario, TIMEOUT, Tags};
use crate::cluster::Cluster;
use crate::fabric::{Fabric, Layout};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, management_address, node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::api::NODES;
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::pods::{Pod, PodNetwork, set_ready_endpoints, set_rollout_endpoints};
use crate::parts::release::Release;
use crate::parts::router::{Router, RouterKind};
use crate::parts::service::{ADDRESSES, Service};
use crate::parts::streams::{self, IdleStream, StreamServer, Streams};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::{clock, wait};

pub(super) const CONNECTIONS: &[Scenario] = &[
    Scenario {
        name: "83-connections-arp",
        description: "open connections survive rollouts, a rolling restart and a drain, and are reset if their node dies",
        // Its 120 busy connections and the cluster need more than one CPU.
        tags: Tags::full(Area::Connections).exclusive(),
        run: Run::Cluster(arp),
    },
    Scenario {
        name: "83-connections-bgp",
        description: "open connections follow an elected address through a router, until their limit or a firewall ends them",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(bgp),
    },
    Scenario {
        name: "83-connections-ecmp",
        description: "with the annotation, open connections survive when a node leaves or joins",
        tags: Tags::gate(Area::Connections).one_per_cpu(),
        run: Run::Cluster(ecmp),
    },
    Scenario {
        name: "83-connections-metallb",
        description: "open connections survive a move of an L2 address that is not bound, while kube-proxy (iptables) lags",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(metallb),
    },
    Scenario {
        name: "83-connections-racks",
        description: "open connections survive the termination of the only pod, and a drain to another rack",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(racks),
    },
    Scenario {
        name: "83-connections-metallb-ecmp",
        description: "the annotation keeps open connections with a BGPAdvertisement too",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(metallb_ecmp),
    },
    Scenario {
        name: "83-connections-link",
        description: "connections are reset if their node loses the Service's link, although the tunnel works",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(link_loss),
    },
    Scenario {
        name: "83-connections-uplink",
        description: "connections are reset if their previous owner loses its BGP sessions, although the tunnel works",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(uplink_loss),
    },
    Scenario {
        name: "83-connections-ecmp-fault",
        description: "with ECMP, connections are reset if their node withdraws because its pod network has failed",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(ecmp_fault),
    },
    Scenario {
        name: "83-connections-forbidden",
        description: "with port 0, the annotation opens no tunnel, and a move resets connections",
        tags: Tags::gate(Area::Connections).one_per_cpu(),
        run: Run::Cluster(forbidden),
    },
    Scenario {
        name: "83-connections-firewall",
        description: "forwarding respects source ranges and an output filter, and a firewall can be saved and reloaded",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(firewall::run),
    },
    Scenario {
        name: "83-connections-mtu",
        description: "a forwarded upload is not fragmented, and downloads adapt to a smaller path MTU",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(faults::mtu),
    },
    Scenario {
        name: "83-connections-pods",
        description: "connections are reset if their pod fails, and moves without connections leave nothing",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(faults::pods),
    },
    Scenario {
        name: "83-connections-late-slice",
        description: "open connections survive a rollout in which one IP family's EndpointSlice changes 5 s late",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(faults::late_slice),
    },
    Scenario {
        name: "83-connections-return-path",
        description: "with --symmetricReturnPath, a rollout keeps connections and a stop resets them",
        tags: Tags::full(Area::Connections).one_per_cpu(),
        run: Run::Cluster(faults::return_path),
    },
    Scenario {
        name: "83-connections-upgrade",
        description: "an upgrade from the latest release keeps connections with the flag, and has no tunnel without",
        tags: Tags::full(Area::Upgrade).exclusive().needs_release(Release::Latest),
        run: Run::Cluster(|cluster| faults::upgrade(cluster, Release::Latest)),
    },
    Scenario {
        name: "83-connections-format5",
        description: "the same from 17bd208, which keeps connections by default",
        tags: Tags::full(Area::Upgrade).exclusive().needs_release(Release::Format5),
        run: Run::Cluster(|cluster| faults::upgrade(cluster, Release::Format5)),
    },
];

const KEEP: &str = "vipcast.io/keep-connections";
const NODE_SELECTOR: &str = "vipcast.io/node-selector";
const COUNT: usize = 30;
/// Far below the ports that the kernel chooses.
const FIRST_SOURCE_PORT: u16 = 10_000;
const LAN_VIPS: [&str; 2] = ["10.77.0.100", "fd77::100"];
const ROUTED_VIPS: [&str; 2] = ["10.90.0.1", "fd90::1"];
/// How soon the clients of a dead node must be reset.
const RESET_BOUND: Duration = Duration::from_secs(2);
/// Longer than it takes to give up on a node.
const DOWNTIME: Duration = Duration::from_millis(1500);

fn arp(cluster: &mut Cluster) -> Result<()> {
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

fn bgp(cluster: &mut Cluster) -> Result<()> {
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
fn wait_unreachable(node: &Host, carrier: &str) -> Result<()> {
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

fn ecmp(cluster: &mut Cluster) -> Result<()> {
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

fn metallb(cluster: &mut Cluster) -> Result<()> {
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

fn racks(cluster: &mut Cluster) -> Result<()> {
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

fn metallb_ecmp(cluster: &mut Cluster) -> Result<()> {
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

fn link_loss(cluster: &mut Cluster) -> Result<()> {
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
fn uplink_loss(cluster: &mut Cluster) -> Result<()> {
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
fn ecmp_fault(cluster: &mut Cluster) -> Result<()> {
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

fn forbidden(cluster: &mut Cluster) -> Result<()> {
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
fn expect_reset_on_request(event: &str, idle: Vec<IdleStream>) -> Result<()> {
    for mut stream in idle {
        let result = stream.download().map_err(|error| error.kind());
        ensure!(result == Err(ErrorKind::ConnectionReset), "a request after {event} ended with {result:?}");
    }
    Ok(())
}

fn set_node_address(cluster: &Cluster, number: u8, address: Ipv4Addr) -> Result<()> {
    let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
    cluster.api(1)?.merge(&format!("{NODES}/n{number}/status"), &json!({"status": status}))
}

fn arp_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    Ok(keeping(for_services(cluster.lan_spec(number, Net::Data.device())?)).switch("servicesElection"))
}

fn keeping(spec: VipcastSpec) -> VipcastSpec {
    spec.flag("servicesKeepConnections", "300")
}

fn for_services(spec: VipcastSpec) -> VipcastSpec {
    spec.without("address").without("controlplane").switch("services")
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

fn expect_alive(event: &str, all: &[&Streams]) -> Result<()> {
    for (index, streams) in all.iter().enumerate() {
        let survivors = streams.survivors(TIMEOUT).with_context(|| format!("after {event}, set {index}"))?;
        ensure!(survivors == COUNT, "{survivors} of {COUNT} connections of set {index} have survived {event}");
    }
    Ok(())
}

fn expect_usable(idle: Vec<IdleStream>) -> Result<()> {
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

fn expect_no_state(cluster: &Cluster) -> Result<()> {
    cluster.site.lab.nodes.iter().try_for_each(expect_no_tunnel)
}

fn expect_no_tunnel(node: &Host) -> Result<()> {
    let state = [node.ip("link")?, node.ip("rule")?, node.ip("-6 rule")?, node.exec("nft", &["list", "ruleset"])?];
    let state = state.concat();
    let has_part = state.contains("vipcast-relay") || state.contains("lookup 117999");
    ensure!(!has_part, "{} has a part of the tunnel", node.name());
    Ok(())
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

/// Three nodes, and a Service with policy Local whose only endpoint is at first on n1.
struct Fixture {
    vipcasts: BTreeMap<u8, (VipcastSpec, Rc<Process>)>,
    service: Service,
    vips: Vec<IpAddr>,
    port: u16,
    next_source_port: Cell<u16>,
    client: Host,
    nodes: Vec<Host>,
    _servers: Vec<StreamServer>,
    pods: Vec<Pod>,
    /// Makes the client drop ICMP errors.
    filter: Option<NetworkChange>,
    network: PodNetwork,
}

impl Fixture {
    fn new(cluster: &Cluster, vips: &[&str], mode: ProxyMode) -> Result<Self> {
        let client = cluster.site.lab.client.clone();
        let no_errors = "icmp type destination-unreachable drop; icmpv6 type packet-too-big drop";
        let filter = NetworkChange::input_filter(&client, no_errors)?;

        let network = PodNetwork::start_in(mode, cluster)?;
        let pods = node_numbers().map(|number| network.pod(cluster, number, 5)).collect::<Result<Vec<_>>>()?;
        // The conntrack entries of earlier scenarios must not count as this Service's.
        let port = 10_000 + u16::try_from(clock::now().as_secs() % 20_000)?;
        let ports = json!([{"name": "http", "port": port}]);
        let families = if vips.len() > 1 { "RequireDualStack" } else { "SingleStack" };
        let spec = json!({"ports": ports, "ipFamilyPolicy": families, "externalTrafficPolicy": "Local"});
        Ok(Self {
            vipcasts: BTreeMap::new(),
            service: Service::create(&cluster.api(1)?, "web", &[(ADDRESSES, &vips.join(","))], &spec)?,
            vips: vips.iter().map(|vip| vip.parse()).collect::<Result<_, _>>()?,
            port,
            next_source_port: Cell::new(FIRST_SOURCE_PORT),
            client,
            nodes: cluster.site.lab.nodes.clone(),
            _servers: pods.iter().map(|pod| StreamServer::start(&pod.host)).collect::<Result<_>>()?,
            pods,
            filter: Some(filter),
            network,
        })
    }

    fn start(
        &mut self,
        cluster: &mut Cluster,
        mut spec_of: impl FnMut(&Cluster, u8) -> Result<VipcastSpec>,
    ) -> Result<()> {
        set_ready_endpoints(&self.service, streams::PORT, &[self.first_pod()?])?;
        for number in node_numbers() {
            let spec = spec_of(cluster, number)?.flag("kubeProxyHealthAddress", "off");
            self.start_vipcast(cluster, number, spec)?;
        }
        self.wait_only(1)
    }

    fn first_pod(&self) -> Result<&Pod> {
        self.pods.first().context("there is no pod")
    }

    fn start_vipcast(&mut self, cluster: &mut Cluster, number: u8, spec: VipcastSpec) -> Result<()> {
        let vipcast = cluster.site.vipcast(number, &spec)?;
        wait::until("the node to be ready", TIMEOUT, || Control::of(cluster.site.node(number)?).expect_ready())?;
        self.vipcasts.insert(number, (spec, vipcast));
        Ok(())
    }

    /// Stops a process, and returns its settings.
    fn stop(&mut self, number: u8) -> Result<VipcastSpec> {
        let (spec, vipcast) = self.vipcasts.remove(&number).context("no such process")?;
        vipcast.terminate(TIMEOUT)?;
        Ok(spec)
    }

    /// Stops all processes at once, as the deletion of their DaemonSet does.
    fn stop_all(&mut self) -> Result<()> {
        let vipcasts = std::mem::take(&mut self.vipcasts);
        vipcasts.values().try_for_each(|(_, vipcast)| vipcast.term())?;
        vipcasts.values().try_for_each(|(_, vipcast)| vipcast.wait_exit(TIMEOUT).map(drop))
    }

    /// The connections must also work while the process is down.
    fn restart(&mut self, cluster: &mut Cluster, number: u8, streams: &[&Streams]) -> Result<()> {
        let spec = self.stop(number)?;
        // kube-proxy depends on `nft`, which aborts on some rules that the kernel accepts.
        cluster.site.lab.nodes.iter().try_for_each(|node| node.exec("nft", &["list", "ruleset"]).map(drop))?;
        wait::holds("the connections", DOWNTIME, || expect_alive(&format!("the exit on n{number}"), streams))?;
        self.start_vipcast(cluster, number, spec)?;
        expect_alive(&format!("the restart on n{number}"), streams)
    }

    /// The kernel could choose the port of a connection that a move has reset. Its node still tracks that one as open,
    /// and so does not pass the new one on.
    fn unused_ports(&self) -> [u16; COUNT] {
        std::array::from_fn(|_| self.next_source_port.replace(self.next_source_port.get() + 1))
    }

    /// The server closes these connections first, so the client can reuse their ports at once.
    fn open_and_close(&self, source_ports: &[u16]) -> Result<()> {
        for (source_port, vip) in source_ports.iter().zip(self.vips.iter().cycle()) {
            streams::server_name(&self.client, *source_port, SocketAddr::new(*vip, self.port))?;
        }
        Ok(())
    }

    fn open(&self) -> Result<Streams> {
        let open = || Streams::open(&self.client, &self.unused_ports(), &self.vips, self.port);
        let streams = wait::until("connections", TIMEOUT, open)?;
        expect_alive("their start", &[&streams])?;
        Ok(streams)
    }

    fn open_idle(&self) -> Result<Vec<IdleStream>> {
        self.vips.iter().map(|vip| IdleStream::open(&self.client, SocketAddr::new(*vip, self.port))).collect()
    }

    fn set_ready(&self, nodes: &[u8]) -> Result<()> {
        set_rollout_endpoints(&self.service, streams::PORT, &Vec::from_iter(&self.pods), nodes)
    }

    /// Lets all pods terminate but the one on this node, and waits for the move.
    fn roll_out(&self, number: u8) -> Result<()> {
        self.set_ready(&[number])?;
        self.wait_only(number)
    }

    /// Moves the addresses by an edit, which also sets the annotation.
    fn select(&self, number: u8, keep: &str) -> Result<()> {
        let annotations = json!({NODE_SELECTOR: format!("kubernetes.io/hostname=n{number}"), KEEP: keep});
        self.service.patch(&json!({"metadata": {"annotations": annotations}}))?;
        self.wait_only(number)
    }

    fn fail_back(&self, number: u8) -> Result<()> {
        let annotations = json!({
            "vipcast.io/preferred-nodes": format!("n{number}"), "vipcast.io/fail-back": "true",
            NODE_SELECTOR: null, KEEP: "true",
        });
        self.service.patch(&json!({"metadata": {"annotations": annotations}}))?;
        self.wait_only(number)
    }

    /// Waits until this node announces both addresses, and the others none.
    fn wait_only(&self, number: u8) -> Result<()> {
        wait::until(&format!("only n{number} to announce the addresses"), TIMEOUT, || {
            for (node, other) in self.nodes.iter().zip(1..) {
                let status: Value = serde_json::from_str(&Control::of(node).run(&["status", "--json"])?.out)?;
                let announced =
                    status.items_at("/vips").iter().filter(|vip| !vip.items_at("/announced_to").is_empty()).count();
                ensure!(
                    announced == if other == number { self.vips.len() } else { 0 },
                    "n{other} announces {announced}"
                );
            }
            Ok(())
        })
    }

    fn wait_paths(&self, router: &Router, count: usize) -> Result<()> {
        wait::until(&format!("{count} next hops"), TIMEOUT, || {
            for (family, vip) in ["-4", "-6"].iter().zip(&self.vips) {
                let route = router.host().ip(&format!("{family} route show {vip}"))?;
                ensure!(route.matches("via").count() == count, "the route is {route}");
            }
            Ok(())
        })
    }
}
