//! A guest's routes in the session of its host.

use super::graceful_shutdown::marked;
use super::*;
use crate::bgp::adj_out::Unsendable;
use crate::bgp::{Obstacle, SessionProbe};
use vipcast_base::vip::{Attributes, Deadline, GrantKey};
use vipcast_wire::bgp::error;

fn start(peer: &PeerSettings, relay: Relay, wanted: RouteSet) -> Running {
    let (speaker, handle) = Speaker::with_relay(config(vec![peer.clone()]), relay).unwrap();
    Running::run(speaker, handle, wanted)
}

fn start_guest(peer: &PeerSettings, wanted: RouteSet) -> Running {
    start(peer, Relay::Guest([peer.key()].into()), wanted)
}

/// A guest with one route. Dropping it ends its tasks without a shutdown.
struct KillableGuest {
    // This is dropped first, so that the guest does not see its channels close.
    _runtime: tokio::runtime::Runtime,
    handle: SpeakerHandle,
    routes: publish::Sender<RouteSet>,
}

fn spawn_guest(peer: &PeerSettings) -> KillableGuest {
    let (speaker, handle) = Speaker::with_relay(config(vec![peer.clone()]), Relay::Guest([peer.key()].into())).unwrap();
    let (routes, receiver) = publish::channel(routes(Until::Forever));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.spawn(speaker.run(receiver, publish::constant(HostAddresses::new())));
    KillableGuest { _runtime: runtime, handle, routes }
}

/// A host without routes, and its router.
fn start_host(listener: &TcpListener, peer: &PeerSettings) -> (Running, Script) {
    let host = start(peer, Relay::Host, RouteSet::default());
    let script = Script::establish(listener);
    script.expect(&end_of_rib_v4());
    script.expect(&end_of_rib_v6());
    (host, script)
}

fn stop_host(host: Running, script: Script) {
    host.handle.stop("done", clock::now() + TIMEOUT);
    script.expect(&cease("done"));
    drop(script);
    host.join();
}

#[test]
fn a_guest_s_route_has_its_own_attributes_and_status_and_is_withdrawn_before_it_stops() {
    let listener = listen();
    let peer = settings(&listener);
    let with_med = PeerSettings { attributes: Attributes { med: Some(5), ..Attributes::default() }, ..peer.clone() };
    let (host, script) = start_host(&listener, &with_med);
    let guest = start_guest(&peer, routes(Until::Forever));
    script.expect(&announced());

    let status = guest.wait(&peer, |status| status.announced.get(&vip()).is_some_and(|sent| sent.term == Some(7)));
    assert!(status.established() && status.outstanding.contains(&vip()));
    assert_eq!(status.remote_as(), Some(65000));
    assert_eq!(status.paths.get(&vip()).map(|path| path.med), Some(None));
    // The host's drain must not wait for the guest's routes.
    let of_host = host.wait(&peer, PeerStatus::established);
    assert!(of_host.outstanding.is_empty() && of_host.announced.is_empty());

    guest.stop("unused");
    assert_eq!(script.available(), [withdrawn()]);
    expect_no_connection(&listener);
    stop_host(host, script);
}

#[test]
fn a_guest_waits_for_its_host_and_returns_with_it() {
    let listener = listen();
    let peer = settings(&listener);
    let guest = start_guest(&peer, routes(Until::Forever));
    for sessions in 1..=2 {
        let status = guest.wait(&peer, |status| status.obstacle == Some(Obstacle::OtherSpeaker));
        assert!(status.outstanding.is_empty() && !status.established());
        expect_no_connection(&listener);

        let host = start(&peer, Relay::Host, RouteSet::default());
        let script = Script::establish(&listener);
        let mut frames: Vec<_> = (0..3).map(|_| script.recv().unwrap()).collect();
        frames.retain(|frame| ![end_of_rib_v4(), end_of_rib_v6()].contains(frame));
        assert_eq!(frames, [announced()]);
        assert_eq!(guest.wait(&peer, |status| !status.announced.is_empty()).established_count, sessions);

        host.handle.stop("done", clock::now() + TIMEOUT);
        script.expect_shutdown("done");
        drop(script);
        host.join();
    }
    guest.stop("unused");
}

#[test]
fn the_host_ignores_a_route_whose_deadline_has_passed_and_advertises_it_after_a_renewal() {
    let listener = listen();
    let peer = settings(&listener);
    let (host, script) = start_host(&listener, &peer);
    let leased = |until| {
        let deadline = Deadline::Shared(GrantKey::All);
        let mut set: RouteSet = [(vip(), Announcement { deadline, ..Announcement::new(until) })].into_iter().collect();
        set.deadlines.put(GrantKey::All, Some(until));
        set
    };
    let guest = start_guest(&peer, leased(Until::At(clock::now())));
    guest.wait(&peer, PeerStatus::established);
    assert_eq!(script.available(), [[0_u8; 0]; 0]);

    guest.routes.send(leased(Until::At(clock::now() + TIMEOUT * 10)));
    script.expect(&announced());
    // The guest does not withdraw the route, and the session survives that.
    guest.routes.send(leased(Until::At(clock::now())));
    script.expect(&withdrawn());
    guest.stop("unused");
    stop_host(host, script);
}

#[test]
fn a_route_for_other_peers_is_not_passed_on() {
    let listener = listen();
    let peer = settings(&listener);
    let (host, script) = start_host(&listener, &peer);
    let attributes = Attributes { peers: Some(std::sync::Arc::default()), ..Attributes::default() };
    let wanted = [(vip(), Announcement { attributes, ..Announcement::new(Until::Forever) })].into_iter().collect();
    let guest = start_guest(&peer, wanted);
    let status = guest.wait(&peer, PeerStatus::established);
    assert_eq!(status.unsendable.get(&vip()), Some(&Unsendable::OtherPeers));
    assert!(status.outstanding.is_empty());
    guest.stop("unused");
    stop_host(host, script);
}

#[test]
fn a_host_admits_one_guest_and_only_with_its_password() {
    let listener = listen();
    let with_password = |text: &str| PeerSettings { password: Some(text.into()), ..settings(&listener) };
    let peer = with_password("right");
    let host = start(&peer, Relay::Host, RouteSet::default());
    let expect_error = |guest: &Running, text: &str| {
        guest.wait(&peer, |status| status.last_error.as_ref().is_some_and(|error| error.cause.contains(text)));
    };
    for wrong in [with_password("wrong"), settings(&listener)] {
        let guest = start_guest(&wrong, RouteSet::default());
        expect_error(&guest, "with another password");
        guest.stop("unused");
    }

    let first = start_guest(&peer, RouteSet::default());
    first.wait(&peer, |status| status.state != StateName::Idle);
    let second = start_guest(&peer, RouteSet::default());
    expect_error(&second, "from another process already");
    [second, first, host].into_iter().for_each(|running| running.stop("unused"));
}

#[test]
fn a_guest_that_has_exceeded_the_prefix_limit_does_not_cost_the_next_session() {
    let listener = listen();
    let peer = settings(&listener);
    let (host, script) = start_host(&listener, &peer);
    let guest = start_guest(&peer, routes(Until::Forever));
    script.expect(&announced());
    script.send(&notification(error::CEASE_MAXIMUM_PREFIXES));
    drop(script);
    guest.wait(&peer, |status| status.last_error.as_ref().is_some_and(|error| error.cause.contains("prefix limit")));

    let script = Script::establish(&listener);
    script.expect(&end_of_rib_v4());
    script.expect(&end_of_rib_v6());
    guest.stop("unused");
    stop_host(host, script);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_from_another_address_is_not_the_host_s() {
    let listener = listen();
    let peer = settings(&listener);
    let other_source = PeerSettings { source: LocalEnd::Address([127, 0, 0, 2].into()), ..peer.clone() };
    let config = config(Vec::new());
    assert_eq!(SessionProbe { peer: &peer, config: &config }.is_hosted().await, None);

    let (host, script) = tokio::task::block_in_place(|| start_host(&listener, &peer));
    assert_eq!(SessionProbe { peer: &peer, config: &config }.is_hosted().await, Some(true));
    assert_eq!(SessionProbe { peer: &other_source, config: &config }.is_hosted().await, Some(false));
    stop_host(host, script);
}

#[test]
fn a_guest_marks_its_route_while_it_is_drained_and_before_it_stops() {
    let listener = listen();
    let peer = settings(&listener);
    let (host, script) = start_host(&listener, &peer);
    let graceful = PeerSettings { graceful_shutdown: Some(TIMEOUT * 10), ..peer };
    let guest = spawn_guest(&graceful);
    script.expect(&announced());
    guest.handle.set_draining(true);
    script.expect(&marked());
    guest.handle.set_draining(false);
    script.expect(&announced());
    guest.handle.stop("unused", clock::now() + TIMEOUT);
    script.expect(&marked());

    drop(guest);
    script.expect(&withdrawn());
    stop_host(host, script);
}

#[test]
fn the_route_of_a_guest_ends_with_its_channel_or_with_its_process() {
    let listener = listen();
    let peer = settings(&listener);
    let (host, script) = start_host(&listener, &peer);
    let killed = spawn_guest(&peer);
    script.expect(&announced());
    drop(killed);
    script.expect(&withdrawn());

    let KillableGuest { routes, _runtime, handle: _handle } = spawn_guest(&peer);
    script.expect(&announced());
    drop(routes);
    script.expect(&withdrawn());
    stop_host(host, script);
}

#[test]
fn the_route_of_the_host_takes_precedence_and_that_of_the_guest_replaces_it() {
    let listener = listen();
    let peer = settings(&listener);
    let (host, script) = start_host(&listener, &peer);
    let graceful = PeerSettings { graceful_shutdown: Some(TIMEOUT * 10), ..peer };
    let guest = spawn_guest(&graceful);
    script.expect(&announced());
    guest.handle.set_draining(true);
    script.expect(&marked());
    host.routes.send(routes(Until::Forever));
    script.expect(&announced());
    host.routes.send(RouteSet::default());
    script.expect(&marked());

    drop(guest);
    script.expect(&withdrawn());
    stop_host(host, script);
}
