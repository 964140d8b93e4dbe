//! Exact timer deadlines.

use super::*;
use StateName::{Connect, Established, Idle, OpenConfirm, OpenSent};

const TICK: Duration = Duration::from_nanos(1);

/// Advances the clock to `until`, and returns the actions with their times.
fn pass(fsm: &mut Fsm, until: Instant) -> Vec<(Instant, Action)> {
    let mut log = Vec::new();
    while let Some(deadline) = fsm.next_deadline().filter(|deadline| *deadline <= until) {
        fsm.handle_timeout(deadline.saturating_sub(TICK));
        assert_eq!(actions(fsm), vec![], "an early call must do nothing");
        fsm.handle_timeout(deadline);
        log.extend(actions(fsm).into_iter().map(|action| (deadline, action)));
        let state = fsm.state().clone();
        fsm.handle_timeout(deadline);
        assert_eq!((fsm.state().clone(), actions(fsm)), (state, vec![]), "a repeated call must do nothing");
    }
    log
}

fn expired(from: StateName) -> Vec<Action> {
    let expired = Notification::hold_timer_expired();
    vec![send_notification(expired.clone()), Action::Close(Close::Deliver), changed(from, Idle, Reason::Sent(expired))]
}

/// The last actions for an unresponsive peer, and their time.
fn silence(from: StateName) -> (Instant, Vec<Action>) {
    let mut fsm = in_state(config(), from);
    loop {
        let deadline = fsm.next_deadline().unwrap();
        fsm.handle_timeout(deadline);
        let done = actions(&mut fsm);
        if done != vec![Action::Send(Outgoing::Keepalive)] {
            return (deadline, done);
        }
    }
}

#[test]
fn the_hold_timer_closes_the_session() {
    assert_eq!(silence(OpenSent), (after(secs(240)), expired(OpenSent)));
    assert_eq!(silence(OpenConfirm), (after(HOLD), expired(OpenConfirm)));
    assert_eq!(silence(Established), (after(HOLD), expired(Established)));
}

#[test]
fn a_connection_attempt_times_out() {
    let gone = vec![Action::Close(Close::Drop), changed(Connect, Idle, Reason::ConnectTimeout)];
    assert_eq!(silence(Connect), (after(CONNECT_TIMEOUT), gone));
}

#[test]
fn any_message_restarts_the_hold_timer() {
    for message in [Message::Keepalive, update(), Message::RouteRefresh(None)] {
        let mut fsm = in_state(config(), Established);
        let spoke = after(HOLD.saturating_sub(TICK));
        pass(&mut fsm, spoke);
        fsm.handle(spoke, Input::Received(message));
        let log = pass(&mut fsm, after(secs(60)));
        let (at, _) = log.iter().find(|(_, a)| matches!(a, Action::Close(_))).unwrap();
        assert_eq!(*at, spoke + HOLD);
    }
}

#[test]
fn keepalives_come_at_the_jittered_interval() {
    let mut jitter = Jitter::new(config().seed);
    let mut at = T0;
    let mut expected = Vec::new();
    loop {
        at = at + jitter.of(secs(3));
        if at >= after(HOLD) {
            break;
        }
        expected.push((at, Action::Send(Outgoing::Keepalive)));
    }
    let mut fsm = in_state(config(), Established);
    let log = pass(&mut fsm, after(HOLD.saturating_sub(TICK)));
    assert_eq!(log, expected);
}

#[test]
fn keepalives_are_never_more_than_one_a_second() {
    let mut fsm = in_state(Config { hold_time: 3, ..config() }, Established);
    let log = pass(&mut fsm, after(secs(2)));
    let keepalive = Action::Send(Outgoing::Keepalive);
    assert_eq!(log, vec![(after(secs(1)), keepalive.clone()), (after(secs(2)), keepalive)]);
}

#[test]
fn without_a_hold_time_nothing_runs_once_the_session_is_up() {
    let mut fsm = in_state(Config { hold_time: 0, ..config() }, Established);
    assert_eq!(fsm.next_deadline(), None);
    fsm.handle_timeout(after(secs(1_000_000)));
    assert_eq!((fsm.state().name(), actions(&mut fsm)), (Established, vec![]));
}

#[test]
fn without_a_hold_time_open_confirm_still_times_out() {
    let mut fsm = in_state(Config { hold_time: 0, ..config() }, OpenConfirm);
    let log = pass(&mut fsm, after(OPEN_TIMEOUT));
    assert_eq!(log, expired(OpenConfirm).into_iter().map(|action| (after(OPEN_TIMEOUT), action)).collect::<Vec<_>>());
}

#[test]
fn the_send_hold_timer_closes_the_session() {
    for (hold_time, wait) in [(9, HOLD), (0, SEND_HOLD_WITHOUT_HOLD)] {
        let mut fsm = in_state(Config { hold_time, ..config() }, Established);
        fsm.handle(after(secs(1)), Input::Blocked);
        // The peer keeps sending, and further blocked writes do not extend the deadline.
        fsm.handle(after(secs(2)), Input::Blocked);
        let mut log = Vec::new();
        for s in 2..=secs(1).as_secs() + wait.as_secs() {
            fsm.handle(after(secs(s)), Input::Received(Message::Keepalive));
            log.extend(pass(&mut fsm, after(secs(s))));
        }
        log.retain(|(_, action)| *action != Action::Send(Outgoing::Keepalive));
        let end = after(secs(1) + wait);
        let reason = Reason::SendHoldExpired;
        assert_eq!(log, vec![(end, Action::Close(Close::Drop)), (end, changed(Established, Idle, reason))]);
    }
}

#[test]
fn write_progress_stops_the_send_hold_timer() {
    let mut fsm = in_state(Config { hold_time: 0, ..config() }, Established);
    fsm.handle(T0, Input::Blocked);
    fsm.handle(after(secs(89)), Input::Unblocked);
    assert_eq!(fsm.next_deadline(), None);
}

/// The delays between attempts that fail in the same way, in thousandths of their value without jitter.
fn delays(fsm: &mut Fsm, mut now: Instant, attempts: usize) -> Vec<Duration> {
    let mut delays = Vec::new();
    for _ in 0..attempts {
        let SessionState::Idle { retry_at: Some(at) } = *fsm.state() else { panic!("not waiting: {:?}", fsm.state()) };
        delays.push(at - now);
        fsm.handle_timeout(at);
        fsm.handle(at, Input::Down("refused".into()));
        actions(fsm);
        now = at;
    }
    delays
}

#[test]
fn the_back_off_doubles_to_ten_seconds() {
    let mut fsm = in_state(config(), Connect);
    fsm.handle(T0, Input::Down("refused".into()));
    let mut jitter = Jitter::new(config().seed);
    let expected: Vec<_> =
        [250, 500, 1000, 2000, 4000, 8000, 10000, 10000].map(|ms| jitter.of(Duration::from_millis(ms))).into();
    assert_eq!(delays(&mut fsm, T0, 8), expected);
}

#[test]
fn a_lost_session_is_retried_twice_a_second_for_ten_minutes() {
    let mut fsm = in_state(config(), Established);
    fsm.handle(T0, Input::Down("closed".into()));
    let mut jitter = Jitter::new(config().seed);
    // The keepalive timer has consumed one random value.
    jitter.of(secs(1));
    let mut expected = vec![jitter.of(Duration::from_millis(250))];
    while expected.iter().sum::<Duration>() < secs(600) {
        expected.push(jitter.of(Duration::from_millis(500)));
    }
    expected.extend([500, 1000, 2000].map(|ms| jitter.of(Duration::from_millis(ms))));
    assert_eq!(delays(&mut fsm, T0, expected.len()), expected);
}

#[test]
fn a_peer_that_rejects_the_next_session_is_retried_with_the_back_off() {
    let mut fsm = in_state(config(), Established);
    fsm.handle(T0, Input::Down("closed".into()));
    for full in [500, 1000, 2000].map(Duration::from_millis) {
        let now = fsm.next_deadline().unwrap();
        fsm.handle_timeout(now);
        fsm.handle(now, Input::Connected);
        fsm.handle(now, Input::Received(Message::Notification(peer_cease())));
        let delay = fsm.next_deadline().unwrap() - now;
        assert!(delay >= full * 3 / 4 && delay <= full, "{delay:?} of {full:?}");
    }
}

/// The number of attempts in the 20 s after this Cease has ended a session. The router then sends no other.
fn attempts_after_cease(subcode: u8, accepts_connections: bool) -> usize {
    let mut fsm = in_state(config(), Established);
    fsm.handle(T0, Input::Received(Message::Notification(Notification::plain((6, subcode)))));
    let mut attempts = 0;
    while let Some(now) = fsm.next_deadline().filter(|at| *at < after(secs(20))) {
        attempts += 1;
        fsm.handle_timeout(now);
        if accepts_connections {
            fsm.handle(now, Input::Connected);
        }
        fsm.handle(now, Input::Down("reset".into()));
    }
    attempts
}

#[test]
fn a_router_that_keeps_the_session_down_is_retried_with_the_back_off() {
    for accepts_connections in [true, false] {
        for subcode in [1, 2, 3, 5, 8, 9] {
            assert_eq!(attempts_after_cease(subcode, accepts_connections), 6, "Cease 6/{subcode}");
        }
        // A reset, a configuration change, a collision and a BFD failure are transient.
        for subcode in [4, 6, 7, 10] {
            assert!(attempts_after_cease(subcode, accepts_connections) >= 40, "Cease 6/{subcode}");
        }
    }
}

#[test]
fn a_rejection_is_forgotten_after_a_timeout_or_a_session() {
    let reboot = |fsm: &mut Fsm, now| fsm.handle_timeout(now + CONNECT_TIMEOUT);
    let session = |fsm: &mut Fsm, now| {
        fsm.handle(now, Input::Connected);
        fsm.handle(now, Input::Received(Message::Open(peer_open())));
        fsm.handle(now, Input::Received(Message::Keepalive));
        fsm.handle(now, Input::Down("closed".into()));
    };
    for event in [reboot, session] {
        let mut fsm = in_state(config(), Established);
        fsm.handle(T0, Input::Received(Message::Notification(peer_cease())));
        let now = fsm.next_deadline().unwrap();
        fsm.handle_timeout(now);
        event(&mut fsm, now);
        let retry_at = fsm.next_deadline().unwrap();
        let longest = delays(&mut fsm, retry_at, 20).into_iter().max().unwrap();
        assert!(longest <= Duration::from_millis(500), "{longest:?}");
    }
}

/// Ends an established session at the given time.
type Ending = fn(&mut Fsm, Instant);

/// Fails twice, comes up, stays up for `up`, and returns the delay after that.
fn delay_after_a_session_of(up: Duration, end: Ending) -> Duration {
    let mut fsm = in_state(config(), Connect);
    fsm.handle(T0, Input::Down("refused".into()));
    let _ = delays(&mut fsm, T0, 1);
    let start = fsm.next_deadline().unwrap();
    fsm.handle_timeout(start);
    fsm.handle(start, Input::Connected);
    fsm.handle(start, Input::Received(Message::Open(peer_open())));
    fsm.handle(start, Input::Received(Message::Keepalive));
    end(&mut fsm, start + up);
    assert_eq!(fsm.state().name(), Idle);
    fsm.next_deadline().unwrap() - (start + up)
}

#[test]
fn only_a_stable_session_resets_the_back_off_however_it_ends() {
    let endings: [Ending; 7] = [
        |fsm, at| fsm.handle(at, Input::Down("closed".into())),
        |fsm, at| fsm.handle(at, Input::Received(Message::Notification(peer_cease()))),
        |fsm, at| fsm.handle(at, Input::Received(Message::Open(peer_open()))),
        |fsm, at| fsm.handle(at, Input::Malformed(Notification::plain((1, 1)))),
        |fsm, at| fsm.handle(at, Input::Reset(Reset::BfdDown)),
        // The hold timer.
        |fsm, at| fsm.handle_timeout(at),
        // The send hold timer.
        |fsm, at| {
            fsm.handle(at.saturating_sub(HOLD), Input::Blocked);
            fsm.handle(at, Input::Received(Message::Keepalive));
            fsm.handle_timeout(at);
        },
    ];
    let mut jitter = Jitter::new(config().seed);
    // Two failed attempts and the keepalive timer have consumed a random value each.
    for _ in 0..3 {
        jitter.of(secs(1));
    }
    let expected = (jitter.clone().of(secs(1)), jitter.of(Duration::from_millis(250)));
    for (index, end) in endings.into_iter().enumerate() {
        let after_flap = delay_after_a_session_of(STABLE_AFTER.saturating_sub(TICK), end);
        assert_eq!((after_flap, delay_after_a_session_of(STABLE_AFTER, end)), expected, "ending {index}");
    }
}

#[test]
fn a_stopped_machine_waits_for_nothing_and_starts_again() {
    let mut fsm = in_state(config(), Established);
    fsm.handle(T0, Input::Stop(Notification::administrative_shutdown("")));
    actions(&mut fsm);
    assert_eq!(fsm.next_deadline(), None);
    fsm.handle(T0, Input::Start);
    assert_eq!(actions(&mut fsm), vec![Action::Dial, changed(Idle, Connect, Reason::Started)]);
}

#[test]
fn a_configuration_change_skips_the_backoff_unless_stopped() {
    let mut fsm = in_state(config(), Connect);
    fsm.handle(T0, Input::Down("refused".into()));
    actions(&mut fsm);
    fsm.handle(T0, Input::Reset(Reset::BfdDown));
    assert_eq!(actions(&mut fsm), vec![]);
    fsm.handle(T0, Input::Reset(Reset::ConfigChange));
    assert_eq!(actions(&mut fsm), vec![Action::Dial, changed(Idle, Connect, Reason::ConfigChanged)]);
    fsm.handle(T0, Input::Stop(Notification::administrative_shutdown("")));
    actions(&mut fsm);
    fsm.handle(T0, Input::Reset(Reset::ConfigChange));
    assert_eq!((fsm.state().clone(), actions(&mut fsm)), (SessionState::Idle { retry_at: None }, vec![]));
}
