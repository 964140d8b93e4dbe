//! Incoming connections: admission and collision resolution.

use std::net::{Shutdown, SocketAddr};
use std::sync::mpsc;

use secrecy::SecretString;
use socket2::{Domain, Socket, Type};

use super::passwords::change_too_early;
use super::*;
use crate::bgp::settings::Connect;
use vipcast_wire::bgp::error;

/// A peer at 127.0.0.1 that may connect to the speaker. Outgoing connections use this port.
fn incoming_peer(connect: Connect, listener: &TcpListener) -> PeerSettings {
    PeerSettings { connect, ..settings(listener) }
}

/// The speaker's listen address on the loopback interface.
pub(super) fn end_of(running: &Running) -> SocketAddr {
    let port = running.handle.listen_addresses()[0].port();
    SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)
}

impl Script {
    /// Connects to the speaker from this address with this key.
    pub(super) fn try_dial(from: Ipv4Addr, to: SocketAddr, password: Option<&str>) -> std::io::Result<Self> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        if let Some(password) = password {
            sockopt::set_md5_key(&socket, to.ip(), &SecretString::from(password))?;
        }
        socket.bind(&SocketAddr::new(from.into(), 0).into())?;
        socket.connect_timeout(&to.into(), Duration::from_millis(1500))?;
        let stream = TcpStream::from(socket);
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(Self { stream })
    }

    pub(super) fn dial(to: SocketAddr) -> Self {
        Self::try_dial(Ipv4Addr::LOCALHOST, to, None).unwrap()
    }

    /// Establishes the session and expects the route.
    pub(super) fn come_up(&self) {
        self.expect(&our_open());
        self.send(&peer_open());
        self.expect(&KEEPALIVE);
        self.send(&KEEPALIVE);
        for frame in [announced(), end_of_rib_v4(), end_of_rib_v6()] {
            self.expect(&frame);
        }
    }

    fn expect_refusal(&self, code: (u8, u8)) {
        self.expect(&notification(code));
        self.expect_end();
    }

    /// Sends the FIN now. A drop alone does not while another test's child process has a copy of the socket.
    fn close(self) {
        self.stream.shutdown(Shutdown::Write).unwrap();
    }
}

impl Running {
    /// Blocks the speaker's thread during `events`, so that it finds all of them pending at once.
    pub(super) fn while_paused<T>(&self, events: impl FnOnce() -> T) -> T {
        let (report_pause, paused) = mpsc::sync_channel(1);
        let (resume, resumed) = mpsc::sync_channel(1);
        self.runtime.spawn(async move {
            report_pause.send(()).unwrap();
            resumed.recv().unwrap();
        });
        paused.recv().unwrap();
        let result = events();
        resume.send(()).unwrap();
        result
    }
}

#[test]
fn a_passive_peer_gets_no_outgoing_connection() {
    let listener = listen();
    let peer = incoming_peer(Connect::Passive, &listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    running.wait(&peer, |status| status.state == StateName::Active);
    for round in 1..=2 {
        let script = Script::dial(end_of(&running));
        script.come_up();
        let status = running.wait(&peer, |status| status.announced.contains_key(&vip()));
        assert_eq!((status.local, status.established_count), (Some(script.stream.peer_addr().unwrap()), round));
        drop(script);
        running.wait(&peer, |status| !status.established());
    }
    expect_no_connection(&listener);
    running.stop("");
}

#[test]
fn an_incoming_session_shuts_down_cleanly() {
    let listener = listen();
    let peer = incoming_peer(Connect::Passive, &listener);
    let running = Running::start(vec![peer], routes(Until::Forever));
    let script = Script::dial(end_of(&running));
    script.come_up();
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn an_unknown_host_is_rejected() {
    let listener = listen();
    let running = Running::start(vec![incoming_peer(Connect::Passive, &listener)], RouteSet::default());
    let unknown_host = Script::try_dial(Ipv4Addr::new(127, 0, 0, 2), end_of(&running), None).unwrap();
    unknown_host.expect_refusal(error::CEASE_CONNECTION_REJECTED);
    running.stop("");
}

#[test]
fn a_second_connection_is_refused_while_there_is_a_session() {
    for connect in [Connect::Passive, Connect::Both] {
        let listener = listen();
        let peer = incoming_peer(connect, &listener);
        let running = Running::start(vec![peer.clone()], routes(Until::Forever));
        let script =
            if connect == Connect::Both { Script::with_route(&listener) } else { Script::dial(end_of(&running)) };
        if connect == Connect::Passive {
            script.come_up();
        }
        running.wait(&peer, PeerStatus::established);
        for _ in 0..3 {
            Script::dial(end_of(&running)).expect_refusal(error::CEASE_COLLISION);
        }
        let status = running.wait(&peer, |_| true);
        assert_eq!((status.established_count, status.announced.contains_key(&vip())), (1, true));
        drop(script);
        running.stop("");
    }
}

#[test]
fn a_peer_that_closes_its_session_and_reconnects_at_once_is_accepted() {
    // The longest input takes several reads.
    let last_inputs = [Vec::new(), KEEPALIVE.to_vec(), KEEPALIVE[..5].to_vec(), KEEPALIVE.repeat(1000), cease("reset")];
    for connect in [Connect::Passive, Connect::Both] {
        for last_input in &last_inputs {
            let listener = listen();
            let peer = incoming_peer(connect, &listener);
            let running = Running::start(vec![peer.clone()], routes(Until::Forever));
            let old = if connect == Connect::Both { Script::accept(&listener) } else { Script::dial(end_of(&running)) };
            old.come_up();
            let new = running.while_paused(|| {
                old.send(last_input);
                old.close();
                Script::dial(end_of(&running))
            });
            new.come_up();
            running.wait(&peer, |status| status.established_count == 2);
            drop((new, listener));
            running.stop("");
        }
    }
}

#[test]
fn a_second_connection_is_refused_if_the_pending_input_leaves_the_session_open() {
    let listener = listen();
    let running = Running::start(vec![incoming_peer(Connect::Passive, &listener)], routes(Until::Forever));
    let session = Script::dial(end_of(&running));
    session.come_up();
    let second = running.while_paused(|| {
        session.send(&KEEPALIVE.repeat(1000));
        Script::dial(end_of(&running))
    });
    second.expect_refusal(error::CEASE_COLLISION);
    running.routes.send(RouteSet::default());
    session.expect(&withdrawn());
    drop(session);
    running.stop("");
}

/// For example a port scan from the router's address, or a router that failed before its OPEN.
#[test]
fn an_idle_connection_does_not_block_the_peer() {
    let listener = listen();
    let peer = incoming_peer(Connect::Passive, &listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let idle = Script::dial(end_of(&running));
    idle.expect(&our_open());
    let script = Script::dial(end_of(&running));
    script.come_up();
    idle.expect(&notification(error::CEASE_COLLISION));
    assert_eq!(running.wait(&peer, PeerStatus::established).established_count, 1);
    drop((idle, script));
    running.stop("");
}

/// Both ends have connected. The peer's OPEN arrives first on either connection.
fn collision(outgoing_first: bool) {
    let listener = listen();
    let peer = incoming_peer(Connect::Both, &listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let ours = Script::accept(&listener);
    let theirs = Script::dial(end_of(&running));
    ours.expect(&our_open());
    theirs.expect(&our_open());
    if outgoing_first {
        ours.send(&peer_open());
        ours.expect(&KEEPALIVE);
    }
    // The peer has the higher Identifier.
    theirs.send(&peer_open());
    theirs.expect(&KEEPALIVE);
    ours.expect_refusal(error::CEASE_COLLISION);
    theirs.send(&KEEPALIVE);
    for frame in [announced(), end_of_rib_v4(), end_of_rib_v6()] {
        theirs.expect(&frame);
    }
    let status = running.wait(&peer, |status| status.announced.contains_key(&vip()));
    assert_eq!(status.local, Some(theirs.stream.peer_addr().unwrap()));
    assert_eq!((status.established_count, status.last_error), (1, None));
    // Closing the losing connection does not affect the session.
    drop(ours);
    running.routes.send(RouteSet::default());
    theirs.expect(&withdrawn());
    drop(theirs);
    running.stop("");
}

#[test]
fn the_higher_identifier_keeps_its_connection() {
    collision(true);
    collision(false);
}

#[test]
fn the_lower_identifier_loses_its_connection() {
    let listener = listen();
    let peer = incoming_peer(Connect::Both, &listener);
    let config = SpeakerConfig { router_id: Ipv4Addr::new(10, 0, 0, 255), ..config(vec![peer.clone()]) };
    let running = Running::start_with(config, RouteSet::default());
    let ours = Script::accept(&listener);
    let theirs = Script::dial(end_of(&running));
    theirs.recv().unwrap();
    theirs.send(&peer_open());
    theirs.expect(&KEEPALIVE);
    ours.recv().unwrap();
    ours.send(&peer_open());
    ours.expect(&KEEPALIVE);
    theirs.expect_refusal(error::CEASE_COLLISION);
    ours.send(&KEEPALIVE);
    running.wait(&peer, PeerStatus::established);
    drop((ours, theirs));
    running.stop("");
}

#[test]
fn a_peer_is_accepted_only_on_its_source_address() {
    let listener = listen();
    let other: Ipv4Addr = "127.0.0.3".parse().unwrap();
    let peer = PeerSettings { source: LocalEnd::Address(other.into()), ..incoming_peer(Connect::Passive, &listener) };
    let running = Running::start(vec![peer], routes(Until::Forever));
    let end = running.handle.listen_addresses()[0];
    assert_eq!(end.ip(), IpAddr::V4(other));
    // At 127.0.0.1, another test may have the same port.
    let elsewhere = SocketAddr::from(([127, 0, 0, 203], end.port()));
    let error = Script::try_dial(Ipv4Addr::LOCALHOST, elsewhere, None).map(|_| ()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    let script = Script::dial(end);
    script.expect(&our_open());
    drop(script);
    running.stop("");
}

#[test]
fn a_connection_to_a_vip_is_rejected() {
    let listener = listen();
    let vip: Ipv4Addr = "127.0.0.9".parse().unwrap();
    let peer = PeerSettings { avoid_source: vec![vip.into()], ..incoming_peer(Connect::Passive, &listener) };
    let running = Running::start(vec![peer], RouteSet::default());
    let script = Script::dial(SocketAddr::new(vip.into(), end_of(&running).port()));
    script.expect_refusal(error::CEASE_CONNECTION_REJECTED);
    running.stop("");
}

#[test]
fn an_incoming_connection_needs_the_password() {
    let listener = listen();
    let peer = PeerSettings { password: Some("right".into()), ..incoming_peer(Connect::Passive, &listener) };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let dial = |password| Script::try_dial(Ipv4Addr::LOCALHOST, end_of(&running), password);
    for wrong in [None, Some("wrong")] {
        assert_eq!(dial(wrong).map(|_| ()).unwrap_err().kind(), ErrorKind::TimedOut);
    }
    let script = dial(Some("right")).unwrap();
    script.come_up();
    // The session keeps its password; the next connection has the new one.
    running.handle.change_password(&peer.key(), "new".into());
    running.wait(&peer, PeerStatus::established);
    let deadline = clock::now() + TIMEOUT;
    while dial(Some("new")).map(|second| second.expect_refusal(error::CEASE_COLLISION)).is_err() {
        assert!(clock::now() < deadline, "the new password is not taken");
    }
    running.routes.send(RouteSet::default());
    script.expect(&withdrawn());
    drop(script);
    running.wait(&peer, |status| !status.established());
    dial(Some("new")).unwrap().expect(&our_open());
    running.stop("");
}

#[test]
fn an_incoming_session_with_the_new_password_ends_the_rotation() {
    let listener = listen();
    let set_key =
        |password: &str| sockopt::set_md5_key(&listener, Ipv4Addr::LOCALHOST.into(), &password.into()).unwrap();
    set_key("old");
    let peer = PeerSettings { password: Some("old".into()), ..incoming_peer(Connect::Both, &listener) };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let dial = |password| Script::try_dial(Ipv4Addr::LOCALHOST, end_of(&running), Some(password)).unwrap();
    let ours = Script::accept(&listener);
    let theirs = dial("old");
    theirs.come_up();
    drop(ours);
    change_too_early(&running, &peer);
    // The peer reconnects before the next probe, which runs every two seconds.
    theirs.close();
    let theirs = dial("new");
    theirs.come_up();
    set_key("new");
    theirs.stream.set_read_timeout(Some(Duration::from_secs(4))).unwrap();
    assert_eq!(theirs.recv(), Err(ErrorKind::WouldBlock));
    assert_eq!(running.wait(&peer, |_| true).established_count, 2);
    drop(theirs);
    running.stop("");
}

/// One connection is accepted and stalls, and further ones fill the queue.
fn fill(dial: impl Fn() -> Script) -> (Script, [Script; 2]) {
    let taken = dial();
    taken.expect(&our_open());
    taken.send(&peer_open());
    taken.expect(&KEEPALIVE);
    let waiting = [dial(), dial()];
    // The queue is full once another connection is rejected.
    dial().expect_refusal(error::CEASE_CONNECTION_REJECTED);
    (taken, waiting)
}

#[test]
fn a_queued_connection_does_not_verify_a_later_password() {
    let listener = listen();
    let peer = PeerSettings { password: Some("old".into()), ..incoming_peer(Connect::Passive, &listener) };
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    let dial = || Script::try_dial(Ipv4Addr::LOCALHOST, end_of(&running), Some("old")).unwrap();
    let (taken, waiting) = fill(dial);
    running.handle.change_password(&peer.key(), "new".into());
    for script in &waiting {
        script.expect_end();
    }
    drop(taken);
    running.stop("");
}

#[test]
fn a_connection_that_closed_in_the_queue_is_skipped() {
    let listener = listen();
    let peer = incoming_peer(Connect::Passive, &listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let (taken, waiting) = fill(|| Script::dial(end_of(&running)));
    waiting[1].send(&peer_open());
    drop(waiting);
    taken.send(&cease("x"));
    let failure = running.wait(&peer, |status| status.last_error.is_some()).last_error;
    running.wait(&peer, |status| status.state == StateName::Active);
    let script = Script::dial(end_of(&running));
    script.come_up();
    assert_eq!(running.wait(&peer, PeerStatus::established).last_error, failure);
    drop((taken, script));
    running.stop("");
}

#[test]
fn a_port_in_use_and_two_peers_at_one_address_are_errors() {
    let refusal = |config| Speaker::new(config).map(|_| ()).unwrap_err().to_string();
    let listener = listen();
    let other = listen();
    let peer = incoming_peer(Connect::Passive, &listener);
    let port = listener.local_addr().unwrap().port();
    assert_eq!(
        refusal(SpeakerConfig { listen_port: port, ..config(vec![peer.clone()]) }),
        format!(
            "cannot listen for peers at 0.0.0.0:{port}: the address is in use, probably by another BGP daemon; stop \
             it, change --bgpListenPort, or set connect=active for all peers"
        )
    );
    let same_address = incoming_peer(Connect::Both, &other);
    assert_eq!(
        refusal(config(vec![peer.clone(), same_address.clone()])),
        format!(
            "peers {} and {} share an address and both accept incoming connections; set connect=active for one of \
             them",
            peer.key(),
            same_address.key()
        )
    );
    // Without a passive peer there is no listener.
    let (_, handle) = Speaker::new(config(vec![settings(&listener)])).unwrap();
    assert_eq!(handle.listen_addresses(), []);
}
