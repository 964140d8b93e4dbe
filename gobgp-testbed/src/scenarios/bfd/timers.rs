//! Negotiation of BFD intervals and detection times (RFC 5880 §6.8.2 to §6.8.4), as reported by both ends.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use serde_json::json;

use super::wire;
use crate::events::event;
use crate::expect::{MountedFile, NetworkChange, SessionWatch, peer_name};
use crate::lab::{FAR_HOST, MIDDLE, Net, node_address, node_address6};
use crate::parts::bfd::Bfd;
use crate::parts::router::{BGP_PORT, Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::support::bfd::{FAST, NODE, SINGLE_HOP_PORT, multihop_peer};
use crate::wait::TIMEOUT;

/// One end of a BFD session.
#[derive(Clone, Copy)]
struct Endpoint {
    address: IpAddr,
    timers: Bfd,
}

impl Endpoint {
    /// The milliseconds between this end's packets: the slower of what it wants to send and `peer` wants to receive.
    fn interval(self, peer: Self) -> u16 {
        self.timers.tx.max(peer.timers.rx)
    }

    /// The milliseconds without a packet after which this end declares the session down. The sender sets the
    /// multiplier.
    fn detection_time(self, peer: Self) -> u16 {
        u16::from(peer.timers.multiplier) * peer.interval(self)
    }
}

/// Checks the transmit interval and detection time that each end derives from the configured timers.
fn expect_negotiated(router: &Router, vipcast: &Process, local: Endpoint, remote: Endpoint) -> Result<()> {
    let interval = Duration::from_millis(remote.interval(local).into());
    let detection_time = Duration::from_millis(remote.detection_time(local).into());
    let session = router.wait_bfd(local.address, &format!("{interval:?}, {detection_time:?}"), TIMEOUT, |session| {
        session.is_up() && session.interval == interval && session.detection_time == detection_time
    })?;

    // vipcast logs milliseconds with one decimal.
    let interval = format!("interval={}.0", local.interval(remote));
    let detection = format!("detection={}.0", local.detection_time(remote));
    let peer = format!("peer={}", peer_name(remote.address));
    vipcast.wait_log(&event("bfd_timers").mentions(&peer).mentions(&interval).mentions(&detection), TIMEOUT)?;
    println!("    {} reports {session:?}; vipcast logs {interval} {detection}", router.kind());
    Ok(())
}

/// The timers at both ends of a router's sessions.
#[derive(Clone, Copy)]
struct TimerCase {
    kind: RouterKind,
    router_timers: Bfd,
    node_timers: Bfd,
}

// The values are asymmetric, so that a mix-up of directions or multipliers changes the result.
const FRR_TIMERS: TimerCase = TimerCase {
    kind: RouterKind::Frr,
    router_timers: Bfd { tx: 60, rx: 150, multiplier: 5 },
    node_timers: Bfd { tx: 100, rx: 50, multiplier: 4 },
};
const BIRD_TIMERS: TimerCase = TimerCase {
    kind: RouterKind::Bird,
    router_timers: Bfd { tx: 300, rx: 200, multiplier: 3 },
    node_timers: Bfd { tx: 10, rx: 1000, multiplier: 255 },
};

/// The node's timers after each reload: slower ones, another multiplier alone, and then faster ones. Either change of
/// intervals exceeds a detection time, so an end that applies it too early fails the session.
const RELOADED_TIMERS: [Bfd; 3] =
    [Bfd { tx: 900, rx: 1000, multiplier: 3 }, Bfd { tx: 900, rx: 1000, multiplier: 6 }, LAST_TIMERS];
const LAST_TIMERS: Bfd = Bfd { tx: 160, rx: 70, multiplier: 4 };

/// Two routers with different timers, each over IPv4 and IPv6. The node and then FRR change their timers while the
/// sessions are up. Finally BFD fails.
pub(super) fn negotiated(site: &mut Site) -> Result<()> {
    let cases = [FRR_TIMERS, BIRD_TIMERS];
    let mut routers = Vec::new();
    for TimerCase { kind, router_timers, .. } in cases {
        let neighbors = node_addresses().map(|address| Neighbor { bfd: Some(router_timers), ..Neighbor::new(address) });
        routers.push(site.router(kind, RouterConfig { neighbors: neighbors.to_vec(), ..RouterConfig::new(kind) })?);
    }

    let config = MountedFile::mount(site.node(NODE)?.file("config"), "vipcast.yaml", &config_file(&cases))?;
    let spec = site.spec(NODE, &[]).flag("config-file", config.path().display());
    let vipcast = site.vipcast(NODE, &spec)?;
    expect_cases(&cases, &routers, &vipcast)?;

    let mark = vipcast.log().mark();
    for node_timers in RELOADED_TIMERS {
        let cases = cases.map(|case| TimerCase { node_timers, ..case });
        config.write(config_file(&cases))?;
        vipcast.signal(Signal::HUP)?;
        expect_cases(&cases, &routers, &vipcast)?;
    }
    expect_renegotiated(routers.first().context("no router")?, &vipcast)?;

    for key in ["session_state", "bfd_down"] {
        let changes = vipcast.logged_since(mark, &event(key));
        ensure!(changes.is_empty(), "new timers disturbed a session: {changes:#?}");
    }
    expect_failure_detected(site, &routers, &vipcast)
}

/// The node stops receiving from the routers, and BFD ends each session. It cannot be a router's Cease that does.
fn expect_failure_detected(site: &Site, routers: &[Rc<Router>], vipcast: &Process) -> Result<()> {
    let node = node_address(NODE);
    routers.iter().try_for_each(|router| router.wait_best(PREFIX, node, TIMEOUT).map(drop))?;
    let peers = routers.iter().flat_map(|router| [router.kind().address(), router.kind().address6()]);
    let watches: Vec<_> = peers.map(|peer| SessionWatch::new(vipcast, peer)).collect();

    let filter = NetworkChange::input_filter(
        site.node(NODE)?,
        &format!("udp dport {SINGLE_HOP_PORT} drop; tcp sport {BGP_PORT} drop"),
    )?;
    for watch in &watches {
        let reason = watch.wait_failure()?;
        ensure!(reason.contains("sent NOTIFICATION: Cease/BFD Down (6/10)"), "the reason is {reason:?}");
    }
    filter.revert()?;
    for router in routers {
        router.wait_bfd(node, "up", TIMEOUT, |session| session.is_up())?;
        router.wait_best(PREFIX, node, TIMEOUT)?;
    }
    Ok(())
}

fn node_addresses() -> [IpAddr; 2] {
    [node_address(NODE), node_address6(NODE)]
}

/// A configuration file with each router as an IPv4 and an IPv6 peer.
fn config_file(cases: &[TimerCase]) -> String {
    let mut peers = Vec::new();
    for TimerCase { kind, node_timers, .. } in cases {
        let Bfd { tx, rx, multiplier } = node_timers;
        let bfd = json!({"transmitMilliseconds": tx, "receiveMilliseconds": rx, "multiplier": multiplier});
        for address in [kind.address(), kind.address6()] {
            peers.push(json!({"address": address, "as": kind.asn(), "bfd": bfd}));
        }
    }
    json!({"apiVersion": "vipcast.io/v1alpha1", "kind": "Config", "bgp": {"peers": peers}}).to_string()
}

/// Checks both sessions of each router.
fn expect_cases(cases: &[TimerCase], routers: &[Rc<Router>], vipcast: &Process) -> Result<()> {
    for (case, router) in cases.iter().zip(routers) {
        for (local, remote) in node_addresses().into_iter().zip([case.kind.address(), case.kind.address6()]) {
            let local = Endpoint { address: local, timers: case.node_timers };
            let remote = Endpoint { address: remote, timers: case.router_timers };
            expect_negotiated(router, vipcast, local, remote)?;
        }
    }
    Ok(())
}

/// Both ends adopt FRR's new timers.
fn expect_renegotiated(frr: &Router, vipcast: &Process) -> Result<()> {
    let slower_timers = Bfd { tx: 400, rx: 250, multiplier: 7 };

    // `n0` is the profile of the first neighbor, which is the IPv4 one.
    frr.configure_bfdd(&[
        "configure terminal",
        "bfd",
        "profile n0",
        &format!("transmit-interval {}", slower_timers.tx),
        &format!("receive-interval {}", slower_timers.rx),
        &format!("detect-multiplier {}", slower_timers.multiplier),
    ])?;
    let local = Endpoint { address: node_address(NODE), timers: LAST_TIMERS };
    let remote = Endpoint { address: frr.kind().address(), timers: slower_timers };
    expect_negotiated(frr, vipcast, local, remote)
}

/// Multihop BFD to FRR and BIRD, both two hops away, uses port 4784 and its own minimum TTL.
pub(super) fn multihop(site: &mut Site) -> Result<()> {
    /// BIRD's host number on the far network. FRR runs on the lab's far host.
    const BIRD_HOST: u8 = 2;
    /// The hop limit of the routers, which leaves room for the middle router.
    const MAX_HOPS: u8 = 3;
    let (_middle, frr_host) = site.lab.far_host()?;
    let bird_host = site.lab.host("far2", &[(Net::Far, BIRD_HOST)])?;
    bird_host.ip(&format!("route add default via {}", Net::Far.v4(MIDDLE)))?;

    let node = node_address(NODE);
    let mut spec = site.spec(NODE, &[]);
    let mut routers = Vec::new();
    for (number, host, kind) in [(FAR_HOST, &frr_host, RouterKind::Frr), (BIRD_HOST, &bird_host, RouterKind::Bird)] {
        let peer = IpAddr::from(Net::Far.v4(number));
        let neighbors =
            vec![Neighbor { bfd: Some(FAST), multihop: Some(MAX_HOPS), source: Some(peer), ..Neighbor::new(node) }];
        routers.push((site.router_on(host, kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?, peer));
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
