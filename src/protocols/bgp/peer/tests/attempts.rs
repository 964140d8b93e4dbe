//! Connection attempts that fail or must not be made.

use secrecy::ExposeSecret as _;

use super::*;
use crate::bgp::other_speaker::Endpoints;
use vipcast_host::namespace::{closed_port, exhaust_sockets, isolate, until};

/// A peer that has been started, and has not run yet.
fn started(host: PeerHost, port: u16, edit: impl FnOnce(&mut PeerSettings)) -> (Peer, impl Fn() -> PeerStatus) {
    let mut settings = PeerSettings::new(host, port, Some(65000));
    settings.connect_retry = Some(HOUR);
    edit(&mut settings);
    let key = settings.key();
    let (mut peer, statuses) = peer_with(settings, publish::constant(RouteSet::default()));
    peer.is_stop_requested = true;
    peer.fsm.handle_both(clock::now(), &Input::Start);
    (peer, move || statuses.get()[&key].clone())
}

const LOCALHOST: PeerHost = PeerHost::Address(IpAddr::V4(Ipv4Addr::LOCALHOST));

#[tokio::test]
async fn an_attempt_without_its_source_address_or_its_interface_fails_at_once() {
    let (mut peer, status) = started(LOCALHOST, 179, |peer| peer.source = LocalEnd::Address([192, 0, 2, 12].into()));
    peer.run_ready_work();
    assert!(peer.is_backing_off());
    assert!(status().last_error.unwrap().cause.contains("192.0.2.12"));

    let (mut peer, status) = started(PeerHost::Interface("missing0".to_owned()), 179, |_| ());
    run_until(&mut peer, Peer::is_backing_off).await;
    assert_eq!(status().obstacle, Some(Obstacle::NotDiscovered));
}

#[tokio::test]
async fn a_connection_that_is_reset_or_gets_a_vip_before_its_first_use_fails_the_attempt() {
    for obstacle in [Obstacle::Closed, Obstacle::Socket] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut peer, status) = started(LOCALHOST, listener.local_addr().unwrap().port(), |_| ());
        peer.run_ready_work();
        let (router, _) = listener.accept().unwrap();
        let Link::Dialing(stream) = &peer.links.outgoing else { panic!("not connecting") };
        if obstacle == Obstacle::Closed {
            sockopt::reset(&router).unwrap();
            stream.readable().await.unwrap();
        } else {
            peer.settings.avoid_source.push(Ipv4Addr::LOCALHOST.into());
        }
        peer.on_event(Side::Outgoing, Event::Dialed(Ok(())));
        peer.run_ready_work();
        assert_eq!((peer.is_backing_off(), status().obstacle), (true, Some(obstacle)));
    }
}

#[tokio::test]
async fn a_router_that_is_too_far_away_is_named_as_the_cause() {
    let cases = [
        (Hops::Default, Some("the peer is not directly connected, and multihop is off")),
        (Hops::Security(1), Some("the peer is not directly connected, so it is more than 1 hop away")),
        (Hops::Multihop, None),
    ];
    for (hops, hint) in cases {
        let (mut peer, _) = started(PeerHost::Address([198, 51, 100, 1].into()), 179, |peer| peer.hops = hops);
        let reason = Reason::Down("connect: no route to host".to_owned());
        let text = peer.dialer.describe_reason(StateName::Connect, &reason, hops, &peer.context.status);
        assert_eq!(text.cause.split_once("; ").map(|(_, hint)| hint), hint);
    }
}

#[tokio::test]
async fn an_attempt_that_has_ended_sends_no_unsigned_probe() {
    // The routers have no key, so their kernel accepts only the probes.
    let [(mut ended, quiet_router), (_running, probed_router)] = [(); 2].map(|()| {
        let router = TcpListener::bind("127.0.0.1:0").unwrap();
        router.set_nonblocking(true).unwrap();
        let port = router.local_addr().unwrap().port();
        let (mut peer, _) = started(LOCALHOST, port, |peer| peer.password = Some("key".into()));
        peer.run_ready_work();
        (peer, router)
    });
    ended.fail_attempt(clock::now(), Obstacle::Closed, "closed".to_owned());
    ended.run_ready_work();

    // The attempt that still runs has started later, so its probe is due later.
    until("the probe of a running attempt", || probed_router.accept().is_ok()).await;
    assert_eq!(quiet_router.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
}

#[tokio::test]
async fn a_passive_peer_waits_for_the_router_to_connect_with_a_new_password() {
    let mut session = Connected::open("127.0.0.1", Side::Incoming, |_| ()).await;
    let peer = &mut session.peer;
    peer.rotation = Rotation::new(Some("old".into()));
    peer.track_password(Side::Incoming, StateName::Active, StateName::OpenSent, &Reason::Connected);
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    peer.context.passwords = publish::constant([(peer.settings.key(), "new".into())].into());
    peer.on_password_change(clock::now());
    assert_eq!(tasks(), before, "a probe has started");
    assert_eq!(peer.rotation.in_use().unwrap().expose_secret(), "old");

    peer.track_password(Side::Incoming, StateName::Active, StateName::OpenSent, &Reason::Connected);
    assert_eq!(peer.rotation.in_use().unwrap().expose_secret(), "new");
}

#[tokio::test]
async fn an_outgoing_session_keeps_its_password_when_an_incoming_connection_closes() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    let peer = &mut session.peer;
    peer.rotation = Rotation::new(Some("old".into()));
    peer.rotation.track_outgoing(StateName::Connect, StateName::OpenSent, &Reason::Connected);
    peer.rotation.change(&"new".into(), true);
    peer.track_password(Side::Incoming, StateName::OpenSent, StateName::Idle, &Reason::Yielded);
    assert_eq!(peer.rotation.in_use().unwrap().expose_secret(), "old");
}

#[tokio::test]
async fn a_blocked_session_is_logged_once_and_searches_once_a_second_without_an_attempt() {
    let log = CapturedLog::start();
    let (mut peer, _) = started(LOCALHOST, 1, |_| ());
    let now = clock::now() + HOUR / 4;
    peer.conflict.start_hold_off(now);
    peer.run_actions(now);
    let second = Duration::from_secs(1);
    for (elapsed, next) in [(second / 2, second), (second, second * 2)] {
        peer.recheck_conflict(now + elapsed);
        assert_eq!((peer.conflict.next_deadline(), peer.fsm.has_actions()), (Some(now + next), false));
    }
    assert_eq!(log.count("bgp_speaker_conflict"), 1);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_kernel_that_does_not_list_sockets_is_logged_once_and_blocks_no_session() {
    isolate();
    let log = CapturedLog::start();
    let (mut peer, _) = started(LOCALHOST, 179, |_| ());
    let endpoints = Endpoints { local: "127.0.0.1:0".parse().unwrap(), remote: peer.dialer.target.peer };
    exhaust_sockets();
    for _ in 0..2 {
        assert_eq!(peer.check_conflict(clock::now(), endpoints), None);
    }
    assert_eq!(log.count("bgp_speaker_search_failed"), 1);
}

#[tokio::test]
async fn a_probe_tells_a_closed_port_from_silence() {
    let (_reservation, address) = closed_port();
    let (peer, _) = started(LOCALHOST, address.port(), |_| ());
    let mut probe = dialer::Probe::start(peer.dialer.target.clone(), Duration::ZERO, |_| false);
    assert_eq!(probe.wait().await, ProbeResult::Refused);
}

#[tokio::test]
async fn another_speaker_does_not_stop_the_bfd_of_an_open_connection() {
    let mut session = Connected::advertising(Until::Forever, |peer| peer.bfd = Some(BfdSettings::default())).await;
    let peer = &mut session.peer;
    let endpoints = Endpoints { local: peer.links.outgoing.local().unwrap(), remote: peer.dialer.target.peer };
    let now = clock::now();
    peer.conflict.start_hold_off(now);
    assert!(peer.check_conflict(now, endpoints).is_some());
    assert!(peer.bfd.as_ref().unwrap().has_path());
}
