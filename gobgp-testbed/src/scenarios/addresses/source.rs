//! Scenario 12: a VIP is never the source of BGP or API connections.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::expect::{LO, PREFIX6, counted_packets};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Net, VIP, VIP6, management_address, node_address, node_address6};
use crate::parts::apiserver;
use crate::parts::router::{BGP_PORT, Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The VIPs are bound only to `lo`, which is the default.
pub(super) fn only_on_lo(cluster: &mut Cluster) -> Result<()> {
    expect_vip_never_source(cluster, LO, |_| Ok(()))?;
    let mut on_lo: Vec<IpAddr> = cluster.site.node(1)?.addresses(LO)?;
    on_lo.sort();
    let mut expected: [IpAddr; 4] = [VIP.into(), VIP6.into(), Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    expected.sort();
    ensure!(on_lo == expected, "lo has {on_lo:?}");
    Ok(())
}

/// The VIPs are global addresses on the uplink, as kube-vip leaves them, and the routes to the router prefer them. A
/// socket that lets the kernel choose gets a VIP as its source.
pub(super) fn preferred_on_the_uplink(cluster: &mut Cluster) -> Result<()> {
    let outcome = expect_vip_never_source(cluster, Net::Data.device(), prefer_vips);

    // Ignore errors, because the scenario may have failed before adding everything.
    let node = cluster.site.node(1)?;
    for (router, vip) in router_and_vip_by_family() {
        let _ = node.ip(&format!("route del {router}"));
        let _ = node.ip(&format!("address del {vip} dev {}", Net::Data.device()));
    }
    outcome
}

/// gobgpd's address and the VIP, in IPv4 and in IPv6.
fn router_and_vip_by_family() -> [(IpAddr, IpAddr); 2] {
    [(RouterKind::Gobgpd.address(), VIP.into()), (RouterKind::Gobgpd.address6(), VIP6.into())]
}

/// Makes the VIPs the preferred source addresses toward gobgpd, and verifies that the kernel would use them.
fn prefer_vips(node: &Host) -> Result<()> {
    let device = Net::Data.device();
    node.ip(&format!("address add {VIP}/32 dev {device}"))?;
    node.ip(&format!("address add {VIP6}/128 dev {device} nodad"))?;
    for (router, vip) in router_and_vip_by_family() {
        node.ip(&format!("route add {router} dev {device} src {vip}"))?;

        let route: Value = serde_json::from_str(&node.ip(&format!("-j route get {router}"))?)?;
        let source = route.text_at("/0/prefsrc");
        ensure!(source == vip.to_string(), "the set-up failed: the kernel would reach {router} from {source:?}");
    }
    Ok(())
}

/// Makes n1 the leader with both VIPs on `interface`, then restarts its router and kills its API server, so that every
/// connection is re-established while the VIPs are bound. `prepare` changes the node before vipcast starts.
fn expect_vip_never_source(
    cluster: &mut Cluster,
    interface: &str,
    prepare: impl FnOnce(&Host) -> Result<()>,
) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    install_vip_source_counter(&node)?;
    prepare(&node)?;

    let mut conf = RouterConfig::new(RouterKind::Gobgpd);
    conf.neighbors.push(Neighbor::new(node_address6(1)));
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, conf)?;
    let spec = cluster
        .spec(1, &[&gobgpd])?
        .flag("address", format!("{VIP},{VIP6}"))
        .flag("interface", interface)
        .plain_peer(gobgpd.kind().address6(), gobgpd.kind().asn());
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_routes(&gobgpd)?;
    for vip in [IpAddr::V4(VIP), IpAddr::V6(VIP6)] {
        node.expect_bound(interface, vip)?;
    }

    // Force new connections while the VIPs are bound.
    gobgpd.kill();
    gobgpd.restart()?;
    wait_routes(&gobgpd)?;
    cluster.server(1)?.kill();

    wait::until("vipcast's connections from the node's own addresses", TIMEOUT, || {
        expect_own_sources(&node, &vipcast)
    })?;
    wait::holds("the connections to stay the same", Duration::from_secs(2), || expect_own_sources(&node, &vipcast))?;
    for peer in [node_address(1), node_address6(1)] {
        ensure!(gobgpd.session(peer)?.established, "gobgpd has no session with {peer}");
    }

    // The counter also covers connections that were too brief to be listed.
    let packets = counted_packets(&node, "vips", "seen")?;
    println!("    figure: packets to BGP or API ports from a VIP on {interface}: {packets}");
    ensure!(packets == 0, "{packets} packets went to a BGP or API port from a VIP");
    vipcast.alive()
}

/// Checks that the BGP connections leave from n1's uplink addresses, and those to the API from its management address.
fn expect_own_sources(node: &Host, vipcast: &Process) -> Result<()> {
    let expected = BTreeSet::from([
        (node_address(1), BGP_PORT),
        (node_address6(1), BGP_PORT),
        (management_address(1).into(), apiserver::PORT),
    ]);
    let actual = connections(node, vipcast)?;
    ensure!(actual == expected, "the local addresses and remote ports are {actual:?}");
    Ok(())
}

/// Waits for both sessions and both routes, each with the node's own address as the next hop.
fn wait_routes(gobgpd: &Router) -> Result<()> {
    for peer in [node_address(1), node_address6(1)] {
        gobgpd.wait_established(peer, TIMEOUT)?;
    }

    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    gobgpd.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;
    Ok(())
}

/// Returns the local address and the remote port of each of the process's connections.
fn connections(node: &Host, process: &Process) -> Result<BTreeSet<(IpAddr, u16)>> {
    let table = node.exec("ss", &["-Htnp", "state", "established"])?;
    let owner = format!("pid={},", process.pid());
    let mut connections = BTreeSet::new();
    for line in table.lines().filter(|line| line.contains(&owner)) {
        let ends: Vec<SocketAddr> = line.split_whitespace().filter_map(|field| field.parse().ok()).collect();
        let [local, remote] = ends[..] else { bail!("ss printed {line:?}") };
        connections.insert((local.ip(), remote.port()));
    }

    Ok(connections)
}

/// Installs a counter of packets sent from a VIP to a BGP or API port. Replies from those ports do not count.
fn install_vip_source_counter(node: &Host) -> Result<()> {
    node.nft(&format!(
        "table inet vips {{ counter seen {{ }}; chain out {{ type filter hook output priority 0; \
         ip saddr {VIP} tcp dport {{ {BGP_PORT}, {api} }} counter name seen; \
         ip6 saddr {VIP6} tcp dport {{ {BGP_PORT}, {api} }} counter name seen; }}; }}",
        api = apiserver::PORT
    ))
}
