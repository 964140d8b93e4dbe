//! What a session logs, counts and publishes.

use super::*;
use vipcast_wire::bgp::MessageType;

#[tokio::test]
async fn a_session_logs_its_states_and_routes_and_counts_its_messages() {
    let log = CapturedLog::start();
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    assert_eq!((session.status().remote_as(), session.status().remote_id()), (None, None));
    let settings = PeerSettings { description: Some("rack 7".to_owned()), ..session.peer.settings.clone() };
    session.peer.apply_settings(settings);
    let mut routes = host_routes(1, Until::Forever);
    routes.put("fd00::40/128".parse().unwrap(), Some(&Announcement::new(Until::Forever)));
    session.routes.send(routes);
    session.establish(0).await;
    session.routes.send(RouteSet::default());
    run_until(&mut session.peer, |peer| peer.links.outgoing.has_no_outstanding_routes()).await;
    session.peer.on_connection_lost(clock::now(), Side::Outgoing, "closed");
    session.peer.run_actions(clock::now());

    assert_eq!(log.values("session_state", "to"), ["Connect", "OpenSent", "OpenConfirm", "Established", "Idle"]);
    assert_eq!(log.values("session_state", "level"), ["INFO", "INFO", "INFO", "INFO", "WARN"]);
    assert_eq!(log.values("route_advertised", "description"), ["rack 7"]);
    assert_eq!(log.values("route_withdrawn", "prefix"), ["10.64.0.0/32"]);
    assert_eq!(log.values("route_not_advertised", "prefix"), ["fd00::40/128"]);

    let status = session.status();
    assert_eq!((status.remote_as(), status.remote_id()), (Some(65000), Some(Ipv4Addr::new(10, 0, 0, 254))));
    let counts = status.traffic.counts();
    let expected = [
        ((Direction::Sent, MessageType::Open), 1),
        ((Direction::Sent, MessageType::Update), 3),
        ((Direction::Sent, MessageType::Keepalive), 1),
        ((Direction::Received, MessageType::Open), 1),
        ((Direction::Received, MessageType::Keepalive), 1),
    ];
    assert_eq!(counts.messages, expected.into());
    assert!(counts.last_received_at.is_some());
}

#[tokio::test]
async fn a_mismatch_ends_with_a_new_configuration_and_a_failure_during_a_stop_is_no_error() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    let change = |peer: &mut Peer, reason| {
        peer.on_state_change(clock::now(), Side::Outgoing, StateName::OpenSent, StateName::Idle, &reason);
    };
    change(&mut session.peer, Reason::Received(Notification::plain((2, 2))));
    change(&mut session.peer, Reason::ConfigChanged);
    assert_eq!(session.status().mismatch, None);

    let error = session.last_error();
    session.stop(Routes::Withdraw);
    change(&mut session.peer, Reason::Down("closed".to_owned()));
    assert_eq!(session.last_error(), error);
}

/// The kernel's counters of wrong signatures are those of the whole node.
#[test]
fn only_other_peers_that_may_have_caused_the_same_drops_are_named() {
    let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
    let key = |port| PeerSettings::new(PeerHost::Address(Ipv4Addr::LOCALHOST.into()), port, None).key();
    let peers = [
        (StateName::Connect, 0, true),
        (StateName::Connect, 0, true),
        (StateName::Idle, 10, true),
        (StateName::Idle, 9, true),
        (StateName::Established, 10, true),
        (StateName::Connect, 0, false),
    ];
    let statuses = peers.map(|(state, since, has_key)| PeerStatus { state, ..PeerStatus::unknown(at(since), has_key) });
    let writer = StatusWriter::new(Statuses::new((0..).map(key).zip(statuses).collect()), key(0));
    assert_eq!(writer.unresponsive_since(at(10), true), [key(1), key(2)]);
}

#[tokio::test]
async fn the_note_of_a_shutdown_is_shown_until_the_next_session() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    let cease = vipcast_wire::bgp::Message::Notification(Notification::administrative_shutdown("maintenance"));
    session.peer.reporter.record_received(clock::now(), &Input::Received(cease), &session.peer.settings);
    assert_eq!(session.status().shutdown_note.as_deref(), Some("maintenance"));
    assert_eq!(session.status().traffic.counts().notifications, [((Direction::Received, (6, 2)), 1)].into());
    session.establish(0).await;
    assert_eq!(session.status().shutdown_note, None);
}

#[tokio::test]
async fn a_router_with_the_id_of_this_node_is_named_as_the_cause() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |peer| peer.asn = Some(LOCAL_AS)).await;
    let id = Ipv4Addr::new(10, 0, 0, 1);
    let open = Outgoing::Open(Open { id, ..router_open(LOCAL_AS, 0) });
    session.router.write_all(&encode(&open, &Session::default())).unwrap();
    run_until(&mut session.peer, |peer| peer.fsm.state().name() == StateName::Idle).await;
    assert_eq!(session.status().mismatch, Some(Mismatch::SameRouterId(id)));
}
