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
use crate::parts::capture::{Capture, CapturedMessage, Packet};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::paths::cached;
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::wait;

const KINDS: [Kind; 5] = [Kind::Gobgpd, Kind::Frr, Kind::Bird, Kind::Openbgpd, Kind::Exabgp];
/// Timeout for a router command to take effect. BIRD and FRR delay their first routes by a second.
const TIMEOUT: Duration = Duration::from_secs(20);
const KEY: &str = "correct-horse";
const OTHER_KEY: &str = "battery-staple";
const REASON: &str = "maintenance until 14:00";

const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;
const ROUTE_REFRESH: u8 = 5;

/// A captured message that is not yet written.
struct Recorded {
    name: &'static str,
    what: String,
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
    let unknown = routers.iter().find(|name| !KINDS.iter().any(|kind| kind.to_string() == **name));
    ensure!(unknown.is_none(), "{unknown:?} is no router; there are {KINDS:?}");
    let mut site = Site::build()?;
    for kind in KINDS.into_iter().filter(|kind| routers.is_empty() || routers.contains(&kind.to_string().as_str())) {
        println!("{kind} ...");
        let version = version(kind)?;
        let mut recorded = record_session(&mut site, kind)?;
        recorded.extend(ibgp(&mut site, kind)?);
        recorded.extend(hold_timer(&mut site, kind)?);
        recorded.extend(bad_peer_as(&mut site, kind)?);
        recorded.extend(signed(&mut site, kind)?);
        let own = directory.join(kind.to_string());
        if own.exists() {
            std::fs::remove_dir_all(&own)?;
        }
        std::fs::create_dir_all(&own)?;
        let readings =
            wireshark::read(&site, &recorded.iter().map(|recorded| recorded.bytes.as_slice()).collect::<Vec<_>>())?;
        for (recorded, reading) in recorded.iter().zip(&readings) {
            std::fs::write(own.join(format!("{}.txt", recorded.name)), text(&version, recorded, reading))?;
        }
        println!("  {} fixtures of {version}", recorded.len());
    }
    Ok(())
}

fn version(kind: Kind) -> Result<String> {
    let debian = |name: &str, package: &str| -> Result<String> {
        Ok(format!("{name} {}", capture(Command::new("dpkg-query").args(["-W", "-f", "${Version}", package]))?))
    };
    match kind {
        Kind::Gobgpd => {
            Ok(capture(Command::new(cached("gobgpd")?).arg("--version"))?.trim().replace("gobgpd", "GoBGP"))
        }
        Kind::Frr => debian("FRR", "frr"),
        Kind::Bird => debian("BIRD", "bird2"),
        Kind::Openbgpd => debian("OpenBGPD", "openbgpd"),
        Kind::Exabgp => debian("ExaBGP", "exabgp"),
    }
}

/// Renders the file: a description, the decoded fields and the bytes.
fn text(version: &str, recorded: &Recorded, reading: &str) -> String {
    let mut text = format!("# {version}: {}.\n", recorded.what);
    for line in reading.lines() {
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
        let spec = site.spec(1, &[]).peer(kind.address(), router.asn(), password, false);
        let spec = spec.peer(address6(kind), router.asn(), password, false);
        let spec = flags.iter().fold(spec, |spec, (flag, value)| spec.flag(flag, value));
        let vipcast = site.vipcast(1, &spec)?;
        Ok(Self { kind, router, vipcast, capture })
    }

    fn established(&self) -> Result<()> {
        self.router.wait_established(node_address(1), TIMEOUT)?;
        self.router.wait_established(node_address6(), TIMEOUT)
    }

    /// The router's first matching message from `address`, after skipping `skip` messages.
    fn wait(&self, what: &str, address: IpAddr, skip: usize, wanted: impl Fn(&[u8]) -> bool) -> Result<Vec<u8>> {
        wait::until(&format!("{what} of {}", self.kind), TIMEOUT, || {
            let messages = self.capture.messages()?;
            let found = messages.iter().skip(skip).find(|sent| sent.from == address && wanted(&sent.bytes));
            found.map(|sent| sent.bytes.clone()).with_context(|| format!("{} messages", messages.len()))
        })
    }

    fn count(&self) -> Result<usize> {
        Ok(self.capture.messages()?.len())
    }
}

fn address6(kind: Kind) -> IpAddr {
    IpAddr::V6(Net::Data.v6(kind.number()))
}

fn node_address6() -> IpAddr {
    IpAddr::V6(Net::Data.v6(11))
}

fn conf(kind: Kind) -> Conf {
    let neighbors = [node_address(1), node_address6()].map(Neighbor::new).to_vec();
    Conf { neighbors, ..Conf::new(kind) }
}

fn is(kind: u8) -> impl Fn(&[u8]) -> bool {
    move |bytes| bytes.get(18) == Some(&kind)
}

/// Matches an UPDATE that contains this encoded prefix.
fn update_of(prefix: &'static [u8]) -> impl Fn(&[u8]) -> bool {
    move |bytes| is(UPDATE)(bytes) && bytes.windows(prefix.len()).any(|window| window == prefix)
}

/// The encodings of [`crate::parts::router_commands::PREFIX4`] and its IPv6 counterpart.
const NLRI4: &[u8] = &[24, 192, 0, 2];
const NLRI6: &[u8] = &[48, 0x20, 0x01, 0x0d, 0xb8, 0, 1];

fn message(name: &'static str, what: &str, session: &str, bytes: Vec<u8>) -> Result<Recorded> {
    let means = summary::summarize(&bytes).with_context(|| format!("{what}: {bytes:02x?}"))?;
    let fields = vec!["kind: message".to_owned(), format!("session: {session}"), format!("means: {means}")];
    Ok(Recorded { name, what: what.to_owned(), fields, bytes })
}

/// A session from OPEN to Cease.
fn record_session(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    const EBGP: &str = "external, four-octet AS";
    let recording = Recording::begin(site, conf(kind), kind, &[], "")?;
    let (four, six) = (kind.address(), address6(kind));
    recording.established()?;
    let mut recorded = Vec::new();
    let mut keep = |name, what: &str, bytes| -> Result<()> {
        recorded.push(message(name, what, EBGP, bytes)?);
        Ok(())
    };
    keep("open", "its OPEN", recording.wait("OPEN", four, 0, is(OPEN))?)?;
    keep("keepalive", "a KEEPALIVE", recording.wait("KEEPALIVE", four, 0, is(KEEPALIVE))?)?;
    recording.router.announce()?;
    keep("announce-ipv4", "a route", recording.wait("a route", four, 0, update_of(NLRI4))?)?;
    keep("announce-ipv6", "an IPv6 route over IPv4", recording.wait("a route", four, 0, update_of(NLRI6))?)?;
    keep("announce-ipv6-over-ipv6", "an IPv6 route over IPv6", recording.wait("a route", six, 0, update_of(NLRI6))?)?;
    let mark = recording.count()?;
    recording.router.withdraw()?;
    keep("withdraw-ipv4", "a route withdrawn", recording.wait("a withdrawal", four, mark, update_of(NLRI4))?)?;
    keep("withdraw-ipv6", "an IPv6 route withdrawn", recording.wait("a withdrawal", four, mark, update_of(NLRI6))?)?;
    if kind != Kind::Gobgpd {
        recording.router.request_refresh(node_address(1))?;
        keep(
            "route-refresh",
            "routes asked for again",
            recording.wait("ROUTE-REFRESH", four, mark, is(ROUTE_REFRESH))?,
        )?;
    }
    recording.router.shut_down(node_address(1), REASON)?;
    keep("shutdown", "shut by its operator", recording.wait("a Cease", four, mark, is(NOTIFICATION))?)?;
    // Some routers do not send it.
    for (name, family) in [("end-of-rib-ipv4", "ipv4"), ("end-of-rib-ipv6", "ipv6")] {
        let means = format!("UPDATE end of rib {family}");
        let output = |sent: &&CapturedMessage| {
            sent.from == four && summary::summarize(&sent.bytes).is_some_and(|output| output == means)
        };
        if let Some(sent) = recording.capture.messages()?.iter().find(output) {
            keep(name, "End-of-RIB", sent.bytes.clone())?;
        }
    }
    Ok(recorded)
}

/// An iBGP route, with LOCAL_PREF and an empty AS path.
fn ibgp(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let recording = Recording::begin(site, Conf { asn: NODE_AS, ..conf(kind) }, kind, &[], "")?;
    recording.established()?;
    recording.router.announce()?;
    let bytes = recording.wait("a route", kind.address(), 0, update_of(NLRI4))?;
    Ok(vec![message("announce-ipv4-internal", "a route within its AS", "internal, four-octet AS", bytes)?])
}

/// vipcast is frozen until the router's hold timer expires.
fn hold_timer(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let flags = [("bgpHoldTimer", "3"), ("bgpKeepAliveInterval", "1")];
    let recording = Recording::begin(site, Conf { hold: 3, ..conf(kind) }, kind, &flags, "")?;
    recording.established()?;
    recording.vipcast.freeze()?;
    let bytes = recording.wait("NOTIFICATION", kind.address(), 0, is(NOTIFICATION))?;
    recording.vipcast.thaw()?;
    Ok(vec![message("hold-timer-expired", "its hold timer expired", "external, four-octet AS", bytes)?])
}

/// vipcast connects with an AS that the router does not expect.
fn bad_peer_as(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let recording = Recording::begin(site, conf(kind), kind, &[("localAS", "64999")], "")?;
    let bytes = recording.wait("NOTIFICATION", kind.address(), 0, is(NOTIFICATION))?;
    Ok(vec![message("bad-peer-as", "it expected another AS", "external, four-octet AS", bytes)?])
}

/// TCP-MD5 segments: from both ends with the correct key, and one with a wrong key.
fn signed(site: &mut Site, kind: Kind) -> Result<Vec<Recorded>> {
    let neighbors = [node_address(1), node_address6()];
    let neighbors = neighbors.map(|peer| Neighbor { password: Some(KEY.to_owned()), ..Neighbor::new(peer) }).to_vec();
    let conf = Conf { neighbors, ..conf(kind) };
    let recording = Recording::begin(site, conf.clone(), kind, &[], KEY)?;
    recording.established()?;
    let find = |recording: &Recording, what: &str, from: IpAddr, wanted: fn(&Packet) -> bool| {
        wait::until(what, TIMEOUT, || {
            let packets = recording.capture.packets()?;
            let found = packets.iter().find(|packet| packet.from == from && wanted(packet));
            found.cloned().with_context(|| format!("{} segments", packets.len()))
        })
    };
    let mut recorded = Vec::new();
    let mut keep = |name, what: &str, key: &str, packet: Packet| {
        let mut fields = vec!["kind: segment".to_owned(), format!("source: {}", packet.from)];
        fields.extend([format!("destination: {}", packet.to), format!("key: {KEY}"), format!("signed-with: {key}")]);
        recorded.push(Recorded { name, what: what.to_owned(), fields, bytes: packet.bytes });
    };
    let (four, six) = (kind.address(), address6(kind));
    keep("md5-syn-ack", "its SYN-ACK, signed", KEY, find(&recording, "a SYN-ACK", four, Packet::is_syn_ack)?);
    keep("md5-data", "its first data, signed", KEY, find(&recording, "data", four, Packet::has_data)?);
    keep("md5-data-ipv6", "its first data over IPv6, signed", KEY, find(&recording, "data", six, Packet::has_data)?);
    // Release the router before the site stops it.
    drop(recording);
    let wrong = Recording::begin(site, conf, kind, &[], OTHER_KEY)?;
    let syn = find(&wrong, "a SYN", node_address(1), Packet::is_syn)?;
    keep("md5-wrong-key", "what it drops: a peer's SYN that is signed with another key", OTHER_KEY, syn);
    ensure!(!wrong.capture.packets()?.iter().any(|packet| packet.from == four), "{kind} answered a wrong key");
    Ok(recorded)
}
