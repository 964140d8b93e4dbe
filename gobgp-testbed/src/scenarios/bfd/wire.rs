//! BFD packet intervals and TTLs, and routers without BFD.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::events::{Pattern, event};
use crate::expect::{SessionWatch, peer_name};
use crate::lab::{Net, node_address};
use crate::outcome::timing;
use crate::parts::bfd::Bfd;
use crate::parts::capture::{Capture, Datagram};
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::support::bfd::{
    BfdPeering, FAST, MULTIHOP_PORT, NODE, OBSERVATION, SINGLE_HOP_PORT, SINGLE_HOP_TTL, direct_peer, send_down,
};
use crate::wait::{self, TIMEOUT};

/// The routers that implement BFD.
const KINDS: [RouterKind; 2] = [RouterKind::Frr, RouterKind::Bird];
/// How long packets are counted.
const WINDOW: Duration = Duration::from_secs(5);
/// The tolerance for a packet's timing on a busy machine. A late packet also shortens the next gap.
const TOLERANCE: Duration = Duration::from_millis(10);
/// The share of packets that must be on time. A busy machine delays the others.
const MIN_PERCENT_ON_TIME: usize = 90;
/// The transmit interval of a session that is not Up (RFC 5880 §6.8.3).
const SLOW_INTERVAL: Duration = Duration::from_secs(1);

fn capture_single_hop(site: &Site) -> Result<Capture> {
    Capture::with_filter(site.node(NODE)?, Net::Data, &format!("udp port {SINGLE_HOP_PORT}"))
}

/// The log event `name` about `peer`.
fn peer_event(name: &'static str, peer: IpAddr) -> Pattern {
    event(name).field("peer", peer_name(peer))
}

/// Packets are sent at 75 to 100% of the negotiated interval (RFC 5880 §6.8.7).
pub(super) fn pace(site: &mut Site) -> Result<()> {
    // The high multiplier keeps the sessions up on a busy machine.
    let timers = Bfd { tx: 100, rx: 100, multiplier: 10 };
    let peerings = BfdPeering::start(site, &KINDS, timers)?;
    let capture = capture_single_hop(site)?;
    sleep(WINDOW);
    let packets = capture.datagrams()?;
    for peering in &peerings {
        expect_paced(&packets, peering.node, peering.peer, Duration::from_millis(timers.tx.into()))?;
    }
    Ok(())
}

/// Checks that the single-hop packets from `from` to `to` are spaced by 75 to 100% of `interval`.
fn expect_paced(packets: &[Datagram], from: IpAddr, to: IpAddr, interval: Duration) -> Result<()> {
    let sent: Vec<&Datagram> = packets.iter().filter(|packet| packet.from == from && packet.to == to).collect();
    let unexpected: Vec<&&Datagram> =
        sent.iter().filter(|packet| packet.port != SINGLE_HOP_PORT || packet.ttl != SINGLE_HOP_TTL).collect();
    ensure!(unexpected.is_empty(), "not to port {SINGLE_HOP_PORT} with TTL {SINGLE_HOP_TTL}: {unexpected:?}");

    let mut gaps: Vec<Duration> =
        sent.array_windows().map(|[earlier, later]| later.at.saturating_sub(earlier.at)).collect();
    gaps.sort();
    let (shortest, longest) = gaps.first().zip(gaps.last()).context("no packets")?;
    println!("    {} packets to {to}: {shortest:?} to {longest:?} apart, of {interval:?}", sent.len());

    let with_most_jitter = interval * 3 / 4;
    let allowed = with_most_jitter.saturating_sub(TOLERANCE)..=interval + TOLERANCE;
    let on_time = gaps.iter().filter(|gap| allowed.contains(*gap)).count();
    timing!(
        on_time * 100 >= gaps.len() * MIN_PERCENT_ON_TIME,
        "only {on_time} of {} within {allowed:?}: {gaps:?}",
        gaps.len()
    );

    // At least one packet per interval must be sent, except at the two ends of the window.
    let intervals = WINDOW.as_millis() / interval.as_millis();
    timing!(sent.len() + 2 >= usize::try_from(intervals)?, "{} packets in {WINDOW:?}", sent.len());
    Ok(())
}

/// With routers that have no BFD, a session that never came up is not a failure (RFC 5882 §3.2) and transmits slowly.
pub(super) fn never_up(site: &mut Site) -> Result<()> {
    let node = node_address(NODE);
    let mut spec = site.spec(NODE, &[]);
    let mut routers = Vec::new();
    for kind in KINDS {
        let neighbors = vec![Neighbor::new(node)];
        routers.push(site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?);
        spec = spec.peer_text(direct_peer(kind.address(), kind.asn(), FAST));
    }
    let capture = capture_single_hop(site)?;
    let vipcast = site.vipcast(NODE, &spec)?;

    for router in &routers {
        router.wait_best(PREFIX, node, TIMEOUT)?;
    }
    let watches = KINDS.map(|kind| SessionWatch::new(&vipcast, kind.address()));
    wait::holds("the sessions without BFD", WINDOW, || {
        for watch in &watches {
            watch.expect_unchanged()?;
        }
        routers.iter().try_for_each(|router| router.wait_best(PREFIX, node, TIMEOUT).map(drop))
    })?;

    let packets = capture.datagrams()?;
    for kind in KINDS {
        expect_paced(&packets, node, kind.address(), SLOW_INTERVAL)?;
    }
    vipcast.never_logged(&event("bfd_state"))
}

/// Both ends use the multihop port. A packet whose TTL is one too low is ignored and logged. The same packet with the
/// minimum TTL takes effect, which proves that only its TTL was wrong.
pub(super) fn spoofed_remotely(site: &Site, router: &Router, vipcast: &Process, peer: IpAddr) -> Result<()> {
    /// vipcast assumes an initial TTL of 64, and allows 50 hops, so 49 routers may each decrement it.
    const MIN_TTL: u8 = 64 - 49;
    let node = node_address(NODE);
    let capture = Capture::with_filter(site.node(NODE)?, Net::Data, &format!("udp and host {peer}"))?;
    wait::until("BFD packets both ways", TIMEOUT, || {
        let packets = capture.datagrams()?;
        ensure!(
            packets.iter().all(|packet| packet.port == MULTIHOP_PORT),
            "not all are for port {MULTIHOP_PORT}: {packets:?}"
        );
        let has_packet = |from: IpAddr, to: IpAddr| packets.iter().any(|packet| packet.from == from && packet.to == to);
        ensure!(has_packet(node, peer) && has_packet(peer, node), "{packets:?}");
        Ok(())
    })?;

    let watch = SessionWatch::new(vipcast, peer);
    let mark = vipcast.log().mark();

    // The middle router decrements the TTL, so this packet arrives with one less than the minimum.
    send_down(router.host(), peer, (node, MULTIHOP_PORT), MIN_TTL)?;
    let expected = format!("TTL {}, expected {MIN_TTL} or more", MIN_TTL - 1);
    vipcast.wait_log_since(mark, &peer_event("bfd_packet_ignored", peer).field_has("reason", expected), TIMEOUT)?;
    wait::holds("BFD and the session", OBSERVATION, || {
        vipcast.never_logged_since(mark, &peer_event("bfd_state", peer))?;
        watch.expect_unchanged()
    })?;

    send_down(router.host(), peer, (node, MULTIHOP_PORT), MIN_TTL + 1)?;
    vipcast.wait_log_since(mark, &peer_event("bfd_down", peer).field_has("reason", "Down"), TIMEOUT).map(drop)
}
