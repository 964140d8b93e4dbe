//! Graceful Restart (RFC 4724).

use super::*;
use crate::bgp::Loading;

/// The capability values for 120 s and both families, with and without the Restart State bit.
const RESTARTED: [u8; 10] = [0x80, 120, 0, 1, 1, 0x80, 0, 2, 1, 0x80];
const RUNNING: [u8; 10] = [0, 120, 0, 1, 1, 0x80, 0, 2, 1, 0x80];
/// A router in helper mode lists no family.
const HELPER: [u8; 2] = [0, 120];

fn with_capability(open: &[u8], value: &[u8]) -> Vec<u8> {
    let Ok(vipcast_wire::bgp::Message::Open(mut open)) = vipcast_wire::bgp::decode(open, &Session::default()) else {
        panic!("not an OPEN");
    };
    open.capabilities.push(Capability::Other { code: 64, value: value.to_vec() });
    encode(&Outgoing::Open(open), &Session::default())
}

fn start(listener: &TcpListener, wanted: RouteSet, loading: Loading) -> (Running, publish::Sender<Loading>) {
    let (speaker, handle) = Speaker::new(config(vec![settings(listener)])).unwrap();
    let (complete, loading) = publish::channel(loading);
    let speaker = speaker.with_graceful_restart(GracefulRestart { time: Duration::from_secs(120), loading });
    (Running::run(speaker, handle, wanted), complete)
}

fn establish(listener: &TcpListener, ours: &[u8], theirs: &[u8]) -> Script {
    let script = Script::accept(listener);
    script.expect(&with_capability(&our_open(), ours));
    script.send(theirs);
    script.expect(&KEEPALIVE);
    script.send(&KEEPALIVE);
    script
}

fn helper(listener: &TcpListener) -> Script {
    establish(listener, &RESTARTED, &with_capability(&peer_open(), &HELPER))
}

fn expect_all(script: &Script, frames: &[Vec<u8>]) {
    for frame in frames {
        script.expect(frame);
    }
}

/// The stream ends without another message. It is reset if the last one has not been acknowledged yet.
fn expect_closed(script: &Script) {
    let next = script.recv();
    assert!(matches!(next, Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)), "{next:?}");
}

fn restart(running: &Running) {
    // The deadline is too late to end a restart that waits for the wrong thing.
    running.handle.stop_for_restart("maintenance", clock::now() + TIMEOUT * 10);
}

#[test]
fn end_of_rib_waits_for_the_complete_route_set_and_a_restart_sends_nothing() {
    let listener = listen();
    let (running, loading) = start(&listener, routes(Until::Forever), Loading::Incomplete);
    let script = helper(&listener);
    script.expect(&announced());
    // A route refresh must not produce a marker either.
    script.send(&frame(5, "0001 00 01"));
    script.expect(&announced());
    running.routes.send(RouteSet::default());
    script.expect(&withdrawn());
    running.routes.send(routes(Until::Forever));
    loading.send(Loading::Complete);
    expect_all(&script, &[announced(), end_of_rib_v4(), end_of_rib_v6()]);
    restart(&running);
    expect_closed(&script);
    running.join();
}

#[test]
fn a_later_session_clears_the_restart_state_and_delivers_withdrawals_before_a_restart() {
    let listener = listen();
    let (running, _loading) = start(&listener, routes(Until::Forever), Loading::Complete);
    let initial = [announced(), end_of_rib_v4(), end_of_rib_v6()];
    expect_all(&helper(&listener), &initial);
    let script = establish(&listener, &RUNNING, &with_capability(&peer_open(), &HELPER));
    expect_all(&script, &initial);
    running.routes.send(RouteSet::default());
    restart(&running);
    script.expect(&withdrawn());
    expect_closed(&script);
    running.join();
}

#[test]
fn a_restart_before_the_session_is_up_sends_no_notification() {
    let listener = listen();
    let (running, _loading) = start(&listener, RouteSet::default(), Loading::Incomplete);
    let script = Script::accept(&listener);
    script.expect(&with_capability(&our_open(), &RESTARTED));
    restart(&running);
    expect_closed(&script);
    running.join();
}

#[test]
fn a_peer_without_the_capability_gets_withdrawals_and_a_cease() {
    let listener = listen();
    let (running, _loading) = start(&listener, routes(Until::Forever), Loading::Complete);
    let script = establish(&listener, &RESTARTED, &peer_open());
    expect_all(&script, &[announced(), end_of_rib_v4(), end_of_rib_v6()]);
    restart(&running);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn a_drain_ends_the_deferral_and_an_ordinary_stop_withdraws() {
    let listener = listen();
    let (running, _loading) = start(&listener, routes(Until::Forever), Loading::Incomplete);
    let script = helper(&listener);
    script.expect(&announced());
    running.handle.set_draining(true);
    expect_all(&script, &[end_of_rib_v4(), end_of_rib_v6()]);
    running.handle.stop("maintenance", clock::now() + TIMEOUT);
    script.expect_shutdown("maintenance");
    drop(script);
    running.join();
}

#[test]
fn a_removed_peer_gets_withdrawals_and_a_cease() {
    let listener = listen();
    let (running, _loading) = start(&listener, routes(Until::Forever), Loading::Complete);
    let script = helper(&listener);
    expect_all(&script, &[announced(), end_of_rib_v4(), end_of_rib_v6()]);
    running.runtime.block_on(running.handle.set_peers(config(Vec::new()))).unwrap();
    expect_all(&script, &[withdrawn(), frame(3, "06 03")]);
    drop(script);
    running.stop("maintenance");
}

#[test]
fn a_route_with_a_deadline_is_never_advertised() {
    let listener = listen();
    let leased = || routes(Until::At(clock::now() + TIMEOUT * 10));
    let (running, _loading) = start(&listener, leased(), Loading::Complete);
    let script = helper(&listener);
    expect_all(&script, &[end_of_rib_v4(), end_of_rib_v6()]);
    for (wanted, update) in [(routes(Until::Forever), announced()), (leased(), withdrawn())] {
        running.routes.send(wanted);
        script.expect(&update);
    }
    restart(&running);
    expect_closed(&script);
    running.join();
}

#[test]
fn the_status_shows_lost_routes_at_once_and_a_restarted_router_with_its_session() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], routes(Until::Forever));
    let script = Script::with_route(&listener);
    let status = running.wait(&peer, |status| status.announced.contains_key(&vip()));
    assert_eq!((status.routes_lost_at, status.is_deferring), (None, false));

    drop(script);
    let status = running.wait(&peer, |status| status.outstanding.is_empty());
    assert!(status.routes_lost_at.is_some());

    let script = Script::accept(&listener);
    script.expect(&our_open());
    script.send(&with_capability(&peer_open(), &RESTARTED));
    script.send(&KEEPALIVE);
    let status = running.wait(&peer, |status| status.established_count == 2);
    assert!(status.is_deferring);
}
