use std::net::Ipv4Addr;

use super::*;
use crate::bfd::{BfdSettings, scripted_handle};
use crate::bgp::RouteSet;
use crate::bgp::fsm::Input;
use crate::bgp::other_speaker::Endpoints;
use crate::bgp::peer::Peer;
use crate::bgp::peer::conflict::WatchResult;
use crate::bgp::peer::status::Statuses;
use crate::bgp::peer::stop::StopCause;
use crate::bgp::peer::tests::peer_with;
use crate::bgp::settings::Connect;
use vipcast_base::vip::PeerHost;
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_runtime::{clock, publish};

/// An unresponsive loopback peer with BFD in strict mode.
fn strict_peer(connect: Connect, source: LocalEnd) -> (Peer, Statuses) {
    let host = IpAddr::V4(Ipv4Addr::LOCALHOST);
    let interval = Duration::from_millis(300);
    let bfd = BfdSettings { tx: interval, rx: interval, multiplier: 3, strict: true };
    let settings = PeerSettings::new(PeerHost::Address(host), 179, Some(65000));
    peer_with(PeerSettings { bfd: Some(bfd), connect, source, ..settings }, publish::constant(RouteSet::default()))
}

fn bfd_source(peer: &Peer) -> Option<IpAddr> {
    peer.bfd.as_ref()?.path.as_ref().map(|path| path.local)
}

#[tokio::test]
async fn strict_bfd_follows_the_bgp_source_address() {
    let [first, second] = [2, 3].map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 0, n)));
    let (mut peer, _) = strict_peer(Connect::Active, LocalEnd::Address(first));
    assert_eq!(bfd_source(&peer), None);
    let obstacle = Some("BFD is Down in strict mode: no packets received from the peer".to_owned());
    assert_eq!((peer.strict_bfd_obstacle(), bfd_source(&peer)), (obstacle.clone(), Some(first)));
    peer.dialer.target.source = LocalEnd::Address(second);
    assert_eq!((peer.strict_bfd_obstacle(), bfd_source(&peer)), (obstacle, Some(second)));
}

#[tokio::test]
async fn strict_bfd_of_a_passive_peer_is_retried_and_reported() {
    let [vip, own] = [2, 3].map(|n| IpAddr::V4(Ipv4Addr::new(127, 0, 0, n)));
    let (mut peer, statuses) = strict_peer(Connect::Passive, LocalEnd::Address(vip));
    peer.settings.avoid_source.push(vip);
    let key = peer.settings.key();
    peer.fsm.handle_both(clock::now(), &Input::Start);
    peer.run_ready_work();
    assert_eq!(peer.next_deadline(), None);
    let source_is_vip = format!(
        "source address {vip} for peer {key} is a VIP, which moves on failover; use one of the node's own \
         addresses"
    );
    let no_packets = "BFD is Down in strict mode: no packets received from the peer".to_owned();
    for (source, path, obstacle) in [(vip, None, source_is_vip), (own, Some(own), no_packets)] {
        peer.dialer.target.source = LocalEnd::Address(source);
        let now = clock::now();
        assert!(!peer.can_admit(now));
        assert_eq!(peer.next_deadline(), Some(now + PATH_REFRESH_INTERVAL));
        assert_eq!((bfd_source(&peer), &statuses.get()[&key].last_error), (path, &Some(obstacle.into())));
    }
    // A stop cancels the path refresh.
    peer.on_stop_request(StopCause::HandlesDropped);
    assert!(!peer.can_admit(clock::now()));
    assert_eq!(peer.bfd.as_ref().unwrap().next_deadline(), None);
}

#[tokio::test]
async fn bfd_starts_a_second_after_established_or_three_after_a_stalled_connection() {
    let local_end = "127.0.0.4:0".parse().unwrap();
    let remote = "127.0.0.1:179".parse().unwrap();
    let start = clock::now();
    let at = |millis| start + Duration::from_millis(millis);
    for (established, due) in [(Some(at(100)), 1100), (Some(at(2900)), 3900), (None, 3000)] {
        let (mut peer, _) = strict_peer(Connect::Active, LocalEnd::Any);
        peer.bfd.as_mut().unwrap().is_strict = false;
        peer.set_bfd_path(at(0), local_end, remote);
        peer.set_bfd_path(at(50), local_end, remote);
        let bfd = peer.bfd.as_mut().unwrap();
        if let Some(now) = established {
            bfd.on_established(now);
        }
        bfd.start_if_due(at(due - 1));
        assert_eq!((bfd.path.is_some(), bfd.next_deadline()), (false, Some(at(due))));
        bfd.start_if_due(at(due));
        // A reconnect on the same path does not interrupt BFD, even after one on another path.
        peer.set_bfd_path(at(4500), "127.0.0.6:0".parse().unwrap(), remote);
        peer.set_bfd_path(at(5000), local_end, remote);
        assert_eq!((bfd_source(&peer), peer.bfd.as_ref().unwrap().next_deadline()), (Some(local_end.ip()), None));
    }
}

#[test]
fn bfd_is_multihop_if_bgp_is() {
    let mode = |hops, ibgp, on_link| hop_mode(hops, ibgp, || on_link);
    assert_eq!(mode(Hops::Default, false, false), HopMode::Single);
    assert_eq!(mode(Hops::Default, true, true), HopMode::Single);
    assert_eq!(mode(Hops::Default, true, false), HopMode::Multihop(1));
    assert_eq!(mode(Hops::Security(1), false, true), HopMode::Single);
    assert_eq!(mode(Hops::Security(2), false, true), HopMode::Multihop(254));
    assert_eq!(mode(Hops::Multihop, false, true), HopMode::Multihop(15));

    let ibgp_mode = |remote: &str| {
        let remote = SocketAddr::new(remote.parse().unwrap(), 179);
        path_between(remote, remote, &PeerSettings::new(PeerHost::Address(remote.ip()), 179, None), true).reach
    };
    let expected = [HopMode::Single, HopMode::Single, HopMode::Multihop(1)];
    assert_eq!(["127.0.0.9", "fe80::2", "198.51.100.1"].map(ibgp_mode), expected);
}

#[test]
fn bfd_leaves_through_the_interface_or_the_vrf_of_bgp() {
    let [local, remote] = ["[fe80::1%7]:50000", "[fe80::2%7]:179"].map(|end| end.parse::<SocketAddr>().unwrap());
    let plain = PeerSettings::new(PeerHost::Address(remote.ip()), 179, Some(65000));
    let in_vrf = PeerSettings { vrf: Some("red".to_owned()), ..plain.clone() };
    let bound = PeerSettings { source: LocalEnd::Interface("lo".to_owned()), ..in_vrf.clone() };
    for (settings, interface) in [(plain, None), (in_vrf, Some("red")), (bound, Some("lo"))] {
        let path = path_between(local, remote, &settings, false);
        assert_eq!((path.scope, path.interface.as_deref()), (7, interface));
    }
}

/// The other speaker needs the BFD port too.
#[tokio::test]
async fn a_passive_peer_that_yields_to_another_speaker_stops_bfd() {
    let own = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 5));
    let (mut peer, statuses) = strict_peer(Connect::Passive, LocalEnd::Address(own));
    peer.fsm.handle_both(clock::now(), &Input::Start);
    assert!(!peer.can_admit(clock::now()));
    assert_eq!(bfd_source(&peer), Some(own));
    peer.on_bfd_change(clock::now());

    let endpoints = Endpoints { local: SocketAddr::new(own, 0), remote: peer.dialer.target.peer };
    peer.on_watch_result(clock::now(), Ok(WatchResult::Rejected(endpoints)));
    assert_eq!(statuses.get()[&peer.settings.key()].obstacle, Some(Obstacle::OtherSpeaker));
    assert_eq!(statuses.get()[&peer.settings.key()].bfd, None);
    // Connections are rejected at once, instead of waiting for BFD.
    assert!(peer.can_admit(clock::now()));
    assert_eq!(bfd_source(&peer), None);
}

#[tokio::test]
async fn a_passive_peer_that_waits_for_bfd_is_logged_once() {
    let log = CapturedLog::start();
    let (mut peer, _) = strict_peer(Connect::Passive, LocalEnd::Address([127, 0, 0, 7].into()));
    let bfd = peer.bfd.as_mut().unwrap();
    for obstacle in [Some("down"), Some("down"), None] {
        bfd.track_passive_obstacle(clock::now(), obstacle, &peer.settings, &peer.context.status);
        assert_eq!(bfd.next_deadline().is_some(), obstacle.is_some());
    }
    assert_eq!(log.values("bfd_blocks_session", "reason"), ["down"]);
}

#[tokio::test]
async fn each_change_of_bfd_is_logged_once_and_a_failure_is_a_warning_except_during_a_stop() {
    const EVENTS: [&str; 5] = ["bfd_state", "bfd_timers", "bfd_down", "bfd_socket_failed", "bfd_packet_ignored"];
    type Edit = fn(&mut SessionStatus);
    let fail: Edit = |status| (status.view.state, status.failures) = (bfd::State::Down, status.failures + 1);
    let come_up: Edit = |status| status.view.state = bfd::State::Up;
    let steps: [(Edit, bool, &[&str]); 10] = [
        (|status| status.view.interval = Some(Duration::from_secs(1)), false, &[]),
        (come_up, false, &["bfd_state"]),
        (|status| status.view.interval = Some(Duration::from_millis(50)), false, &["bfd_timers"]),
        (|status| status.view.detection_time = Some(Duration::from_millis(150)), false, &["bfd_timers"]),
        (|status| status.error = Some("no route".to_owned()), false, &["bfd_socket_failed"]),
        (|status| status.discard_reason = Some("TTL 254".to_owned()), false, &["bfd_packet_ignored"]),
        (|_| (), false, &[]),
        (fail, false, &["bfd_down"]),
        (come_up, false, &["bfd_state"]),
        (fail, true, &["bfd_state"]),
    ];
    let (mut peer, _) = strict_peer(Connect::Active, LocalEnd::Any);
    let bfd = peer.bfd.as_mut().unwrap();
    let (status, handle) = scripted_handle();
    bfd.handle = handle;
    for (index, (edit, is_stopping, expected)) in steps.into_iter().enumerate() {
        let log = CapturedLog::start();
        status.update(edit);
        bfd.read_change(&peer.settings, &peer.context.status, is_stopping);
        assert_eq!(Vec::from_iter(EVENTS.into_iter().filter(|event| log.count(event) > 0)), expected, "step {index}");
    }
}

#[tokio::test]
async fn bfd_ends_the_backoff_only_when_it_comes_up_and_a_stop_waits_for_its_admin_down() {
    let (mut peer, _) = strict_peer(Connect::Active, LocalEnd::Any);
    let bfd = peer.bfd.as_mut().unwrap();
    let (status, handle) = scripted_handle();
    bfd.handle = handle;
    // The third was Up for a moment that the session has not seen.
    for (state, up_count, expected) in
        [(bfd::State::Up, 1, true), (bfd::State::Up, 1, false), (bfd::State::Down, 2, false)]
    {
        status.update(|status| (status.view.state, status.up_count) = (state, up_count));
        assert_eq!(bfd.read_change(&peer.settings, &peer.context.status, false).has_recovered, expected);
    }

    peer.strict_bfd_obstacle();
    peer.on_stop_request(StopCause::HandlesDropped);
    let mut running = Box::pin(peer.run());
    assert!(futures::future::poll_immediate(&mut running).await.is_none());
    status.update(|status| status.view.state = bfd::State::AdminDown);
    vipcast_host::namespace::expect("the end of the peer", running).await;
}
