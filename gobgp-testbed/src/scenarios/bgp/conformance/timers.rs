//! Conformance of timers, measured in real time with all peers of a case in parallel.

use std::net::SocketAddr;
use std::rc::Rc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::codes::{AFI_IPV4, MIN_HOLD_TIME, NO_HOLD_TIME, SAFI_UNICAST};
use super::errors::HOLD_TIMER_EXPIRED;
use super::speaker::{
    AS, ConformanceFixture, FIRST_PORT, NODE, SPEAKER_HOST, good_open, open_with_hold_time, read_routes,
    spec_with_peers, still_up,
};
use super::update;
use crate::clock;
use crate::events::{event, field};
use crate::expect::print_timing;
use crate::lab::Net;
use crate::outcome::timing;
use crate::parts::scripted::wire::{self, KEEPALIVE};
use crate::parts::scripted::{End, Event, Listener, Session, TIMEOUT};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;

/// How late an event may be observed on a busy machine.
const SLACK: Duration = Duration::from_millis(700);
/// How much shorter an interval may appear if its start was observed late.
const EARLY_MARGIN: Duration = Duration::from_millis(50);
/// [`MIN_HOLD_TIME`] as a duration.
const HOLD_TIME: Duration = Duration::from_secs(3);
/// The reconnect delays without jitter.
const RETRY_DELAYS: [Duration; 5] = [FIRST_RETRY_DELAY, millis(500), millis(1000), millis(2000), millis(4000)];
const FIRST_RETRY_DELAY: Duration = millis(250);
/// Slightly more than the 10 s after which a session resets the backoff.
const STABLE_SESSION: Duration = millis(10_300);

const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Whether `observed` lies between `min` and `max`, allowing for the errors of observation.
fn is_observed_within(observed: Duration, min: Duration, max: Duration) -> bool {
    observed + EARLY_MARGIN > min && observed < max + SLACK
}

/// The shortest time that jitter turns `nominal` into (RFC 4271 §10).
fn with_most_jitter(nominal: Duration) -> Duration {
    nominal * 3 / 4
}

/// Starts vipcast with `peers` scripted peers.
fn start(site: &mut Site, peers: usize) -> Result<(Rc<Process>, ConformanceFixture)> {
    start_with(site, peers, |spec| spec)
}

/// Like [`start`], applying `configure` to vipcast's configuration.
fn start_with(
    site: &mut Site,
    peers: usize,
    configure: impl FnOnce(VipcastSpec) -> VipcastSpec,
) -> Result<(Rc<Process>, ConformanceFixture)> {
    let fixture = ConformanceFixture::new(site, peers)?;
    let spec = configure(spec_with_peers(site, peers));
    Ok((site.vipcast(NODE, &spec)?, fixture))
}

/// Runs `work` for each listener and its case, each on its own thread.
fn in_parallel<C: Sync, T: Send>(
    listeners: &[Listener],
    cases: &[C],
    work: impl Fn(&Listener, &C) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let work = &work;
        let mut threads = Vec::new();
        for (listener, case) in listeners.iter().zip(cases) {
            threads.push(scope.spawn(move || work(listener, case)));
        }
        threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a peer panicked"))?).collect()
    })
}

/// The complete Hold Timer Expired NOTIFICATION.
fn hold_timer_expired() -> Vec<u8> {
    HOLD_TIMER_EXPIRED.notification(&[])
}

/// The point at which a peer stops sending.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LastMessage {
    Open,
    Keepalive,
    LateUpdate,
}

impl LastMessage {
    const ALL: [Self; 3] = [Self::Open, Self::Keepalive, Self::LateUpdate];

    const fn description(self) -> &'static str {
        match self {
            Self::Open => "in OpenConfirm",
            Self::Keepalive => "in Established",
            Self::LateUpdate => "in Established, after an UPDATE at 2 s",
        }
    }
}

/// With a hold time of 3 s, the NOTIFICATION follows 3 s after the last message of any type.
pub(crate) fn hold_timer(site: &mut Site) -> Result<()> {
    let (_vipcast, fixture) = start(site, LastMessage::ALL.len())?;
    let times = in_parallel(&fixture.listeners, &LastMessage::ALL, |listener, last| time_to_expiry(listener, *last))?;

    for (last, elapsed) in LastMessage::ALL.into_iter().zip(times) {
        print_timing(&format!("hold time 3, silent {}: 4/0 after", last.description()), elapsed);
        timing!(is_observed_within(elapsed, HOLD_TIME, HOLD_TIME), "the hold timer expired after {elapsed:?}");
    }
    Ok(())
}

/// Returns the time from the peer's last message to the NOTIFICATION. vipcast must then connect again.
fn time_to_expiry(listener: &Listener, last: LastMessage) -> Result<Duration> {
    /// Within the hold time, but late enough to show whether the UPDATE restarts the timer.
    const UPDATE_DELAY: Duration = Duration::from_secs(2);
    let mut session = listener.accept(TIMEOUT)?;
    if last == LastMessage::Open {
        session.confirm(&open_with_hold_time(MIN_HOLD_TIME))?;
    } else {
        session.establish(&open_with_hold_time(MIN_HOLD_TIME))?;
    }
    if last == LastMessage::LateUpdate {
        thread::sleep(UPDATE_DELAY);
        session.send(&update::route(&[]))?;
    }
    let last_sent = clock::now();

    let (messages, end) = session.read_to_end(TIMEOUT * 2)?;
    let Some(notification) = messages.last().filter(|message| message.bytes == hold_timer_expired()) else {
        bail!("the last messages are {messages:?}");
    };
    ensure!(end == End::Closed, "the connection ended with {end:?}");
    let elapsed = notification.at.saturating_sub(last_sent);

    drop(session);
    listener.accept(TIMEOUT)?;
    Ok(elapsed)
}

/// Collects the intervals between vipcast's KEEPALIVEs for `duration`, while sending a KEEPALIVE every second.
fn measure_intervals(session: &mut Session, duration: Duration) -> Result<Vec<Duration>> {
    /// Often enough for the shortest hold time.
    const SEND_INTERVAL: Duration = Duration::from_secs(1);
    const READ_TIMEOUT: Duration = millis(100);
    let start = clock::now();
    let mut last_sent = clock::now();
    let mut arrival_times = Vec::new();
    while clock::since(start) < duration {
        match session.next(READ_TIMEOUT)? {
            Event::Message(message) if message.bytes == KEEPALIVE => arrival_times.push(message.at),
            Event::Message(_) | Event::Timeout => {}
            Event::End(end) => bail!("the session ended with {end:?}"),
        }
        if clock::since(last_sent) > SEND_INTERVAL {
            last_sent = clock::now();
            session.send(KEEPALIVE)?;
        }
    }

    Ok(arrival_times.array_windows().map(|[earlier, later]| later.saturating_sub(*earlier)).collect())
}

/// Checks that all `intervals` are between `min` and `max`. Prints their range, and returns its width.
fn check_intervals(label: &str, intervals: &[Duration], min: Duration, max: Duration) -> Result<Duration> {
    let shortest = *intervals.iter().min().with_context(|| format!("{label}: no samples"))?;
    let longest = *intervals.iter().max().with_context(|| format!("{label}: no samples"))?;
    println!("    figure: {label}: {} from {} to {} ms", intervals.len(), shortest.as_millis(), longest.as_millis());

    let is_in_range = is_observed_within(shortest, min, max) && is_observed_within(longest, min, max);
    timing!(is_in_range, "{label}: not within {min:?} to {max:?}");
    Ok(longest.saturating_sub(shortest))
}

/// A hold time whose third is shorter than [`CONFIGURED_KEEPALIVE`], in seconds.
const SHORT_HOLD_TIME: u16 = 9;
/// vipcast's own hold time, whose third is longer than [`CONFIGURED_KEEPALIVE`], in seconds.
const LONG_HOLD_TIME: u16 = 30;
/// The value of `--bgpKeepAliveInterval`.
const CONFIGURED_KEEPALIVE: Duration = Duration::from_secs(4);
/// The shortest time between two KEEPALIVEs (RFC 4271 §4.4).
const MIN_KEEPALIVE: Duration = Duration::from_secs(1);
/// Long enough for two KEEPALIVEs at the longest interval.
const KEEPALIVE_OBSERVATION: Duration = Duration::from_secs(10);
/// The hold time that each peer of [`keepalive`] offers. Repeated values yield more samples in the same time.
const HOLD_TIMES: [u16; 9] = [
    MIN_HOLD_TIME,
    MIN_HOLD_TIME,
    MIN_HOLD_TIME,
    SHORT_HOLD_TIME,
    SHORT_HOLD_TIME,
    SHORT_HOLD_TIME,
    LONG_HOLD_TIME,
    LONG_HOLD_TIME,
    NO_HOLD_TIME,
];

/// Offers a hold time, and returns the intervals between vipcast's KEEPALIVEs.
fn keepalive_intervals(listener: &Listener, hold: u16) -> Result<Vec<Duration>> {
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&open_with_hold_time(hold))?;
    let routes = read_routes(&mut session)?;
    let intervals = measure_intervals(&mut session, KEEPALIVE_OBSERVATION)?;
    still_up(&mut session, &routes)?;
    Ok(intervals)
}

/// The intervals of all peers that offered `hold`, given those of each peer in [`HOLD_TIMES`].
fn intervals_for_hold_time(by_peer: &[Vec<Duration>], hold: u16) -> Vec<Duration> {
    let mut samples = Vec::new();
    for (offered, intervals) in HOLD_TIMES.into_iter().zip(by_peer) {
        if offered == hold {
            samples.extend_from_slice(intervals);
        }
    }
    samples
}

/// The KEEPALIVE interval is 1 s for hold time 3, 3 s for hold time 9, and the configured 4 s for hold time 30. Jitter
/// shortens the last two by up to a quarter. No KEEPALIVEs are sent for hold time 0.
pub(crate) fn keepalive(site: &mut Site) -> Result<()> {
    /// Intervals that differ by less than this may differ only by errors of observation.
    const MIN_SPREAD: Duration = millis(20);
    let (_vipcast, fixture) = start_with(site, HOLD_TIMES.len(), |spec| {
        spec.flag("bgpHoldTimer", LONG_HOLD_TIME).flag("bgpKeepAliveInterval", CONFIGURED_KEEPALIVE.as_secs())
    })?;
    let by_peer = in_parallel(&fixture.listeners, &HOLD_TIMES, |listener, hold| keepalive_intervals(listener, *hold))?;

    // Jitter does not apply here, because the interval is at its minimum.
    let intervals = intervals_for_hold_time(&by_peer, MIN_HOLD_TIME);
    check_intervals("hold time 3, times between KEEPALIVEs", &intervals, MIN_KEEPALIVE, MIN_KEEPALIVE)?;

    let intervals = intervals_for_hold_time(&by_peer, SHORT_HOLD_TIME);
    let nominal = Duration::from_secs(SHORT_HOLD_TIME.into()) / 3;
    let spread =
        check_intervals("hold time 9, times between KEEPALIVEs", &intervals, with_most_jitter(nominal), nominal)?;
    ensure!(spread > MIN_SPREAD, "no jitter");

    let intervals = intervals_for_hold_time(&by_peer, LONG_HOLD_TIME);
    let label = "hold time 30, configured 4 s, times between KEEPALIVEs";
    check_intervals(label, &intervals, with_most_jitter(CONFIGURED_KEEPALIVE), CONFIGURED_KEEPALIVE)?;

    let intervals = intervals_for_hold_time(&by_peer, NO_HOLD_TIME);
    ensure!(intervals.is_empty(), "received KEEPALIVEs with hold time 0: {intervals:?}");
    Ok(())
}

/// All sessions are reset at once, as by a router restart. Jitter must spread the reconnects.
pub(crate) fn jitter(site: &mut Site) -> Result<()> {
    const PEERS: usize = 12;
    /// A small part of the 62 ms over which jitter spreads the first delay.
    const MIN_SPREAD: Duration = millis(10);
    let (_vipcast, fixture) = start(site, PEERS)?;
    let mut sessions = Vec::new();
    for listener in &fixture.listeners {
        let mut session = listener.accept(TIMEOUT)?;
        session.establish(&good_open(AS))?;
        read_routes(&mut session)?;
        sessions.push(session);
    }

    let reset_at = clock::now();
    for session in sessions {
        session.reset()?;
    }
    let delays = in_parallel(&fixture.listeners, &[(); PEERS], |listener, ()| {
        listener.accept(TIMEOUT)?;
        Ok(clock::since(reset_at))
    })?;

    let label = "twelve sessions cut at once, times until they are dialled";
    let spread = check_intervals(label, &delays, with_most_jitter(FIRST_RETRY_DELAY), FIRST_RETRY_DELAY)?;
    timing!(spread > MIN_SPREAD, "no jitter");
    Ok(())
}

/// How a peer treats vipcast's connections.
#[derive(Clone, Copy)]
enum PeerBehavior {
    AlwaysResets,
    Recovers,
}

/// Resets each connection, and returns the delays until the next.
fn delays_while_resetting(listener: &Listener) -> Result<Vec<Duration>> {
    let mut delays = Vec::new();
    let mut session = listener.accept(TIMEOUT)?;
    for _ in RETRY_DELAYS {
        session.reset()?;
        let reset_at = clock::now();
        session = listener.accept(TIMEOUT * 2)?;
        delays.push(clock::since(reset_at));
    }
    Ok(delays)
}

/// Resets two connections and keeps the third session up for 10 s. Returns the delay after resetting that one.
fn delay_after_stable_session(listener: &Listener) -> Result<Duration> {
    listener.accept(TIMEOUT)?.reset()?;
    listener.accept(TIMEOUT)?.reset()?;
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&good_open(AS))?;
    // This keeps the session alive. The intervals do not matter here.
    measure_intervals(&mut session, STABLE_SESSION)?;

    session.reset()?;
    let reset_at = clock::now();
    listener.accept(TIMEOUT)?;
    Ok(clock::since(reset_at))
}

/// The retry delay doubles for a peer that resets every connection. A session that lasts 10 s resets the backoff.
pub(crate) fn connect_retry(site: &mut Site) -> Result<()> {
    let peers = [PeerBehavior::AlwaysResets, PeerBehavior::Recovers];
    let (_vipcast, fixture) = start(site, peers.len())?;
    let delays = in_parallel(&fixture.listeners, &peers, |listener, behavior| match behavior {
        PeerBehavior::AlwaysResets => delays_while_resetting(listener),
        PeerBehavior::Recovers => Ok(vec![delay_after_stable_session(listener)?]),
    })?;
    let [backoff_delays, delays_after_recovery] = delays.as_slice() else { bail!("two peers are needed") };

    let in_millis: Vec<u128> = backoff_delays.iter().map(Duration::as_millis).collect();
    println!("    figure: reconnect delays for a refusing peer: {in_millis:?} ms");
    for (delay, nominal) in backoff_delays.iter().zip(RETRY_DELAYS) {
        let is_in_range = is_observed_within(*delay, with_most_jitter(nominal), nominal);
        timing!(is_in_range, "{delay:?} instead of {nominal:?} or up to a quarter less");
    }

    for delay in delays_after_recovery {
        print_timing("reconnect delay after a 10 s session", *delay);
        timing!(*delay < FIRST_RETRY_DELAY + SLACK, "the backoff was not reset: {delay:?}");
    }
    Ok(())
}

/// The peer keeps requesting routes and sending KEEPALIVEs, but never reads. vipcast closes the session one hold time
/// after the buffers have filled up.
pub(crate) fn send_hold(site: &mut Site) -> Result<()> {
    const REQUESTS_PER_WRITE: usize = 100;
    const WRITE_INTERVAL: Duration = millis(2);
    /// The timeout for the buffers to fill up and the timer to expire.
    const CLOSE_TIMEOUT: Duration = TIMEOUT.saturating_mul(4);

    let host = site.host("scripted", SPEAKER_HOST)?;
    let address = SocketAddr::from((Net::Data.v4(SPEAKER_HOST), FIRST_PORT));
    let listener = Listener::with_small_buffer(&host, address)?;
    let vipcast = site.vipcast(NODE, &spec_with_peers(site, 1))?;
    let mut session = listener.accept(TIMEOUT)?;
    session.establish(&open_with_hold_time(MIN_HOLD_TIME))?;
    read_routes(&mut session)?;

    // The replies to the requests fill the buffers, and the KEEPALIVE keeps the ordinary hold timer from expiring.
    let start = clock::now();
    let requests =
        [wire::route_refresh(AFI_IPV4, SAFI_UNICAST).repeat(REQUESTS_PER_WRITE), KEEPALIVE.to_vec()].concat();
    let elapsed = loop {
        // A partial write would desynchronize the session, so the first failed write ends the loop.
        match session.send(&requests) {
            Ok(()) => thread::sleep(WRITE_INTERVAL),
            Err(_) => break clock::since(start),
        }
        ensure!(clock::since(start) < CLOSE_TIMEOUT, "the session is still up");
    };
    print_timing("time to fill buffers and close a peer that does not read (hold time 3)", elapsed);
    ensure!(elapsed + EARLY_MARGIN > HOLD_TIME, "the session was closed after only {elapsed:?}");

    let line = vipcast.wait_log(&event("session_state").field("from", "Established").field("to", "Idle"), TIMEOUT)?;
    let reason = field(&line, "reason").unwrap_or_default();
    println!("    the reason: {reason}");

    // The kernel's timeout for unacknowledged data is slightly shorter and starts at another time. Either may fire.
    let timeout_reasons = ["send hold timer expired", "timed out waiting for a TCP acknowledgement"];
    ensure!(timeout_reasons.iter().any(|text| reason.contains(text)), "the reason is {reason:?}");
    Ok(())
}
