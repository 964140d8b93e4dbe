//! Intervals, polls and demand (RFC 5880 §6.5, §6.6, §6.8.2 to §6.8.4, §6.8.7).

use super::*;

/// The times of periodic packets up to `end`, and whether each has the Poll bit.
fn sent(session: &mut Session, end: u64) -> Vec<(u64, bool)> {
    let mut sent = vec![];
    while let Some(deadline) = session.next_deadline().filter(|deadline| *deadline <= at(end)) {
        session.handle_timeout(deadline);
        for action in actions(session) {
            match action {
                Action::Send(packet) => {
                    sent.push((u64::try_from(deadline.since_boot().as_millis()).unwrap(), packet.poll));
                }
                Action::Changed(change) => panic!("{change:?} at {deadline:?}"),
            }
        }
    }
    sent
}

/// The shortest and longest interval between packets, rounded down to milliseconds.
fn gaps(sent: &[(u64, bool)]) -> (u64, u64) {
    let gaps = || sent.windows(2).map(|pair| pair[1].0 - pair[0].0);
    (gaps().min().unwrap(), gaps().max().unwrap())
}

/// Receives this packet every 50 ms during `millis`, and returns the packets sent.
fn receiving(session: &mut Session, packet: Packet, millis: std::ops::Range<u64>) -> Vec<(u64, bool)> {
    let mut all = vec![];
    for now in millis.step_by(50) {
        session.handle(at(now), Input::Received(packet));
        assert_eq!(actions(session), vec![]);
        all.extend(sent(session, now + 49));
    }
    all
}

#[test]
fn initial_packets_are_sent_once_a_second_with_jitter() {
    let mut session = Session::new(config());
    let sent = sent(&mut session, 200_000);
    assert_eq!(sent.first(), Some(&(0, false)));
    assert!(sent.iter().all(|(_, poll)| !poll));
    let (shortest, longest) = gaps(&sent);
    assert!((750..770).contains(&shortest) && (980..=1000).contains(&longest), "{shortest} to {longest} ms");
}

#[test]
fn a_slower_local_interval_applies_before_up() {
    let mut session = Session::new(Config { tx: ms(5000), ..config() });
    let (shortest, longest) = gaps(&sent(&mut session, 500_000));
    assert!(shortest >= 3750 && longest <= 5000, "{shortest} to {longest} ms");
}

#[test]
fn with_a_multiplier_of_one_the_jitter_ends_at_ninety_percent() {
    let mut session = Session::new(Config { multiplier: 1, ..config() });
    let (shortest, longest) = gaps(&sent(&mut session, 500_000));
    assert!((750..770).contains(&shortest) && (880..=900).contains(&longest), "{shortest} to {longest} ms");
}

#[test]
fn the_transmit_interval_is_the_slower_of_local_tx_and_remote_rx() {
    for (required, interval) in [(150_000, 150), (1, 100), (100_000, 100), (2_000_000, 2000)] {
        let mut session = session(State::Up);
        let packet = Packet { required_min_rx: required, ..theirs(State::Up) };
        let (shortest, longest) = gaps(&receiving(&mut session, packet, 0..100_000));
        assert!(
            shortest + 1 >= interval * 3 / 4 && longest <= interval,
            "{shortest} to {longest} ms with a remote RX interval of {required} us"
        );
        assert_eq!(session.view().interval, Some(ms(interval)));
    }
}

#[test]
fn a_shorter_remote_rx_interval_applies_immediately() {
    let mut session = session(State::Up);
    session.handle(at(0), Input::Received(Packet { required_min_rx: 60_000_000, ..theirs(State::Up) }));
    session.last_transmission = Some(Transmission { at: at(0), per_mille: 1000 });
    assert_eq!(session.send_at(), Some(at(60_000)));
    session.handle(at(1000), Input::Received(theirs(State::Up)));
    assert_eq!(session.send_at(), Some(at(150)), "overdue: as soon as possible");
}

#[test]
fn a_zero_remote_rx_interval_stops_periodic_packets_but_not_finals() {
    let mut session = session(State::Up);
    let no_rx = Packet { required_min_rx: 0, ..theirs(State::Up) };
    assert_eq!(receiving(&mut session, no_rx, 0..5000), vec![]);
    assert_eq!(session.view().interval, None);
    session.handle(at(5000), Input::Received(Packet { poll: true, ..no_rx }));
    assert_eq!(actions(&mut session), [Action::Send(Packet { is_final: true, ..ours(State::Up) })]);
}

#[test]
fn up_is_polled_until_the_peer_confirms_the_new_interval() {
    let mut session = session(State::Init);
    session.handle(at(0), Input::Received(theirs(State::Up)));
    let first = Action::Send(Packet { poll: true, ..ours(State::Up) });
    assert_eq!(actions(&mut session), [changed(State::Init, State::Up, Cause::Handshake), first]);
    let polls = receiving(&mut session, theirs(State::Up), 0..1000);
    assert!(polls.len() >= 6 && polls.iter().all(|(_, poll)| *poll), "{polls:?}");
    session.handle(at(1000), Input::Received(Packet { is_final: true, ..theirs(State::Up) }));
    assert_eq!(actions(&mut session), vec![]);
    assert!(receiving(&mut session, theirs(State::Up), 1000..2000).iter().all(|(_, poll)| !poll));
}

#[test]
fn a_poll_of_the_peer_while_we_poll_is_answered_without_a_poll_in_the_same_packet() {
    let mut session = session(State::Init);
    session.handle(at(0), Input::Received(Packet { poll: true, ..theirs(State::Up) }));
    let answer = Action::Send(Packet { is_final: true, ..ours(State::Up) });
    assert_eq!(actions(&mut session), [changed(State::Init, State::Up, Cause::Handshake), answer]);
    assert!(sent(&mut session, 150).iter().all(|(_, poll)| *poll));
}

#[test]
fn in_demand_mode_periodic_packets_cease_while_both_are_up_and_nothing_is_polled() {
    let demand = Packet { demand: true, ..theirs(State::Up) };
    assert_eq!(receiving(&mut session(State::Up), demand, 0..1000), vec![]);
    // The Poll Sequence continues until it is confirmed.
    let mut polling = session(State::Init);
    polling.handle(at(0), Input::Received(demand));
    actions(&mut polling);
    assert!(!receiving(&mut polling, demand, 0..1000).is_empty());
}

#[test]
fn the_detection_time_uses_the_remote_multiplier_and_the_slower_interval() {
    for (multiplier, desired, expected) in [(4, 300_000, 1200), (3, 10_000, 600), (255, 1_000_000, 255_000)] {
        let mut session = session(State::Up);
        session.handle(at(0), Input::Received(Packet { multiplier, desired_min_tx: desired, ..theirs(State::Up) }));
        assert_eq!(session.view().detection_time, Some(ms(expected)));
    }
}

#[test]
fn extreme_intervals_do_not_overflow() {
    let mut session = session(State::Up);
    let multiplier = u8::MAX;
    let desired_min_tx = u32::MAX;
    let required_min_rx = u32::MAX;
    let packet = Packet { multiplier, desired_min_tx, required_min_rx, ..theirs(State::Up) };
    session.handle(at(0), Input::Received(packet));
    let hour = Duration::from_micros(u32::MAX.into());
    let view = session.view();
    assert_eq!((view.interval, view.detection_time), (Some(hour), Some(hour * 255)));
}

/// The transmit interval and the Detection Time, in milliseconds.
fn in_effect(session: &Session) -> (u128, u128) {
    let view = session.view();
    (view.interval.unwrap().as_millis(), view.detection_time.unwrap().as_millis())
}

/// A remote packet whose intervals are so short that the local ones decide.
fn fast_remote() -> Packet {
    Packet { desired_min_tx: 1000, required_min_rx: 1000, ..theirs(State::Up) }
}

/// The next periodic packet.
fn next_packet(session: &mut Session) -> Vec<Action> {
    session.handle_timeout(session.send_at().unwrap());
    actions(session)
}

#[test]
fn a_slower_transmit_and_a_faster_receive_interval_wait_for_the_final() {
    // The session starts with TX 100 ms and RX 200 ms, and the remote multiplier is 4.
    for (tx, rx, while_polling, confirmed) in [(500, 50, (100, 800), (500, 200)), (20, 900, (20, 3600), (20, 3600))] {
        let mut session = session(State::Up);
        session.set_timers(ms(tx), ms(rx), 5);
        session.handle(at(0), Input::Received(fast_remote()));
        let (desired_min_tx, required_min_rx) = (micros(ms(tx)), micros(ms(rx)));
        let poll = Packet { poll: true, multiplier: 5, desired_min_tx, required_min_rx, ..ours(State::Up) };
        assert_eq!(next_packet(&mut session), [Action::Send(poll)]);
        assert_eq!(in_effect(&session), while_polling);

        session.handle(at(500), Input::Received(Packet { is_final: true, ..fast_remote() }));
        assert_eq!(in_effect(&session), confirmed);
        assert_eq!(next_packet(&mut session), [Action::Send(Packet { poll: false, ..poll })]);
    }
}

#[test]
fn a_late_final_does_not_confirm_the_next_change() {
    let mut session = session(State::Up);
    let periodic = Input::Received(fast_remote());
    let answer = Input::Received(Packet { is_final: true, ..fast_remote() });
    session.set_timers(ms(300), ms(200), 3);
    session.handle(at(0), periodic);
    session.set_timers(ms(900), ms(200), 3);

    let intervals = [periodic, answer, answer, periodic, answer].map(|input| {
        session.handle(at(0), input);
        (session.packet().desired_min_tx / 1000, in_effect(&session).0)
    });
    assert_eq!(intervals, [(300, 100), (300, 300), (300, 300), (900, 300), (900, 900)]);
}

#[test]
fn a_change_that_is_undone_starts_no_poll_sequence() {
    let mut session = session(State::Up);
    session.set_timers(ms(900), ms(900), 9);
    session.set_timers(ms(100), ms(200), 3);
    session.handle(at(0), Input::Received(theirs(State::Up)));
    assert_eq!(next_packet(&mut session), [Action::Send(ours(State::Up))]);
}
