//! Scenario 24: checks vipcast's messages with ExaBGP and Wireshark.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path as File;
use std::process::Command;

use anyhow::{Result, ensure};

use super::expect::{PREFIX6, Watch, external, wait_paths};
use super::{Run, Scenario, TIMEOUT};
use crate::host::capture;
use crate::lab::{Net, VIP, VIP6, node_address};
use crate::parts::bfd::Bfd;
use crate::parts::capture::Capture;
use crate::parts::router::{Conf, Kind, Neighbor, Path};
use crate::site::{PREFIX, Site};
use crate::wait;

pub(super) const DECODERS: &[Scenario] = &[
    Scenario {
        name: "24-exabgp",
        description: "ExaBGP receives advertisements and withdrawals over IPv4 and IPv6 with TCP-MD5, but not with a wrong \
             password",
        run: Run::Site(exabgp),
    },
    Scenario {
        name: "24-wireshark",
        description: "Wireshark decodes a complete session with BFD, from OPEN to Cease, as expected",
        run: Run::Site(wireshark),
    },
];

const PASSWORD: &str = "correct-horse";

fn address6(host: u8) -> IpAddr {
    IpAddr::V6(Net::Data.v6(host))
}

fn exabgp(site: &mut Site) -> Result<()> {
    let kind = Kind::Exabgp;
    let neighbors = [node_address(1), address6(11), node_address(2)];
    let neighbors =
        neighbors.map(|peer| Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(peer) }).to_vec();
    let router = site.router(kind, Conf { neighbors, ..Conf::new(kind) })?;

    let peers = [kind.address(), address6(kind.number())];
    let mut spec = site.spec(1, &[]).flag("address", format!("{VIP},{VIP6}"));
    for peer in peers {
        spec = spec.peer(peer, kind.asn(), PASSWORD, false);
    }
    let vipcast = site.vipcast(1, &spec)?;

    // The same route arrives over both sessions.
    let ipv4_path = external(node_address(1), None);
    let ipv6_path = Path { prefix: PREFIX6.to_owned(), next_hop: address6(11), ..ipv4_path.clone() };
    wait_paths(&router, PREFIX, &[ipv4_path.clone(), ipv4_path])?;
    wait_paths(&router, PREFIX6, &[ipv6_path.clone(), ipv6_path])?;

    let misconfigured =
        site.vipcast(2, &site.spec(2, &[]).peer(kind.address(), kind.asn(), "battery-staple", false))?;
    Watch::from_start(&misconfigured, kind.address()).wait_failure()?;
    ensure!(!router.session(node_address(2))?.established, "a session was established with the wrong password");

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    wait_paths(&router, PREFIX, &[])?;
    wait_paths(&router, PREFIX6, &[])
}

/// A display filter for the BGP and BFD packets that Wireshark considers malformed or erroneous.
const MALFORMED: &str =
    "(bgp || bfd) && (_ws.malformed || _ws.expert.severity == error || _ws.expert.group == malformed)";

fn wireshark(site: &mut Site) -> Result<()> {
    let timers = Bfd { tx: 100, rx: 100, multiplier: 3 };
    let kind = Kind::Frr;
    let node = node_address(1);
    let peer = Kind::Frr.address();
    let neighbors = vec![Neighbor { bfd: Some(timers), ..Neighbor::new(node) }];
    let router = site.router(kind, Conf { neighbors, ..Conf::new(kind) })?;

    let capture = Capture::with_filter(site.node(1)?, Net::Data, "tcp port 179 or udp port 3784")?;
    let options = format!("{peer};bfd;bfd-tx=100;bfd-rx=100;med=7;prepend=1;shutdown-text=gone fishing");
    let spec = site.spec(1, &[&router]).flag("address", format!("{VIP},{VIP6}"));
    let spec = spec.flag("bgpPeerOptions", format!("{options};community=65000:1 rt:65000:2 65000:3:4"));
    let vipcast = site.vipcast(1, &spec)?;

    router.wait_best(PREFIX, node, TIMEOUT)?;
    router.wait_best(PREFIX6, address6(11), TIMEOUT)?;
    router.wait_bfd(node, "up", TIMEOUT, |session| session.is_up())?;
    router.request_refresh(node)?;

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    wait::until("the last BFD packet in the capture", TIMEOUT, || {
        let output = read(capture.file(), "bfd.sta == 0", &["bfd.diag"])?;
        ensure!(!output.is_empty(), "none yet");
        Ok(())
    })?;

    let malformed =
        read(capture.file(), &format!("{MALFORMED} && ip.src == {node}"), &["frame.number", "_ws.expert.message"])?;
    ensure!(malformed.is_empty(), "Wireshark reports {malformed:?}");
    for filter in ["bgp", "bfd"] {
        expect_fields(capture.file(), filter, node)?;
    }
    let count = |filter: &str| Ok::<_, anyhow::Error>(read(capture.file(), filter, &["frame.number"])?.len());
    println!("    segments with BGP {}, BFD packets {}", count("bgp")?, count("bfd")?);
    Ok(())
}

/// Protocol, Wireshark field, and the distinct values of that field in all packets that the node sent.
const EXPECTED_FIELDS: &[(&str, &str, &[&str])] = &[
    ("bgp", "ip.ttl", &["1"]),
    ("bgp", "bgp.type", &["1", "2", "3", "4"]),
    ("bgp", "bgp.open.version", &["4"]),
    ("bgp", "bgp.open.myas", &["65000"]),
    ("bgp", "bgp.open.holdtime", &["9"]),
    ("bgp", "bgp.open.identifier", &["10.77.0.11"]),
    ("bgp", "bgp.cap.type", &["1", "2", "65"]),
    ("bgp", "bgp.cap.mp.afi", &["1", "2"]),
    ("bgp", "bgp.cap.4as", &["65000"]),
    ("bgp", "bgp.nlri_prefix", &["10.88.0.40"]),
    ("bgp", "bgp.update.path_attribute.next_hop", &["10.77.0.11"]),
    ("bgp", "bgp.mp_reach_nlri_ipv6_prefix", &["fd88::40"]),
    ("bgp", "bgp.update.path_attribute.mp_reach_nlri.next_hop.ipv6", &["fd77::11"]),
    ("bgp", "bgp.update.path_attribute.origin", &["0"]),
    ("bgp", "bgp.update.path_attribute.as_path_segment.length", &["2"]),
    ("bgp", "bgp.update.path_attribute.as_path_segment.as4", &["65000"]),
    ("bgp", "bgp.update.path_attribute.multi_exit_disc", &["7"]),
    ("bgp", "bgp.update.path_attribute.local_pref", &[]),
    ("bgp", "bgp.update.path_attribute.community_as", &["65000"]),
    ("bgp", "bgp.update.path_attribute.community_value", &["1"]),
    ("bgp", "bgp.ext_com.value_as2", &["65000"]),
    ("bgp", "bgp.ext_com.value_an4", &["2"]),
    ("bgp", "bgp.large_communities.ga", &["65000"]),
    ("bgp", "bgp.large_communities.ldp1", &["3"]),
    ("bgp", "bgp.large_communities.ldp2", &["4"]),
    ("bgp", "bgp.withdrawn_prefix", &["10.88.0.40"]),
    ("bgp", "bgp.mp_unreach_nlri_ipv6_prefix", &["fd88::40"]),
    ("bgp", "bgp.notify.major_error", &["6"]),
    ("bgp", "bgp.notify.minor_error_cease", &["2"]),
    ("bgp", "bgp.notify.communication", &["gone fishing"]),
    ("bfd", "ip.ttl", &["255"]),
    ("bfd", "bfd.version", &["1"]),
    // No diagnostic, then Administratively Down.
    ("bfd", "bfd.diag", &["0x00", "0x07"]),
    ("bfd", "bfd.detect_time_multiplier", &["3"]),
    // One second until the session is up (RFC 5880 §6.8.3).
    ("bfd", "bfd.desired_min_tx_interval", &["1000000", "100000"]),
    ("bfd", "bfd.required_min_rx_interval", &["100000"]),
];

/// Checks the node's packets that match `filter` against [`EXPECTED_FIELDS`].
fn expect_fields(file: &File, filter: &str, node: IpAddr) -> Result<()> {
    let rows: Vec<_> = EXPECTED_FIELDS.iter().filter(|(protocol, ..)| *protocol == filter).collect();
    let fields: Vec<&str> = rows.iter().map(|(_, field, _)| *field).collect();
    let lines = read(file, &format!("{filter} && ip.src == {node}"), &fields)?;
    for (column, (_, field, expected)) in rows.into_iter().enumerate() {
        let cells = lines.iter().filter_map(|line| line.split('|').nth(column));
        let values: BTreeSet<&str> = cells.flat_map(|cell| cell.split(',')).filter(|value| !value.is_empty()).collect();
        ensure!(values == BTreeSet::from_iter(expected.iter().copied()), "{field}: {values:?}, not {expected:?}");
    }
    Ok(())
}

/// Returns one line for each packet that matches `filter`. `|` separates fields, and commas separate a field's values.
pub(super) fn read(file: &File, filter: &str, fields: &[&str]) -> Result<Vec<String>> {
    let mut tshark = Command::new("tshark");
    tshark.arg("-r").arg(file).args(["-Y", filter, "-T", "fields", "-E", "separator=|"]);
    tshark.args(fields.iter().flat_map(|field| ["-e", field]));
    Ok(capture(&mut tshark)?.lines().map(str::to_owned).collect())
}
