//! Scenarios 22 and 23: a peer that floods updates, and one that stops reading.

use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::conformance::update::{next_hop, origin};
use super::conformance::{AS, ConformanceFixture, FIRST_PORT, NUMBER, open_with, peer, read_routes, still_up};
use super::expect::print_timing;
use super::isolation::expect_reset_by_session;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::events::event;
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, VIP6, node_address};
use crate::outcome::timing;
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::{Conf, Kind};
use crate::parts::scripted::wire::{self, KEEPALIVE, attribute, capabilities, update};
use crate::parts::scripted::{Event, Listener, Session};
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// Scenarios for peers that overload or stall a session.
pub(super) const SLOW_PEER: &[Scenario] = &[
    Scenario {
        name: "22-full-table",
        description: "a million received routes with churn delay no KEEPALIVE, cost at most 5 MB and leave the VIP \
             advertised",
        run: Run::Site(full_table),
    },
    Scenario {
        name: "23-zero-window",
        description: "a peer stops reading during an API outage: the session is reset and the VIP unbound at the renew \
             deadline",
        run: Run::Cluster(zero_window),
    },
];

/// Roughly the size of the Internet's routing table.
const ROUTES: u32 = 1_000_000;
/// How many routes are withdrawn and advertised again with another path.
const CHURN: u32 = ROUTES / 5;
/// The allowed growth of vipcast's memory.
const MAX_GROWTH_KIB: u64 = 5 * 1024;

// Flags and codes of path attributes (RFC 4271 §4.3, RFC 1997).
const OPTIONAL: u8 = 0x80;
const TRANSITIVE: u8 = 0x40;
const AS_PATH: u8 = 2;
const MED: u8 = 4;
const COMMUNITIES: u8 = 8;
/// The type of an ordered segment of an AS path.
const AS_SEQUENCE: u8 = 2;

/// Generates UPDATEs from a fixed seed, each with a path of two to seven ASes, communities and one to ten prefixes.
struct Table {
    random: u64,
}

impl Table {
    fn below(&mut self, limit: u64) -> u64 {
        // xorshift64. The quality of the distribution does not matter.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % limit
    }

    fn attributes(&mut self) -> Vec<u8> {
        let path = self.random_path();
        let med = attribute(OPTIONAL, MED, &100_u32.to_be_bytes());
        let communities = self.random_communities();
        [origin(), path, next_hop(), med, communities].concat()
    }

    fn random_path(&mut self) -> Vec<u8> {
        let hops = 1 + self.below(6);
        let count = u8::try_from(1 + hops).unwrap_or(u8::MAX);
        let mut segment = vec![AS_SEQUENCE, count];
        segment.extend(u32::from(AS).to_be_bytes());
        for _ in 0..hops {
            let asn = 1 + self.below(400_000);
            segment.extend(u32::try_from(asn).unwrap_or(1).to_be_bytes());
        }
        attribute(TRANSITIVE, AS_PATH, &segment)
    }

    /// Up to five communities of four bytes each.
    fn random_communities(&mut self) -> Vec<u8> {
        let count = self.below(6);
        if count == 0 {
            return Vec::new();
        }
        let bytes: Vec<u8> = (0..4 * count).map(|n| u8::try_from(n).unwrap_or(0)).collect();
        attribute(OPTIONAL | TRANSITIVE, COMMUNITIES, &bytes)
    }

    /// Encodes UPDATEs that advertise the prefixes with these numbers.
    fn announce(&mut self, numbers: Range<u32>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut next = numbers.start;
        while next < numbers.end {
            let count = u32::try_from(1 + self.below(10)).unwrap_or(1);
            let end = (next + count).min(numbers.end);
            bytes.extend(update(&[], &self.attributes(), &prefixes(next..end)));
            next = end;
        }
        bytes
    }
}

/// The table's prefixes: /24s from 16.0.0.0 on.
fn prefixes(numbers: Range<u32>) -> Vec<u8> {
    // The upper 24 bits of 16.0.0.0.
    const FIRST_NETWORK: u32 = 16 << 16;

    let mut bytes = Vec::new();
    for number in numbers {
        let [_, a, b, c] = (FIRST_NETWORK + number).to_be_bytes();
        bytes.extend([24, a, b, c]);
    }
    bytes
}

fn withdraw(numbers: Range<u32>) -> Vec<u8> {
    const PREFIXES_PER_UPDATE: u16 = 500;
    batches(numbers, PREFIXES_PER_UPDATE).flat_map(|batch| update(&prefixes(batch), &[], &[])).collect()
}

/// Splits a range into consecutive ranges of at most `size` numbers.
fn batches(numbers: Range<u32>, size: u16) -> impl Iterator<Item = Range<u32>> {
    let end = numbers.end;
    numbers.step_by(usize::from(size)).map(move |start| start..end.min(start + u32::from(size)))
}

/// Tracks the longest gap between received KEEPALIVEs.
#[derive(Default)]
struct KeepaliveGaps {
    last: Option<Duration>,
    longest: Duration,
    count: u32,
}

impl KeepaliveGaps {
    /// Waits up to `within` for a message, which must be a KEEPALIVE.
    fn listen(&mut self, session: &mut Session, within: Duration) -> Result<()> {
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

    fn check(&self, peer_name: &str) -> Result<()> {
        println!("    figure: {peer_name}: {} KEEPALIVEs, at most {} ms apart", self.count, self.longest.as_millis());

        // With a hold time of 3 s, one is due every second. The bound adds a margin for a loaded machine.
        ensure!(self.count > 1, "only {} KEEPALIVEs were received", self.count);
        timing!(self.longest < Duration::from_millis(1800), "KEEPALIVEs were {:?} apart", self.longest);
        Ok(())
    }
}

fn full_table(site: &mut Site) -> Result<()> {
    let fixture = ConformanceFixture::new(site, 2)?;
    let spec = site.spec(1, &[]).flag("address", format!("{VIP},{VIP6}"));
    let spec = spec.peer_text(peer(AS.into(), FIRST_PORT)).peer_text(peer(AS.into(), FIRST_PORT + 1));
    let vipcast = site.vipcast(1, &spec)?;

    let mut sessions = Vec::new();
    for listener in &fixture.listeners {
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&open_with(AS, 3, &capabilities(AS.into())))?;
        let routes = read_routes(&mut session)?;
        sessions.push((session, routes));
    }

    let [(sender, routes), (bystander, bystander_routes)] = sessions.as_mut_slice() else {
        bail!("two sessions are needed")
    };
    let rss_before = vipcast.memory_kib("VmRSS")?;
    let peak_before = vipcast.memory_kib("VmHWM")?;

    let table_sent = AtomicBool::new(false);
    let start = clock::now();
    let (bytes, gaps, bystander_gaps) = thread::scope(|scope| -> Result<_> {
        let monitor = scope.spawn(|| monitor_other_peer(bystander, &table_sent));
        let result = send_table(sender);
        table_sent.store(true, Ordering::SeqCst);
        let monitor = monitor.join().map_err(|_| anyhow!("the bystander panicked"))?;
        let (bytes, gaps) = result?;
        Ok((bytes, gaps, monitor?))
    })?;
    let elapsed = clock::since(start);

    // A response proves that vipcast has read the whole table. Only KEEPALIVEs came before it, so nothing was
    // withdrawn.
    still_up(sender, routes)?;
    still_up(bystander, bystander_routes)?;
    let rss_after = vipcast.memory_kib("VmRSS")?;
    let peak_after = vipcast.memory_kib("VmHWM")?;

    println!(
        "    figure: {ROUTES} routes and the churn of {CHURN}: {:.1} MB in {:.1} s",
        f64::from(u32::try_from(bytes)?) / 1e6,
        elapsed.as_secs_f64()
    );
    println!(
        "    figure: memory before {rss_before} KiB (peak {peak_before}), after {rss_after} KiB (peak {peak_after})"
    );

    gaps.check("the flooding peer")?;
    bystander_gaps.check("another peer")?;
    let growth = peak_after.saturating_sub(rss_before);
    ensure!(growth <= MAX_GROWTH_KIB, "the memory grew by {growth} KiB");
    Ok(())
}

/// Sends the table and its churn while recording KEEPALIVEs. Returns the number of bytes sent and the gaps.
fn send_table(session: &mut Session) -> Result<(usize, KeepaliveGaps)> {
    const STEP: u16 = 20_000;
    let mut table = Table { random: 0x9e37_79b9_7f4a_7c15 };
    let mut gaps = KeepaliveGaps::default();
    let mut total = 0;
    for numbers in batches(0..ROUTES, STEP) {
        total += send_all(session, &table.announce(numbers), &mut gaps)?;
    }

    for numbers in batches(0..CHURN, STEP) {
        let readvertisement = table.announce(numbers.clone());
        total += send_all(session, &[withdraw(numbers), readvertisement].concat(), &mut gaps)?;
    }

    // Wait for two more KEEPALIVEs, which any backlog from the table would delay.
    let seen = gaps.count;
    let end = clock::now();
    while gaps.count < seen + 2 {
        gaps.listen(session, Duration::from_millis(50))?;
        ensure!(clock::since(end) < TIMEOUT, "no KEEPALIVE came after the table");
    }

    Ok((total, gaps))
}

/// Sends `bytes` in chunks and records KEEPALIVEs in between.
fn send_all(session: &mut Session, bytes: &[u8], gaps: &mut KeepaliveGaps) -> Result<usize> {
    let mut remaining = bytes;
    while !remaining.is_empty() {
        let sent = session.send_some(remaining.get(..65536).unwrap_or(remaining))?;
        remaining = remaining.get(sent..).unwrap_or_default();
        gaps.listen(session, Duration::from_millis(1))?;
    }

    Ok(bytes.len())
}

/// Keeps a second session alive and records its KEEPALIVEs until the table is sent.
fn monitor_other_peer(session: &mut Session, table_sent: &AtomicBool) -> Result<KeepaliveGaps> {
    let mut gaps = KeepaliveGaps::default();
    let mut sent = clock::now();
    while !table_sent.load(Ordering::SeqCst) {
        gaps.listen(session, Duration::from_millis(50))?;
        if clock::since(sent) > Duration::from_secs(1) {
            sent = clock::now();
            session.send(KEEPALIVE)?;
        }
    }

    Ok(gaps)
}

/// Tolerance for observing the end of the grant.
const SLACK: Duration = Duration::from_millis(500);

fn zero_window(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let host = cluster.site.host("scripted", NUMBER)?;
    let listener = Listener::with_small_buffer(&host, SocketAddr::from((Net::Data.v4(NUMBER), FIRST_PORT)))?;

    // Shrink the send buffer, because the default takes up to a minute to fill.
    let node = cluster.site.node(1)?.clone();
    let original = node.exec("sysctl", &["-n", SEND_BUFFER])?;
    node.sysctl(&[&format!("{SEND_BUFFER}=4096 16384 16384")])?;

    // Use a long hold time, so that the hold timer cannot be what closes the session.
    let spec = cluster.spec(1, &[&gobgpd])?.flag("bgpHoldTimer", 90).flag("address", format!("{VIP},{VIP6}"));
    let vipcast = cluster.site.vipcast(1, &spec.peer_text(peer(AS.into(), FIRST_PORT)))?;
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&open_with(AS, 90, &capabilities(AS.into())))?;
    read_routes(&mut session)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let queued = fill_send_queue(&node, &mut session)?;
    println!("    {queued} bytes wait in vipcast's socket");
    node.sysctl(&[&format!("{SEND_BUFFER}={}", original.trim())])?;

    let capture = Capture::start(&node, Net::Data)?;
    let cut = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;

    // The peer keeps sending KEEPALIVEs without reading, so only a reset can end the session.
    let reset = wait::until("the reset", ADVERTISE_WINDOW * 3, || match session.send(KEEPALIVE) {
        Ok(()) => Err(anyhow!("the connection is still open")),
        Err(_) => Ok(clock::since(cut)),
    })?;
    print_timing("API partition to reset of a zero-window peer", reset);

    wait::until("the VIPs to be unbound", Duration::from_secs(2), || {
        node.expect_address("lo", IpAddr::V4(VIP), false)?;
        node.expect_address("lo", IpAddr::V6(VIP6), false)
    })?;
    print_timing("the VIPs are unbound after", clock::since(cut));
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;
    ensure!(reset < ADVERTISE_WINDOW + SLACK, "the connection outlived the grant");
    expect_timely_withdrawal(&capture, cut)?;
    let line = vipcast.wait_log(&event("session_state").field("from", "Established").field("to", "Idle"), TIMEOUT)?;
    expect_reset_by_session(&line)?;
    vipcast.alive()
}

/// The stalled peer must not delay the withdrawal to the healthy peer beyond the grant deadline.
fn expect_timely_withdrawal(capture: &Capture, cut: Duration) -> Result<()> {
    let healthy = Kind::Gobgpd.address();
    let withdrawal = capture
        .wait("a withdrawal to gobgpd", cut, TIMEOUT, |seen| seen.to == healthy && seen.what == EventKind::Withdraw)?;
    let elapsed = withdrawal.at.saturating_sub(cut);
    print_timing("withdrawal reaches a healthy peer after", elapsed);
    ensure!(elapsed < ADVERTISE_WINDOW + SLACK, "the withdrawal came after the grant deadline");
    Ok(())
}

/// The sysctl with the minimum, default and maximum size of a TCP send buffer.
const SEND_BUFFER: &str = "net.ipv4.tcp_wmem";
/// A stable send queue above this size indicates a stalled connection.
const FULL_SEND_QUEUE: u64 = 4096;

/// Sends ROUTE-REFRESH requests without reading the responses until vipcast's send queue stalls. Returns the queue's
/// length.
fn fill_send_queue(node: &Host, session: &mut Session) -> Result<u64> {
    let requests = wire::route_refresh(1, 1).repeat(200);
    let filter = format!("dport = :{FIRST_PORT}");
    let start = clock::now();
    let mut last = 0;
    let mut since = clock::now();
    loop {
        session.send(&requests)?;
        let table = node.exec("ss", &["-Htn", "state", "established", &filter])?;
        let queued_bytes: u64 = table.split_whitespace().nth(1).context("no connection")?.parse()?;
        if queued_bytes != last {
            last = queued_bytes;
            since = clock::now();
        } else if queued_bytes > FULL_SEND_QUEUE && clock::since(since) > Duration::from_millis(300) {
            return Ok(queued_bytes);
        }
        ensure!(clock::since(start) < TIMEOUT * 2, "vipcast still sends; {queued_bytes} bytes wait");
    }
}
