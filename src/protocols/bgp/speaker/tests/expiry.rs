//! Routes that outlive their lease.

use super::*;
use crate::bgp::watchdog;
use vipcast_base::vip::{Deadline, GrantKey};

/// Discards the remaining data and returns how the stream ends.
pub(super) fn end_of(script: &Script) -> Result<u64, ErrorKind> {
    std::io::copy(&mut &script.stream, &mut std::io::sink()).map_err(|error| error.kind())
}

/// The time that [`end_lease`] leaves.
const LAST_LEASE: Duration = Duration::from_secs(1);

/// Routes that share a grant, which does not end before [`end_lease`].
pub(super) fn leased(prefixes: impl IntoIterator<Item = IpNetwork>) -> RouteSet {
    let announcement = Announcement { deadline: Deadline::Shared(GrantKey::All), ..Announcement::new(Until::Forever) };
    let mut set: RouteSet = prefixes.into_iter().map(|prefix| (prefix, announcement.clone())).collect();
    set.deadlines = [(GrantKey::All, Until::Forever)].into_iter().collect();
    set
}

/// Gives the [`leased`] routes a deadline, and returns it. `then` runs in the speaker's thread once the session has it.
///
/// The time starts in that thread too, just before the session reads it. A slow machine then cannot use it up on the
/// handshake or the advertisements, which would leave no route to expire.
pub(super) fn end_lease(running: &Running, peer: &PeerSettings, then: impl FnOnce() + Send + 'static) -> Instant {
    let routes = running.routes.clone();
    let mut statuses = running.handle.status();
    let key = peer.key();
    let (report, deadline) = std::sync::mpsc::sync_channel(1);
    running.runtime.spawn(async move {
        // The status shows no deadlines, so a further route marks the set that has this one.
        let marker: IpNetwork = "10.99.0.2/32".parse().unwrap();
        let mut set = RouteSet::clone(&routes.get());
        let announcement = set.routes.values().next().unwrap().clone();
        set.put(marker, Some(&announcement));
        let until = clock::now() + LAST_LEASE;
        set.deadlines = [(GrantKey::All, Until::At(until))].into_iter().collect();
        routes.send(set);
        statuses.wait_for(|all| all[&key].outstanding.contains(&marker) || !all[&key].established()).await.unwrap();
        report.send(until).unwrap();
        then();
    });
    deadline.recv_timeout(TIMEOUT).unwrap()
}

#[test]
fn an_expired_route_causes_a_reset_and_a_reconnect() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], leased([vip()]));
    let script = Script::with_route(&listener);
    let until = end_lease(&running, &peer, || ());
    assert_eq!(end_of(&script), Err(ErrorKind::ConnectionReset));
    assert!(clock::now() >= until);
    // On a busy machine the watchdog can be first. That the session resets itself at the deadline is tested in
    // `peer::tests`, which chooses the time.
    let error = running.wait(&peer, |status| status.last_error.is_some()).last_error.unwrap();
    assert!(error.to_string().starts_with("the lease expired "), "{error}");
    // The new session does not advertise the expired route.
    let again = Script::establish(&listener);
    again.expect(&end_of_rib_v4());
    again.expect(&end_of_rib_v6());
    drop(again);
    running.stop("");
}

#[test]
fn a_peer_that_does_not_read_is_reset_on_lease_expiry() {
    let listener = listen();
    socket2::SockRef::from(&listener).set_recv_buffer_size(4096).unwrap();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    let script = Script::establish(&listener);
    script.expect(&end_of_rib_v4());
    script.expect(&end_of_rib_v6());
    // More data than the peer's receive buffer holds, so the withdrawals are queued behind it.
    let prefixes = (0..4000_u32).map(|i| IpNetwork::from(IpAddr::V4(Ipv4Addr::from_bits(0x0a40_0000 + i))));
    running.routes.send(leased(prefixes));
    script.stream.peek(&mut [0]).expect("nothing was sent");
    // The grant disappears with its routes, which keep their deadline.
    let routes = running.routes.clone();
    let until = end_lease(&running, &peer, move || routes.send(RouteSet::default()));
    let status = running.wait(&peer, |status| !status.established());
    assert!(status.since >= until && status.outstanding.is_empty());
    assert_eq!(end_of(&script), Err(ErrorKind::ConnectionReset));
    running.handle.stop("", clock::now());
    running.join();
}

#[test]
fn the_watchdog_resets_an_expired_session_while_the_runtime_hangs() {
    let listener = listen();
    let peer = settings(&listener);
    let running = Running::start(vec![peer.clone()], leased([vip()]));
    let script = Script::with_route(&listener);
    let (release, hang) = std::sync::mpsc::sync_channel::<()>(0);
    let until = end_lease(&running, &peer, move || hang.recv().unwrap());
    assert_eq!(end_of(&script), Err(ErrorKind::ConnectionReset));
    assert!(clock::now() >= until + watchdog::GRACE);
    release.send(()).unwrap();
    let status = running.wait(&peer, |status| status.last_error.is_some());
    assert_eq!(
        status.last_error.unwrap(),
        "the lease expired while vipcast was unresponsive: connection reset by the watchdog"
    );
    assert!(status.outstanding.is_empty());
    running.handle.stop("", clock::now());
    running.join();
}
