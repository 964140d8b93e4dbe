//! A Service address in BGP mode is not bound. Its packets do not loop, and `--servicesAnswerPing` answers pings.

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::{NetworkChange, counted_packets};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, node_address};
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::support::markdown::blocks;
use crate::support::services::observe::{status_document, wait_nodes};
use crate::support::services::{OTHER_IP, WEB_IP, ready_service, spec};
use crate::wait::{self, TIMEOUT};

const NODE: u8 = 2;
/// The AS of the routing daemon in docs/configure/routers.md.
const DAEMON_AS: u32 = 65001;
/// A pod's address, its gateway on the node, and the AS of its own BGP speaker.
const POD: &str = "10.244.9.2";
const POD_GATEWAY: &str = "10.244.9.1";
const POD_AS: u32 = 65010;
const LINUX_TTL: u32 = 64;
const DISCARD_PORT: u16 = 9;
const PING_INTERVAL: Duration = Duration::from_millis(20);
/// How many unanswered pings show that a client is refused.
const UNANSWERED_PINGS: u64 = 5;

pub(super) fn check(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let address: IpAddr = WEB_IP.parse()?;
    let service = ready_service(&cluster.api(1)?, "routed", address, &[])?;
    let node = cluster.site.node(NODE)?.clone();
    node.sysctl(&["net.ipv4.ip_forward=1"])?;
    let spec = spec(cluster, NODE, &[&bird])?.switch("servicesAnswerPing");
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    wait_nodes(&bird, WEB_IP, &[NODE])?;

    // The rules follow the route. Conntrack would keep a ping that began before them untranslated.
    wait_in_sets(&node, WEB_IP, 2)?;
    let client = &cluster.site.lab.client;
    Probe::start(client, address, PING_INTERVAL)?.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;
    ensure!(!node.ip("route show table local")?.contains(WEB_IP), "the address is bound");

    wait_loop_ended(client, &node, address)?;
    let (pod, pod_link) = add_pod(cluster, &node)?;
    expect_leaves_once(&pod, &node, address)?;
    drop(pod_link);
    expect_sets_edited(cluster, &node)?;

    service.patch(&json!({"spec": {"loadBalancerSourceRanges": ["192.0.2.0/24"]}}))?;
    wait::until("the pings of another client to end on the node", TIMEOUT, || {
        let _counters = count_packets(&node)?;
        let probe = Probe::start(client, address, PING_INTERVAL)?;
        wait::until("the pings to arrive", TIMEOUT, || expect_dropped(&node, UNANSWERED_PINGS))?;
        ensure!(probe.replies()?.is_empty(), "the node answers");
        Ok(())
    })?;

    service.patch(&json!({"spec": {"loadBalancerSourceRanges": ["192.0.2.0/24", "10.0.0.0/8"]}}))?;
    Probe::start(client, address, PING_INTERVAL)?.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;

    expect_other_default_route_guarded(client, &node, address)?;

    vipcast.terminate(TIMEOUT)?;
    cluster.site.vipcast(NODE, &spec.drop_capability("net_admin"))?;
    wait::until("both tables to be reported", TIMEOUT, || {
        let status = status_document(&node)?;
        let findings = status.items_at("/findings");
        let failures = findings.iter().filter(|finding| finding.text_at("/code") == "nftables_failed");
        let remedies: Vec<&str> = failures.map(|finding| finding.text_at("/remedy")).collect();
        ensure!(remedies == ["grant CAP_NET_ADMIN"; 2], "the findings are {findings:#?}");
        Ok(())
    })?;
    service.delete()
}

/// BIRD on the node advertises the address on the data link. The default routes reach the same router on another link.
/// A pod peers with the node's BIRD too.
pub(super) fn behind_local_daemon(cluster: &mut Cluster) -> Result<()> {
    let router = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let address: IpAddr = WEB_IP.parse()?;
    ready_service(&cluster.api(1)?, "routed", address, &[])?;
    let node = cluster.site.node(NODE)?.clone();
    node.sysctl(&["net.ipv4.ip_forward=1"])?;

    let add_link = format!("link add exit0 up type veth peer name exit0 netns {}", router.host().namespace());
    let _link = NetworkChange::ip(&node, &add_link, "link del exit0")?;
    router.host().ip("link set exit0 up")?;
    router.host().ip("address add 10.81.0.1/24 dev exit0")?;
    node.ip("address add 10.81.0.2/24 dev exit0")?;
    node.ip("route prepend default via 10.81.0.1")?;
    node.ip("-6 route add default dev exit0 metric 1")?;

    let (pod, _pod_link) = add_pod(cluster, &node)?;
    let neighbor = cluster.site.node(NODE + 1)?.clone();
    let route = format!("{address} via {}", node_address(NODE));
    let _route = NetworkChange::ip(&neighbor, &format!("route add {route}"), &format!("route del {route}"))?;
    let conf = RouterConfig { text: Some(pod_config()), ..RouterConfig::new(RouterKind::Bird) };
    cluster.site.router_on(&pod, RouterKind::Bird, conf)?;

    for peer in [Ipv4Addr::LOCALHOST.into(), node_address(NODE)] {
        let conf = RouterConfig { text: Some(daemon_config(peer)?), ..RouterConfig::new(RouterKind::Bird) };
        let daemon = cluster.site.router_on(&node, RouterKind::Bird, conf)?;
        router.wait_established(node_address(NODE), TIMEOUT)?;
        daemon.wait_established(POD.parse()?, TIMEOUT)?;
        let spec = spec(cluster, NODE, &[])?.plain_peer(peer, DAEMON_AS).flag("sourceIP", "127.0.0.2");
        let vipcast = cluster.site.vipcast(NODE, &spec)?;
        wait_nodes(&router, WEB_IP, &[NODE])?;

        wait_loop_ended(&cluster.site.lab.client, &node, address)?;
        expect_leaves_once(&pod, &node, address).context("a pod's packet")?;
        // The node's address is on the data link, which is then that of vipcast's own peer, and passes nothing.
        if peer.is_loopback() {
            expect_leaves_once(&neighbor, &node, address).context("a packet from the router's LAN")?;
        }
        vipcast.terminate(TIMEOUT)?;
        daemon.stop()?;
    }
    Ok(())
}

/// The manual's configuration with vipcast's peer at this address, and sessions with the router and the pod.
fn daemon_config(peer: IpAddr) -> Result<String> {
    let example = blocks("docs/configure/routers.md", "A routing daemon on the node", "bird")?.concat();
    let example = example.replace("127.0.0.1", &peer.to_string());
    let own = node_address(NODE);
    let router = RouterKind::Bird.address();
    let asn = RouterKind::Bird.asn();
    Ok(format!(
        "log stderr all;\nrouter id {own};\nprotocol device {{}}\n{example}\
         protocol bgp uplink {{ local as {NODE_AS}; neighbor {router} as {asn}; connect delay time 1;\n\
         ipv4 {{ import none; export all; }}; }}\n\
         protocol bgp peer0 {{ local as {NODE_AS}; neighbor {POD} as {POD_AS}; connect delay time 1;\n\
         ipv4 {{ import none; export none; }}; }}\n"
    ))
}

fn pod_config() -> String {
    format!(
        "log stderr all;\nrouter id {POD};\nprotocol device {{}}\n\
         protocol bgp node {{ local as {POD_AS}; neighbor {POD_GATEWAY} as {NODE_AS}; passive; error wait time 1, 1;\n\
         ipv4 {{ import none; export none; }}; }}\n"
    )
}

fn wait_loop_ended(client: &Host, node: &Host, address: IpAddr) -> Result<()> {
    let socket = client.in_namespace(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    wait::until("a packet for a closed port to end on the node", TIMEOUT, || {
        let _counters = count_packets(node)?;
        socket.send_to(&[], (address, DISCARD_PORT))?;
        expect_dropped(node, 1)
    })
}

/// Packets arrive from the BGP peer, and would leave on another interface.
fn expect_other_default_route_guarded(client: &Host, node: &Host, address: IpAddr) -> Result<()> {
    let _link = NetworkChange::ip(node, "link add exit0 up type veth peer name exit1", "link del exit0")?;
    node.ip("route prepend default dev exit0")?;
    node.ip("-6 route add default dev exit0 metric 1")?;
    // The change of carrier makes vipcast read the routes again.
    node.ip("link set exit1 up")?;
    wait_loop_ended(client, node, address)
}

/// A pod, and its link to the node.
fn add_pod(cluster: &Cluster, node: &Host) -> Result<(Host, NetworkChange)> {
    let pod = cluster.site.lab.host("caller", &[])?;
    let add_link = format!("link add caller up type veth peer name eth0 netns {}", pod.namespace());
    let link = NetworkChange::ip(node, &add_link, "link del caller")?;
    node.ip(&format!("address add {POD_GATEWAY}/24 dev caller"))?;
    pod.ip("link set eth0 up")?;
    pod.ip(&format!("address add {POD}/24 dev eth0"))?;
    pod.ip(&format!("route add default via {POD_GATEWAY}"))?;
    Ok((pod, link))
}

/// A neighbor's packet leaves for the router, which may prefer another host. This router returns it, and it ends there.
fn expect_leaves_once(sender: &Host, node: &Host, address: IpAddr) -> Result<()> {
    let _counters = count_packets(node)?;
    let socket = sender.in_namespace(|| Ok(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?))?;
    // The lab gives each node another default.
    socket.set_ttl(LINUX_TTL)?;
    socket.send_to(&[], (address, DISCARD_PORT))?;
    wait::until("the packet to leave once, and to return", TIMEOUT, || {
        let arrived = counted_packets(node, "scenario", "arrived")?;
        let left = counted_packets(node, "scenario", "looped")?;
        ensure!((arrived, left) == (2, 1), "it has arrived {arrived} times, and left {left} times");
        Ok(())
    })
}

/// Waits until this many nftables sets have the address, and returns the ruleset.
fn wait_in_sets(node: &Host, address: &str, count: usize) -> Result<String> {
    wait::until(&format!("{address} to be in {count} sets"), TIMEOUT, || {
        let ruleset = node.exec("nft", &["--handle", "list", "ruleset"])?;
        ensure!(ruleset.matches(address).count() == count, "the ruleset is {ruleset}");
        Ok(ruleset)
    })
}

/// Another Service enters and leaves the sets of both tables. A table that was replaced would have a new handle.
fn expect_sets_edited(cluster: &Cluster, node: &Host) -> Result<()> {
    let before = wait_in_sets(node, OTHER_IP, 0)?;
    let other = ready_service(&cluster.api(1)?, "routed-too", OTHER_IP.parse()?, &[])?;
    wait_in_sets(node, OTHER_IP, 2)?;
    other.delete()?;
    let after = wait_in_sets(node, OTHER_IP, 0)?;
    ensure!(after == before, "the ruleset has changed from {before} to {after}");
    Ok(())
}

/// Counts the packets for the address that arrive at the node, and those that leave it again.
fn count_packets(node: &Host) -> Result<NetworkChange> {
    let chains = format!(
        "counter arrived {{}}; counter looped {{}}; \
         chain arrivals {{ type filter hook prerouting priority -300; ip daddr {WEB_IP} counter name arrived; }}; \
         chain departures {{ type filter hook postrouting priority 0; ip daddr {WEB_IP} counter name looped; }}"
    );
    NetworkChange::table(node, &chains)
}

fn expect_dropped(node: &Host, count: u64) -> Result<()> {
    ensure!(counted_packets(node, "scenario", "arrived")? >= count, "fewer than {count} packets have arrived");
    ensure!(counted_packets(node, "scenario", "looped")? == 0, "the node returns packets to the router");
    Ok(())
}
