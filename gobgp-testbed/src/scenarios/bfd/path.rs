//! BFD under path failures, router restarts and packets beyond the hop limit.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::super::TIMEOUT;
use super::super::expect::{Watch, print_timing};
use super::{FAST, NODE, Pair, holdings, send_down};
use crate::events::event;
use crate::lab::{Cut, Net};
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::Kind;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// How often the router bounces.
const BOUNCES: u64 = 20;

/// Cut without carrier loss: noticed here or by the router, told with 6/10 towards the router, and everything back when
/// it heals.
pub(in super::super) fn cut(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &[Kind::Frr, Kind::Bird], FAST)?;
    let node = site.node(NODE)?.clone();
    let (outage, word) = ("150 ms", "Control Detection Time Expired");
    // Where what comes to the node is dropped, what it sends arrives: so the Cease can be seen to leave. Where what it
    // sends is dropped, the router notices first, and says so.
    for (cut, cause) in [(Cut::Both, outage), (Cut::ToHost, outage), (Cut::FromHost, word)] {
        let capture = Capture::start(&node, Net::Data)?;
        let watches: Vec<Watch<'_>> = pairs.iter().map(|pair| Watch::new(&pair.vipcast, pair.peer)).collect();
        let mark = pairs.first().context("a pair")?.vipcast.log().mark();
        let start = clock::now();
        site.lab.cut(&node, Net::Data, cut)?;
        for (pair, watch) in pairs.iter().zip(&watches) {
            let output = pair.wait_log(mark, event("bfd_down").field_has("reason", cause))?;
            let noticed = log_time(&output)?.saturating_sub(start);
            print_timing(&format!("{cut:?} partition, {}: detection time", pair.router.kind()), noticed);
            let reason = watch.wait_failure()?;
            // Its own Cease may overtake what its BFD says.
            if cut != Cut::FromHost || !reason.contains("received NOTIFICATION: Cease") {
                ensure!(reason.contains("sent NOTIFICATION: Cease/BFD Down (6/10)"), "the reason is {reason:?}");
                let is_cease = |seen: &crate::parts::capture::CapturedEvent| {
                    seen.to == pair.peer && seen.what == EventKind::Notification(6, 10)
                };
                capture.wait("Cease 6/10", start, TIMEOUT, is_cease)?;
            }
            pair.router.wait_gone(PREFIX, Some(pair.node), TIMEOUT)?;
        }
        site.lab.heal(&node, Net::Data, cut)?;
        let healed = clock::now();
        for pair in &pairs {
            pair.wait_up()?;
            print_timing(&format!("{}: link recovery to route", pair.router.kind()), clock::since(healed));
        }
    }
    Ok(())
}

/// When a line was written.
pub(crate) fn log_time(line: &str) -> Result<Duration> {
    clock::from_text(line.split_whitespace().next().unwrap_or_default())
}

/// A router that is killed and started again and again: each time it is noticed once, and nothing piles up.
pub(in super::super) fn bounces(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &[Kind::Bird], FAST)?;
    let pair = pairs.first().context("a pair")?;
    let (log, before) = (pair.vipcast.log(), holdings(&pair.vipcast)?);
    let mark = log.mark();
    let count = |pattern| pair.vipcast.logged_since(mark, &pattern).len();
    let start = clock::now();
    for bounce in 1..=BOUNCES {
        let mark = log.mark();
        pair.router.kill();
        pair.wait_log(mark, event("bfd_down"))?;
        pair.router.restart()?;
        let up = pair.router.wait_bfd(pair.node, "up", TIMEOUT, |session| session.is_up());
        up.with_context(|| format!("bounce {bounce}"))?;
    }
    let each = clock::since(start) / u32::try_from(BOUNCES)?;
    print_timing("router killed to BFD up, mean", each);
    // The session waits for the back-off of a path that comes and goes.
    pair.wait_up()?;
    let seen = [count(event("bfd_down")), count(event("bfd_state").field("to", "Up"))];
    ensure!(seen == [BOUNCES as usize; 2], "{seen:?} failures and recoveries in {BOUNCES} bounces");
    wait::until("no more threads and files than before", TIMEOUT, || {
        let now = holdings(&pair.vipcast)?;
        ensure!(now.0 <= before.0 && now.1 <= before.1, "threads and files: {now:?}, before {before:?}");
        Ok(())
    })?;
    println!("    threads and open files: {before:?} before, {:?} after", holdings(&pair.vipcast)?);
    Ok(())
}

/// A Down "of the router" from behind the middle router, with all the TTL there is: ignored, and said.
pub(in super::super) fn spoofed(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &[Kind::Bird], FAST)?;
    let pair = pairs.first().context("a pair")?;
    let (_middle, far) = site.lab.far_host()?;
    far.ip(&format!("address add {}/32 dev lo", pair.peer))?;
    let watch = Watch::new(&pair.vipcast, pair.peer);
    let mark = pair.vipcast.log().mark();
    send_down(&far, pair.peer, (pair.node, 3784), 255)?;
    pair.wait_log(mark, event("bfd_packet_ignored").field_has("reason", "TTL 254, expected 255"))?;
    wait::holds("BFD and the session", Duration::from_secs(1), || {
        pair.vipcast.never_logged_since(mark, &event("bfd_state"))?;
        watch.expect_unchanged()
    })?;
    // The same packet from the router's own host does end it: it was a good one but for its TTL.
    send_down(pair.router.host(), pair.peer, (pair.node, 3784), 255)?;
    pair.wait_log(mark, event("bfd_down").field_has("reason", "Down"))?;
    pair.wait_up()?;
    Ok(())
}
