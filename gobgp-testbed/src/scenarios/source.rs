//! Scenario 12: a VIP is never the source of BGP or API connections.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::TIMEOUT;
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Net, VIP, VIP6, node_address};
use crate::parts::apiserver;
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait;

const PREFIX6: &str = "fd88::40/128";
const BGP_PORT: u16 = 179;

/// The VIPs are bound only to `lo`, which is the default.
pub(super) fn only_on_lo(cluster: &mut Cluster) -> Result<()> {
    expect_vip_never_source(cluster, "lo", |_| Ok(()))?;
    let mut on_lo: Vec<IpAddr> = cluster.site.node(1)?.addresses("lo")?;
    on_lo.sort();
    let expected = ["10.88.0.40", "127.0.0.1", "::1", "fd88::40"].map(|text| text.parse::<IpAddr>());
    let expected: Vec<IpAddr> = expected.into_iter().collect::<Result<_, _>>()?;
    ensure!(on_lo == expected, "lo has {on_lo:?}");
    Ok(())
}

/// The VIPs are global addresses on the uplink, as kube-vip leaves them, and the routes to the router prefer them. A
/// socket that lets the kernel choose gets a VIP as its source.
pub(super) fn preferred_on_the_uplink(cluster: &mut Cluster) -> Result<()> {
    let outcome = expect_vip_never_source(cluster, "data0", prefer_vips);
    let node = cluster.site.node(1)?;
    for args in ["route del 10.77.0.1/32", "-6 route del fd77::1/128"] {
        // Ignore errors, because the scenario may have failed before adding the route.
        let _ = node.ip(args);
    }

    for address in [IpAddr::V4(VIP), IpAddr::V6(VIP6)] {
        let _ = node.ip(&format!("address del {address} dev data0"));
    }

    outcome
}

fn prefer_vips(node: &Host) -> Result<()> {
    node.ip(&format!("address add {VIP}/32 dev data0"))?;
    node.ip(&format!("address add {VIP6}/128 dev data0 nodad"))?;
    node.ip(&format!("route add 10.77.0.1/32 dev data0 src {VIP}"))?;
    node.ip(&format!("-6 route add fd77::1/128 dev data0 src {VIP6}"))?;
    for (peer, vip) in [("10.77.0.1", VIP.to_string()), ("fd77::1", VIP6.to_string())] {
        let route: Value = serde_json::from_str(&node.ip(&format!("-j route get {peer}"))?)?;
        let source = route.pointer("/0/prefsrc").and_then(Value::as_str);
        ensure!(
            source == Some(&vip),
            "the kernel would go to {peer} from {source:?}, so the set-up does not prefer the VIP"
        );
    }
    Ok(())
}

/// Makes n1 the leader with both VIPs on `interface`, then restarts its router and kills its API server, so that every
/// connection is re-established while the VIPs are bound.
fn expect_vip_never_source(
    cluster: &mut Cluster,
    interface: &str,
    prepare: impl FnOnce(&Host) -> Result<()>,
) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    count_vip_sources(&node)?;
    prepare(&node)?;

    let mut conf = Conf::new(Kind::Gobgpd);
    conf.neighbors.push(Neighbor::new(IpAddr::V6(Net::Data.v6(11))));
    let gobgpd = cluster.site.router(Kind::Gobgpd, conf)?;
    let spec: Spec = cluster
        .spec(1, &[&gobgpd])?
        .flag("address", format!("{VIP},{VIP6}"))
        .flag("interface", interface)
        .plain_peer(IpAddr::V6(Net::Data.v6(1)), gobgpd.kind().asn());
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_routes(&gobgpd)?;
    for vip in [IpAddr::V4(VIP), IpAddr::V6(VIP6)] {
        node.expect_bound(interface, vip)?;
    }

    gobgpd.kill();
    gobgpd.restart()?;
    wait_routes(&gobgpd)?;
    cluster.servers.first_mut().context("no API server")?.kill();

    let uplink4 = node_address(1);
    let uplink6 = IpAddr::V6(Net::Data.v6(11));
    let management = IpAddr::V4(Net::Management.v4(11));
    let expected = BTreeSet::from([(uplink4, BGP_PORT), (uplink6, BGP_PORT), (management, apiserver::PORT)]);
    wait::until("vipcast's connections from the node's own addresses", TIMEOUT, || {
        let actual = connections(&node, &vipcast)?;
        ensure!(actual == expected, "{actual:?}");
        Ok(())
    })?;
    wait::holds("the connections to stay the same", Duration::from_secs(2), || {
        let actual = connections(&node, &vipcast)?;
        ensure!(actual == expected, "{actual:?}");
        Ok(())
    })?;
    for peer in [uplink4, uplink6] {
        ensure!(gobgpd.session(peer)?.established, "gobgpd has no session with {peer}");
    }

    let packets = read_vip_source_count(&node)?;
    println!("    figure: packets to BGP or API ports from a VIP on {interface}: {packets}");
    ensure!(packets == 0, "{packets} packets went to a BGP or API port from a VIP");
    vipcast.alive()
}

/// Waits for both sessions and both routes, each with the node's own address as the next hop.
fn wait_routes(gobgpd: &Router) -> Result<()> {
    for peer in [node_address(1), IpAddr::V6(Net::Data.v6(11))] {
        gobgpd.wait_established(peer, TIMEOUT)?;
    }

    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    gobgpd.wait_best(PREFIX6, IpAddr::V6(Net::Data.v6(11)), TIMEOUT)?;
    Ok(())
}

/// Returns the local address and the remote port of each of the process's connections.
fn connections(node: &Host, process: &Process) -> Result<BTreeSet<(IpAddr, u16)>> {
    let table = node.exec("ss", &["-Htnp", "state", "established"])?;
    let owner = format!("pid={},", process.pid());
    let mut found = BTreeSet::new();
    for line in table.lines().filter(|line| line.contains(&owner)) {
        let ends: Vec<SocketAddr> = line.split_whitespace().filter_map(|field| field.parse().ok()).collect();
        let [local, remote] = ends[..] else { bail!("ss printed {line:?}") };
        found.insert((local.ip(), remote.port()));
    }

    Ok(found)
}

/// Installs a counter of packets sent from a VIP to a BGP or API port. Replies from those ports do not count.
fn count_vip_sources(node: &Host) -> Result<()> {
    node.nft(&format!(
        "table inet vips {{ counter seen {{ }}; chain out {{ type filter hook output priority 0; \
         ip saddr {VIP} tcp dport {{ {BGP_PORT}, {api} }} counter name seen; \
         ip6 saddr {VIP6} tcp dport {{ {BGP_PORT}, {api} }} counter name seen; }}; }}",
        api = apiserver::PORT
    ))
}

fn read_vip_source_count(node: &Host) -> Result<u64> {
    let output: Value = serde_json::from_str(&node.exec("nft", &["-j", "list", "counter", "inet", "vips", "seen"])?)?;
    let all = output.get("nftables").and_then(Value::as_array).into_iter().flatten();
    let mut packets = all.filter_map(|object| object.pointer("/counter/packets")?.as_u64());
    packets.next().with_context(|| format!("nft printed {output}"))
}
