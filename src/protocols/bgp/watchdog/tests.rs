use std::io::{ErrorKind, Read};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;

use super::*;
use vipcast_runtime::clock;

fn loopback() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (ours, listener.accept().unwrap().0)
}

/// Waits until the connection ends, and returns how and when.
fn end_of(mut peer: &TcpStream) -> (Result<usize, ErrorKind>, Instant) {
    let end = peer.read(&mut [0; 1]).map_err(|error| error.kind());
    (end, clock::now())
}

/// The timeout for immediate events, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait to show that nothing happens.
const QUIET_PERIOD: Option<Duration> = Some(Duration::from_millis(400));

#[test]
fn an_expired_connection_is_reset_after_the_grace_period() {
    let watchdog = Watchdog::start().unwrap();
    let (ours, peer) = loopback();
    let guard = watchdog.guard(&ours).unwrap();
    let until = clock::now() + Duration::from_millis(50);
    guard.set(Some(until));
    let (end, at) = end_of(&peer);
    assert_eq!(end, Err(ErrorKind::ConnectionReset));
    assert!(at >= until + GRACE && at < until + TIMEOUT, "{:?} after the end", at - until);
    // The session's own descriptor was open all the time.
    assert_eq!(ours.peer_addr().map_err(|error| error.kind()), Err(ErrorKind::NotConnected));
    assert!(guard.fired());
}

#[test]
fn a_timely_renewal_or_withdrawal_prevents_the_reset() {
    let watchdog = Watchdog::start().unwrap();
    let (renewed, renewed_peer) = loopback();
    let (withdrawn, withdrawn_peer) = loopback();
    let guards = [watchdog.guard(&renewed).unwrap(), watchdog.guard(&withdrawn).unwrap()];
    let soon = clock::now() + Duration::from_millis(50);
    for guard in &guards {
        guard.set(Some(soon));
    }
    guards[0].set(Some(soon + Duration::from_secs(3600)));
    guards[1].set(None);
    for peer in [renewed_peer, withdrawn_peer] {
        peer.set_read_timeout(QUIET_PERIOD).unwrap();
        assert_eq!(end_of(&peer).0, Err(ErrorKind::WouldBlock));
    }
    assert_eq!(guards.map(|guard| guard.fired()), [false, false]);
}

#[test]
fn an_earlier_deadline_wakes_the_thread() {
    let watchdog = Watchdog::start().unwrap();
    let (late, _late_peer) = loopback();
    let (early, early_peer) = loopback();
    let guard = watchdog.guard(&late).unwrap();
    guard.set(Some(clock::now() + Duration::from_secs(3600)));
    let second = watchdog.guard(&early).unwrap();
    second.set(Some(clock::now() + Duration::from_millis(20)));
    early_peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(end_of(&early_peer).0, Err(ErrorKind::ConnectionReset));
    assert!(!guard.fired());
}

#[test]
fn a_deadline_in_the_past_resets_the_connection_and_a_distant_one_does_not() {
    let watchdog = Watchdog::start().unwrap();
    let (ours, peer) = loopback();
    let guard = watchdog.guard(&ours).unwrap();
    guard.set(Some(Instant::from_boot(Duration::MAX)));
    assert!(!guard.fired());
    guard.set(Some(Instant::from_boot(Duration::ZERO)));
    peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(end_of(&peer).0, Err(ErrorKind::ConnectionReset));
}

#[test]
fn a_guard_that_is_dropped_keeps_no_connection_open() {
    let watchdog = Watchdog::start().unwrap();
    let (ours, peer) = loopback();
    let guard = watchdog.guard(&ours).unwrap();
    drop((guard, ours));
    peer.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(end_of(&peer).0, Ok(0));
}

#[test]
fn connections_that_announce_nothing_do_not_fill_the_queue() {
    let watchdog = Watchdog::start().unwrap();
    let (ours, _peer) = loopback();
    let deadline = clock::now() + TIMEOUT;
    let mut guards = Vec::new();
    while guards.len() < 3 * REGISTRATION_QUEUE {
        match watchdog.guard(&ours) {
            Ok(guard) => guards.push(guard),
            Err(_) => thread::yield_now(),
        }
        assert!(clock::now() < deadline, "no room after {} connections", guards.len());
    }
}

#[test]
fn the_thread_ends_with_the_last_handle() {
    let watchdog = Watchdog::start().unwrap();
    let wakeup = Arc::downgrade(&watchdog.waker.0);
    let (ours, peer) = loopback();
    let guard = watchdog.guard(&ours).unwrap();
    drop(watchdog);
    guard.set(Some(clock::now() + Duration::from_millis(20)));
    assert_eq!(end_of(&peer).0, Err(ErrorKind::ConnectionReset), "a guard outlives the handle");
    drop(guard);
    let deadline = clock::now() + TIMEOUT;
    while wakeup.strong_count() > 0 {
        assert!(clock::now() < deadline, "the thread is still there");
        thread::yield_now();
    }
}

#[test]
fn a_wakeup_is_consumed_so_that_the_thread_does_not_spin() {
    let wakeup = Arc::new(eventfd(1, EventfdFlags::NONBLOCK).unwrap());
    let thread = WatchdogThread { registrations: sync_channel(1).1, connections: Vec::new(), wakeup };
    thread.sleep();
    assert!(!take_count(&thread.wakeup));
}

/// Deadlines count the time for which the machine is suspended.
#[test]
fn the_timer_runs_on_the_clock_of_the_deadlines() {
    let guard = Watchdog::start().unwrap().guard(&loopback().0).unwrap();
    let details = std::fs::read_to_string(format!("/proc/self/fdinfo/{}", guard.timer.as_raw_fd())).unwrap();
    assert!(details.contains(&format!("clockid: {}\n", libc::CLOCK_BOOTTIME)), "{details}");
}
