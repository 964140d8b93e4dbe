//! Graceful shutdown (RFC 8326).

use super::expiry::{end_lease, end_of, leased};
use super::*;

/// [`announced`] with the community GRACEFUL_SHUTDOWN.
pub(super) fn marked() -> Vec<u8> {
    update("0000 001B 40010100 4002 06 0201 0000FDE9 4003 04 7F000001 C008 04 FFFF0000 20 0A630001")
}

fn graceful(listener: &TcpListener, time: Duration) -> PeerSettings {
    PeerSettings { graceful_shutdown: Some(time), ..settings(listener) }
}

#[test]
fn routes_are_marked_before_they_are_withdrawn() {
    const TIME: Duration = Duration::from_millis(300);
    let listener = listen();
    let peer = PeerSettings { shutdown_text: Some("rack 7 moves".to_owned()), ..graceful(&listener, TIME) };
    let running = Running::start(vec![peer], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let requested_at = clock::now();
    running.handle.stop("maintenance", requested_at + TIMEOUT);
    script.expect(&marked());
    // A route refresh during the period returns the same route.
    script.send(&frame(5, "0001 00 01"));
    script.expect(&marked());
    script.expect(&end_of_rib_v4());
    script.expect(&withdrawn());
    assert!(clock::now() - requested_at >= TIME);
    script.expect(&cease("rack 7 moves"));
    script.expect_end();
    drop(script);
    running.join();
}

#[test]
fn routes_removed_during_the_period_are_withdrawn_immediately() {
    let listener = listen();
    let peer = graceful(&listener, TIMEOUT * 2);
    let running = Running::start(vec![peer], routes(Until::Forever));
    let script = Script::with_route(&listener);
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect(&marked());
    running.routes.send(RouteSet::default());
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn lease_expiry_during_the_period_resets_the_session() {
    let listener = listen();
    let peer = graceful(&listener, TIMEOUT * 2);
    let running = Running::start(vec![peer.clone()], leased([vip()]));
    let script = Script::with_route(&listener);
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect(&marked());
    let until = end_lease(&running, &peer, || ());
    assert_eq!(end_of(&script), Err(ErrorKind::ConnectionReset));
    assert!(clock::now() >= until);
    running.join();
}

#[test]
fn without_routes_there_is_nothing_to_wait_for() {
    let listener = listen();
    let running = Running::start(vec![graceful(&listener, TIMEOUT * 2)], RouteSet::default());
    let script = Script::establish(&listener);
    script.expect(&end_of_rib_v4());
    script.expect(&end_of_rib_v6());
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect(&cease("maintenance"));
    script.expect_end();
    drop(script);
    running.join();
}

#[test]
fn a_drain_adds_and_removes_the_community_without_a_reset() {
    let listener = listen();
    let running = Running::start(vec![graceful(&listener, TIMEOUT)], routes(Until::Forever));
    let script = Script::with_route(&listener);
    for (about_to_go, update) in [(true, marked()), (false, announced()), (true, marked())] {
        running.handle.set_draining(about_to_go);
        script.expect(&update);
    }
    running.routes.send(RouteSet::default());
    script.expect(&withdrawn());
    drop(script);
    running.stop("maintenance");
}

#[test]
fn the_last_notification_in_each_direction_is_reported() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    // Cease, Administrative Shutdown, "bye".
    script.send(&frame(3, "06 02 03 627965"));
    let status = running.wait(&peer, |status| status.last_down.is_some());
    let text = |message: Option<crate::bgp::StatusMessage>| message.map(|message| message.text);
    let received = "Cease/Administrative Shutdown (6/2): \"bye\"";
    assert_eq!(
        (text(status.last_sent), text(status.last_received), text(status.last_down)),
        (None, Some(received.to_owned()), Some(format!("received NOTIFICATION: {received}")))
    );
    let script = Script::establish(&listener);
    // An OPEN is unexpected in Established.
    script.send(&peer_open());
    let status = running.wait(&peer, |status| status.last_sent.is_some());
    assert_eq!(
        text(status.last_sent).as_deref(),
        Some("Finite State Machine Error/Receive Unexpected Message in Established State (5/3): 0x01")
    );
    drop(script);
    running.stop("maintenance");
}

#[test]
fn a_shutdown_allows_for_the_longest_period_of_any_peer() {
    let listeners = [listen(), listen(), listen()];
    let peers = vec![graceful(&listeners[0], TIMEOUT), graceful(&listeners[1], TIMEOUT * 2), settings(&listeners[2])];
    let (_speaker, handle) = Speaker::new(config(peers)).unwrap();
    assert_eq!(handle.graceful_shutdown(), TIMEOUT * 2);
}
