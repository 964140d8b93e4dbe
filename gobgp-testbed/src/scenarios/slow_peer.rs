//! Scenarios 22 and 23: a peer that floods updates, and one that stops reading.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::conformance::update::{next_hop, origin};
use super::conformance::{AS, ConformanceFixture, FIRST_PORT, NUMBER, open_with, peer, read_routes, still_up};
use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::events::{event, field};
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, VIP6, node_address};
use crate::outcome::timing;
use crate::parts::capture::{Capture, EventKind};
use crate::parts::router::{Conf, Kind};
use crate::parts::scripted::wire::{self, KEEPALIVE, attribute, capabilities, update};
use crate::parts::scripted::{Event, Listener, Session};
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// Those of this theme.
pub(super) const SLOW_PEER: &[Scenario] = &[
    Scenario {
        name: "22-full-table",
        description: "a million received routes with churn delay no KEEPALIVE, cost at most 5 MB and leave the VIP advertised",
        run: Run::Site(full_table),
    },
    Scenario {
        name: "23-zero-window",
        description: "a peer stops reading during an API outage: the session is reset and the VIP unbound at the renew \
             deadline",
        run: Run::Cluster(zero_window),
    },
];

/// Routes of the table: about the Internet's.
const ROUTES: u32 = 1_000_000;
/// Of them, those withdrawn and told again by another path.
const CHURN: u32 = ROUTES / 5;
/// What the memory may grow by, in KiB.
const MORE_KIB: u64 = 5 * 1024;

/// A table's UPDATEs, made up with a fixed seed: paths of two to seven ASes, communities, one to ten prefixes of a path.
struct Table {
    random: u64,
}

impl Table {
    fn below(&mut self, limit: u64) -> u64 {
        // xorshift64: any spread will do.
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % limit
    }

    fn attributes(&mut self) -> Vec<u8> {
        let hops = 1 + self.below(6);
        let mut path = [0, 0, 253, 252].to_vec();
        for _ in 0..hops {
            path.extend(u32::try_from(1 + self.below(400_000)).unwrap_or(1).to_be_bytes());
        }
        let count = u8::try_from(1 + hops).unwrap_or(u8::MAX);
        let path = attribute(0x40, 2, &[&[2, count], path.as_slice()].concat());
        let communities: Vec<u8> = (0..4 * self.below(6)).map(|n| u8::try_from(n).unwrap_or(0)).collect();
        let communities = if communities.is_empty() { Vec::new() } else { attribute(0xc0, 8, &communities) };
        [origin(), path, next_hop(), attribute(0x80, 4, &[0, 0, 0, 100]), communities].concat()
    }

    /// Announces these of the table's prefixes.
    fn announce(&mut self, numbers: std::ops::Range<u32>) -> Vec<u8> {
        let (mut bytes, mut next) = (Vec::new(), numbers.start);
        while next < numbers.end {
            let end = (next + u32::try_from(1 + self.below(10)).unwrap_or(1)).min(numbers.end);
            bytes.extend(update(&[], &self.attributes(), &prefixes(next..end)));
            next = end;
        }
        bytes
    }
}

/// The table's prefixes: /24s from 16.0.0.0 on.
fn prefixes(numbers: std::ops::Range<u32>) -> Vec<u8> {
    numbers
        .flat_map(|number| [&[24], ((16 << 16) + number).to_be_bytes().get(1..).unwrap_or_default()].concat())
        .collect()
}

fn withdraw(numbers: std::ops::Range<u32>) -> Vec<u8> {
    let starts = numbers.clone().step_by(500);
    starts.flat_map(|start| update(&prefixes(start..(start + 500).min(numbers.end)), &[], &[])).collect()
}

/// The longest time between two KEEPALIVEs, each kept as it comes.
#[derive(Default)]
struct KeepaliveGaps {
    last: Option<Duration>,
    longest: Duration,
    count: u32,
}

impl KeepaliveGaps {
    /// Takes what has come.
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
            other => bail!("{other:?} came"),
        }
    }

    fn check(&self, whose: &str) -> Result<()> {
        println!("    figure: {whose}: {} KEEPALIVEs, at most {} ms apart", self.count, self.longest.as_millis());
        // One is due every second (hold time 3); the rest is for a busy machine.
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
    let [(sender, routes), (bystander, others)] = sessions.as_mut_slice() else { bail!("two sessions are needed") };
    let before = (vipcast.memory_kib("VmRSS")?, vipcast.memory_kib("VmHWM")?);
    let table_sent = AtomicBool::new(false);
    let start = clock::now();
    let (bytes, gaps, other_pulse) = thread::scope(|scope| {
        let beside = scope.spawn(|| monitor_other_peer(bystander, &table_sent));
        let result = send_table(sender);
        table_sent.store(true, Ordering::SeqCst);
        let beside = beside.join().map_err(|_| anyhow!("the bystander panicked"))?;
        result.and_then(|(bytes, gaps)| Ok((bytes, gaps, beside?)))
    })?;
    let took = clock::since(start);
    // All of it is read when this is answered. Nothing but KEEPALIVEs came before, so no route went.
    still_up(sender, routes)?;
    still_up(bystander, others)?;
    let after = (vipcast.memory_kib("VmRSS")?, vipcast.memory_kib("VmHWM")?);
    println!(
        "    figure: {ROUTES} routes and the churn of {CHURN}: {:.1} MB in {:.1} s",
        f64::from(u32::try_from(bytes)?) / 1e6,
        took.as_secs_f64()
    );
    println!(
        "    figure: memory before {} KiB (at most {}), after {} KiB (at most {})",
        before.0, before.1, after.0, after.1
    );
    gaps.check("the flooding peer")?;
    other_pulse.check("another peer")?;
    let more = after.1.saturating_sub(before.0);
    ensure!(more <= MORE_KIB, "the memory grew by {more} KiB");
    Ok(())
}

/// Tells the table and its churn while listening; the bytes it took.
fn send_table(session: &mut Session) -> Result<(usize, KeepaliveGaps)> {
    const STEP: u32 = 20_000;
    let mut table = Table { random: 0x9e37_79b9_7f4a_7c15 };
    let (mut gaps, mut total) = (KeepaliveGaps::default(), 0);
    let steps = |end: u32| (0..end).step_by(20_000).map(move |start| start..(start + STEP).min(end));
    for numbers in steps(ROUTES) {
        total += send_all(session, &table.announce(numbers), &mut gaps)?;
    }
    for numbers in steps(CHURN) {
        let again = table.announce(numbers.clone());
        total += send_all(session, &[withdraw(numbers), again].concat(), &mut gaps)?;
    }
    // Two more KEEPALIVEs: what piled up behind the table would delay them.
    let seen = gaps.count;
    let end = clock::now();
    while gaps.count < seen + 2 {
        gaps.listen(session, Duration::from_millis(50))?;
        ensure!(clock::since(end) < TIMEOUT, "no KEEPALIVE came after the table");
    }
    Ok((total, gaps))
}

/// Sends all of it, listening in between.
fn send_all(session: &mut Session, bytes: &[u8], gaps: &mut KeepaliveGaps) -> Result<usize> {
    let mut left = bytes;
    while !left.is_empty() {
        let sent = session.send_some(left.get(..65536).unwrap_or(left))?;
        left = left.get(sent..).unwrap_or_default();
        gaps.listen(session, Duration::from_millis(1))?;
    }
    Ok(bytes.len())
}

/// Another peer's session meanwhile.
fn monitor_other_peer(session: &mut Session, table_sent: &AtomicBool) -> Result<KeepaliveGaps> {
    let (mut gaps, mut sent) = (KeepaliveGaps::default(), clock::now());
    while !table_sent.load(Ordering::SeqCst) {
        gaps.listen(session, Duration::from_millis(50))?;
        if clock::since(sent) > Duration::from_secs(1) {
            sent = clock::now();
            session.send(KEEPALIVE)?;
        }
    }
    Ok(gaps)
}

/// How late its end may be seen.
const SLACK: Duration = Duration::from_millis(500);

fn zero_window(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let host = cluster.site.host("scripted", NUMBER)?;
    let listener = Listener::with_small_buffer(&host, SocketAddr::from((Net::Data.v4(NUMBER), FIRST_PORT)))?;
    // A buffer of the usual size takes up to a minute to fill.
    let node = cluster.site.node(1)?.clone();
    let usual = node.exec("sysctl", &["-n", BUFFER])?;
    node.sysctl(&[&format!("{BUFFER}=4096 16384 16384")])?;
    // A hold time so long that no timer of BGP's own helps.
    let spec = cluster.spec(1, &[&gobgpd])?.flag("bgpHoldTimer", 90).flag("address", format!("{VIP},{VIP6}"));
    let vipcast = cluster.site.vipcast(1, &spec.peer_text(peer(AS.into(), FIRST_PORT)))?;
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&open_with(AS, 90, &capabilities(AS.into())))?;
    read_routes(&mut session)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let stuck = fill_send_queue(&node, &mut session)?;
    println!("    {stuck} bytes wait in vipcast's socket");
    node.sysctl(&[&format!("{BUFFER}={}", usual.trim())])?;

    let capture = Capture::start(&node, Net::Data)?;
    let cut = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    // The peer goes on speaking, and reads nothing: only a reset ends this.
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
    ensure!(reset < ADVERTISE_WINDOW + SLACK, "the connection stood beyond the entitlement");
    expect_timely_withdrawal(&capture, cut)?;
    let line = vipcast.wait_log(&event("session_state").field("from", "Established").field("to", "Idle"), TIMEOUT)?;
    let reason = field(&line, "reason").unwrap_or_default();
    ensure!(reason.ends_with("the lease expired before the withdrawal was delivered: connection reset"), "{line}");
    vipcast.alive()
}

/// The healthy peer does not wait for the one that is stuck: its withdrawal leaves before the entitlement ends.
fn expect_timely_withdrawal(capture: &Capture, cut: Duration) -> Result<()> {
    let healthy = Kind::Gobgpd.address();
    let withdrawal = capture
        .wait("a withdrawal to gobgpd", cut, TIMEOUT, |seen| seen.to == healthy && seen.what == EventKind::Withdraw)?;
    let took = withdrawal.at.saturating_sub(cut);
    print_timing("withdrawal reaches a healthy peer after", took);
    ensure!(took < ADVERTISE_WINDOW + SLACK, "the withdrawal came after the entitlement");
    Ok(())
}

/// Smallest, usual and largest buffer for what a TCP connection sends.
const BUFFER: &str = "net.ipv4.tcp_wmem";
/// So much in vipcast's socket is no pause between two segments.
const FULL_SEND_QUEUE: u64 = 4096;

/// Asks for the routes again and again, without a pause, and reads none, until vipcast can send no more; the bytes that wait
/// there.
fn fill_send_queue(node: &Host, session: &mut Session) -> Result<u64> {
    let asking = wire::route_refresh(1, 1).repeat(200);
    let filter = format!("dport = :{FIRST_PORT}");
    let (start, mut last, mut since) = (clock::now(), 0, clock::now());
    loop {
        session.send(&asking)?;
        let table = node.exec("ss", &["-Htn", "state", "established", &filter])?;
        let waiting: u64 = table.split_whitespace().nth(1).context("no connection")?.parse()?;
        if waiting != last {
            (last, since) = (waiting, clock::now());
        } else if waiting > FULL_SEND_QUEUE && clock::since(since) > Duration::from_millis(300) {
            return Ok(waiting);
        }
        ensure!(clock::since(start) < TIMEOUT * 2, "vipcast still sends; {waiting} bytes wait");
    }
}
