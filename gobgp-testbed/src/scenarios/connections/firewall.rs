//! Forwarding beside the host's firewall and kube-proxy's source ranges.

use std::io::Read as _;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use socket2::{Domain, Protocol, Socket, Type};

use super::moves::{set_node_address, wait_unreachable};
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, counted_packets, start_multipath_router};
use crate::host::Host;
use crate::lab::{CLIENT_HOST, Net, node_ipv4};
use crate::parts::kubeproxy::ProxyMode;
use crate::parts::probe::internet_checksum;
use crate::parts::router::RouterKind;
use crate::parts::tunnel;
use crate::support::connections::{Fixture, KEEP, LAN_VIPS, arp_spec, expect_alive};
use crate::wait::{self, TIMEOUT};

const TUNNEL_PORT: u16 = 7481;
/// The host number of a client outside the source ranges.
const OUTSIDER_HOST: u8 = 83;
/// The host number of an address that a node has besides its Node's, such as a VIP.
const SECONDARY_HOST: u8 = 99;
const DISCARD_PORT: u16 = 9;
/// Longer than the prompts that follow the end of a carrier.
const SILENCE: Duration = Duration::from_millis(2500);

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let mut fixture = Fixture::new(cluster, &LAN_VIPS, ProxyMode::Nftables)?;
    let ranges = [format!("{}/32", Net::Client.v4(CLIENT_HOST)), format!("{}/128", Net::Client.v6(CLIENT_HOST))];
    fixture.service.patch(&json!({"spec": {"loadBalancerSourceRanges": ranges}}))?;
    // Without IPv6 addresses, one family has no nodes.
    for number in 1..=3 {
        set_node_address(cluster, number, node_ipv4(number))?;
    }
    fixture.start(cluster, arp_spec)?;

    expect_pods_kept_out(&fixture)?;
    expect_outsider_ignored(cluster, &fixture)?;
    expect_reset_by_output_filter(cluster, &fixture)?;
    expect_closed_after_reload(cluster, &mut fixture)
}

/// Moves the addresses from n1 to n2 and back. Meanwhile n1's tunnel admits nodes, but no pod that is masqueraded as one.
fn expect_pods_kept_out(fixture: &Fixture) -> Result<()> {
    let ([n1, _, n3], [_, owners_pod, bystanders_pod]) = (&fixture.nodes[..], &fixture.pods[..]) else {
        bail!("the lab does not have three nodes");
    };
    let streams = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout", &[&streams])?;

    // The tunnel's filter has passed these packets. They stand for any that the rules after it would accept.
    let chain = format!(
        "counter entered {{}}; chain early {{ type filter hook prerouting priority -400; \
         iifname vipcast-relay udp dport {DISCARD_PORT} counter name entered; }}"
    );
    let _counter = NetworkChange::table(n1, &chain)?;
    let entered = || counted_packets(n1, "scenario", "entered");
    let secondary_ip = Net::Data.v4(SECONDARY_HOST);
    let _secondary = NetworkChange::address(n1, &format!("{secondary_ip}/32"), Net::Data.device())?;
    let target = SocketAddrV4::new(node_ipv4(1), DISCARD_PORT);
    let send = |sender: &Host, to: Ipv4Addr| tunnel::send(sender, (to, TUNNEL_PORT).into(), node_ipv4(3), target);

    // n3 has no tunnel of its own.
    for pod in [owners_pod, bystanders_pod] {
        for to in [node_ipv4(1), secondary_ip] {
            wait::holds("the tunnel to be closed", Duration::from_millis(300), || {
                send(&pod.host, to)?;
                ensure!(entered()? == 0, "{} has entered it at {to}", pod.host.name());
                Ok(())
            })?;
        }
    }
    wait::until("the same packet from a node to enter", TIMEOUT, || {
        send(n3, node_ipv4(1))?;
        ensure!(entered()? > 0, "it has not arrived");
        Ok(())
    })?;
    expect_alive("the packets of pods", &[&streams])?;

    drop(streams);
    fixture.roll_out(1)
}

/// Moves the addresses from n1 to n2. A stray ACK from outside the source ranges then gets no response.
fn expect_outsider_ignored(cluster: &Cluster, fixture: &Fixture) -> Result<()> {
    let outsider = cluster.site.lab.host("outsider", &[(Net::Data, OUTSIDER_HOST)])?;
    let streams = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout with source ranges", &[&streams])?;

    let socket = send_stray_ack(&outsider, LAN_VIPS[0].parse()?, fixture.port)?;
    expect_alive("a stray ACK", &[&streams])?;
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: "false"}}}))?;
    streams.wait_reset(TIMEOUT)?;
    socket.set_read_timeout(Some(SILENCE))?;
    ensure!((&socket).read(&mut [0; 64]).is_err(), "the host outside the source ranges has received a segment");
    fixture.service.patch(&json!({"metadata": {"annotations": {KEEP: null}}}))
}

/// Returns a socket that receives all TCP segments for the outsider.
fn send_stray_ack(outsider: &Host, vip: Ipv4Addr, port: u16) -> Result<Socket> {
    const ACK_WITHOUT_OPTIONS: u16 = 0x5010;
    let header = |sum| [40_000, port, 0, 1, 0, 1, ACK_WITHOUT_OPTIONS, 1000, sum, 0].map(u16::to_be_bytes).concat();
    let pseudo_header = [Net::Data.v4(OUTSIDER_HOST).octets(), vip.octets(), [0, 6, 0, 20]].concat();
    let segment = header(u16::from_be_bytes(internet_checksum(&[pseudo_header, header(0)].concat())));
    let socket = outsider.in_namespace(|| Ok(Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::TCP))?))?;
    socket.send_to(&segment, &SocketAddr::from((vip, 0)).into())?;
    Ok(socket)
}

/// Moves the addresses from n2 to n1, whose firewall passes pings but no untracked packet.
fn expect_reset_by_output_filter(cluster: &Cluster, fixture: &Fixture) -> Result<()> {
    let n1 = cluster.site.node(1)?;
    let rules = "ct state new,related,established accept; meta l4proto { icmp, ipv6-icmp } accept";
    let chain = format!("chain output {{ type filter hook output priority 0; policy drop; {rules}; }}");
    let _firewall = NetworkChange::table(n1, &chain)?;
    let streams = fixture.open()?;
    fixture.roll_out(1)?;
    wait_unreachable(n1, "n2")?;
    streams.wait_reset(TIMEOUT)
}

/// Moves the addresses from n1 to n2, and reloads n1's firewall with and without a process.
fn expect_closed_after_reload(cluster: &Cluster, fixture: &mut Fixture) -> Result<()> {
    let lab = &cluster.site.lab;
    let n1 = cluster.site.node(1)?;
    let streams = fixture.open()?;
    fixture.roll_out(2)?;
    expect_alive("a rollout", &[&streams])?;
    expect_loadable(cluster, n1)?;
    expect_loadable(cluster, cluster.site.node(2)?)?;

    reload_firewall(n1)?;
    ensure!(!tunnel::is_open(lab, n1, 1, TUNNEL_PORT)?, "the reload has opened the tunnel");
    expect_alive("a reload of the firewall", &[&streams])?;

    // A network manager removes the policy rules that it does not know.
    cluster.site.node(2)?.ip("rule flush protocol 118")?;
    expect_alive("the removal of the policy rule", &[&streams])?;

    fixture.stop(1)?;
    expect_alive("a stop", &[&streams])?;
    ensure!(!tunnel::is_open(lab, n1, 1, TUNNEL_PORT)?, "the stop has opened the tunnel");
    expect_loadable(cluster, n1)?;
    reload_firewall(n1)?;
    streams.wait_reset(TIMEOUT)?;
    tunnel::expect_closed_by_filter(lab, n1, 1, "vipcast-relay", TUNNEL_PORT)
}

/// Runs `flush ruleset`, and restores the tables of other programs in the same transaction.
fn reload_firewall(node: &Host) -> Result<()> {
    let mut script = "flush ruleset\n".to_owned();
    for table in node.exec("nft", &["list", "tables"])?.lines().filter(|table| !table.contains("vipcast")) {
        script += &node.exec("nft", &[&format!("list {table}")])?;
    }
    load(node, &script)
}

/// The node's saved ruleset loads on a host that has just booted, and so has no tunnel.
fn expect_loadable(cluster: &Cluster, node: &Host) -> Result<()> {
    let ruleset = node.exec("nft", &["list", "ruleset"])?;
    ensure!(ruleset.contains("vipcast-relay"), "{} has no rules for the tunnel", node.name());
    let booted = cluster.site.lab.host("booted", &[])?;
    load(&booted, &ruleset).with_context(|| format!("failed to load the ruleset of {}", node.name()))
}

fn load(host: &Host, script: &str) -> Result<()> {
    let file = host.file("saved.nft");
    std::fs::write(&file, script)?;
    host.exec("nft", &["-f", &file.to_string_lossy()]).map(drop)
}
