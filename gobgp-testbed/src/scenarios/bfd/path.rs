//! BFD under path failures, router restarts and packets beyond the hop limit.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::events::{event, log_time};
use crate::expect::{SessionWatch, print_timing};
use crate::lab::{Cut, Net};
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::support::bfd::{BfdPeering, FAST, NODE, OBSERVATION, SINGLE_HOP_PORT, SINGLE_HOP_TTL, send_down};
use crate::wait::{self, TIMEOUT};

/// How many times the router is restarted.
const BOUNCES: usize = 20;
/// Part of the logged reason if vipcast detects the failure: the detection time of [`FAST`].
const LOCAL_TIMEOUT: &str = "150 ms";
/// Part of the logged reason if the router detects the failure: its diagnostic.
const REMOTE_TIMEOUT: &str = "Control Detection Time Expired";
/// The NOTIFICATION that ends a session because BFD is down (RFC 9384).
const CEASE_BFD_DOWN: EventKind = EventKind::Notification(6, 10);

/// A partition without carrier loss is detected by one end, vipcast sends Cease 6/10, and the session recovers when
/// the partition heals.
pub(super) fn cut(site: &mut Site) -> Result<()> {
    let peerings = BfdPeering::start(site, &[RouterKind::Frr, RouterKind::Bird], FAST)?;
    partition_and_heal(site, &peerings, Cut::Both, LOCAL_TIMEOUT)?;
    // If only inbound traffic is dropped, the Cease is still sent and can be captured.
    partition_and_heal(site, &peerings, Cut::ToHost, LOCAL_TIMEOUT)?;
    // If only outbound traffic is dropped, the router detects the failure first and reports it.
    partition_and_heal(site, &peerings, Cut::FromHost, REMOTE_TIMEOUT)
}

/// Expects every session to fail with `cause` during the partition, and to recover after it.
fn partition_and_heal(site: &mut Site, peerings: &[BfdPeering], cut: Cut, cause: &str) -> Result<()> {
    let node = site.node(NODE)?.clone();
    let capture = Capture::start(&node, Net::Data)?;
    let watches: Vec<SessionWatch<'_>> =
        peerings.iter().map(|peering| SessionWatch::new(&peering.vipcast, peering.peer)).collect();
    // All sessions belong to one process, so they share its log.
    let first = peerings.first().context("no session")?;
    let mark = first.vipcast.log().mark();

    let cut_at = clock::now();
    site.lab.cut(&node, Net::Data, cut)?;
    for (peering, watch) in peerings.iter().zip(&watches) {
        let line = peering.wait_log(mark, event("bfd_down").field_has("reason", cause))?;
        let detection_time = log_time(&line)?.saturating_sub(cut_at);
        print_timing(&format!("{cut:?} partition, {}: detection time", peering.router.kind()), detection_time);

        let reason = watch.wait_failure()?;
        // The router's own Cease may arrive before its BFD Down.
        let is_closed_by_router = cut == Cut::FromHost && reason.contains("received NOTIFICATION: Cease");
        if !is_closed_by_router {
            ensure!(reason.contains("sent NOTIFICATION: Cease/BFD Down (6/10)"), "the reason is {reason:?}");
            capture.wait("Cease 6/10", cut_at, TIMEOUT, |observed| {
                observed.to == peering.peer && observed.kind == CEASE_BFD_DOWN
            })?;
        }
        peering.router.wait_gone(PREFIX, Some(peering.node), TIMEOUT)?;
    }

    site.lab.heal(&node, Net::Data, cut)?;
    let healed_at = clock::now();
    for peering in peerings {
        peering.wait_up()?;
        print_timing(&format!("{}: link recovery to route", peering.router.kind()), clock::since(healed_at));
    }
    Ok(())
}

/// The router is killed and restarted repeatedly. Each failure is detected once, and no resources leak.
pub(super) fn bounces(site: &mut Site) -> Result<()> {
    let peerings = BfdPeering::start(site, &[RouterKind::Bird], FAST)?;
    let peering = peerings.first().context("no session")?;
    let log = peering.vipcast.log();
    let before = count_resources(&peering.vipcast)?;
    let mark = log.mark();

    let start = clock::now();
    for bounce in 1..=BOUNCES {
        let before_kill = log.mark();
        peering.router.kill();
        peering.wait_log(before_kill, event("bfd_down"))?;
        peering.router.restart()?;
        let up = peering.router.wait_bfd(peering.node, "up", TIMEOUT, |session| session.is_up());
        up.with_context(|| format!("bounce {bounce}"))?;
    }
    let mean = clock::since(start) / u32::try_from(BOUNCES)?;
    print_timing("router killed to BFD up, mean", mean);

    // The session is delayed by the backoff for a flapping path.
    peering.wait_up()?;
    let failures = peering.vipcast.logged_since(mark, &event("bfd_down"));
    let recoveries = peering.vipcast.logged_since(mark, &event("bfd_state").field("to", "Up"));
    let counts = [failures.len(), recoveries.len()];
    ensure!(counts == [BOUNCES, BOUNCES], "{counts:?} failures and recoveries in {BOUNCES} bounces");

    wait::until("no more threads and files than before", TIMEOUT, || {
        let current = count_resources(&peering.vipcast)?;
        let has_leak = current.threads > before.threads || current.descriptors > before.descriptors;
        ensure!(!has_leak, "resources: {current:?}, before {before:?}");
        Ok(())
    })?;
    let after = count_resources(&peering.vipcast)?;
    println!("    threads and open files: {before:?} before, {after:?} after");
    Ok(())
}

/// The threads and file descriptors of a process.
#[derive(Debug)]
struct Resources {
    threads: usize,
    descriptors: usize,
}

fn count_resources(vipcast: &Process) -> Result<Resources> {
    let pid = vipcast.pid();
    let threads = fs::read_dir(format!("/proc/{pid}/task"))?.count();
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))?.count();
    Ok(Resources { threads, descriptors })
}

/// A spoofed Down packet from beyond the middle router is ignored and logged, even if sent with TTL 255.
pub(super) fn spoofed(site: &mut Site) -> Result<()> {
    let peerings = BfdPeering::start(site, &[RouterKind::Bird], FAST)?;
    let peering = peerings.first().context("no session")?;
    let (_middle, far) = site.lab.far_host()?;
    // The far host needs the router's address to use it as the source.
    far.ip(&format!("address add {}/32 dev lo", peering.peer))?;

    let watch = SessionWatch::new(&peering.vipcast, peering.peer);
    let mark = peering.vipcast.log().mark();
    send_down(&far, peering.peer, (peering.node, SINGLE_HOP_PORT), SINGLE_HOP_TTL)?;
    peering.wait_log(mark, event("bfd_packet_ignored").field_has("reason", "TTL 254, expected 255"))?;
    wait::holds("BFD and the session", OBSERVATION, || {
        peering.vipcast.never_logged_since(mark, &event("bfd_state"))?;
        watch.expect_unchanged()
    })?;

    // The same packet from the router's host ends the session, which proves that only its TTL was wrong.
    send_down(peering.router.host(), peering.peer, (peering.node, SINGLE_HOP_PORT), SINGLE_HOP_TTL)?;
    peering.wait_log(mark, event("bfd_down").field_has("reason", "Down"))?;
    peering.wait_up()?;
    Ok(())
}
