//! Scenario 24: validates less common message encodings with Wireshark.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::{Context, Result, ensure};

use super::conformance::codes::{
    AFI_IPV4, AS_TRANS, HEADER_LENGTH, IPV4_UNICAST, IPV6_UNICAST, KEEPALIVE_TYPE, MULTIPROTOCOL, NO_HOLD_TIME,
};
use super::conformance::speaker::{AS, SPEAKER_HOST, open_with};
use super::conformance::update::AS4_PATH;
use super::decoders::{decode, expect_well_formed};
use super::unnumbered::link_local;
use crate::host::Host;
use crate::lab::{FAR_HOST, Net, VIP6, node_address, node_address6};
use crate::parts::bfd::Bfd;
use crate::parts::capture::Capture;
use crate::parts::router::{BGP_PORT, Neighbor, RouterConfig, RouterKind};
use crate::parts::scripted::{Listener, Session, wire};
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::support::bfd::{MULTIHOP_PORT, SINGLE_HOP_PORT, direct_peer, multihop_peer};
use crate::wait::{self, TIMEOUT};

/// Larger than 16 bits, so that a peer without four-octet AS numbers gets `AS_TRANS`.
const LOCAL_AS: u32 = 4_200_000_001;
/// The device at both ends of the unnumbered link.
const CABLE: &str = "cable0";
/// More IPv4 VIPs than fit into one UPDATE.
const VIP_COUNT: u32 = 1000;
/// As many standard communities as fit (3072 bytes of them).
const COMMUNITY_COUNT: u16 = 767;
/// The `LOCAL_PREF` for the iBGP peer.
const LOCAL_PREF: u32 = 200;
/// The host number of the unnumbered BIRD on the client network.
const CABLED_HOST: u8 = 39;
/// The hop limit of the multihop BIRD, which is two hops away.
const MULTIHOP_TTL: u8 = 3;
/// The BFD state Up (RFC 5880 §4.1).
const BFD_UP: u8 = 3;

// The ICMPv6 messages that vipcast sends on an unnumbered link (RFC 4443 §4.1, RFC 4861 §4).
const ECHO_REQUEST: u8 = 128;
const ROUTER_SOLICITATION: u8 = 133;
const ROUTER_ADVERTISEMENT: u8 = 134;

/// Slow timers, so that a busy machine does not look like a path failure.
const SLOW_BFD: Bfd = Bfd { tx: 300, rx: 300, multiplier: 5 };

/// A display filter for outgoing packets.
const SENT: &str = "sll.pkttype == 4";

/// Gives n1 five peers that each need another encoding, and has Wireshark decode everything that n1 sends to them.
pub(super) fn run(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let filter = format!("tcp port {BGP_PORT} or udp port {SINGLE_HOP_PORT} or udp port {MULTIHOP_PORT} or icmp6");
    let capture = Capture::on_all_devices(&node, &filter)?;

    // Three neighboring routers, one behind another router, and a scripted peer.
    let node_link_local = start_routers(site, &node)?;
    let (_middle, far) = site.lab.far_host()?;
    start_multihop_router(site, &far)?;
    let host = site.host("scripted", SPEAKER_HOST)?;
    let listener = Listener::open(&host, SocketAddr::from((Net::Data.v4(SPEAKER_HOST), BGP_PORT)))?;

    let vipcast = site.vipcast(1, &spec(site))?;
    let mut session = listener.accept(TIMEOUT)?;
    establish_without_as4(&mut session)?;

    for encoding in expected_encodings(node_link_local) {
        wait_sent(&capture, encoding.name, &encoding.filter)?;
    }
    wait::until("all VIPs, packed", TIMEOUT, || expect_all_vips(&capture))?;

    // A length below the header size provokes NOTIFICATION 1/2.
    session.send(&wire::header(HEADER_LENGTH - 1, KEEPALIVE_TYPE, &[]))?;
    wait_sent(&capture, "a Message Header Error", "bgp.notify.major_error == 1")?;

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    expect_well_formed(capture.file(), &format!("{SENT} && (bgp || bfd || icmpv6)"))
}

/// Waits until the node has sent a packet that matches the display filter.
fn wait_sent(capture: &Capture, name: &str, filter: &str) -> Result<()> {
    wait::until(&format!("{name} in the capture"), TIMEOUT, || {
        let frames = decode(capture.file(), &format!("{SENT} && {filter}"), &["frame.number"])?;
        ensure!(!frames.is_empty(), "no packet matches {filter}");
        Ok(())
    })
}

/// A router's entry for n1 at `address`.
fn node_as_neighbor(address: IpAddr) -> Neighbor {
    Neighbor { asn: LOCAL_AS, ..Neighbor::new(address) }
}

/// Starts gobgpd (iBGP), FRR (IPv6 with BFD) and BIRD (unnumbered). Returns the node's address on BIRD's link.
fn start_routers(site: &mut Site, node: &Host) -> Result<Ipv6Addr> {
    let ibgp_config = RouterConfig {
        asn: LOCAL_AS,
        neighbors: vec![node_as_neighbor(node_address(1))],
        ..RouterConfig::new(RouterKind::Gobgpd)
    };
    site.router(RouterKind::Gobgpd, ibgp_config)?;

    let ipv6_peer = Neighbor { bfd: Some(SLOW_BFD), extended_next_hop: true, ..node_as_neighbor(node_address6(1)) };
    site.router(RouterKind::Frr, RouterConfig { neighbors: vec![ipv6_peer], ..RouterConfig::new(RouterKind::Frr) })?;

    let host = site.lab.host("cabled", &[(Net::Client, CABLED_HOST)])?;
    site.lab.cable(node, &host, CABLE)?;
    let node_link_local = link_local(node, CABLE)?;
    let neighbor = Neighbor {
        extended_next_hop: true,
        interface: Some(CABLE.to_owned()),
        ..node_as_neighbor(IpAddr::V6(node_link_local))
    };
    start_bird(site, &host, neighbor)?;
    Ok(node_link_local)
}

/// Starts BIRD two hops away, with BFD.
fn start_multihop_router(site: &mut Site, host: &Host) -> Result<()> {
    let source = Some(IpAddr::V4(Net::Far.v4(FAR_HOST)));
    let neighbor =
        Neighbor { bfd: Some(SLOW_BFD), multihop: Some(MULTIHOP_TTL), source, ..node_as_neighbor(node_address(1)) };
    start_bird(site, host, neighbor)
}

fn start_bird(site: &mut Site, host: &Host, neighbor: Neighbor) -> Result<()> {
    let conf =
        RouterConfig { neighbors: vec![neighbor], no_kernel_routes: true, ..RouterConfig::new(RouterKind::Bird) };
    site.router_on(host, RouterKind::Bird, conf)?;
    Ok(())
}

/// Consecutive addresses from 10.9.0.0.
fn vips() -> Vec<Ipv4Addr> {
    let first = u32::from(Ipv4Addr::new(10, 9, 0, 0));
    (first..first + VIP_COUNT).map(Ipv4Addr::from).collect()
}

/// Configures n1 with all VIPs and the five peers.
fn spec(site: &Site) -> VipcastSpec {
    let communities: Vec<String> = (1..=COMMUNITY_COUNT).map(|number| format!("65000:{number}")).collect();
    let options = [
        format!("{};local-pref={LOCAL_PREF};community={}", RouterKind::Gobgpd.address(), communities.join(" ")),
        format!("{};extended-next-hop", RouterKind::Frr.address6()),
    ];
    let addresses: Vec<String> = vips().iter().map(ToString::to_string).chain([VIP6.to_string()]).collect();

    site.spec(1, &[])
        .flag("localAS", LOCAL_AS)
        .flag("address", addresses.join(","))
        .flag("bgpPeerOptions", options.join(","))
        .plain_peer(RouterKind::Gobgpd.address(), LOCAL_AS)
        .plain_peer(IpAddr::V4(Net::Data.v4(SPEAKER_HOST)), AS.into())
        .peer_text(direct_peer(RouterKind::Frr.address6(), RouterKind::Frr.asn(), SLOW_BFD))
        .peer_text(multihop_peer(IpAddr::V4(Net::Far.v4(FAR_HOST)), RouterKind::Bird.asn(), SLOW_BFD))
        .peer_text(format!("unnumbered:{CABLE}"))
}

/// Establishes a session without four-octet AS numbers and without keepalives.
fn establish_without_as4(session: &mut Session) -> Result<()> {
    let families =
        [wire::capability(MULTIPROTOCOL, IPV4_UNICAST), wire::capability(MULTIPROTOCOL, IPV6_UNICAST)].concat();
    session.establish(&open_with(AS, NO_HOLD_TIME, &families))
}

/// An encoding that must appear in the capture.
struct Encoding {
    name: &'static str,
    /// The Wireshark display filter that matches it.
    filter: String,
}

fn encoding(name: &'static str, filter: String) -> Encoding {
    Encoding { name, filter }
}

/// The encodings that the five peers require.
fn expected_encodings(node_link_local: Ipv6Addr) -> Vec<Encoding> {
    let attribute = "bgp.update.path_attribute";
    let next_hop = format!("{attribute}.mp_reach_nlri.next_hop.ipv6");
    let bfd_up = format!("bfd.sta == {BFD_UP}");
    let ibgp_peer = RouterKind::Gobgpd.address();
    let scripted_peer = Net::Data.v4(SPEAKER_HOST);
    let ipv6_peer = RouterKind::Frr.address6();
    let as_trans = format!("{attribute}.as_path_segment.as2 == {AS_TRANS}");
    let ipv4_nlri = format!("{attribute}.mp_reach_nlri.afi == {AFI_IPV4}");
    let via_link_local = format!("({next_hop} == {node_link_local} || {next_hop}.link_local == {node_link_local})");
    let icmpv6_type = format!("ipv6.src == {node_link_local} && icmpv6.type");

    vec![
        encoding("LOCAL_PREF", format!("ip.dst == {ibgp_peer} && {attribute}.local_pref == {LOCAL_PREF}")),
        encoding(
            "the last community",
            format!("ip.dst == {ibgp_peer} && {attribute}.community_value == {COMMUNITY_COUNT}"),
        ),
        encoding(
            "AS_TRANS and AS4_PATH",
            format!("ip.dst == {scripted_peer} && {as_trans} && {attribute}.type_code == {AS4_PATH}"),
        ),
        encoding(
            "IPv4 routes over IPv6",
            format!("ipv6.dst == {ipv6_peer} && {ipv4_nlri} && {next_hop} == {}", node_address6(1)),
        ),
        encoding("a link-local next hop", format!("ipv6.src == {node_link_local} && {ipv4_nlri} && {via_link_local}")),
        encoding("BFD over IPv6", format!("ipv6.dst == {ipv6_peer} && udp.dstport == {SINGLE_HOP_PORT} && {bfd_up}")),
        encoding("multihop BFD", format!("udp.dstport == {MULTIHOP_PORT} && {bfd_up}")),
        encoding("a router advertisement", format!("{icmpv6_type} == {ROUTER_ADVERTISEMENT}")),
        encoding("a router solicitation", format!("{icmpv6_type} == {ROUTER_SOLICITATION}")),
        encoding("an echo request", format!("{icmpv6_type} == {ECHO_REQUEST}")),
    ]
}

/// Checks that every VIP was advertised to the scripted peer.
fn expect_all_vips(capture: &Capture) -> Result<()> {
    let filter = format!("{SENT} && ip.dst == {} && bgp.nlri_prefix", Net::Data.v4(SPEAKER_HOST));
    let lines = decode(capture.file(), &filter, &["bgp.nlri_prefix"])?;
    let prefixes = lines.iter().flat_map(|line| line.split(','));
    let advertised = prefixes.map(str::parse::<Ipv4Addr>).collect::<Result<BTreeSet<_>, _>>().context("no address")?;
    ensure!(advertised == BTreeSet::from_iter(vips()), "{} VIPs in {} segments", advertised.len(), lines.len());
    println!("    {} VIPs in {} segments", advertised.len(), lines.len());
    Ok(())
}
