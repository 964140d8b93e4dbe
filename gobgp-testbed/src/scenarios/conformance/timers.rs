//! Conformance of timers, measured in real time with all peers of a case in parallel.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::{AS, ConformanceFixture, FIRST_PORT, good_open, open_with, peer, read_routes, spec, still_up, update};
use crate::clock;
use crate::events::{event, field};
use crate::outcome::timing;
use crate::parts::scripted::wire::{self, KEEPALIVE, capabilities};
use crate::parts::scripted::{End, Event, Listener, Session, TIMEOUT};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::scenarios::expect::print_timing;
use crate::site::Site;

/// How late an event may be observed on a busy machine.
const SLACK: Duration = Duration::from_millis(700);
/// How much shorter an interval may appear if its start was observed late.
const EARLY: Duration = Duration::from_millis(50);

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Starts vipcast with `peers` scripted peers.
fn start(site: &mut Site, peers: usize) -> Result<(std::rc::Rc<Process>, ConformanceFixture)> {
    start_with(site, peers, |spec| spec)
}

/// Like [`start`], applying `configure` to vipcast's configuration.
fn start_with(
    site: &mut Site,
    peers: usize,
    configure: impl FnOnce(Spec) -> Spec,
) -> Result<(std::rc::Rc<Process>, ConformanceFixture)> {
    let fixture = ConformanceFixture::new(site, peers)?;
    let mut spec = spec(site);
    for port in (FIRST_PORT..).take(peers) {
        spec = spec.peer_text(peer(AS.into(), port));
    }
    Ok((site.vipcast(1, &configure(spec))?, fixture))
}

/// Runs `work` for every listener, each on its own thread.
fn in_parallel<T: Send>(listeners: &[Listener], work: impl Fn(usize, &Listener) -> Result<T> + Sync) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let work = &work;
        let each = |(index, listener)| scope.spawn(move || work(index, listener));
        let threads: Vec<_> = listeners.iter().enumerate().map(each).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a peer panicked"))?).collect()
    })
}

fn open_with_hold_time(seconds: u16) -> Vec<u8> {
    open_with(AS, seconds, &capabilities(AS.into()))
}

/// The complete Hold Timer Expired NOTIFICATION.
fn hold_timer_expired() -> Vec<u8> {
    wire::notification(4, 0, &[])
}

pub(in super::super) fn hold_timer(site: &mut Site) -> Result<()> {
    const NAMES: [&str; 3] = ["in OpenConfirm", "in Established", "in Established, after an UPDATE at 2 s"];
    let (_vipcast, fixture) = start(site, NAMES.len())?;
    let took = in_parallel(&fixture.listeners, |index, listener| {
        let mut session = listener.accept(TIMEOUT)?;
        if index == 0 {
            session.confirm(&open_with_hold_time(3))?;
        } else {
            session.establish(&open_with_hold_time(3))?;
        }

        let mut last = clock::now();
        if index == 2 {
            thread::sleep(Duration::from_secs(2));
            session.send(&update::route(&[]))?;
            last = clock::now();
        }

        let (messages, end) = session.read_to_end(TIMEOUT * 2)?;
        let Some(notification_message) = messages.last().filter(|message| message.bytes == hold_timer_expired()) else {
            bail!("the last messages are {messages:?}");
        };
        ensure!(end == End::Closed, "the connection ended with {end:?}");
        let took = notification_message.at.saturating_sub(last);
        drop(session);
        listener.accept(TIMEOUT)?;
        Ok(took)
    })?;

    for (name, took) in NAMES.into_iter().zip(took) {
        print_timing(&format!("hold time 3, silent {name}: 4/0 after"), took);
        timing!(took + EARLY > Duration::from_secs(3) && took < Duration::from_secs(3) + SLACK, "{took:?}");
    }
    Ok(())
}

/// Collects the intervals between vipcast's KEEPALIVEs for `duration`, while sending a KEEPALIVE every second.
fn intervals(session: &mut Session, duration: Duration) -> Result<Vec<Duration>> {
    let start = clock::now();
    let mut sent = clock::now();
    let mut received = Vec::new();
    while clock::since(start) < duration {
        match session.next(millis(100))? {
            Event::Message(message) if message.bytes == KEEPALIVE => received.push(message.at),
            Event::Message(_) | Event::Timeout => {}
            Event::End(end) => bail!("the session ended with {end:?}"),
        }
        if clock::since(sent) > Duration::from_secs(1) {
            sent = clock::now();
            session.send(KEEPALIVE)?;
        }
    }
    Ok(received.windows(2).filter_map(|pair| Some(pair.last()?.saturating_sub(*pair.first()?))).collect())
}

/// Prints and returns the shortest and the longest interval.
fn range(what: &str, intervals: &[Duration]) -> Result<(Duration, Duration)> {
    let shortest = intervals.iter().min().with_context(|| format!("{what}: no samples"))?;
    let longest = intervals.iter().max().with_context(|| format!("{what}: no samples"))?;
    println!("    figure: {what}: {} from {} to {} ms", intervals.len(), shortest.as_millis(), longest.as_millis());
    Ok((*shortest, *longest))
}

/// The KEEPALIVE interval is 1 s for hold time 3, 3 s for hold time 9, and the configured 4 s for hold time 30. Jitter
/// shortens the last two by up to a quarter. No KEEPALIVEs are sent for hold time 0.
pub(in super::super) fn keepalive(site: &mut Site) -> Result<()> {
    const HOLD_TIMES: [u16; 9] = [3, 3, 3, 9, 9, 9, 30, 30, 0];
    let configured = |spec: Spec| spec.flag("bgpHoldTimer", 30).flag("bgpKeepAliveInterval", 4);
    let (_vipcast, fixture) = start_with(site, HOLD_TIMES.len(), configured)?;
    let received = in_parallel(&fixture.listeners, |index, listener| {
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&open_with_hold_time(*HOLD_TIMES.get(index).unwrap_or(&0)))?;
        let routes = read_routes(&mut session)?;
        let intervals = intervals(&mut session, Duration::from_secs(10))?;
        still_up(&mut session, &routes)?;
        Ok(intervals)
    })?;

    let for_hold_time = |hold: u16| -> Vec<Duration> {
        HOLD_TIMES
            .iter()
            .zip(&received)
            .filter(|(offered, _)| **offered == hold)
            .flat_map(|(_, intervals)| intervals.clone())
            .collect()
    };
    let (shortest, longest) = range("hold time 3, times between KEEPALIVEs", &for_hold_time(3))?;
    timing!(shortest + EARLY > millis(1000) && longest < millis(1000) + SLACK, "not every second");

    let (shortest, longest) = range("hold time 9, times between KEEPALIVEs", &for_hold_time(9))?;
    timing!(shortest + EARLY > millis(2250) && longest < millis(3000) + SLACK, "not every 2.25 to 3 s");
    ensure!(longest - shortest > millis(20), "no jitter");

    let (shortest, longest) = range("hold time 30, configured 4 s, times between KEEPALIVEs", &for_hold_time(30))?;
    timing!(shortest + EARLY > millis(3000) && longest < millis(4000) + SLACK, "not every 3 to 4 s");
    ensure!(for_hold_time(0).is_empty(), "received KEEPALIVEs with hold time 0: {:?}", for_hold_time(0));
    Ok(())
}

/// All sessions are reset at once, as by a router restart. Jitter must spread the reconnects.
pub(in super::super) fn jitter(site: &mut Site) -> Result<()> {
    let (_vipcast, fixture) = start(site, 12)?;
    let mut sessions = Vec::new();
    for listener in &fixture.listeners {
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&good_open(AS))?;
        read_routes(&mut session)?;
        sessions.push(session);
    }

    let cut = clock::now();
    for session in sessions {
        session.reset()?;
    }
    let delays = in_parallel(&fixture.listeners, |_, listener| {
        listener.accept(TIMEOUT)?;
        Ok(clock::since(cut))
    })?;

    let (shortest, longest) = range("twelve sessions cut at once, times until they are dialled", &delays)?;
    timing!(shortest + EARLY > millis(187) && longest < millis(250) + SLACK, "not within 187 to 250 ms");
    timing!(longest - shortest > millis(10), "no jitter");
    Ok(())
}

/// The retry delay doubles for a peer that resets every connection. A session that lasts 10 s resets the backoff.
pub(in super::super) fn connect_retry(site: &mut Site) -> Result<()> {
    const DELAYS: [u64; 5] = [250, 500, 1000, 2000, 4000];
    let (_vipcast, fixture) = start(site, 2)?;
    let delays = in_parallel(&fixture.listeners, |index, listener| {
        let mut delays = Vec::new();
        if index == 0 {
            let mut refused = listener.accept(TIMEOUT)?;
            for _ in DELAYS {
                refused.reset()?;
                let ended = clock::now();
                refused = listener.accept(TIMEOUT * 2)?;
                delays.push(clock::since(ended));
            }
            return Ok(delays);
        }

        // Two attempts fail, and then the session stays up.
        listener.accept(TIMEOUT)?.reset()?;
        listener.accept(TIMEOUT)?.reset()?;
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&good_open(AS))?;
        intervals(&mut session, millis(10_300))?;
        session.reset()?;
        let ended = clock::now();
        listener.accept(TIMEOUT)?;
        Ok(vec![clock::since(ended)])
    })?;

    let [refused, stable] = delays.as_slice() else { bail!("two peers are needed") };
    println!(
        "    figure: reconnect delays for a refusing peer: {:?} ms",
        refused.iter().map(Duration::as_millis).collect::<Vec<_>>()
    );
    for (delay, full) in refused.iter().zip(DELAYS.map(millis)) {
        timing!(
            *delay + EARLY > full * 3 / 4 && *delay < full + SLACK,
            "{delay:?} instead of {full:?} or up to a quarter less"
        );
    }
    for delay in stable {
        print_timing("reconnect delay after a 10 s session", *delay);
        timing!(*delay < millis(250) + SLACK, "{delay:?}");
    }
    Ok(())
}

/// The peer keeps requesting routes and sending KEEPALIVEs, but never reads. vipcast closes the session one hold time
/// after the buffers have filled up.
pub(in super::super) fn send_hold(site: &mut Site) -> Result<()> {
    let host = site.host("scripted", super::NUMBER)?;
    let address = |port| std::net::SocketAddr::from((crate::lab::Net::Data.v4(super::NUMBER), port));
    let listener = Listener::with_small_buffer(&host, address(FIRST_PORT))?;
    let vipcast = site.vipcast(1, &spec(site).peer_text(peer(AS.into(), FIRST_PORT)))?;
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&open_with_hold_time(3))?;
    read_routes(&mut session)?;

    let start = clock::now();
    let requests = [wire::route_refresh(1, 1).repeat(100), KEEPALIVE.to_vec()].concat();
    let took = loop {
        // A partial write would desynchronize the session, so the first failed write ends the loop.
        match session.send(&requests) {
            Ok(()) => thread::sleep(millis(2)),
            Err(_) => break clock::since(start),
        }
        ensure!(clock::since(start) < TIMEOUT * 4, "the session is still up");
    };
    print_timing("time to fill buffers and close a peer that does not read (hold time 3)", took);
    ensure!(took + EARLY > Duration::from_secs(3), "the session was closed after only {took:?}");

    let line = vipcast.wait_log(&event("session_state").field("from", "Established").field("to", "Idle"), TIMEOUT)?;
    let reason = field(&line, "reason").unwrap_or_default();
    println!("    the reason: {reason}");

    // The kernel's timeout for unacknowledged data is slightly shorter and starts at another time. Either may fire.
    let known = ["send hold timer expired", "timed out waiting for a TCP acknowledgement"];
    ensure!(known.iter().any(|known| reason.contains(known)), "the reason is {reason:?}");
    Ok(())
}
