//! Forwarding with small MTUs, failed pods, a late EndpointSlice, a return path and an earlier release.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::moves::{expect_no_state, expect_reset_on_request, expect_usable};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, hosts_with, start_multipath_router};
use crate::host::Host;
use crate::lab::{CLIENT_HOST, Net};
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::pods::{set_ready_endpoints, set_rollout_slice};
use crate::parts::router::{Family, RouterKind};
use crate::parts::streams::{self, IdleStream};
use crate::support::connections::{DOWNTIME, Fixture, LAN_VIPS, arp_spec, expect_alive, expect_no_tunnel};
use crate::wait::{self, TIMEOUT};

pub(super) fn mtu(cluster: &mut Cluster) -> Result<()> {
    let router = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    fixture.filter = None;
    fixture.start(cluster, arp_spec)?;
    let on_n1 = fixture.open()?;
    let mut idle = fixture.open_idle()?;
    let direct = idle.iter_mut().map(fastest_upload).collect::<Result<Vec<_>>>()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout", &[&on_n1])?;

    let n2 = cluster.site.node(2)?;
    let before = fragments(n2)?;
    for (stream, direct) in idle.iter_mut().zip(direct) {
        let forwarded = fastest_upload(stream)?;
        let percent = 100.0 * direct.div_duration_f64(forwarded);
        println!("    figure: a forwarded upload has {percent:.0} % of the direct rate ({forwarded:.1?} per block)");
    }
    let created = fragments(n2)? - before;
    ensure!(created == 0, "the uploads have caused {created} fragments");

    // The errors about n1's replies pass n2 on their way.
    fixture.roll_out(3)?;
    let mut narrow_paths = Vec::new();
    for client in [Net::Client.v4(CLIENT_HOST).to_string(), Net::Client.v6(CLIENT_HOST).to_string()] {
        let route = format!("{client} dev {} mtu lock 1400", Net::Client.device());
        narrow_paths.push(NetworkChange::ip(
            router.host(),
            &format!("route add {route}"),
            &format!("route del {route}"),
        )?);
    }
    expect_alive("a smaller MTU on the path to the client", &[&on_n1])?;
    expect_usable(idle)
}

/// The shortest time for one block, which other load on the machine affects least.
fn fastest_upload(stream: &mut IdleStream) -> Result<Duration> {
    let mut fastest = Duration::MAX;
    for _ in 0..30 {
        let from = clock::now();
        stream.upload()?;
        fastest = fastest.min(clock::since(from));
    }
    Ok(fastest)
}

/// The number of IPv4 fragments that a node has created.
fn fragments(node: &Host) -> Result<u64> {
    let counters = node.exec("cat", &["/proc/net/snmp"])?;
    let mut lines = counters.lines().map(str::split_whitespace);
    let (names, values) = lines.next().zip(lines.next()).context("there are no IP counters")?;
    let (_, value) = names.zip(values).find(|(name, _)| *name == "FragCreates").context("FragCreates is missing")?;
    Ok(value.parse()?)
}

pub(super) fn pods(cluster: &mut Cluster) -> Result<()> {
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    fixture.start(cluster, arp_spec)?;
    fixture.roll_out(3)?;
    fixture.roll_out(1)?;
    wait::until("moves without connections to leave nothing", TIMEOUT, || expect_no_state(cluster))?;
    fixture.set_ready(&[1, 2, 3])?;
    for number in [1, 2, 3] {
        fixture.stop(number)?;
    }
    expect_no_state(cluster)?;

    fixture.start(cluster, arp_spec)?;
    let [pod1, pod2, pod3] = &fixture.pods[..] else { bail!("there are not three pods") };

    // The owner's pod loses its network, and leaves the endpoints.
    let _streams = fixture.open()?;
    let idle = fixture.open_idle()?;
    pod1.host.ip("link set eth0 down")?;
    set_ready_endpoints(&fixture.service, streams::PORT, &[pod2])?;
    fixture.wait_only(2)?;
    expect_reset_on_request("the failure of the pod", idle)?;
    wait::until("the failed pod's node to keep nothing", TIMEOUT, || expect_no_state(cluster))?;

    // The same happens to a terminating pod after the move.
    let streams = fixture.open()?;
    fixture.roll_out(3)?;
    expect_alive("a rollout", &[&streams])?;
    pod2.host.ip("link set eth0 down")?;
    set_ready_endpoints(&fixture.service, streams::PORT, &[pod3])?;
    streams.wait_reset(TIMEOUT)
}

pub(super) fn late_slice(cluster: &mut Cluster) -> Result<()> {
    /// Longer than an address without any eligible node stays announced, and is then still forwarded.
    const DELAY: Duration = Duration::from_secs(5);

    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    fixture.start(cluster, arp_spec)?;
    let on_n1 = fixture.open()?;
    // From here on, the connections depend on the node that announces their address.
    fixture.roll_out(2)?;

    let pods = Vec::from_iter(&fixture.pods);
    let ipv6_vip = *fixture.vips.last().context("there is no address")?;
    for (first_family, previous, node) in [(Family::V4, 2, 3), (Family::V6, 3, 2)] {
        set_rollout_slice(&fixture.service, first_family, streams::PORT, &pods, &[node])?;
        let change = format!("the change of the {first_family:?} slice");
        wait::holds("the connections", DELAY, || expect_alive(&change, &[&on_n1]))?;
        // The router's neighbor cache can hide a release from the connections.
        let owners = hosts_with(&fixture.nodes, ipv6_vip)?;
        ensure!(owners == [previous], "after {change}, {ipv6_vip} is on the nodes {owners:?}");
        fixture.roll_out(node)?;
        expect_alive("the change of the other slice", &[&on_n1])?;
    }
    Ok(())
}

pub(super) fn return_path(cluster: &mut Cluster) -> Result<()> {
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS[..1], ProxyMode::Nftables)?;
    // The preferred default route of each node leads nowhere.
    let mut dead_ends = Vec::new();
    for node in &cluster.site.lab.nodes {
        dead_ends.push(NetworkChange::ip(node, "link add wan0 type veth peer name wan1", "link del wan0")?);
        for command in [
            "link set wan0 up",
            "link set wan1 up",
            "address add 10.83.0.2/24 dev wan0",
            "route prepend default via 10.83.0.1",
        ] {
            node.ip(command)?;
        }
    }
    fixture.start(cluster, |cluster, number| Ok(arp_spec(cluster, number)?.switch("symmetricReturnPath")))?;

    let on_n1 = fixture.open()?;
    fixture.roll_out(2)?;
    wait::holds("the connections", DOWNTIME, || expect_alive("a rollout", &[&on_n1]))?;

    let on_n2 = fixture.open()?;
    fixture.set_ready(&[2, 3])?;
    fixture.stop(2)?;
    expect_no_tunnel(cluster.site.node(2)?)?;
    on_n2.wait_reset(TIMEOUT)?;
    expect_alive("the stop of another node", &[&on_n1])
}
