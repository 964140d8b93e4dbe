//! BFD under path failures, router restarts and packets beyond the hop limit.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::super::TIMEOUT;
use super::super::expect::{Watch, print_timing};
use super::{FAST, NODE, Pair, resources, send_down};
use crate::events::event;
use crate::lab::{Cut, Net};
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::Kind;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// How many times the router is restarted.
const BOUNCES: u64 = 20;

/// A partition without carrier loss is detected by one end, vipcast sends Cease 6/10, and the session recovers when
/// the partition heals.
pub(in super::super) fn cut(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &[Kind::Frr, Kind::Bird], FAST)?;
    let node = site.node(NODE)?.clone();
    let local_timeout = "150 ms";
    let remote_timeout = "Control Detection Time Expired";

    // If only inbound traffic is dropped, the Cease is still sent and can be captured. If only outbound traffic is
    // dropped, the router detects the failure first and reports it.
    for (cut, cause) in [(Cut::Both, local_timeout), (Cut::ToHost, local_timeout), (Cut::FromHost, remote_timeout)] {
        let capture = Capture::start(&node, Net::Data)?;
        let watches: Vec<Watch<'_>> = pairs.iter().map(|pair| Watch::new(&pair.vipcast, pair.peer)).collect();
        let mark = pairs.first().context("no session")?.vipcast.log().mark();

        let start = clock::now();
        site.lab.cut(&node, Net::Data, cut)?;
        for (pair, watch) in pairs.iter().zip(&watches) {
            let line = pair.wait_log(mark, event("bfd_down").field_has("reason", cause))?;
            let detected = log_time(&line)?.saturating_sub(start);
            print_timing(&format!("{cut:?} partition, {}: detection time", pair.router.kind()), detected);
            let reason = watch.wait_failure()?;

            // The router's own Cease may arrive before its BFD Down.
            if cut != Cut::FromHost || !reason.contains("received NOTIFICATION: Cease") {
                ensure!(reason.contains("sent NOTIFICATION: Cease/BFD Down (6/10)"), "the reason is {reason:?}");
                capture.wait("Cease 6/10", start, TIMEOUT, |observed| {
                    observed.to == pair.peer && observed.what == EventKind::Notification(6, 10)
                })?;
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

/// Parses the timestamp of a log line.
pub(crate) fn log_time(line: &str) -> Result<Duration> {
    clock::from_text(line.split_whitespace().next().unwrap_or_default())
}

/// The router is killed and restarted repeatedly. Each failure is detected once, and no resources leak.
pub(in super::super) fn bounces(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &[Kind::Bird], FAST)?;
    let pair = pairs.first().context("no session")?;
    let log = pair.vipcast.log();
    let before = resources(&pair.vipcast)?;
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

    // The session is delayed by the backoff for a flapping path.
    pair.wait_up()?;
    let observed = [count(event("bfd_down")), count(event("bfd_state").field("to", "Up"))];
    ensure!(observed == [BOUNCES as usize; 2], "{observed:?} failures and recoveries in {BOUNCES} bounces");
    wait::until("no more threads and files than before", TIMEOUT, || {
        let now = resources(&pair.vipcast)?;
        ensure!(
            now.threads <= before.threads && now.descriptors <= before.descriptors,
            "resources: {now:?}, before {before:?}"
        );
        Ok(())
    })?;
    println!("    threads and open files: {before:?} before, {:?} after", resources(&pair.vipcast)?);
    Ok(())
}

/// A spoofed Down packet from beyond the middle router is ignored and logged, even if sent with TTL 255.
pub(in super::super) fn spoofed(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &[Kind::Bird], FAST)?;
    let pair = pairs.first().context("no session")?;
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

    // The same packet from the router's host ends the session, which proves that only its TTL was wrong.
    send_down(pair.router.host(), pair.peer, (pair.node, 3784), 255)?;
    pair.wait_log(mark, event("bfd_down").field_has("reason", "Down"))?;
    pair.wait_up()?;
    Ok(())
}
