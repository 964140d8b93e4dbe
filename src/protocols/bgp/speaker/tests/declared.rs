//! Peers that API objects declare.

use std::num::NonZeroU32;
use std::sync::Arc;

use super::*;
use crate::bgp::Loading;
use crate::bgp::declared::Sessions;
use vipcast_base::peer::Connect;
use vipcast_base::vip::{Route, Via};
use vipcast_wire::bgp::{Communities, Message, decode};

/// A declaration with the values that the flags have in these tests.
fn declared(name: &str, listener: &TcpListener) -> DeclaredPeer {
    DeclaredPeer {
        name: name.into(),
        settings: settings(listener),
        local_as: 65001,
        router_id: None,
        hold_time: Duration::from_secs(90),
        keepalive: Duration::from_secs(30),
        patience: None,
        graceful_restart: false,
    }
}

impl Running {
    /// Declares the peers, and returns their problems once that has been applied.
    fn declare(&self, flags: &[PeerSettings], peers: &[DeclaredPeer]) -> Vec<String> {
        self.runtime.block_on(self.handle.declare(peers.to_vec())).unwrap();
        // Commands are handled in order, and a reload must leave the declared peers alone.
        let reload = self.handle.set_peers(config(flags.to_vec()));
        assert_eq!(self.runtime.block_on(reload).unwrap(), Changes::default());
        self.handle.problems().get().iter().map(|(name, problem)| format!("{name}: {problem}")).collect()
    }
}

fn receive_open(script: &Script) -> Open {
    match decode(&script.recv().unwrap(), &Session::default()) {
        Ok(Message::Open(open)) => open,
        other => panic!("{other:?}"),
    }
}

#[test]
fn editing_or_rejecting_one_peer_affects_no_other() {
    let [first, second, third] = [(); 3].map(|()| listen());
    let running = Running::start(Vec::new(), routes(Until::Forever));
    let mut peers = [declared("a", &first), declared("b", &second), declared("c", &third)];
    peers[2].settings.password = Some("x".repeat(81).into());
    let too_long = format!("the password of peer {} has 81 bytes; TCP-MD5 requires 1 to 80", peers[2].settings.key());
    assert_eq!(running.declare(&[], &peers), [format!("c: {too_long}")]);
    assert_eq!(running.wait(&peers[2].settings, |_| true).last_error.unwrap(), too_long);
    let untouched = Script::with_route(&first);
    let edited = Script::with_route(&second);

    peers[1].hold_time = Duration::from_secs(2);
    let kept = "b: invalid hold time 2 s: expected 0, or 3 to 65535 whole seconds; keeping the previous settings";
    assert_eq!(running.declare(&[], &peers[..2]), [kept]);
    assert_eq!(running.handle.status().get().len(), 2);

    let id = Ipv4Addr::new(10, 0, 0, 2);
    peers[1] =
        DeclaredPeer { local_as: 65002, router_id: Some(id), hold_time: Duration::from_secs(9), ..peers[1].clone() };
    assert_eq!(running.declare(&[], &peers[..2]), [""; 0]);
    edited.expect(&encode(&Outgoing::Notification(Notification::plain((6, 6))), &Session::default()));
    drop(edited);
    let open = receive_open(&Script::accept(&second));
    assert_eq!((open.asn, open.id, open.hold_time), (65002, id, 9));
    let status = running.wait(&peers[1].settings, |_| true);
    assert_eq!((status.local_as, status.names), (Some(65002), Arc::new(["b".into()].into())));

    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    untouched.expect_shutdown("maintenance");
    drop((untouched, second));
    running.join();
}

#[test]
fn a_session_of_the_flags_gains_and_loses_names_without_a_reset() {
    let route = |peer: &str, community: &str| Route {
        prefix_length: 24,
        peers: Some(Arc::new([peer.into()].into())),
        communities: Communities::default().with(community.parse().unwrap()),
        local_pref: None,
        prepend: None,
    };
    let via = Via::Routes([route("a", "1:1"), route("b", "1:2"), route("other", "1:3")].into());
    let aggregate = Announcement { via, weight: NonZeroU32::new(3), ..Announcement::new(Until::Forever) };
    let mut set = routes(Until::Forever);
    set.put("10.98.0.0/24".parse().unwrap(), Some(&aggregate));

    let listener = listen();
    let flags = [settings(&listener)];
    let running = Running::start(flags.to_vec(), set);
    let script = Script::with_route(&listener);

    let peers = [
        declared("a", &listener),
        DeclaredPeer { local_as: 65002, ..declared("b", &listener) },
        DeclaredPeer {
            settings: PeerSettings { vrf: Some("red".to_owned()), ..settings(&listener) },
            ..declared("other", &listener)
        },
    ];
    let key = flags[0].key();
    let problems = [
        format!("b: the session with {key} is shared with the flags, whose different settings apply"),
        format!("other: peer {key} already has a session in another VRF; use another address or port"),
    ];
    assert_eq!(running.declare(&flags, &peers), problems);
    // Both communities, and a link bandwidth of 375,000 bytes per second from AS 65001.
    let named = update(
        "0000 002A 40010100 4002 06 0201 0000FDE9 4003 04 7F000001 C008 08 00010001 00010002 \
         C010 08 0004 FDE9 48B71B00 18 0A6200",
    );
    script.expect(&named);

    // The next session has the names too.
    drop(script);
    let script = Script::establish(&listener);
    for frame in [named, announced(), end_of_rib_v4(), end_of_rib_v6()] {
        script.expect(&frame);
    }

    assert_eq!(running.declare(&flags, &[]), [""; 0]);
    script.expect(&update("0004 18 0A6200 0000"));
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn a_new_declaration_does_not_displace_the_session_of_an_older_one() {
    let listener = listen();
    let running = Running::start(Vec::new(), routes(Until::Forever));
    let older = declared("b", &listener);
    running.declare(&[], std::slice::from_ref(&older));
    let script = Script::with_route(&listener);

    let key = older.settings.key();
    let newer = DeclaredPeer { local_as: 65002, ..declared("a", &listener) };
    let problem = format!("a: the session with {key} is shared with another BGPPeer, whose different settings apply");
    assert_eq!(running.declare(&[], &[newer, older]), [problem]);
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn graceful_restart_is_offered_only_to_the_peers_that_ask_and_may() {
    for is_allowed in [true, false] {
        let [asking, other] = [(); 2].map(|()| listen());
        let (mut speaker, handle) = Speaker::new(config(Vec::new())).unwrap();
        if is_allowed {
            let loading = publish::channel(Loading::Complete).1;
            speaker = speaker.with_declared_restart(GracefulRestart { time: Duration::from_secs(120), loading });
        }
        let running = Running::run(speaker, handle, RouteSet::default());
        let peers = [DeclaredPeer { graceful_restart: true, ..declared("a", &asking) }, declared("b", &other)];
        assert_eq!(running.declare(&[], &peers).len(), usize::from(!is_allowed));
        let is_offered = |listener: TcpListener| receive_open(&Script::accept(&listener)).supports_graceful_restart();
        assert_eq!([asking, other].map(is_offered), [is_allowed, false]);
        running.stop("");
    }
}

#[test]
fn a_connect_retry_time_replaces_the_backoff() {
    let listener = listen();
    let running = Running::start(Vec::new(), RouteSet::default());
    let mut peer = declared("a", &listener);
    peer.settings.connect_retry = Some(Duration::from_secs(1));
    running.declare(&[], &[peer]);
    let first = Script::accept(&listener);
    let closed_at = clock::now();
    drop(first);
    drop(Script::accept(&listener));
    // The first pause of the backoff is 250 ms.
    assert!(clock::now() - closed_at >= Duration::from_millis(750));
    drop(listener);
    running.stop("");
}

#[test]
fn a_declared_peer_whose_listener_cannot_be_opened_has_that_problem() {
    let occupant = listen();
    let flags = SpeakerConfig { listen_port: occupant.local_addr().unwrap().port(), ..config(Vec::new()) };
    let running = Running::start_with(flags.clone(), RouteSet::default());
    let mut peer = declared("a", &occupant);
    peer.settings.connect = Connect::Passive;
    running.runtime.block_on(running.handle.declare(vec![peer])).unwrap();
    // Commands are handled in order.
    assert!(matches!(running.runtime.block_on(running.handle.set_peers(flags)), Err(Error::PortInUse(_))));
    let problem = running.handle.problems().get()["a"].to_string();
    assert!(problem.contains("the address is in use"), "{problem}");
    running.stop("");
}

#[test]
fn an_edit_does_not_displace_the_session_or_the_bfd_of_another_declaration() {
    type Edit = fn(&mut PeerSettings, &PeerSettings);
    let cases: [(Edit, &str); 2] = [
        (|edited, other| edited.port = other.port, "is shared with another BGPPeer"),
        (|edited, other| edited.bfd = other.bfd, "BFD"),
    ];
    for (edit, problem) in cases {
        let mut peers = [declared("a", &listen()), declared("b", &listen())];
        (peers[0].settings.port, peers[1].settings.port) = (1, 2);
        peers[1].settings.bfd = Some(BfdSettings::default());
        let before = Sessions::new(config(Vec::new())).merged(config(Vec::new()), &peers, false);
        let [edited, other] = &mut peers;
        edit(&mut edited.settings, &other.settings);
        let after = before.merged(config(Vec::new()), &peers, false);
        assert_eq!(after.problems.len(), 1, "{:?}", after.problems);
        assert!(after.problems["a"].to_string().contains(problem), "{:?}", after.problems);
    }
}

#[test]
fn a_vrf_selects_the_source_and_a_description_is_no_reason_for_a_warning() {
    let mut first = declared("a", &listen());
    first.settings.vrf = Some("red".to_owned());
    let mut second = DeclaredPeer { name: "b".into(), ..first.clone() };
    second.settings.description = Some("the same router".to_owned());
    let sessions = Sessions::new(config(Vec::new())).merged(config(Vec::new()), &[first, second], false);
    assert_eq!(sessions.config.peers[0].source, LocalEnd::Interface("red".to_owned()));
    assert!(sessions.problems.is_empty(), "{:?}", sessions.problems);
}
