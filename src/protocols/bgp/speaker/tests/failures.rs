//! Session failures and reconnection.

use super::*;
use crate::bgp::fsm::CONNECT_TIMEOUT;
use crate::bgp::{Mismatch, Obstacle};

#[test]
fn a_connection_that_completes_while_the_runtime_hangs_is_kept() {
    // A full backlog delays the handshake until the SYN is retransmitted.
    let listener = listen();
    socket2::SockRef::from(&listener).listen(0).unwrap();
    let _filler = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    running.wait(&peer, |status| status.state == StateName::Connect);

    let (report_hang, hang_started) = std::sync::mpsc::sync_channel::<()>(0);
    running.runtime.spawn(async move {
        report_hang.send(()).unwrap();
        thread::sleep(CONNECT_TIMEOUT);
    });
    hang_started.recv().unwrap();
    listener.accept().unwrap();

    let script = Script::establish(&listener);
    let status = running.wait(&peer, PeerStatus::established);
    assert_eq!(status.last_error, None);
    drop(script);
    running.stop("");
}

#[test]
fn a_malformed_message_causes_a_notification_and_a_reconnect() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    let script = Script::accept(&listener);
    script.expect(&our_open());
    script.send(&frame(9, ""));
    script.expect(&frame(3, "01 03 09"));
    script.expect_end();
    drop(script);
    let status = running.wait(&peer, |status| status.last_error.is_some());
    assert_eq!(status.last_error.unwrap(), "sent NOTIFICATION: Message Header Error/Bad Message Type (1/3): 0x09");
    drop(Script::establish(&listener));
    running.stop("");
}

#[test]
fn an_unexpected_message_is_an_fsm_error_even_if_malformed() {
    let listener = listen();
    let running = Running::start(vec![settings(&listener)], RouteSet::default());
    let early = Script::accept(&listener);
    early.expect(&our_open());
    // A prefix of 33 bits, which in Established would be an Invalid Network Field (3/10).
    early.send(&update("0000 0000 21 0A63000100"));
    early.expect(&frame(3, "05 01 02"));
    early.expect_end();
    drop(early);
    let late = Script::establish(&listener);
    late.expect(&end_of_rib_v4());
    late.expect(&end_of_rib_v6());
    // Version 5, which in OpenSent would be an Unsupported Version Number (2/1).
    late.send(&frame(1, "05 FDE8 005A 0A0000FE 00"));
    late.expect(&frame(3, "05 03 01"));
    late.expect_end();
    drop(late);
    running.stop("");
}

#[test]
fn a_retry_that_is_due_while_the_peer_still_closes_waits_for_it() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    // The first retry is due within 0.25 s, but this peer uses the whole close timeout of 1 s.
    let lingering = Script::accept(&listener);
    lingering.expect(&our_open());
    lingering.send(&frame(9, ""));
    lingering.expect(&frame(3, "01 03 09"));
    lingering.expect_end();
    let failed = running.wait(&peer, |status| status.last_error.is_some());
    let script = Script::with_route(&listener);
    let up = running.wait(&peer, PeerStatus::established);
    assert!(up.since >= failed.since + Duration::from_millis(990), "{:?} after the error", up.since - failed.since);
    // The deferred attempt established the session.
    assert_eq!(up.last_error, failed.last_error);
    drop((lingering, script));
    running.stop("");
}

#[test]
fn a_stop_while_a_retry_waits_ends_both() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let lingering = Script::accept(&listener);
    lingering.expect(&our_open());
    lingering.send(&frame(9, ""));
    running.wait(&peer, |status| status.last_error.is_some());
    running.wait(&peer, |status| status.state == StateName::Connect);
    running.stop("");
    lingering.expect(&frame(3, "01 03 09"));
    lingering.expect_end();
    // No other connection was attempted.
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().map(|_| ()).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
}

#[test]
fn a_peer_that_does_not_close_is_dropped_at_the_deadline() {
    let listener = listen();
    let running = Running::start(vec![settings(&listener)], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let deadline = clock::now() + Duration::from_millis(700);
    running.handle.stop("maintenance", deadline);
    script.expect_shutdown("maintenance");
    // The peer keeps its side open.
    running.join();
    let now = clock::now();
    assert!(now >= deadline && now < deadline + TIMEOUT, "{:?} after the deadline", now - deadline);
    drop(script);
}

#[test]
fn a_notification_is_shown_and_never_answered() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    let cases = [
        (cease("go away"), "received NOTIFICATION: Cease/Administrative Shutdown (6/2): \"go away\""),
        (frame(3, ""), "received a malformed NOTIFICATION: Message Header Error/Bad Message Length (1/2): 0x0013"),
    ];
    for (bytes, reason) in cases {
        let script = Script::accept(&listener);
        script.expect(&our_open());
        script.send(&bytes);
        script.expect_end();
        running.wait(&peer, |status| status.last_error == Some(reason.into()));
    }
    running.stop("");
}

#[test]
fn a_password_mismatch_times_out_with_a_diagnosis() {
    let listener = listen();
    let peer = PeerSettings { password: Some("ours".to_owned().into()), ..settings(&listener) };
    sockopt::set_md5_key(&listener, listener.local_addr().unwrap().ip(), &"theirs".to_owned().into()).unwrap();
    // The hold time is shorter than the connect timeout, which the kernel must not preempt.
    let config = SpeakerConfig { hold_time: Duration::from_secs(3), ..config(vec![peer.clone()]) };
    let running = Running::start_with(config, routes(Until::Forever));
    let status = running.wait(&peer, |status| status.last_error.is_some());
    let error = status.last_error.unwrap();
    assert_eq!(error.auth_failure, Some(vipcast_base::findings::AuthFailure::BgpPassword));
    let error = error.to_string();
    // On the loopback the SYN arrives in this network namespace, so the local counter sees it.
    let words: Vec<&str> = error.split(' ').filter(|word| word.parse::<u32>().is_err()).collect();
    assert_eq!(
        words.join(" "),
        "connection timed out after s; MD5: segments signed with another password came from the peer; segments \
         without a signature came from the peer; no SYN was answered, signed or not: password mismatch, or the peer \
         is down or filtered"
    );
    running.stop("");
}

#[test]
fn a_closed_port_is_reported() {
    let listener = listen();
    let peer = settings(&listener);
    drop(listener);
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    let status = running.wait(&peer, |status| status.last_error.is_some());
    assert_eq!(status.last_error.unwrap(), "connect: Connection refused (os error 111)");
    running.stop("");
}

#[test]
fn dropping_the_route_sender_withdraws_and_dropping_the_handle_stops() {
    let listener = listen();
    let running = Running::start(vec![settings(&listener)], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let Running { handle, routes, thread, .. } = running;
    drop(routes);
    script.expect(&withdrawn());
    drop(handle);
    script.expect(&cease(""));
    script.expect_end();
    drop(script);
    thread.join().unwrap().unwrap();
}

#[test]
fn invalid_configurations_are_rejected_at_startup() {
    let refusal = |config| Speaker::new(config).map(|_| ()).unwrap_err().to_string();
    let with = |peer| config(vec![peer]);
    let peer = settings(&listen());
    assert_eq!(
        refusal(SpeakerConfig { hold_time: Duration::from_secs(2), ..config(vec![]) }),
        "invalid hold time 2 s: expected 0, or 3 to 65535 whole seconds"
    );
    assert_eq!(
        refusal(with(PeerSettings { password: Some("k".repeat(81).into()), ..peer.clone() })),
        format!("the password of peer {} has 81 bytes; TCP-MD5 requires 1 to 80", peer.key())
    );
    let source = LocalEnd::Address(vip().ip());
    assert_eq!(
        refusal(with(PeerSettings { source, ..peer.clone() })),
        format!(
            "source address 10.99.0.1 for peer {} is a VIP, which moves on failover; use one of the node's own \
             addresses",
            peer.key()
        )
    );
    assert_eq!(
        refusal(config(vec![peer.clone(), peer.clone()])),
        format!("peer {} is configured twice: remove one of them", peer.key())
    );
    let interval = Duration::from_millis(300);
    let bfd = Some(BfdSettings { tx: interval, rx: interval, multiplier: 3, strict: false });
    let [one, other] = [1179, 1180].map(|port| PeerSettings { port, bfd, ..peer.clone() });
    assert_eq!(
        refusal(config(vec![one.clone(), other.clone()])),
        format!(
            "peers {} and {} share an address and both use BFD; enable it for only one of them",
            one.key(),
            other.key()
        )
    );
    Speaker::new(config(vec![one, PeerSettings { bfd: None, ..other }])).unwrap();
}

/// Advertisements behind a withdrawal wait for the peer to read, but do not delay the withdrawal's delivery.
#[test]
fn a_withdrawal_is_delivered_though_the_peer_does_not_read_what_follows() {
    let listener = listen();
    socket2::SockRef::from(&listener).set_recv_buffer_size(4096).unwrap();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let many: RouteSet = (0..10_000_u32)
        .map(|i| (IpNetwork::from(IpAddr::V4(Ipv4Addr::from_bits(0x0a40_0000 + i))), Announcement::new(Until::Forever)))
        .collect();
    running.routes.send(many.clone());
    let status = running.wait(&peer, |status| !status.outstanding.contains(&vip()) && !status.outstanding.is_empty());
    assert_eq!(status.outstanding, many.routes.keys().copied().collect());
    assert!(rustix::io::ioctl_fionread(&script.stream).unwrap() < 16 * 1024, "the peer's kernel took everything");
    drop(script);
    running.stop("");
}

#[test]
fn a_collision_without_a_second_connection_names_the_remedy_and_is_retried() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::accept(&listener);
    script.expect(&our_open());
    script.send(&frame(3, "0607"));
    let error = running.wait(&peer, |status| status.last_error.is_some()).last_error.unwrap();
    assert!(error.cause.ends_with("another session with this address"), "{error:?}");
    let error = error.to_string();
    let (cease, hint) = error.split_once("; ").unwrap();
    assert!(cease.ends_with("(6/7)"), "{cease}");
    assert_eq!(
        hint,
        "the router has another session with this address; if that persists with FRR after a reset of the session, run \
         `clear bgp *` there, which resets all its sessions; if the session is another BGP speaker's, give vipcast a \
         second address of the node with --sourceIP, or peer with the other speaker at 127.0.0.1"
    );
    // The router's other session may be a stale one of this node, so the first Cease causes no hold-off.
    drop(Script::with_route(&listener));
    running.stop("");
}

#[test]
fn the_status_has_the_cause_of_a_rejected_open() {
    let own_id = Ipv4Addr::new(10, 0, 0, 1);
    let open = |id, hold_time| Outgoing::Open(Open { asn: 65001, hold_time, id, capabilities: Vec::new() });
    for (answer, obstacle, mismatch) in [
        (open(own_id, 90), Obstacle::Sent((2, 3)), Some(Mismatch::SameRouterId(own_id))),
        (open(Ipv4Addr::UNSPECIFIED, 90), Obstacle::Sent((2, 3)), None),
        (open(Ipv4Addr::new(10, 0, 0, 254), 2), Obstacle::Sent((2, 6)), None),
        (Outgoing::Notification(Notification::plain((6, 0))), Obstacle::Received((6, 0)), None),
        (Outgoing::Notification(Notification::plain((6, 2))), Obstacle::Received((6, 2)), None),
    ] {
        let listener = listen();
        let peer = PeerSettings { asn: Some(65001), ..settings(&listener) };
        let running = Running::start(vec![peer.clone()], RouteSet::default());
        let script = Script::accept(&listener);
        script.send(&encode(&answer, &Session::default()));
        let status = running.wait(&peer, |status| status.obstacle.is_some());
        assert_eq!((status.obstacle, status.mismatch), (Some(obstacle), mismatch));

        drop((script, listener));
        let status =
            running.wait(&peer, |status| status.last_error.iter().any(|error| error.cause.contains("refused")));
        // An unspecific Cease does not explain a later refusal.
        let expected = if obstacle == Obstacle::Received((6, 0)) { Obstacle::Refused } else { obstacle };
        assert_eq!((status.obstacle, status.mismatch), (Some(expected), mismatch));
        running.stop("");
    }
}

#[test]
fn a_router_that_rejects_the_families_is_offered_only_that_of_its_address() {
    let listener = listen();
    let running = Running::start(vec![settings(&listener)], RouteSet::default());
    let strict = Script::accept(&listener);
    strict.expect(&our_open());
    strict.send(&notification((2, 7)));
    let capabilities =
        vec![Capability::Multiprotocol(Family::Ipv4Unicast), Capability::RouteRefresh, Capability::FourOctetAs(65001)];
    let open = Open { asn: 65001, hold_time: 90, id: Ipv4Addr::new(10, 0, 0, 1), capabilities };
    Script::accept(&listener).expect(&encode(&Outgoing::Open(open), &Session::default()));
    drop((strict, listener));
    running.stop("");
}
