//! Egress from a Service's address, seen by a server behind the router.

pub(super) mod ipvs;

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use anyhow::bail;

use super::lan::wait_host;
use super::*;
use crate::heartbeats::{Role, wait_ready};
use crate::host::Host;
use crate::outcome::timing;
use crate::parts::egress::{ALL_NODES, AnnounceMode, EGRESS, EgressFixture, server, wait_sources};
use crate::parts::pods::{Pod, set_endpoints};
use crate::parts::prometheus::wait_alert;
use crate::parts::source_server::{self, Flow, PORT, SourceServer};
use crate::paths;
use crate::scenarios::expect::Undo;

const PORTS: &str = "kube-vip.io/egress-destination-ports";
const SELECTOR: &str = "vipcast.io/node-selector";
const TUNNEL_PORT: u16 = 7480;

/// The addresses that the CNI plugin masquerades with.
fn node_addresses(number: u8) -> [IpAddr; 2] {
    [node_address(number), node_address6(number)]
}

fn annotate(service: &Service, annotations: &Value) -> Result<()> {
    service.patch(&json!({"metadata": {"annotations": annotations}}))
}

fn wait_flow(flow: &Flow, length: usize, expected: IpAddr) -> Result<()> {
    wait::until(&format!("the UDP flow to leave with {expected}"), TIMEOUT, || {
        let source = flow.source(length)?;
        ensure!(source == expected, "the source is {source}");
        Ok(())
    })
}

/// Waits until the flow of each address family leaves with that family's source.
fn wait_flows(flows: &[Flow; 2], sources: [IpAddr; 2]) -> Result<()> {
    for (flow, source) in flows.iter().zip(sources) {
        wait_flow(flow, 1, source)?;
    }
    Ok(())
}

/// Waits until a node has no table, interface or policy rule of vipcast, apart from the `expected` lines.
fn wait_clean(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until(&format!("{} to have no egress state", node.name()), TIMEOUT, || {
        let tables = node.exec("nft", &["list", "tables"])?;
        let all = [tables, node.ip("-br link")?, node.ip("rule")?, node.ip("-6 rule")?].concat();
        let leftovers: Vec<&str> =
            all.lines().filter(|line| line.contains("vipcast") || line.contains("fwmark")).collect();
        ensure!(leftovers == expected, "leftover state: {leftovers:?}");
        Ok(())
    })
}

/// Tests kube-vip's egress annotations in ARP mode, with the port filter enabled.
pub(super) fn on_the_owner(cluster: &mut Cluster) -> Result<()> {
    let fixture = EgressFixture::start(cluster, AnnounceMode::Arp)?;
    let pod = |node, host_number| fixture.network.pod(cluster, node, host_number);
    let first = pod(2, 5)?;
    let second = pod(2, 6)?;
    let bystander = pod(2, 7)?;
    let remote = pod(3, 5)?;
    let n2 = cluster.site.node(2)?.clone();
    n2.nft("table ip kube_vip_v4 { chain kube_vip_snat_uid { type nat hook postrouting priority 100; }; }")?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = fixture.spec(cluster, number)?.switch("onlyAllowTrafficServicePorts").env("egress_clean", true);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    let web = fixture.service(cluster, &[("vipcast.io/preferred-nodes", "n1")])?;
    set_endpoints(&web, PORT, &[&first, &second], true)?;
    let [vip4, vip6] = fixture.vips;
    web.wait_status(&[&vip4.to_string(), &vip6.to_string()], TIMEOUT)?;
    wait_sources(&first, node_addresses(2))?;
    let flows = [Flow::open(&first.host, server()[0])?, Flow::open(&first.host, server()[1])?];
    wait_flows(&flows, node_addresses(2))?;

    // The address moves to the pods although they are not ready, and their open flows change their source.
    set_endpoints(&web, PORT, &[&first, &second], false)?;
    annotate(&web, &json!({EGRESS: "true"}))?;
    wait_sources(&first, fixture.vips)?;
    wait_sources(&second, fixture.vips)?;
    wait_flows(&flows, fixture.vips)?;
    wait_sources(&bystander, node_addresses(2))?;
    ensure!(!n2.exec("nft", &["list", "tables"])?.contains("kube_vip"), "kube-vip's table remains");
    expect_metrics(&n2, &[r#"vipcast_egress_pods{address="10.77.0.76",service="default/web",state="translated"} 2"#])?;

    let check = fixture.spec(cluster, 2)?.check().start_as("check", &n2)?;
    check.wait_exit(TIMEOUT)?;
    ensure!(check.output().contains("nftables NAT and conntrack work"), "vipcast check printed {}", check.output());
    expect_internal_traffic_untranslated(cluster, &first, &remote, fixture.vips)?;

    select_destinations(&web, &first, &flows[0], fixture.vips)?;
    wait_flows(&flows, fixture.vips)?;
    set_endpoints(&web, PORT, &[&second], true)?;
    wait_flows(&flows, node_addresses(2))?;
    set_endpoints(&web, PORT, &[&remote], true)?;
    wait_sources(&remote, fixture.vips)?;
    wait_sources(&second, node_addresses(2))?;

    vipcasts.last().context("no vipcast")?.kill();
    wait_clean(cluster.site.node(3)?, &[])
}

/// Connections to pods, Services and nodes are not translated.
fn expect_internal_traffic_untranslated(cluster: &Cluster, pod: &Pod, remote: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let on_pod = SourceServer::start(&remote.host)?;
    let on_node = SourceServer::start(cluster.site.node(1)?)?;
    let inner = Service::create(
        &cluster.api(1)?,
        "inner",
        &[],
        &json!({"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}),
    )?;
    set_endpoints(&inner, PORT, &[remote], true)?;
    let cluster_ip =
        inner.object()?.pointer("/spec/clusterIP").and_then(Value::as_str).context("no ClusterIP")?.parse()?;

    let direct =
        [remote.addresses, node_addresses(1)].concat().into_iter().map(|address| SocketAddr::new(address, PORT));
    for target in direct.chain([SocketAddr::new(cluster_ip, 80)]) {
        wait::until(&format!("{target} to answer"), TIMEOUT, || {
            source_server::connect(&pod.host, target, Duration::from_secs(1))
        })?;
    }

    let sources = &on_pod.take_sources() | &on_node.take_sources();
    ensure!(vips.iter().all(|vip| !sources.contains(vip)), "connections within the cluster came from {sources:?}");
    Ok(())
}

/// Tests the annotations that select destinations, including a malformed one.
fn select_destinations(web: &Service, pod: &Pod, udp: &Flow, vips: [IpAddr; 2]) -> Result<()> {
    let [v4, v6] = vips;
    let [node4, node6] = node_addresses(2);
    for (key, value, expected) in [
        ("kube-vip.io/egress-denied-networks", "10.79.0.0/25, 10.79.0.10/32", [node4, v6]),
        ("kube-vip.io/egress-allowed-networks", "10.79.0.0/24,fd80::/64", [v4, node6]),
        ("kube-vip.io/egress-ipv6", "true", [node4, v6]),
    ] {
        annotate(web, &json!({key: value}))?;
        wait_sources(pod, expected)?;
        annotate(web, &json!({key: null}))?;
    }

    annotate(web, &json!({PORTS: format!("udp:{PORT},tcp:443")}))?;
    wait_sources(pod, node_addresses(2))?;
    wait_flow(udp, 1, v4)?;

    // A port without a protocol is malformed, so the previous selection stays in force.
    annotate(web, &json!({PORTS: PORT.to_string()}))?;
    let expected = "expected up to 256 ports such as tcp:443,udp:5060,sctp:2905";
    web.wait_event(&format!("Warning Refused: {PORTS}: \"{PORT}\" is invalid and has no effect; {expected}"), TIMEOUT)?;
    let sources =
        wait::until("replies", TIMEOUT, || Ok([source_server::source(&pod.host, server()[0])?, udp.source(1)?]))?;
    ensure!(sources == [node4, v4], "a malformed annotation changed the sources to {sources:?}");
    annotate(web, &json!({PORTS: null}))
}

/// Waits until the pod reaches the server in neither address family.
fn wait_dropped(pod: &Pod, situation: &str) -> Result<()> {
    wait::until(&format!("connections to be dropped {situation}"), TIMEOUT, || {
        let dropped = server().iter().all(|server| source_server::source(&pod.host, *server).is_err());
        ensure!(dropped, "the server answers");
        Ok(())
    })
}

/// In BGP mode, other nodes forward their pods' egress traffic to the owner.
pub(super) fn from_all_nodes(cluster: &mut Cluster) -> Result<()> {
    let fixture = EgressFixture::start(cluster, AnnounceMode::Bgp)?;
    let pod = |node, host_number| fixture.network.pod(cluster, node, host_number);
    let local_pod = pod(2, 5)?;
    let remote_pod = pod(3, 5)?;
    let bystander = pod(3, 6)?;
    let n2 = cluster.site.node(2)?.clone();
    let n3 = cluster.site.node(3)?.clone();

    let annotations = [
        (EGRESS, "true"),
        (ALL_NODES, "true"),
        ("vipcast.io/preferred-nodes", "n2,n1"),
        ("vipcast.io/fail-back", "true"),
    ];
    let web = fixture.service(cluster, &annotations)?;
    set_endpoints(&web, PORT, &[&local_pod, &remote_pod], true)?;

    let owner = fixture.vipcast(cluster, 2)?;
    wait_host(&web, 2)?;
    let standby = fixture.vipcast(cluster, 1)?;
    let mut forwarder = fixture.vipcast(cluster, 3)?;
    wait_sources(&local_pod, fixture.vips)?;
    wait_sources(&remote_pod, fixture.vips)?;
    wait_sources(&bystander, node_addresses(3))?;
    expect_internal_traffic_untranslated(cluster, &remote_pod, &local_pod, fixture.vips)?;
    expect_status(&n3, fixture.vips)?;
    expect_large_packets_pass(cluster, &remote_pod, fixture.vips)?;
    only_nodes_may_forward(cluster, &fixture, &remote_pod, &bystander)?;
    avoids_kubespan_marks([&n2, &n3], &remote_pod, fixture.vips)?;
    restores_removed_state(&n3, &remote_pod, fixture.vips)?;
    reports_blocked_tunnel(cluster, &web, &remote_pod, fixture.vips)?;

    annotate(&web, &json!({SELECTOR: "missing"}))?;
    wait_dropped(&remote_pod, "without an owner")?;
    annotate(&web, &json!({SELECTOR: null}))?;
    wait_host(&web, 2)?;
    wait_sources(&remote_pod, fixture.vips)?;

    forwarder.kill();
    wait_dropped(&remote_pod, "while vipcast is down")?;
    forwarder = fixture.vipcast(cluster, 3)?;
    wait_sources(&remote_pod, fixture.vips)?;

    survives_power_loss(cluster, &fixture, &owner, &remote_pod)?;

    // A stopped process leaves only the guard. The next one removes what a killed one left, if nothing needs it.
    standby.terminate(TIMEOUT)?;
    wait_clean(cluster.site.node(1)?, &["table inet vipcast-egress"])?;
    wait_sources(&remote_pod, fixture.vips)?;
    forwarder.kill();
    web.delete()?;
    cluster.site.lab.power_on_all()?;
    for number in 1..=3 {
        fixture.vipcast(cluster, number)?;
        wait_clean(cluster.site.node(number)?, &[])?;
    }

    wait_sources(&remote_pod, node_addresses(3))
}

/// Powers off the owner, n2. The pod soon connects again, and has never left with any address but the Service's.
fn survives_power_loss(cluster: &Cluster, fixture: &EgressFixture, owner: &Process, pod: &Pod) -> Result<()> {
    let n2 = cluster.site.node(2)?;
    wait_ready(owner, Role::ServiceOwner, 2, TIMEOUT)?;
    let from = clock::now();

    // A running owner would notice that its first link is gone, and give up fast failover over the second.
    owner.freeze()?;
    cluster.site.lab.power_off(n2)?;
    owner.kill();

    let target = SocketAddr::new(server()[0], PORT);
    wait::until("a new connection", TIMEOUT, || source_server::connect(&pod.host, target, Duration::from_millis(50)))?;
    print_timing("new connections after the owner's power loss", clock::since(from));
    timing!(clock::since(from) < Duration::from_secs(4), "failover took {:?}", clock::since(from));

    wait_sources(pod, fixture.vips)?;
    let sources = fixture.source_server.take_sources();
    ensure!(sources == fixture.vips.into(), "the pod left with {sources:?}");
    Ok(())
}

fn expect_status(node: &Host, vips: [IpAddr; 2]) -> Result<()> {
    let status = status_document(node)?;
    let expected = vips
        .map(|vip| json!({"service": "default/web", "address": vip, "owner": "n2", "state": "forwarded", "pods": 1}));
    ensure!(status.pointer("/service_features/egress") == Some(&json!(expected)), "{status:#}");
    Ok(())
}

/// Only the owner's firewall drops the tunnel's packets. The forwarding node notices it nevertheless.
fn reports_blocked_tunnel(cluster: &Cluster, web: &Service, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let forwarder = cluster.site.node(3)?;
    let check_readiness =
        || forwarder.exec(paths::vipcast()?, &["status", "--cluster", "--node", "127.0.0.1", "--ready"]);
    wait::until("all VIPs to be up", TIMEOUT, check_readiness)?;

    let chain = format!("chain input {{ type filter hook input priority 100; udp dport {TUNNEL_PORT} drop; }}");
    let firewall = Undo::table(cluster.site.node(2)?, &chain)?;
    wait_dropped(pod, "by the firewall")?;
    for (node, peer) in [("n2", "n3"), ("n3", "n2")] {
        let problem = format!("no egress tunnel packets arrive from node {peer}");
        let remedy = "allow UDP port 7480 in both directions, and run this version of vipcast on that node";
        web.wait_event(&format!("Warning NodeProblem: node {node}: {problem}; {remedy}"), TIMEOUT)?;
    }
    wait_alert(&cluster.site.lab.nodes, "VipcastEgressBlocked", "instance", &["n3:2112"], TIMEOUT)?;
    let error = check_readiness().err().context("status --cluster --ready succeeds")?;
    ensure!(error.to_string().contains("2 of 2 VIPs are not up"), "{error}");

    // The probes alone end the report, without traffic from the pod.
    drop(firewall);
    wait::until("the tunnel to be reported as working", TIMEOUT, || expect_status(forwarder, vips))?;
    wait_sources(pod, vips)
}

/// KubeSpan would not encrypt a tunnel packet that has one of its marks.
fn avoids_kubespan_marks(nodes: [&Host; 2], pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let chain = "chain output { type filter hook output priority 0; meta mark & 0x60 != 0 drop; }";
    let _filters = nodes.map(|node| Undo::table(node, chain)).into_iter().collect::<Result<Vec<_>>>()?;
    wait_sources(pod, vips)
}

/// The tunnel's address, the policy rules, the routes and the postrouting chain of a node.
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
fn restores_removed_state(node: &Host, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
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
        wait::promptly(&format!("the state to return after {program} {arguments}"), Duration::from_secs(2), || {
            let found = forwarding_state(node)?;
            ensure!(found == expected, "expected\n{expected}\nfound\n{found}");
            Ok(())
        })?;
    }

    wait_sources(pod, vips)
}

/// TCP works even if both ends ignore ICMP errors, and UDP datagrams are fragmented.
fn expect_large_packets_pass(cluster: &Cluster, pod: &Pod, vips: [IpAddr; 2]) -> Result<()> {
    let filter = "chain input { type filter hook input priority 0; icmp type destination-unreachable drop; \
                  icmpv6 type packet-too-big drop; }";
    let filters = [Undo::table(&pod.host, filter)?, Undo::table(&cluster.site.lab.client, filter)?];
    for server in server() {
        source_server::transfer(&pod.host, server, 1)?;
    }

    drop(filters);
    for (server, vip) in server().into_iter().zip(vips) {
        let flow = Flow::open(&pod.host, server)?;
        wait_flow(&flow, 4000, vip)?;
    }
    Ok(())
}

/// The owner accepts a tunnelled packet from a node, but not from another host or a pod, nor for an unrelated pod.
fn only_nodes_may_forward(cluster: &mut Cluster, fixture: &EgressFixture, member: &Pod, bystander: &Pod) -> Result<()> {
    let neighbor = cluster.site.host("neighbour", 70)?;
    let node = cluster.site.node(3)?;
    let owner = cluster.site.node(2)?;
    let vip = Net::Data.v4(99);
    owner.ip(&format!("address add {vip}/32 dev {}", Net::Data.device()))?;

    let _earlier = fixture.source_server.take_sources();
    wait::holds("the server to receive nothing", Duration::from_millis(500), || {
        for (from, pod) in [(&neighbor, member), (&bystander.host, member), (node, bystander)] {
            send_tunnelled(from, node_address(2), pod)?;
        }
        send_tunnelled(&bystander.host, vip.into(), member)?;
        let sources = fixture.source_server.take_sources();
        ensure!(sources.is_empty(), "the server received packets from {sources:?}");
        Ok(())
    })?;

    owner.ip(&format!("address del {vip}/32 dev {}", Net::Data.device()))?;
    wait::until("the same packet from a node to arrive", TIMEOUT, || {
        send_tunnelled(node, node_address(2), member)?;
        ensure!(fixture.source_server.take_sources() == [fixture.vips[0]].into(), "the packet has not arrived");
        Ok(())
    })
}

/// Sends a tunnel packet whose inner source address is the pod's.
fn send_tunnelled(from: &Host, to: IpAddr, pod: &Pod) -> Result<()> {
    let packet = tunnelled(pod.addresses[0], server()[0])?;
    from.in_namespace(|| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.send_to(&packet, (to, TUNNEL_PORT))?;
        Ok(())
    })
}

/// A VXLAN-GPE payload with an empty UDP datagram for the server.
fn tunnelled(from: IpAddr, to: IpAddr) -> Result<Vec<u8>> {
    let (IpAddr::V4(from), IpAddr::V4(to)) = (from, to) else { bail!("{from} or {to} is not IPv4") };

    // Version, length of 28 bytes, TTL 64 and protocol UDP.
    let ip_fields = [0x45, 0, 0, 28, 0, 0, 0, 0, 64, 17];
    let addresses = [from.octets(), to.octets()].concat();
    let summed = [&ip_fields[..], &addresses].concat();
    let (words, _) = summed.as_chunks();
    let sum: u32 = words.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    let checksum = !u16::try_from((sum & 0xffff) + (sum >> 16))?;

    // The flags I and P, the next protocol IPv4, and VNI 118.
    let vxlan_header = [0x0c, 0, 0, 1, 0, 0, 118, 0];
    let ip_header = [&ip_fields[..], &checksum.to_be_bytes(), &addresses].concat();
    // Source port 12345, a length of 8 bytes, and no checksum.
    let udp_header = [&[0x30, 0x39][..], &PORT.to_be_bytes(), &[0, 8, 0, 0]].concat();
    Ok([&vxlan_header[..], &ip_header, &udp_header].concat())
}
