//! Another BGP speaker on this node, and the connections that an earlier one has left.

use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

use super::*;
use crate::bgp::Obstacle;
use vipcast_base::peer::Connect;
use vipcast_wire::bgp::error;

#[test]
fn the_session_stays_down_while_another_process_is_connected_to_the_router() {
    let listener = listen();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let theirs = Script::accept(&listener);
    // The child keeps the socket until its input ends.
    let mut other = Command::new("cat").stdin(Stdio::piped()).stdout(OwnedFd::from(stream)).spawn().unwrap();

    let peer = PeerSettings { connect: Connect::Both, connect_retry: Some(TIMEOUT * 10), ..settings(&listener) };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    running.wait(&peer, |status| status.obstacle == Some(Obstacle::OtherSpeaker));
    Script::dial(incoming::end_of(&running)).expect(&notification(error::CEASE_CONNECTION_REJECTED));
    // Even a bare connection could end the other speaker's session.
    expect_no_connection(&listener);
    let error = running.wait(&peer, |status| status.state == StateName::Active).last_error.unwrap();
    assert!(error.cause.ends_with("a router accepts one session per address"), "{error:?}");

    other.wait().unwrap();
    theirs.expect_end();
    drop(theirs);
    // A speaker that does not listen may be the predecessor, and is not awaited.
    assert_eq!(running.wait(&peer, |status| status.state == StateName::OpenSent).last_error, Some(error));
    drop(Script::with_route(&listener));
    running.stop("");
}

#[test]
fn a_connection_waits_until_the_router_has_closed_that_of_the_predecessor_or_of_a_reset_session() {
    let listener = listen();
    drop(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    let predecessor = Script::accept(&listener);
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    running.wait(&peer, |status| status.state == StateName::Connect);
    expect_no_connection(&listener);
    drop(predecessor);
    let first = Script::with_route(&listener);

    // An OPEN is an error now. The router does not react to the NOTIFICATION.
    first.send(&peer_open());
    first.recv().unwrap();
    first.expect_end();
    running.wait(&peer, |status| status.state == StateName::Connect);
    let window = Duration::from_secs(2);
    socket2::SockRef::from(&listener).set_read_timeout(Some(window)).unwrap();
    assert_eq!(listener.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));

    // The wait has a limit.
    drop(Script::with_route(&listener));
    running.stop("");
}

#[test]
fn a_new_session_yields_to_a_speaker_that_the_router_rejects() {
    const CONNECT_RETRY: Duration = Duration::from_millis(200);
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);

    // The other speaker keeps trying.
    let deadline = clock::now() + TIMEOUT;
    script.stream.set_read_timeout(Some(CONNECT_RETRY)).unwrap();
    while script.stream.peek(&mut [0]).is_err() {
        assert!(clock::now() < deadline, "the session stays up");
        let mut attempt = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        attempt.write_all(&our_open()).unwrap();
        sockopt::reset(&Script::accept(&listener).stream).unwrap();
    }
    script.expect(&notification(error::CEASE_CONFIGURATION_CHANGE));
    drop(script);
    let status = running.wait(&peer, |status| status.obstacle == Some(Obstacle::OtherSpeaker));
    let error = status.last_error.unwrap();
    assert!(error.cause.starts_with("waiting for another BGP speaker to reconnect"), "{error}");
    running.stop("");
}
