//! Scenario 24: checks vipcast's messages with ExaBGP and Wireshark.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::expect::{PREFIX6, SessionWatch, external, wait_paths};
use crate::host::capture;
use crate::lab::{Net, VIP, VIP6, node_address, node_address6};
use crate::parts::bfd::Bfd;
use crate::parts::capture::Capture;
use crate::parts::router::{BGP_PORT, BgpPath, Neighbor, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::bfd::SINGLE_HOP_PORT;
use crate::wait::{self, TIMEOUT};

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
/// The node whose messages are decoded.
const SPEAKER: u8 = 1;
/// The node that has [`WRONG_PASSWORD`].
const MISCONFIGURED_NODE: u8 = 2;

/// A display filter for the packets that Wireshark considers malformed or erroneous.
const MALFORMED: &str = "(_ws.malformed || _ws.expert.severity == error || _ws.expert.group == malformed)";

/// n1 has the right password on an IPv4 and an IPv6 session, and n2 a wrong one.
pub(super) fn exabgp(site: &mut Site) -> Result<()> {
    let kind = RouterKind::Exabgp;
    let neighbors = [node_address(SPEAKER), node_address6(SPEAKER), node_address(MISCONFIGURED_NODE)];
    let neighbors =
        neighbors.map(|peer| Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(peer) }).to_vec();
    let router = site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;

    let peers = [kind.address(), kind.address6()];
    let mut spec = site.spec(SPEAKER, &[]).flag("address", format!("{VIP},{VIP6}"));
    for peer in peers {
        spec = spec.md5_peer(peer, kind.asn(), PASSWORD);
    }
    let vipcast = site.vipcast(SPEAKER, &spec)?;

    // The same route arrives over both sessions.
    let ipv4_path = external(node_address(SPEAKER), None);
    let ipv6_path = BgpPath { prefix: PREFIX6.to_owned(), next_hop: node_address6(SPEAKER), ..ipv4_path.clone() };
    wait_paths(&router, PREFIX, &[ipv4_path.clone(), ipv4_path])?;
    wait_paths(&router, PREFIX6, &[ipv6_path.clone(), ipv6_path])?;

    let rejected_spec = site.spec(MISCONFIGURED_NODE, &[]).md5_peer(kind.address(), kind.asn(), WRONG_PASSWORD);
    let rejected_vipcast = site.vipcast(MISCONFIGURED_NODE, &rejected_spec)?;
    SessionWatch::from_start(&rejected_vipcast, kind.address()).wait_failure()?;
    ensure!(
        !router.session(node_address(MISCONFIGURED_NODE))?.established,
        "a session was established with the wrong password"
    );

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    wait_paths(&router, PREFIX, &[])?;
    wait_paths(&router, PREFIX6, &[])
}

/// Captures a session with FRR from OPEN to Cease, including a route refresh, and compares the decoded fields with the
/// configuration.
pub(super) fn wireshark(site: &mut Site) -> Result<()> {
    let kind = RouterKind::Frr;
    let node = node_address(SPEAKER);
    let peer = kind.address();
    let timers = Bfd { tx: 100, rx: 100, multiplier: 3 };
    let neighbors = vec![Neighbor { bfd: Some(timers), ..Neighbor::new(node) }];
    let router = site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;

    let filter = format!("tcp port {BGP_PORT} or udp port {SINGLE_HOP_PORT}");
    let capture = Capture::with_filter(site.node(SPEAKER)?, Net::Data, &filter)?;

    // Each option shows up in `BGP_FIELDS` or `BFD_FIELDS`.
    let options = format!("{peer};bfd;bfd-tx=100;bfd-rx=100;med=7;prepend=1;shutdown-text=gone fishing");
    let spec = site.spec(SPEAKER, &[&router]).flag("address", format!("{VIP},{VIP6}"));
    let spec = spec.flag("bgpPeerOptions", format!("{options};community=65000:1 rt:65000:2 65000:3:4"));
    let vipcast = site.vipcast(SPEAKER, &spec)?;

    router.wait_best(PREFIX, node, TIMEOUT)?;
    router.wait_best(PREFIX6, node_address6(SPEAKER), TIMEOUT)?;
    router.wait_bfd(node, "up", TIMEOUT, |session| session.is_up())?;
    router.request_refresh(node)?;

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;

    // State 0 is AdminDown, which vipcast sends on shutdown.
    wait::until("the last BFD packet in the capture", TIMEOUT, || {
        let output = decode(capture.file(), "bfd.sta == 0", &["bfd.diag"])?;
        ensure!(!output.is_empty(), "none yet");
        Ok(())
    })?;

    let file = capture.file();
    expect_well_formed(file, &format!("(bgp || bfd) && ip.src == {node}"))?;
    expect_fields(file, &format!("bgp && ip.src == {node}"), BGP_FIELDS)?;
    expect_fields(file, &format!("bfd && ip.src == {node}"), BFD_FIELDS)?;

    let bgp_segments = decode(file, "bgp", &["frame.number"])?.len();
    let bfd_packets = decode(file, "bfd", &["frame.number"])?.len();
    println!("    segments with BGP {bgp_segments}, BFD packets {bfd_packets}");
    Ok(())
}

/// A Wireshark field, and its distinct values in all packets that the node sent.
struct Field {
    name: &'static str,
    values: &'static [&'static str],
}

const fn field(name: &'static str, values: &'static [&'static str]) -> Field {
    Field { name, values }
}

const BGP_FIELDS: &[Field] = &[
    field("ip.ttl", &["1"]),
    // OPEN, UPDATE, NOTIFICATION and KEEPALIVE.
    field("bgp.type", &["1", "2", "3", "4"]),
    field("bgp.open.version", &["4"]),
    field("bgp.open.myas", &["65000"]),
    field("bgp.open.holdtime", &["9"]),
    field("bgp.open.identifier", &["10.77.0.11"]),
    // Multiprotocol, route refresh and four-octet AS numbers.
    field("bgp.cap.type", &["1", "2", "65"]),
    field("bgp.cap.mp.afi", &["1", "2"]),
    field("bgp.cap.4as", &["65000"]),
    field("bgp.nlri_prefix", &["10.88.0.40"]),
    field("bgp.update.path_attribute.next_hop", &["10.77.0.11"]),
    field("bgp.mp_reach_nlri_ipv6_prefix", &["fd88::40"]),
    field("bgp.update.path_attribute.mp_reach_nlri.next_hop.ipv6", &["fd77::11"]),
    field("bgp.update.path_attribute.origin", &["0"]),
    // The node's AS and one prepend.
    field("bgp.update.path_attribute.as_path_segment.length", &["2"]),
    field("bgp.update.path_attribute.as_path_segment.as4", &["65000"]),
    field("bgp.update.path_attribute.multi_exit_disc", &["7"]),
    // Never sent over eBGP.
    field("bgp.update.path_attribute.local_pref", &[]),
    field("bgp.update.path_attribute.community_as", &["65000"]),
    field("bgp.update.path_attribute.community_value", &["1"]),
    field("bgp.ext_com.value_as2", &["65000"]),
    field("bgp.ext_com.value_an4", &["2"]),
    field("bgp.large_communities.ga", &["65000"]),
    field("bgp.large_communities.ldp1", &["3"]),
    field("bgp.large_communities.ldp2", &["4"]),
    field("bgp.withdrawn_prefix", &["10.88.0.40"]),
    field("bgp.mp_unreach_nlri_ipv6_prefix", &["fd88::40"]),
    // Cease, Administrative Shutdown.
    field("bgp.notify.major_error", &["6"]),
    field("bgp.notify.minor_error_cease", &["2"]),
    field("bgp.notify.communication", &["gone fishing"]),
];

const BFD_FIELDS: &[Field] = &[
    field("ip.ttl", &["255"]),
    field("bfd.version", &["1"]),
    // No diagnostic, then Administratively Down.
    field("bfd.diag", &["0x00", "0x07"]),
    field("bfd.detect_time_multiplier", &["3"]),
    // One second until the session is up (RFC 5880 §6.8.3).
    field("bfd.desired_min_tx_interval", &["1000000", "100000"]),
    field("bfd.required_min_rx_interval", &["100000"]),
];

/// Fails if Wireshark considers a packet that matches `filter` malformed or erroneous.
pub(super) fn expect_well_formed(file: &Path, filter: &str) -> Result<()> {
    let errors = decode(file, &format!("{filter} && {MALFORMED}"), &["frame.number", "_ws.expert.message"])?;
    ensure!(errors.is_empty(), "Wireshark reports {errors:?}");
    Ok(())
}

/// Checks the fields of the packets that match `filter`.
fn expect_fields(file: &Path, filter: &str, fields: &[Field]) -> Result<()> {
    let names: Vec<&str> = fields.iter().map(|field| field.name).collect();
    let lines = decode(file, filter, &names)?;

    for (column, field) in fields.iter().enumerate() {
        let cells = lines.iter().filter_map(|line| line.split('|').nth(column));
        let values: BTreeSet<&str> = cells.flat_map(|cell| cell.split(',')).filter(|value| !value.is_empty()).collect();
        let expected: BTreeSet<&str> = field.values.iter().copied().collect();
        ensure!(values == expected, "{}: {values:?}, not {expected:?}", field.name);
    }
    Ok(())
}

/// Returns one line for each packet that matches `filter`. `|` separates fields, and commas separate a field's values.
pub(super) fn decode(file: &Path, filter: &str, fields: &[&str]) -> Result<Vec<String>> {
    let mut tshark = Command::new("tshark");
    tshark.arg("-r").arg(file).args(["-Y", filter, "-T", "fields", "-E", "separator=|"]);
    tshark.args(fields.iter().flat_map(|field| ["-e", field]));
    Ok(capture(&mut tshark)?.lines().map(str::to_owned).collect())
}
