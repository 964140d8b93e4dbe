//! `testbed fixtures`: captures and decodes messages from real routers for bgp-fixtures/.
//!
//! vipcast peers with each router, and the router's messages are recorded. They are decoded twice, independently of
//! vipcast: by Wireshark for the reader, and by [`summary`] for the replay tests.

mod summary;
mod wireshark;

use std::fmt::Write;
use std::net::IpAddr;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::capture;
use crate::lab::{NODE_AS, Net, node_address};
use crate::parts::capture::{Capture, Packet};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::paths::cached;
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::wait;

const KINDS: [Kind; 5] = [Kind::Gobgpd, Kind::Frr, Kind::Bird, Kind::Openbgpd, Kind::Exabgp];
/// Timeout for a router command to take effect. BIRD and FRR delay their first routes by a second.
const TIMEOUT: Duration = Duration::from_secs(20);
const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
const REASON: &str = "maintenance until 14:00";

const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;
const ROUTE_REFRESH: u8 = 5;
/// The offset of a message's type, after the marker and the length (RFC 4271 §4.1).
const TYPE_OFFSET: usize = 18;

/// The `session` field of a message from an eBGP session.
const EBGP: &str = "external, four-octet AS";

/// A captured message that is not yet written.
struct Recorded {
    name: &'static str,
    description: String,
    fields: Vec<String>,
    bytes: Vec<u8>,
}

/// Regenerates `<directory>/<router>/<name>.txt` for all routers, or the named ones.
///
/// # Errors
/// If a program is missing, a router does not send the expected message, or a file cannot be written.
pub fn refresh(directory: &Path, routers: &[&str]) -> Result<()> {
    check_tools()?;
    ensure!(directory.join("README.md").exists(), "{} is not bgp-fixtures/", directory.display());
    let known = KINDS.map(|kind| kind.to_string());
    let unknown = routers.iter().find(|name| !known.iter().any(|kind| kind == **name));
    ensure!(unknown.is_none(), "unknown router {unknown:?}; expected one of {KINDS:?}");

    let mut site = Site::build()?;
    for kind in KINDS {
        if !routers.is_empty() && !routers.contains(&kind.to_string().as_str()) {
            continue;
        }
        println!("{kind} ...");
        let version = version(kind)?;
        let mut recorded = record_session(&mut site, kind)?;
        recorded.extend(record_ibgp(&mut site, kind)?);
        recorded.extend(record_hold_timer(&mut site, kind)?);
        recorded.extend(record_bad_peer_as(&mut site, kind)?);
        recorded.extend(record_md5(&mut site, kind)?);

        let router_dir = directory.join(kind.to_string());
        if router_dir.exists() {
            std::fs::remove_dir_all(&router_dir)?;
        }
        std::fs::create_dir_all(&router_dir)?;

        let messages: Vec<&[u8]> = recorded.iter().map(|recorded| recorded.bytes.as_slice()).collect();
        let dissections = wireshark::read(&site, &messages)?;
        for (recorded, dissection) in recorded.iter().zip(&dissections) {
            std::fs::write(router_dir.join(format!("{}.txt", recorded.name)), render(&version, recorded, dissection))?;
        }
        println!("  {} fixtures of {version}", recorded.len());
    }
    Ok(())
}

fn version(kind: Kind) -> Result<String> {
    match kind {
        Kind::Gobgpd => {
            let output = capture(Command::new(cached("gobgpd")?).arg("--version"))?;
            Ok(output.trim().replace("gobgpd", "GoBGP"))
        }
        Kind::Frr => debian_version("FRR", "frr"),
        Kind::Bird => debian_version("BIRD", "bird2"),
        Kind::Openbgpd => debian_version("OpenBGPD", "openbgpd"),
        Kind::Exabgp => debian_version("ExaBGP", "exabgp"),
    }
}

fn debian_version(name: &str, package: &str) -> Result<String> {
    let version = capture(Command::new("dpkg-query").args(["-W", "-f", "${Version}", package]))?;
    Ok(format!("{name} {version}"))
}

/// Renders the file: a description, the decoded fields and the bytes.
fn render(version: &str, recorded: &Recorded, dissection: &str) -> String {
    let mut text = format!("# {version}: {}.\n", recorded.description);
    for line in dissection.lines() {
        let _ = writeln!(text, "#   {line}");
    }
    for field in &recorded.fields {
        let _ = writeln!(text, "{field}");
    }

    text.push_str("bytes:\n");
    for line in recorded.bytes.chunks(32) {
        let octets: Vec<String> = line.iter().map(|octet| format!("{octet:02x}")).collect();
        let _ = writeln!(text, "{}", octets.chunks(4).map(<[String]>::concat).collect::<Vec<_>>().join(" "));
    }
    text
}

/// A router, its vipcast peer and a capture of their session.
struct Recording {
    kind: Kind,
    router: Rc<Router>,
    vipcast: Rc<Process>,
    capture: Capture,
}

impl Recording {
    /// Resets the site and starts the session. `flags` extend or override vipcast's flags.
    fn begin(site: &mut Site, conf: Conf, kind: Kind, flags: &[(&str, &str)], password: &str) -> Result<Self> {
        site.reset()?;
        let router = site.router(kind, conf)?;
        let capture = Capture::start(site.node(1)?, Net::Data)?;

        let spec = site.spec(1, &[]).md5_peer(kind.address(), router.asn(), password);
        let spec = spec.md5_peer(kind.address6(), router.asn(), password);
        let spec = flags.iter().fold(spec, |spec, (flag, value)| spec.flag(flag, value));
        let vipcast = site.vipcast(1, &spec)?;
        Ok(Self { kind, router, vipcast, capture })
    }

    fn wait_established(&self) -> Result<()> {
        self.router.wait_established(node_address(1), TIMEOUT)?;
        self.router.wait_established(node_address6(), TIMEOUT)
    }

    /// The router's first matching message from `address`, after skipping `skip` messages.
    fn wait(
        &self,
        description: &str,
        address: IpAddr,
        skip: usize,
        matches: impl Fn(&[u8]) -> bool,
    ) -> Result<Vec<u8>> {
        wait::until(&format!("{description} of {}", self.kind), TIMEOUT, || {
            let messages = self.capture.messages()?;
            let found =
                messages.iter().skip(skip).find(|captured| captured.from == address && matches(&captured.bytes));
            found.map(|captured| captured.bytes.clone()).with_context(|| format!("{} messages", messages.len()))
        })
    }

    /// The first matching TCP segment from this address.
    fn wait_segment(&self, description: &str, from: IpAddr, matches: fn(&Packet) -> bool) -> Result<Packet> {
        wait::until(description, TIMEOUT, || {
            let packets = self.capture.packets()?;
            let found = packets.iter().find(|packet| packet.from == from && matches(packet));
            found.cloned().with_context(|| format!("{} segments", packets.len()))
        })
    }

    fn count(&self) -> Result<usize> {
        Ok(self.capture.messages()?.len())
    }
}

fn node_address6() -> IpAddr {
    IpAddr::V6(Net::Data.v6(11))
}

fn conf(kind: Kind) -> Conf {
    let neighbors = [node_address(1), node_address6()].map(Neighbor::new).to_vec();
    Conf { neighbors, ..Conf::new(kind) }
}

fn has_type(kind: u8) -> impl Fn(&[u8]) -> bool {
    move |bytes| bytes.get(TYPE_OFFSET) == Some(&kind)
}

/// Matches an UPDATE that contains this encoded prefix.
fn update_of(prefix: &'static [u8]) -> impl Fn(&[u8]) -> bool {
    move |bytes| has_type(UPDATE)(bytes) && bytes.windows(prefix.len()).any(|window| window == prefix)
}

/// The encodings of [`crate::parts::router_commands::PREFIX4`] and its IPv6 counterpart.
const NLRI4: &[u8] = &[24, 192, 0, 2];
const NLRI6: &[u8] = &[48, 0x20, 0x01, 0x0d, 0xb8, 0, 1];

fn message(name: &'static str, description: &str, session: &str, bytes: Vec<u8>) -> Result<Recorded> {
    let summary_line = summary::summarize(&bytes).with_context(|| format!("{description}: {bytes:02x?}"))?;
    let fields = vec!["kind: message".to_owned(), format!("session: {session}"), format!("means: {summary_line}")];
    Ok(Recorded { name, description: description.to_owned(), fields, bytes })
}

/// A session from OPEN to Cease.
fn record_session(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let recording = Recording::begin(site, conf(kind), kind, &[], "")?;
    let ipv4 = kind.address();
    let ipv6 = kind.address6();
    recording.wait_established()?;

    let mut recorded = Vec::new();
    let open = recording.wait("OPEN", ipv4, 0, has_type(OPEN))?;
    recorded.push(message("open", "its OPEN", EBGP, open)?);
    let keepalive = recording.wait("KEEPALIVE", ipv4, 0, has_type(KEEPALIVE))?;
    recorded.push(message("keepalive", "a KEEPALIVE", EBGP, keepalive)?);

    recording.router.announce()?;
    for (name, description, from, nlri) in [
        ("announce-ipv4", "a route", ipv4, NLRI4),
        ("announce-ipv6", "an IPv6 route over IPv4", ipv4, NLRI6),
        ("announce-ipv6-over-ipv6", "an IPv6 route over IPv6", ipv6, NLRI6),
    ] {
        let update = recording.wait("a route", from, 0, update_of(nlri))?;
        recorded.push(message(name, description, EBGP, update)?);
    }

    let mark = recording.count()?;
    recording.router.withdraw()?;
    for (name, description, nlri) in
        [("withdraw-ipv4", "a route withdrawn", NLRI4), ("withdraw-ipv6", "an IPv6 route withdrawn", NLRI6)]
    {
        let update = recording.wait("a withdrawal", ipv4, mark, update_of(nlri))?;
        recorded.push(message(name, description, EBGP, update)?);
    }

    if kind != Kind::Gobgpd {
        recording.router.request_refresh(node_address(1))?;
        let refresh = recording.wait("ROUTE-REFRESH", ipv4, mark, has_type(ROUTE_REFRESH))?;
        recorded.push(message("route-refresh", "routes asked for again", EBGP, refresh)?);
    }

    recording.router.shut_down(node_address(1), REASON)?;
    let cease = recording.wait("a Cease", ipv4, mark, has_type(NOTIFICATION))?;
    recorded.push(message("shutdown", "shut by its operator", EBGP, cease)?);

    // Some routers do not send End-of-RIB.
    for (name, family) in [("end-of-rib-ipv4", "ipv4"), ("end-of-rib-ipv6", "ipv6")] {
        let expected = Some(format!("UPDATE end of rib {family}"));
        let messages = recording.capture.messages()?;
        let found =
            messages.iter().find(|captured| captured.from == ipv4 && summary::summarize(&captured.bytes) == expected);
        if let Some(captured) = found {
            recorded.push(message(name, "End-of-RIB", EBGP, captured.bytes.clone())?);
        }
    }
    Ok(recorded)
}

/// An iBGP route, with LOCAL_PREF and an empty AS path.
fn record_ibgp(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let recording = Recording::begin(site, Conf { asn: NODE_AS, ..conf(kind) }, kind, &[], "")?;
    recording.wait_established()?;
    recording.router.announce()?;
    let bytes = recording.wait("a route", kind.address(), 0, update_of(NLRI4))?;
    Ok(vec![message("announce-ipv4-internal", "a route within its AS", "internal, four-octet AS", bytes)?])
}

/// vipcast is frozen until the router's hold timer expires.
fn record_hold_timer(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let flags = [("bgpHoldTimer", "3"), ("bgpKeepAliveInterval", "1")];
    let recording = Recording::begin(site, Conf { hold: 3, ..conf(kind) }, kind, &flags, "")?;
    recording.wait_established()?;
    recording.vipcast.freeze()?;
    let bytes = recording.wait("NOTIFICATION", kind.address(), 0, has_type(NOTIFICATION))?;
    recording.vipcast.thaw()?;
    Ok(vec![message("hold-timer-expired", "its hold timer expired", EBGP, bytes)?])
}

/// vipcast connects with an AS that the router does not expect.
fn record_bad_peer_as(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let recording = Recording::begin(site, conf(kind), kind, &[("localAS", "64999")], "")?;
    let bytes = recording.wait("NOTIFICATION", kind.address(), 0, has_type(NOTIFICATION))?;
    Ok(vec![message("bad-peer-as", "it expected another AS", EBGP, bytes)?])
}

/// TCP-MD5 segments: from both ends with the correct key, and one with a wrong key.
fn record_md5(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let neighbors = [node_address(1), node_address6()];
    let neighbors =
        neighbors.map(|peer| Neighbor { password: Some(PASSWORD.to_owned()), ..Neighbor::new(peer) }).to_vec();
    let conf = Conf { neighbors, ..conf(kind) };
    let recording = Recording::begin(site, conf.clone(), kind, &[], PASSWORD)?;
    recording.wait_established()?;

    let ipv4 = kind.address();
    let syn_ack = recording.wait_segment("a SYN-ACK", ipv4, Packet::is_syn_ack)?;
    let data = recording.wait_segment("data", ipv4, Packet::has_data)?;
    let ipv6_data = recording.wait_segment("data", kind.address6(), Packet::has_data)?;

    // Release the router before the site stops it.
    drop(recording);
    let wrong = Recording::begin(site, conf, kind, &[], WRONG_PASSWORD)?;
    let syn = wrong.wait_segment("a SYN", node_address(1), Packet::is_syn)?;
    let has_responded = wrong.capture.packets()?.iter().any(|packet| packet.from == ipv4);
    ensure!(!has_responded, "{kind} responded to a SYN with the wrong key");

    Ok(vec![
        segment("md5-syn-ack", "its SYN-ACK, signed", PASSWORD, syn_ack),
        segment("md5-data", "its first data, signed", PASSWORD, data),
        segment("md5-data-ipv6", "its first data over IPv6, signed", PASSWORD, ipv6_data),
        segment("md5-wrong-key", "what it drops: a peer's SYN that is signed with another key", WRONG_PASSWORD, syn),
    ])
}

/// The fixture of a TCP segment that is signed with `key`.
fn segment(name: &'static str, description: &str, key: &str, packet: Packet) -> Recorded {
    let fields = vec![
        "kind: segment".to_owned(),
        format!("source: {}", packet.from),
        format!("destination: {}", packet.to),
        format!("key: {PASSWORD}"),
        format!("signed-with: {key}"),
    ];
    Recorded { name, description: description.to_owned(), fields, bytes: packet.bytes }
}
