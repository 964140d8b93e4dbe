//! The default timers, and the offers to a router that has a minimum hold time, on a virtual clock.

use super::*;
use vipcast_base::backoff;

fn defaults() -> Config {
    Config { hold_time: 12, keepalive: secs(1), patience: Some(secs(30)), ..config() }
}

/// Connects at the next opportunity. Returns that time and the hold time of the OPEN.
fn offer(fsm: &mut Fsm) -> (Instant, u16) {
    let now = fsm.next_deadline().unwrap();
    fsm.handle_timeout(now);
    fsm.handle(now, Input::Connected);
    loop {
        if let Action::Send(Outgoing::Open(open)) = fsm.poll_action().unwrap() {
            return (now, open.hold_time);
        }
    }
}

fn reject(fsm: &mut Fsm, now: Instant, code: (u8, u8)) {
    fsm.handle(now, Input::Received(Message::Notification(Notification::plain(code))));
}

/// A machine whose first attempts have failed, so that its backoff is long.
fn backing_off(config: Config, side: Side) -> Fsm {
    let mut fsm = on_side(config, side, StateName::OpenSent);
    reject(&mut fsm, T0, error::BAD_PEER_AS);
    for _ in 0..8 {
        let (now, _) = offer(&mut fsm);
        reject(&mut fsm, now, error::BAD_PEER_AS);
    }
    fsm
}

#[test]
fn only_the_default_timers_wait_longer_than_the_hold_time() {
    let timers = |config: &Config, hold_time| {
        let negotiated = config.negotiate(&Open { hold_time, ..peer_open() }).unwrap();
        [negotiated.hold_time, negotiated.patience, negotiated.keepalive].map(|time| time.unwrap_or_default().as_secs())
    };
    let by_router = [240, 20, 9, 0].map(|hold_time| timers(&defaults(), hold_time));
    assert_eq!(by_router, [[12, 30, 1], [12, 20, 1], [9, 9, 1], [0, 0, 0]]);
    assert_eq!(timers(&Config { patience: None, ..defaults() }, 240), [12, 12, 1]);
    assert_eq!(timers(&Config { fallback_hold_time: Some(secs(90)), ..defaults() }, 240), [90, 90, 1]);
}

#[test]
fn the_default_timers_end_a_silent_session_after_thirty_seconds() {
    for state in [StateName::OpenConfirm, StateName::Established] {
        let mut fsm = in_state(defaults(), state);
        // The send hold timer is as patient.
        fsm.handle(T0, Input::Blocked);
        for second in 1..30 {
            assert_eq!(fsm.next_deadline(), Some(after(secs(second))));
            fsm.handle_timeout(after(secs(second)));
            assert_eq!(actions(&mut fsm), [Action::Send(Outgoing::Keepalive)]);
        }
        fsm.handle_timeout(after(secs(30)));
        assert_eq!(actions(&mut fsm)[0], send_notification(Notification::hold_timer_expired()));
    }
}

#[test]
fn each_rejection_raises_the_offer_up_to_ninety_seconds() {
    let cases = [(12, [12, 30, 90, 90]), (0, [0, 30, 90, 90]), (30, [30, 90, 90, 90]), (180, [180; 4])];
    for side in Side::ALL {
        for (hold_time, expected) in cases {
            let mut fsm = backing_off(Config { hold_time, ..config() }, side);
            let offers = [(); 4].map(|()| {
                let (now, offered) = offer(&mut fsm);
                reject(&mut fsm, now, error::UNACCEPTABLE_HOLD_TIME);
                offered
            });
            assert_eq!(offers, expected);
        }
    }
}

#[test]
fn only_a_new_offer_skips_the_backoff() {
    for (hold_time, is_prompt) in [(12, true), (90, false)] {
        let mut fsm = backing_off(Config { hold_time, ..config() }, Side::Outgoing);
        let (now, _) = offer(&mut fsm);
        reject(&mut fsm, now, error::UNACCEPTABLE_HOLD_TIME);
        assert_eq!(offer(&mut fsm).0 - now <= backoff::FIRST, is_prompt);
    }
}

#[test]
fn an_accepted_fallback_outlasts_its_session_and_is_reported_if_the_time_was_configured() {
    let report = "rejects this node's hold time of 9 s, so the session has 30 s";
    for (config, expected) in [(defaults(), None), (config(), Some(report))] {
        // A router may send its own OPEN first.
        let mut fsm = in_state(config, StateName::OpenConfirm);
        reject(&mut fsm, T0, error::UNACCEPTABLE_HOLD_TIME);
        for _ in 0..2 {
            let (now, offered) = offer(&mut fsm);
            assert_eq!(offered, 30);
            fsm.handle(now, Input::Received(Message::Open(peer_open())));
            fsm.handle(now, Input::Received(Message::Keepalive));
            let SessionState::Established { negotiated, .. } = fsm.state() else { panic!("no session") };
            let finding = negotiated.hold_time_finding("r", &[].into());
            assert_eq!(finding.map(|finding| finding.cause).as_deref(), expected);
            fsm.handle(now, Input::Down("closed".to_owned()));
        }
    }
}

#[test]
fn rejecting_the_hold_time_of_a_router_changes_no_offer() {
    let mut fsm = in_state(defaults(), StateName::OpenSent);
    fsm.handle(T0, Input::Received(Message::Open(Open { hold_time: 2, ..peer_open() })));
    assert_eq!(offer(&mut fsm).1, 12);
}
