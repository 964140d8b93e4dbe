//! BFD packet intervals and TTLs, and routers without BFD.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::super::TIMEOUT;
use super::super::expect::Watch;
use super::{FAST, NODE, Pair, peer_text, send_down};
use crate::events::{Pattern, event};
use crate::lab::{Net, node_address};
use crate::outcome::timing;
use crate::parts::bfd::Bfd;
use crate::parts::capture::{Capture, Datagram};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait;

const KINDS: [Kind; 2] = [Kind::Frr, Kind::Bird];
/// RFC 5881 and RFC 5883.
const SINGLE: u16 = 3784;
const MULTIHOP: u16 = 4784;
/// How long packets are counted.
const WINDOW: Duration = Duration::from_secs(5);
/// How much later than it should a packet may pass, on a busy machine; the next one comes so much earlier after it.
const LATE: Duration = Duration::from_millis(10);

/// Three quarters of the negotiated interval to all of it (RFC 5880 §6.8.7), whoever's figure it is.
pub(in super::super) fn pace(site: &mut Site) -> Result<()> {
    let figures = Bfd { tx: 100, rx: 100, multiplier: 10 };
    let pairs = Pair::start(site, &KINDS, figures)?;
    let capture = Capture::with_filter(site.node(NODE)?, Net::Data, "udp port 3784")?;
    sleep(WINDOW);
    let seen = capture.datagrams()?;
    for pair in &pairs {
        paced(&seen, pair.node, pair.peer, Duration::from_millis(figures.tx.into()))?;
    }
    Ok(())
}

/// What `from` sent to `to` on the single-hop port is spaced by 75 to 100 % of the interval, but for one in ten, which
/// a busy machine may have kept.
fn paced(seen: &[Datagram], from: IpAddr, to: IpAddr, interval: Duration) -> Result<()> {
    let sent: Vec<&Datagram> = seen.iter().filter(|seen| (seen.from, seen.to) == (from, to)).collect();
    let odd: Vec<&&Datagram> = sent.iter().filter(|seen| (seen.port, seen.ttl) != (SINGLE, 255)).collect();
    ensure!(odd.is_empty(), "not to port {SINGLE} with TTL 255: {odd:?}");
    let mut gaps: Vec<Duration> =
        sent.iter().zip(sent.iter().skip(1)).map(|(one, next)| next.at.saturating_sub(one.at)).collect();
    gaps.sort();
    let (shortest, longest) = gaps.first().zip(gaps.last()).context("no packets")?;
    println!("    {} packets to {to}: {shortest:?} to {longest:?} apart, of {interval:?}", sent.len());
    let wanted = (interval * 3 / 4).saturating_sub(LATE)..=interval + LATE;
    let good = gaps.iter().filter(|gap| wanted.contains(*gap)).count();
    timing!(good * 10 >= gaps.len() * 9, "only {good} of {} within {wanted:?}: {gaps:?}", gaps.len());
    let all = WINDOW.as_millis() / interval.as_millis();
    // Fewer than one an interval, but for those at the ends, are fewer than were promised.
    timing!(sent.len() + 2 >= usize::try_from(all)?, "{} packets in {WINDOW:?}", sent.len());
    Ok(())
}

/// Routers that know no BFD: a session that never came up is no failure (RFC 5882 §3.2), and asks slowly.
pub(in super::super) fn never_up(site: &mut Site) -> Result<()> {
    let node = node_address(NODE);
    let mut spec = site.spec(NODE, &[]);
    let mut routers = Vec::new();
    for kind in KINDS {
        routers.push(site.router(kind, Conf { neighbors: vec![Neighbor::new(node)], ..Conf::new(kind) })?);
        spec = spec.peer_text(peer_text(kind.address(), kind.asn(), false, FAST, ""));
    }
    let capture = Capture::with_filter(site.node(NODE)?, Net::Data, "udp port 3784")?;
    let vipcast = site.vipcast(NODE, &spec)?;
    for router in &routers {
        router.wait_best(PREFIX, node, TIMEOUT)?;
    }
    let watches = KINDS.map(|kind| Watch::new(&vipcast, kind.address()));
    wait::holds("the sessions without BFD", WINDOW, || {
        watches.iter().try_for_each(Watch::expect_unchanged)?;
        routers.iter().try_for_each(|router| router.wait_best(PREFIX, node, TIMEOUT).map(drop))
    })?;
    let seen = capture.datagrams()?;
    for kind in KINDS {
        paced(&seen, node, kind.address(), Duration::from_secs(1))?;
    }
    vipcast.never_logged(&event("bfd_state"))
}

/// Both ends use the port for several hops. A packet that arrives there with one TTL too few is ignored and said; with
/// one more it counts, so it was a good one but for its TTL.
pub(super) fn spoofed_remotely(site: &Site, router: &Router, vipcast: &Process, peer: IpAddr) -> Result<()> {
    /// `multihop` of a peer is 50 hops, and packets set out with 64 or more.
    const LEAST: u32 = 64 - 49;
    let node = node_address(NODE);
    let capture = Capture::with_filter(site.node(NODE)?, Net::Data, &format!("udp and host {peer}"))?;
    wait::until("BFD packets both ways", TIMEOUT, || {
        let seen = capture.datagrams()?;
        ensure!(seen.iter().all(|seen| seen.port == MULTIHOP), "not all are for port {MULTIHOP}: {seen:?}");
        let has = |from: IpAddr, to: IpAddr| seen.iter().any(|seen| (seen.from, seen.to) == (from, to));
        ensure!(has(node, peer) && has(peer, node), "{seen:?}");
        Ok(())
    })?;
    let (watch, mark) = (Watch::new(vipcast, peer), vipcast.log().mark());
    let of_peer = |pattern: Pattern| pattern.field("peer", format!("{peer}:179"));
    // The router between takes one.
    send_down(router.host(), peer, (node, MULTIHOP), LEAST)?;
    let expected = format!("TTL {}, expected {LEAST} or more", LEAST - 1);
    vipcast.wait_log_since(mark, &of_peer(event("bfd_packet_ignored")).field_has("reason", expected), TIMEOUT)?;
    wait::holds("BFD and the session", Duration::from_secs(1), || {
        vipcast.never_logged_since(mark, &of_peer(event("bfd_state")))?;
        watch.expect_unchanged()
    })?;
    send_down(router.host(), peer, (node, MULTIHOP), LEAST + 1)?;
    vipcast.wait_log_since(mark, &of_peer(event("bfd_down")).field_has("reason", "Down"), TIMEOUT).map(drop)
}
