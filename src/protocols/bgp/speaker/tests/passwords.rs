//! Password changes on either or both ends.

use super::*;
use crate::bgp::fsm::CONNECT_TIMEOUT;
use crate::bgp::md5::Counters;

fn set_key(listener: &TcpListener, password: &str) {
    sockopt::set_md5_key(listener, listener.local_addr().unwrap().ip(), &password.into()).unwrap();
}

/// A listener with this password, and the settings of a peer with the same or another one.
fn keyed(theirs: &str, ours: &str) -> (TcpListener, PeerSettings) {
    let listener = listen();
    set_key(&listener, theirs);
    let peer = PeerSettings { password: Some(ours.into()), ..settings(&listener) };
    (listener, peer)
}

/// The number of segments with a wrong signature. On the loopback interface both ends share the counter.
fn refused() -> u64 {
    Counters::parse(&std::fs::read_to_string("/proc/thread-self/net/netstat").unwrap()).unwrap().failure
}

fn wait_refused(before: u64) {
    let deadline = clock::now() + TIMEOUT;
    while refused() == before {
        assert!(clock::now() < deadline, "no segment with the wrong password came");
        thread::yield_now();
    }
}

/// Changes the password to one that the peer does not accept yet, and waits until a probe has failed.
pub(super) fn change_too_early(running: &Running, peer: &PeerSettings) {
    let before = refused();
    running.handle.change_password(&peer.key(), "new".into());
    wait_refused(before);
}

#[test]
fn a_session_continues_until_the_peer_accepts_the_new_password() {
    let (listener, peer) = keyed("old", "old");
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    change_too_early(&running, &peer);
    assert_eq!(script.available(), Vec::<Vec<u8>>::new());
    assert_eq!(running.wait(&peer, |_| true).established_count, 1);

    set_key(&listener, "new");
    // The probe sends no data.
    let probe = Script::accept(&listener);
    assert_eq!(probe.recv(), Err(ErrorKind::ConnectionReset));
    script.expect(&frame(3, "06 06"));
    script.expect_end();
    drop(script);
    drop(Script::with_route(&listener));
    running.stop("");
}

#[test]
fn a_password_change_restarts_the_connection_attempt() {
    let (listener, peer) = keyed("new", "old");
    let before = refused();
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    wait_refused(before);
    let start = clock::now();
    running.handle.change_password(&peer.key(), "new".into());
    let script = Script::with_route(&listener);
    assert!(clock::now() - start < CONNECT_TIMEOUT, "the attempt was waited for");
    assert_eq!(running.wait(&peer, PeerStatus::established).last_error, None);
    drop(script);
    running.stop("");
}

#[test]
fn an_accepted_password_does_not_interrupt_a_graceful_shutdown() {
    let (listener, peer) = keyed("old", "old");
    // Longer than the probe interval.
    let peer = PeerSettings { graceful_shutdown: Some(Duration::from_secs(5)), ..peer };
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    change_too_early(&running, &peer);
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect(&graceful_shutdown::marked());
    set_key(&listener, "new");
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn a_session_lost_during_a_change_comes_back_with_whichever_password_the_peer_has() {
    let (listener, peer) = keyed("old", "old");
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    change_too_early(&running, &peer);
    drop(script);
    // The new password is tried first and times out.
    let script = Script::with_route(&listener);
    // That session probes the new one again.
    set_key(&listener, "new");
    script.expect(&frame(3, "06 06"));
    drop((script, listener));
    running.stop("");
}

#[test]
fn the_handle_knows_the_current_passwords_and_no_debug_output_shows_them() {
    let listeners = [listen(), listen()];
    let signed = PeerSettings { password: Some("first secret".into()), ..settings(&listeners[0]) };
    let config = config(vec![signed, settings(&listeners[1])]);
    let (speaker, handle) = Speaker::new(config.clone()).unwrap();
    for peer in &config.peers {
        handle.change_password(&peer.key(), "second secret".into());
    }
    let current = handle.with_current_passwords(config);
    let passwords = current.peers.iter().map(|peer| peer.password.as_ref().map(secrecy::ExposeSecret::expose_secret));
    assert_eq!(Vec::from_iter(passwords), [Some("second secret"), None]);
    let output = format!("{speaker:?} {handle:?} {:?}", current.target(&current.peers[0]));
    assert!(!output.contains("t secret") && !output.contains("d secret"), "{output}");
}
