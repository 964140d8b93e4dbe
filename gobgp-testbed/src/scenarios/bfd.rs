//! Scenarios 30 to 32: BFD with FRR's bfdd and BIRD.

mod path;
mod wire;

use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use super::expect::{Undo, Watch, print_timing};
use crate::events::{Pattern, event};
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6};
use crate::parts::bfd::Bfd;
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

pub(crate) use path::log_time;
pub(super) use path::{bounces, cut, spoofed};
pub(super) use wire::{never_up, pace};

/// The node under test.
pub(crate) const NODE: u8 = 1;

/// 50 ms × 3 in both directions.
pub(crate) const FAST: Bfd = Bfd { tx: 50, rx: 50, multiplier: 3 };

/// Formats a `--bgppeers` entry with BFD. `suffix` is appended after the multiplier.
pub(crate) fn peer_text(address: IpAddr, asn: u32, multihop: bool, bfd: Bfd, suffix: &str) -> String {
    let address = match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    };
    let Bfd { tx, rx, multiplier } = bfd;
    format!("{address}:{asn}::{multihop}:::true;{rx};{tx};{multiplier}{suffix}")
}

/// A `--bgppeers` entry for a directly connected peer with BFD.
pub(crate) fn direct_peer(address: IpAddr, asn: u32, bfd: Bfd) -> String {
    peer_text(address, asn, false, bfd, "")
}

/// A `--bgppeers` entry for a multihop peer with BFD.
pub(crate) fn multihop_peer(address: IpAddr, asn: u32, bfd: Bfd) -> String {
    peer_text(address, asn, true, bfd, "")
}

/// A BGP session between a router and the node, with BFD at both ends.
pub(crate) struct Pair {
    pub(crate) router: Rc<Router>,
    pub(crate) vipcast: Rc<Process>,
    /// The router's address.
    pub(crate) peer: IpAddr,
    /// The node's address.
    pub(crate) node: IpAddr,
}

impl Pair {
    /// Starts one router of each kind and one vipcast on the data network, with `timers` at both ends.
    pub(crate) fn start(site: &mut Site, kinds: &[Kind], timers: Bfd) -> Result<Vec<Self>> {
        let node = node_address(NODE);
        let mut routers = Vec::new();
        let mut spec = site.spec(NODE, &[]);
        for kind in kinds {
            let neighbors = vec![Neighbor { bfd: Some(timers), ..Neighbor::new(node) }];
            routers.push(site.router(*kind, Conf { neighbors, ..Conf::new(*kind) })?);
            spec = spec.peer_text(direct_peer(kind.address(), kind.asn(), timers));
        }
        let vipcast = site.vipcast(NODE, &spec)?;

        let mut pairs = Vec::new();
        for router in routers {
            let peer = router.kind().address();
            pairs.push(Self { router, vipcast: Rc::clone(&vipcast), peer, node });
        }
        for pair in &pairs {
            pair.wait_up()?;
        }
        Ok(pairs)
    }

    /// Waits until the router reports BFD as up and has the node's route.
    pub(crate) fn wait_up(&self) -> Result<()> {
        self.router.wait_bfd(self.node, "up", TIMEOUT, |session| session.is_up())?;
        self.router.wait_best(PREFIX, self.node, TIMEOUT).map(drop)
    }

    /// Waits for a log event about this peer.
    pub(crate) fn wait_log(&self, mark: u64, pattern: Pattern) -> Result<String> {
        self.vipcast.wait_log_since(mark, &pattern.field("peer", format!("{}:179", self.peer)), TIMEOUT)
    }
}

/// Formats a log field that holds a time in milliseconds.
fn in_ms(what: &str, ms: u16) -> String {
    format!("{what}={ms}.0")
}

/// One end of a BFD session.
#[derive(Clone, Copy)]
struct Endpoint {
    address: IpAddr,
    timers: Bfd,
}

/// Checks the transmit interval and detection time that each end derives from the configured timers.
fn expect_negotiated(router: &Router, vipcast: &Process, local: Endpoint, remote: Endpoint) -> Result<()> {
    let Endpoint { address: node, timers: ours } = local;
    let Endpoint { address: peer, timers: theirs } = remote;

    let ms = |n: u16| Duration::from_millis(n.into());
    let interval = ms(theirs.tx.max(ours.rx));
    let detection_time = ms(u16::from(ours.multiplier) * theirs.rx.max(ours.tx));
    let session = router.wait_bfd(node, &format!("{interval:?}, {detection_time:?}"), TIMEOUT, |session| {
        session.is_up() && session.interval == interval && session.detection_time == detection_time
    })?;

    let interval = in_ms("interval", ours.tx.max(theirs.rx));
    let detection = in_ms("detection", u16::from(theirs.multiplier) * ours.rx.max(theirs.tx));
    let peer = format!("peer={}", SocketAddr::new(peer, 179));
    vipcast.wait_log(&event("bfd_timers").mentions(&peer).mentions(&interval).mentions(&detection), TIMEOUT)?;
    println!("    {} reports {session:?}; vipcast logs {interval} {detection}", router.kind());
    Ok(())
}

/// The timers at both ends of a router's sessions.
#[derive(Clone, Copy)]
struct TimerCase {
    kind: Kind,
    theirs: Bfd,
    ours: Bfd,
}

const FRR_TIMERS: TimerCase = TimerCase {
    kind: Kind::Frr,
    theirs: Bfd { tx: 60, rx: 150, multiplier: 5 },
    ours: Bfd { tx: 100, rx: 50, multiplier: 4 },
};
const BIRD_TIMERS: TimerCase = TimerCase {
    kind: Kind::Bird,
    theirs: Bfd { tx: 300, rx: 200, multiplier: 3 },
    ours: Bfd { tx: 10, rx: 1000, multiplier: 255 },
};

/// Two routers with different timers, each over IPv4 and IPv6. FRR then changes its timers while the session is up.
pub(super) fn negotiated(site: &mut Site) -> Result<()> {
    let cases = [FRR_TIMERS, BIRD_TIMERS];
    let node = [node_address(NODE), node_address6(NODE)];
    let mut spec = site.spec(NODE, &[]);
    let mut routers = Vec::new();
    for TimerCase { kind, theirs, ours } in cases {
        let neighbors = node.map(|node| Neighbor { bfd: Some(theirs), ..Neighbor::new(node) }).to_vec();
        routers.push(site.router(kind, Conf { neighbors, ..Conf::new(kind) })?);
        for peer in [kind.address(), kind.address6()] {
            spec = spec.peer_text(direct_peer(peer, kind.asn(), ours));
        }
    }

    let vipcast = site.vipcast(NODE, &spec)?;
    for (TimerCase { kind, theirs, ours }, router) in cases.into_iter().zip(&routers) {
        for (local, remote) in node.into_iter().zip([kind.address(), kind.address6()]) {
            let local = Endpoint { address: local, timers: ours };
            let remote = Endpoint { address: remote, timers: theirs };
            expect_negotiated(router, &vipcast, local, remote)?;
        }
    }

    let frr = routers.first().context("no router")?;
    expect_renegotiated(frr, &vipcast)
}

/// Both ends adopt FRR's new timers without a session reset.
fn expect_renegotiated(frr: &Router, vipcast: &Process) -> Result<()> {
    let TimerCase { kind, ours, .. } = FRR_TIMERS;
    let watch = Watch::new(vipcast, kind.address());
    let slower = Bfd { tx: 400, rx: 250, multiplier: 7 };

    frr.configure_bfdd(&[
        "configure terminal",
        "bfd",
        "profile n0",
        "transmit-interval 400",
        "receive-interval 250",
        "detect-multiplier 7",
    ])?;
    let local = Endpoint { address: node_address(NODE), timers: ours };
    let remote = Endpoint { address: kind.address(), timers: slower };
    expect_negotiated(frr, vipcast, local, remote)?;
    watch.expect_unchanged()
}

/// Multihop BFD through the middle router uses port 4784 and its own minimum TTL.
pub(super) fn multihop(site: &mut Site) -> Result<()> {
    let (_middle, far) = site.lab.far_host()?;
    let second = site.lab.host("far2", &[(Net::Far, 2)])?;
    second.ip(&format!("route add default via {}", Net::Far.v4(9)))?;

    let node = node_address(NODE);
    let mut spec = site.spec(NODE, &[]);
    let mut routers = Vec::new();
    for (number, host, kind) in [(1, &far, Kind::Frr), (2, &second, Kind::Bird)] {
        let peer = IpAddr::from(Net::Far.v4(number));
        let neighbors =
            vec![Neighbor { bfd: Some(FAST), multihop: Some(3), source: Some(peer), ..Neighbor::new(node) }];
        routers.push((site.router_on(host, kind, Conf { neighbors, ..Conf::new(kind) })?, peer));
        spec = spec.peer_text(multihop_peer(peer, kind.asn(), FAST));
    }

    let vipcast = site.vipcast(NODE, &spec)?;
    for (router, peer) in &routers {
        let local = Endpoint { address: node, timers: FAST };
        let remote = Endpoint { address: *peer, timers: FAST };
        expect_negotiated(router, &vipcast, local, remote)?;
        router.wait_best(PREFIX, node, TIMEOUT)?;
    }
    routers.iter().try_for_each(|(router, peer)| wire::spoofed_remotely(site, router, &vipcast, *peer))
}

/// FRR replaces a neighbor's BFD session when BGP is first established, and treats that as a failure if the session is
/// Up. A stalled bgpd gives bfdd the time to bring it up, if vipcast lets it.
fn start_with_slow_bgpd(site: &mut Site) -> Result<Pair> {
    /// Longer than bfdd's transmit interval while a session is not Up.
    const STALL: Duration = Duration::from_millis(1500);
    let kind = Kind::Frr;
    let node = node_address(NODE);
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(node) }];
    let router = site.router(kind, Conf { neighbors, ..Conf::new(kind) })?;
    router.wait_bfd(node, "registered", TIMEOUT, |_| true)?;
    let spec = site.spec(NODE, &[]).peer_text(direct_peer(kind.address(), kind.asn(), FAST));

    router.processes().last().context("no bgpd")?.freeze()?;
    let vipcast = site.vipcast(NODE, &spec)?;
    vipcast.wait_log(&event("session_state").field("to", "OpenSent"), TIMEOUT)?;
    sleep(STALL);
    router.thaw()?;

    let pair = Pair { router, vipcast, peer: kind.address(), node };
    pair.wait_up()?;
    pair.vipcast.never_logged(&event("bfd_down"))?;
    pair.vipcast.never_logged(&event("session_state").field("to", "Idle"))?;
    Ok(pair)
}

/// BGP stays up when FRR disables BFD administratively. When vipcast shuts down, FRR receives AdminDown and a Cease.
pub(super) fn admin_down(site: &mut Site) -> Result<()> {
    let pair = &start_with_slow_bgpd(site)?;
    let watch = Watch::new(&pair.vipcast, pair.peer);
    let mark = pair.vipcast.log().mark();

    let profile = |command| pair.router.configure_bfdd(&["configure terminal", "bfd", "profile n0", command]);
    profile("shutdown")?;
    let admin_down = event("bfd_state").field("to", "Down").field_has("reason", "administratively down on the peer");
    pair.wait_log(mark, admin_down)?;
    wait::holds("the session without BFD", Duration::from_secs(1), || watch.expect_unchanged())?;

    profile("no shutdown")?;
    pair.wait_log(mark, event("bfd_state").field("to", "Up"))?;
    pair.wait_up()?;
    watch.expect_unchanged()?;

    pair.vipcast.term()?;
    ensure!(pair.vipcast.wait_exit(TIMEOUT)?.success(), "vipcast exited with an error");
    let session = pair.router.wait_bfd(pair.node, "down", TIMEOUT, |session| !session.is_up())?;
    let output = pair.router.configure_bfdd(&["show bfd peers json"])?;
    ensure!(output.contains("\"remote-diagnostic\":\"administratively down\""), "{session:?} of {output}");

    let text = pair.router.log()?.since_last_start();
    let notifications: Vec<&str> = text.lines().filter(|line| line.contains("%NOTIFICATION")).collect();
    let received_cease =
        matches!(notifications.as_slice(), [line] if line.contains("received") && line.contains("6/2"));
    ensure!(received_cease, "FRR reports {notifications:?}");
    Ok(())
}

/// In strict mode, BGP is not established until BFD is up.
pub(super) fn strict(site: &mut Site) -> Result<()> {
    let kind = Kind::Frr;
    let node = node_address(NODE);
    let other = Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(3)) };
    let neighbors = vec![Neighbor::new(node), other];
    let router = site.router(kind, Conf { neighbors, ..Conf::new(kind) })?;

    let strict_peer = format!("{};strict", direct_peer(kind.address(), kind.asn(), FAST));
    let spec = site.spec(NODE, &[]).peer_text(strict_peer);
    let vipcast = site.vipcast(NODE, &spec)?;

    let watch = Watch::from_start(&vipcast, kind.address());
    let reason = watch.wait_failure()?;
    let expected = "BFD is Down in strict mode: no packets received from the peer";
    ensure!(reason.contains(expected), "the reason is {reason:?}");
    wait::holds("no session", Duration::from_secs(2), || watch.never_up())?;

    let started = clock::now();
    let neighbor = format!("neighbor {node} bfd");
    let profile = format!("neighbor {node} bfd profile n1");
    router.configure_bgpd(&["configure terminal", &format!("router bgp {}", kind.asn()), &neighbor, &profile])?;
    router.wait_best(PREFIX, node, TIMEOUT)?;
    print_timing("from BFD at the router to the route", clock::since(started));

    // A path failure ends the session, which does not return until BFD does.
    let watch = Watch::new(&vipcast, kind.address());
    let blocked = Undo::table(site.node(NODE)?, BLOCKED)?;
    let reason = watch.wait_failure()?;
    ensure!(reason.contains("BFD Down (6/10)"), "the reason is {reason:?}");
    wait::holds("no session", Duration::from_secs(2), || watch.never_up())?;
    drop(blocked);
    router.wait_best(PREFIX, node, TIMEOUT).map(drop)
}

/// A firewall that drops BFD and nothing else.
const BLOCKED: &str = "chain in { type filter hook input priority 0; udp dport { 3784, 4784 } drop; }";

/// The threads and file descriptors of a process.
#[derive(Debug)]
struct Resources {
    threads: usize,
    descriptors: usize,
}

fn resources(vipcast: &Process) -> Result<Resources> {
    let pid = vipcast.pid();
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.count();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok(Resources { threads, descriptors })
}

/// Sends one BFD Down packet with no remote discriminator from `from` to `to`.
fn send_down(host: &Host, from: IpAddr, to: (IpAddr, u16), ttl: u32) -> Result<()> {
    // RFC 5880 §4.1: version 1, state Down, multiplier 3, discriminator 9, both intervals 1 s, no echo.
    const DOWN: [u8; 24] = [0x20, 0x40, 3, 24, 0, 0, 0, 9, 0, 0, 0, 0, 0, 15, 66, 64, 0, 15, 66, 64, 0, 0, 0, 0];
    host.in_namespace(|| {
        let socket = UdpSocket::bind((from, 0))?;
        socket.set_ttl(ttl)?;
        socket.send_to(&DOWN, to)?;
        Ok(())
    })
}
