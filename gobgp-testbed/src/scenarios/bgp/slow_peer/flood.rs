//! A peer that sends a full routing table.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};

use super::table::{TableGenerator, batches, withdraw};
use crate::clock;
use crate::lab::{VIP, VIP6};
use crate::outcome::timing;
use crate::parts::scripted::wire::{KEEPALIVE, capabilities};
use crate::parts::scripted::{Event, Session};
use crate::scenarios::bgp::conformance::speaker::{
    AS, ConformanceFixture, FIRST_PORT, open_with, peer, read_routes, still_up,
};
use crate::site::Site;
use crate::wait::TIMEOUT;

/// Roughly the size of the Internet's routing table.
const ROUTES: u32 = 1_000_000;
/// How many routes are withdrawn and advertised again with another path.
const CHURN: u32 = ROUTES / 5;
/// The allowed growth of vipcast's memory.
const MAX_GROWTH_KIB: u64 = 5 * 1024;
/// The shortest hold time that BGP allows, so that a delayed KEEPALIVE shows.
const HOLD_SECONDS: u16 = 3;
/// A third of the hold time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The interval, and a margin for a loaded machine.
const MAX_KEEPALIVE_GAP: Duration = Duration::from_millis(1800);
/// How long a peer that has nothing to send waits for a message before it checks whether it is done.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Tracks the longest gap between received KEEPALIVEs.
#[derive(Default)]
struct KeepaliveGaps {
    /// When the latest KEEPALIVE arrived.
    last: Option<Duration>,
    longest: Duration,
    count: u32,
}

impl KeepaliveGaps {
    /// Waits up to `within` for a message, which must be a KEEPALIVE.
    fn record_next(&mut self, session: &mut Session, within: Duration) -> Result<()> {
        match session.next(within)? {
            Event::Message(message) if message.bytes == KEEPALIVE => {
                if let Some(last) = self.last {
                    self.longest = self.longest.max(message.at.saturating_sub(last));
                }
                self.last = Some(message.at);
                self.count += 1;
                Ok(())
            }
            Event::Timeout => Ok(()),
            other => bail!("expected a KEEPALIVE, got {other:?}"),
        }
    }

    /// Prints the gaps, and fails if one was too long.
    fn expect_timely(&self, peer_name: &str) -> Result<()> {
        println!("    figure: {peer_name}: {} KEEPALIVEs, at most {} ms apart", self.count, self.longest.as_millis());

        // A gap needs two KEEPALIVEs.
        ensure!(self.count > 1, "only {} KEEPALIVEs were received", self.count);
        timing!(self.longest < MAX_KEEPALIVE_GAP, "KEEPALIVEs were {:?} apart", self.longest);
        Ok(())
    }
}

/// One peer sends a full table while another only listens. vipcast must send KEEPALIVEs to both on time, and must not
/// store the routes.
pub(crate) fn full_table(site: &mut Site) -> Result<()> {
    let peer_count = 2;
    let fixture = ConformanceFixture::new(site, peer_count)?;
    let spec = site.spec(1, &[]).flag("address", format!("{VIP},{VIP6}"));
    let spec = spec.peer_text(peer(AS.into(), FIRST_PORT)).peer_text(peer(AS.into(), FIRST_PORT + 1));
    let vipcast = site.vipcast(1, &spec)?;

    let mut sessions = Vec::new();
    for listener in &fixture.listeners {
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&open_with(AS, HOLD_SECONDS, &capabilities(AS.into())))?;
        let routes = read_routes(&mut session)?;
        sessions.push((session, routes));
    }

    let [(sender, routes), (bystander, bystander_routes)] = sessions.as_mut_slice() else {
        bail!("two sessions are needed")
    };

    // VmRSS is the resident memory, and VmHWM its peak.
    let rss_before = vipcast.memory_kib("VmRSS")?;
    let peak_before = vipcast.memory_kib("VmHWM")?;

    let start = clock::now();
    let (transfer, bystander_gaps) = send_table_beside(sender, bystander)?;
    let elapsed = clock::since(start);

    // `still_up` requests the routes again. A response proves that vipcast has read the whole table. Only
    // KEEPALIVEs came before it, so nothing was withdrawn.
    still_up(sender, routes)?;
    still_up(bystander, bystander_routes)?;
    let rss_after = vipcast.memory_kib("VmRSS")?;
    let peak_after = vipcast.memory_kib("VmHWM")?;

    let megabytes = f64::from(u32::try_from(transfer.bytes)?) / 1e6;
    let seconds = elapsed.as_secs_f64();
    println!("    figure: {ROUTES} routes and the churn of {CHURN}: {megabytes:.1} MB in {seconds:.1} s");
    println!(
        "    figure: memory before {rss_before} KiB (peak {peak_before}), after {rss_after} KiB (peak {peak_after})"
    );

    transfer.gaps.expect_timely("the flooding peer")?;
    bystander_gaps.expect_timely("another peer")?;
    let growth = peak_after.saturating_sub(rss_before);
    ensure!(growth <= MAX_GROWTH_KIB, "the memory grew by {growth} KiB");
    Ok(())
}

/// What the flooding peer has sent, and the KEEPALIVEs that it received meanwhile.
struct Transfer {
    bytes: usize,
    gaps: KeepaliveGaps,
}

/// Sends the table on one session, while a second thread records the KEEPALIVEs of the other.
fn send_table_beside(sender: &mut Session, bystander: &mut Session) -> Result<(Transfer, KeepaliveGaps)> {
    let table_sent = AtomicBool::new(false);
    thread::scope(|scope| {
        let monitor = scope.spawn(|| monitor_other_peer(bystander, &table_sent));
        // The monitor must be stopped even if sending fails.
        let transfer = send_table(sender);
        table_sent.store(true, Ordering::SeqCst);
        let bystander_gaps = monitor.join().map_err(|_| anyhow!("the bystander panicked"))?;
        Ok((transfer?, bystander_gaps?))
    })
}

/// Sends the table and its churn while recording KEEPALIVEs.
fn send_table(session: &mut Session) -> Result<Transfer> {
    const ROUTES_PER_BATCH: u16 = 20_000;
    let mut table = TableGenerator::new();
    let mut gaps = KeepaliveGaps::default();
    let mut total_bytes = 0;
    for numbers in batches(0..ROUTES, ROUTES_PER_BATCH) {
        total_bytes += send_all(session, &table.announce(numbers), &mut gaps)?;
    }

    for numbers in batches(0..CHURN, ROUTES_PER_BATCH) {
        let readvertisement = table.announce(numbers.clone());
        total_bytes += send_all(session, &[withdraw(numbers), readvertisement].concat(), &mut gaps)?;
    }

    // Wait for two more KEEPALIVEs, which any backlog from the table would delay.
    let keepalives_so_far = gaps.count;
    let sent_at = clock::now();
    while gaps.count < keepalives_so_far + 2 {
        gaps.record_next(session, POLL_INTERVAL)?;
        ensure!(clock::since(sent_at) < TIMEOUT, "no KEEPALIVE came after the table");
    }

    Ok(Transfer { bytes: total_bytes, gaps })
}

/// Sends `bytes` in chunks and records KEEPALIVEs in between.
fn send_all(session: &mut Session, bytes: &[u8], gaps: &mut KeepaliveGaps) -> Result<usize> {
    const CHUNK_BYTES: usize = 64 * 1024;

    let mut remaining = bytes;
    while !remaining.is_empty() {
        let chunk = remaining.get(..CHUNK_BYTES).unwrap_or(remaining);
        let sent_bytes = session.send_some(chunk)?;
        remaining = remaining.get(sent_bytes..).unwrap_or_default();
        gaps.record_next(session, Duration::from_millis(1))?;
    }

    Ok(bytes.len())
}

/// Keeps a second session alive and records its KEEPALIVEs until the table is sent.
fn monitor_other_peer(session: &mut Session, table_sent: &AtomicBool) -> Result<KeepaliveGaps> {
    let mut gaps = KeepaliveGaps::default();
    let mut last_sent_at = clock::now();
    while !table_sent.load(Ordering::SeqCst) {
        gaps.record_next(session, POLL_INTERVAL)?;
        if clock::since(last_sent_at) > KEEPALIVE_INTERVAL {
            last_sent_at = clock::now();
            session.send(KEEPALIVE)?;
        }
    }

    // The last gap may still be open.
    if let Some(last) = gaps.last {
        gaps.longest = gaps.longest.max(clock::since(last));
    }
    Ok(gaps)
}
