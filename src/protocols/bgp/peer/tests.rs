//! One peer, stepped by the test, which can therefore inspect its socket and choose the time.

mod attempts;
mod closing;
mod reports;
mod shutdown;

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener};

use socket2::SockRef;

use super::*;
use crate::bfd::{HopMode, Path};
use crate::bgp::SpeakerConfig;
use crate::bgp::adj_out::AdjOut;
use vipcast_base::peer::{BfdSettings, Hops, LocalEnd, SpeakerOverrides};
use vipcast_base::time::Until;
use vipcast_base::vip::Announcement;
use vipcast_host::sockopt;
use vipcast_runtime::captured_log::CapturedLog;
use vipcast_wire::bgp::{
    Capability, Family, NextHop, Notification, Open, Outgoing, RestartState, Session, Update, encode,
};

const LOCAL_AS: u32 = 65001;
const TIMEOUT: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_secs(3600);

/// A peer in Idle with these routes, and its status.
pub(super) fn peer_with(settings: PeerSettings, routes: publish::Receiver<RouteSet>) -> (Peer, Statuses) {
    let config = SpeakerConfig {
        local_as: LOCAL_AS,
        router_id: Ipv4Addr::new(10, 0, 0, 1),
        hold_time: Duration::from_secs(90),
        keepalive: Duration::from_secs(30),
        patience: None,
        listen_port: 0,
        peers: Vec::new(),
    };
    let config = config.for_peer(&settings);
    let key = settings.key();
    let statuses = Statuses::new([(key.clone(), PeerStatus::unknown(clock::now(), false))].into());
    let context = PeerContext {
        routes,
        passwords: publish::constant(Passwords::new()),
        addresses: publish::constant(HostAddresses::new()),
        stop: publish::constant(None),
        desired: publish::constant(DesiredPeer { settings: settings.clone(), exit_reason: None }),
        draining: publish::constant(false),
        status: StatusWriter::new(statuses.clone(), key),
        watchdog: Watchdog::start().unwrap(),
        bfd: settings.bfd.map(|_| Service::start().unwrap()),
        incoming: settings.accepts_incoming().then(|| mpsc::channel(1).1),
        listener: None,
        graceful_restart: None,
    };
    let peer = Peer::new(config.fsm_config(&settings, 1), config.target(&settings), settings, context);
    (peer.unwrap(), statuses)
}

/// A peer whose connection is open, and the router's end of it.
struct Connected {
    peer: Peer,
    side: Side,
    router: std::net::TcpStream,
    statuses: Statuses,
    routes: publish::Sender<RouteSet>,
    _stop: publish::Sender<Option<StopRequest>>,
}

impl Connected {
    async fn open(address: &str, side: Side, edit: impl FnOnce(&mut PeerSettings)) -> Self {
        let listener = TcpListener::bind((address, 0)).unwrap();
        // The router satisfies ttl-security, and has little room for what it does not read.
        let socket = SockRef::from(&listener);
        let end = listener.local_addr().unwrap();
        if end.is_ipv4() { socket.set_ttl_v4(255) } else { socket.set_unicast_hops_v6(255) }.unwrap();
        socket.set_recv_buffer_size(4096).unwrap();

        let connect = if side == Side::Outgoing { Connect::Active } else { Connect::Passive };
        let mut settings = PeerSettings::new(PeerHost::Address(end.ip()), end.port(), Some(65000));
        settings.connect = connect;
        edit(&mut settings);
        let (routes, receiver) = publish::channel(RouteSet::default());
        let (mut peer, statuses) = peer_with(settings, receiver);
        let stop = publish::Sender::new(None);
        peer.context.stop = stop.subscribe();
        peer.fsm.handle_both(clock::now(), &Input::Start);

        if side == Side::Incoming {
            peer.admit(clock::now(), TcpStream::connect(end).await.unwrap());
        }
        run_until(&mut peer, |peer| peer.fsm.state().name() == StateName::OpenSent).await;
        let (router, _) = listener.accept().unwrap();
        router.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { peer, side, router, statuses, routes, _stop: stop }
    }

    async fn establish(&mut self, hold_time: u16) {
        let asn = self.peer.settings.asn.unwrap();
        self.establish_with(router_open(asn, hold_time)).await;
    }

    async fn establish_with(&mut self, open: Open) {
        for message in [Outgoing::Open(open), Outgoing::Keepalive] {
            self.router.write_all(&encode(&message, &Session::default())).unwrap();
        }
        run_until(&mut self.peer, |peer| peer.fsm.state().name() == StateName::Established).await;
    }

    /// A session without a hold time, whose router has acknowledged one route.
    async fn advertising(until: Until, edit: impl FnOnce(&mut PeerSettings)) -> Self {
        let mut session = Self::open("127.0.0.1", Side::Outgoing, edit).await;
        session.routes.send(host_routes(1, until));
        session.establish(0).await;
        run_until(&mut session.peer, |peer| peer.links.outgoing.is_synchronized()).await;
        session
    }

    /// Requests a stop that may take an hour.
    fn stop(&mut self, routes: Routes) {
        self.stop_within(HOUR, routes);
    }

    fn stop_within(&mut self, limit: Duration, routes: Routes) {
        let request = StopRequest { text: String::new(), deadline: clock::now() + limit, routes };
        self.peer.context.stop = publish::constant(Some(request));
        self.peer.on_stop_request(StopCause::Requested);
    }

    fn link(&mut self) -> &mut link::ConnectedLink {
        let Link::Connected(link) = &mut self.peer.links[self.side] else { panic!("not connected") };
        link
    }

    fn socket(&self) -> SockRef<'_> {
        let Link::Connected(link) = &self.peer.links[self.side] else { panic!("not connected") };
        SockRef::from(link.connection.stream())
    }

    /// Advertises routes until the socket accepts no more. Without a hold time, only that starts a timer.
    async fn blocked() -> Self {
        let mut session = Self::open("127.0.0.1", Side::Outgoing, |_| ()).await;
        session.establish(0).await;
        session.socket().set_send_buffer_size(4096).unwrap();
        session.routes.send(host_routes(6000, Until::Forever));
        run_until(&mut session.peer, |peer| peer.fsm.next_deadline().is_some()).await;
        session
    }

    fn status(&self) -> PeerStatus {
        self.statuses.get()[&self.peer.settings.key()].clone()
    }

    fn last_error(&self) -> Option<String> {
        self.status().last_error.as_ref().map(ToString::to_string)
    }

    /// Discards the remaining data, and returns how the stream ends.
    fn end(&self) -> Result<u64, ErrorKind> {
        io::copy(&mut &self.router, &mut io::sink()).map_err(|error| error.kind())
    }
}

fn router_open(asn: u32, hold_time: u16) -> Open {
    let capabilities =
        vec![Capability::Multiprotocol(Family::Ipv4Unicast), Capability::FourOctetAs(asn), Capability::ExtendedNextHop];
    Open { asn, hold_time, id: Ipv4Addr::new(10, 0, 0, 254), capabilities }
}

async fn run_until(peer: &mut Peer, mut is_reached: impl FnMut(&Peer) -> bool) {
    let running = async {
        peer.run_ready_work();
        while !is_reached(peer) {
            peer.wait_for_event().await;
            peer.run_ready_work();
        }
    };
    tokio::time::timeout(TIMEOUT, running).await.expect("the peer has not got there");
}

fn host_routes(count: u32, until: Until) -> RouteSet {
    let prefixes = (0..count).map(|i| IpNetwork::from(IpAddr::V4(Ipv4Addr::from_bits(0x0a40_0000 + i))));
    prefixes.map(|prefix| (prefix, Announcement::new(until))).collect()
}

#[tokio::test]
async fn dialed_and_accepted_connections_have_the_options_of_their_peer() {
    // The distance, the router's AS, the TTL, and the seconds for which the OPEN may stay unacknowledged.
    let cases = [
        (Hops::Default, 65000, 1, 81),
        (Hops::Default, LOCAL_AS, 64, 81),
        (Hops::Multihop, 65000, 50, 81),
        (Hops::Security(2), 65000, 255, 10),
    ];
    let connections = ["127.0.0.1", "::1"].into_iter().flat_map(|address| Side::ALL.map(|side| (address, side)));
    for (address, side) in connections {
        for (hops, asn, ttl, seconds) in cases {
            let mut session = Connected::open(address, side, |peer| (peer.hops, peer.asn) = (hops, Some(asn))).await;
            let case = format!("{address}, {side:?}, {hops:?}, AS {asn}");
            let socket = session.socket();
            let (actual_ttl, class) = match address {
                "::1" => (socket.unicast_hops_v6(), socket.tclass_v6()),
                _ => (socket.ttl_v4(), socket.tos_v4()),
            };
            assert_eq!((actual_ttl.unwrap(), class.unwrap()), (ttl, 0xc0), "{case}");
            assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap(), "{case}");
            assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(seconds)), "{case}");

            session.establish(60).await;
            assert_eq!(session.status().found, None, "{case}");
            assert_eq!(session.socket().tcp_user_timeout().unwrap(), Some(Duration::from_secs(54)), "{case}");
        }
    }
}

#[tokio::test]
async fn the_send_hold_timer_runs_while_the_router_does_not_read() {
    let mut session = Connected::blocked().await;
    // The runtime regards the socket as readable until a read has found nothing.
    session.peer.read(clock::now(), Side::Outgoing);
    let mut router = session.router.try_clone().unwrap();
    let reader = std::thread::spawn(move || while router.read(&mut [0; 4096]).is_ok_and(|length| length > 0) {});
    let event = tokio::time::timeout(TIMEOUT, session.peer.links.outgoing.event()).await;
    assert!(matches!(event, Ok(Event::Writable)), "{event:?}");
    run_until(&mut session.peer, |peer| peer.links.outgoing.is_synchronized()).await;
    assert_eq!(session.peer.fsm.next_deadline(), None);
    session.router.shutdown(std::net::Shutdown::Both).unwrap();
    reader.join().unwrap();
}

/// After an ordinary close, the kernel would go on sending advertisements, and the router would keep the routes.
#[tokio::test]
async fn a_session_that_ends_with_undelivered_routes_is_reset() {
    let mut session = Connected::blocked().await;
    let expiry = session.peer.fsm.next_deadline().unwrap();
    session.peer.check_timers(expiry);
    session.peer.run_actions(expiry);
    assert_eq!(session.end(), Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn a_shutdown_does_not_wait_for_a_router_that_does_not_read() {
    let mut session = Connected::blocked().await;
    session.stop_within(Duration::from_millis(200), Routes::Withdraw);
    run_until(&mut session.peer, Peer::is_session_shut_down).await;
    assert_eq!(session.end(), Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn the_session_wakes_at_the_deadline_of_a_route_and_resets_itself() {
    // A process that resumes must not answer a message first.
    let wakeups: [fn(&mut Peer, Instant); 2] = [Peer::check_timers, |peer, now| peer.read(now, Side::Outgoing)];
    for wake in wakeups {
        let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
        session.establish(0).await;
        let until = clock::now() + HOUR;
        session.routes.send(host_routes(1, Until::At(until)));
        run_until(&mut session.peer, |peer| peer.next_deadline() == Some(until)).await;

        wake(&mut session.peer, until);
        session.peer.run_actions(until);
        let reason = "the lease expired before the withdrawal was delivered: connection reset";
        assert_eq!(session.last_error().as_deref(), Some(reason));
        assert_eq!(session.end(), Err(ErrorKind::ConnectionReset));
    }
}

#[tokio::test]
async fn bfd_starts_a_second_after_the_session() {
    let bfd = Some(BfdSettings { tx: HOUR / 100, rx: HOUR / 100, multiplier: 3, strict: false });
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |peer| peer.bfd = bfd).await;
    session.establish(0).await;
    let start = session.peer.bfd.as_ref().unwrap().next_deadline();
    // It has started already if the machine is slow.
    assert!(start.is_none_or(|start| start <= clock::now() + Duration::from_secs(1)), "{start:?}");
    assert!(session.peer.bfd.as_ref().unwrap().has_path());
}

#[tokio::test]
async fn a_router_that_keeps_refusing_the_open_is_offered_the_family_of_the_vips() {
    let mut settings = PeerSettings::new(PeerHost::Address(Ipv4Addr::LOCALHOST.into()), 179, Some(65000));
    settings.connect = Connect::Passive;
    settings.avoid_source = vec!["2001:db8::40".parse().unwrap()];
    let (mut peer, _) = peer_with(settings, publish::constant(RouteSet::default()));
    peer.fsm.handle_both(clock::now(), &Input::Start);
    let mut now = clock::now();
    for _ in 0..2 {
        peer.fsm.handle(now, Side::Incoming, Input::Connected);
        peer.run_actions(now);
        let cease = vipcast_wire::bgp::Message::Notification(Notification::plain((6, 0)));
        peer.fsm.handle(now, Side::Incoming, Input::Received(cease));
        now = now + Duration::from_secs(20);
        peer.fsm.handle_timeout(now);
        peer.run_actions(now);
    }
    peer.fsm.handle(now, Side::Incoming, Input::Connected);
    let Some((_, Action::Send(Outgoing::Open(open)))) = peer.fsm.poll_action() else { panic!("no OPEN") };
    let offers = |family| open.capabilities.contains(&Capability::Multiprotocol(family));
    assert_eq!([Family::Ipv4Unicast, Family::Ipv6Unicast].map(offers), [false, true]);
}

#[tokio::test]
async fn a_password_that_the_router_does_not_accept_yet_is_probed_again() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let end = listener.local_addr().unwrap();
    sockopt::set_md5_key(&listener, end.ip(), &"new".into()).unwrap();
    let settings = PeerSettings::new(PeerHost::Address(end.ip()), end.port(), Some(65000));
    let settings = PeerSettings { password: Some("old".into()), ..settings };
    let (mut peer, _) = peer_with(settings, publish::constant(RouteSet::default()));
    // The router has connected with the old password.
    peer.track_password(Side::Incoming, StateName::Active, StateName::OpenSent, &Reason::Connected);
    peer.rotation.change(&"new".into(), true);

    let failed_at = clock::now();
    peer.on_probe_result(failed_at, ProbeResult::Silence);
    listener.set_nonblocking(true).unwrap();
    let router = tokio::net::TcpListener::from_std(listener).unwrap();
    tokio::time::timeout(TIMEOUT, router.accept()).await.expect("no further probe").unwrap();
    assert!(clock::now() >= failed_at + Duration::from_secs(2));
}

#[tokio::test]
async fn a_connect_retry_time_applies_from_the_start() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |peer| peer.connect_retry = Some(HOUR)).await;
    let now = clock::now();
    session.peer.on_connection_lost(now, Side::Outgoing, "closed");
    assert!(session.peer.fsm.next_deadline() >= Some(now + HOUR / 2));
}

/// The routes count as outstanding until the connection has closed, and a router behind a failed path never closes it.
#[tokio::test]
async fn a_path_failure_leaves_only_a_moment_for_the_cease() {
    let [local, remote] =
        [(); 2].map(|()| IpAddr::V4(Ipv4Addr::from_bits(rand::random_range(0x7f01_0000..0x7fff_fffe))));
    let interval = Duration::from_millis(100);
    let timers = BfdSettings { tx: interval, rx: interval, multiplier: 3, strict: false };
    let edit = |peer: &mut PeerSettings| (peer.bfd, peer.source) = (Some(timers), LocalEnd::Address(local));
    let mut session = Connected::open(&remote.to_string(), Side::Outgoing, edit).await;
    session.establish(0).await;
    let router = Service::start().unwrap().session(timers, clock::now());
    let path = Path { local: remote, remote: local, scope: 0, interface: None, reach: HopMode::Single };
    router.set_path(path.clone());
    let (statuses, key) = (session.statuses.clone(), session.peer.settings.key());
    run_until(&mut session.peer, |_| statuses.get()[&key].bfd.as_ref().is_some_and(|bfd| bfd.up_count > 0)).await;

    // The router falls silent on this path.
    router.set_path(Path { remote, ..path });
    run_until(&mut session.peer, |peer| peer.fsm.state().name() != StateName::Established).await;
    let deadline = if let Link::Connected(link) = &session.peer.links.outgoing { link.close_deadline } else { None };
    assert!(deadline <= Some(clock::now() + CEASE_TIMEOUT), "{deadline:?}");
}

#[tokio::test]
async fn a_route_that_expires_in_the_write_buffer_is_not_sent() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    session.establish(0).await;
    let until = clock::now();
    session.routes.send(host_routes(1, Until::At(until)));
    session.peer.routes_changed = true;
    // The process pauses between these steps.
    session.peer.queue_updates(until.saturating_sub(Duration::from_secs(1)), Side::Outgoing);
    session.peer.write(Side::Outgoing);
    assert!(matches!(session.peer.links.outgoing, Link::None));
}

#[tokio::test]
async fn the_status_shows_a_restarted_router_until_its_end_of_rib() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    let mut open = router_open(65000, 0);
    open.offer_graceful_restart(HOUR, RestartState::Restarted);
    session.establish_with(open).await;
    assert!(session.status().is_deferring);

    let end_of_rib = Outgoing::Update(Update::EndOfRib(Family::Ipv4Unicast));
    session.router.write_all(&encode(&end_of_rib, &Session::default())).unwrap();
    let reading = async {
        while session.status().is_deferring {
            session.peer.links.outgoing.event().await;
            session.peer.read(clock::now() + Duration::from_secs(10), Side::Outgoing);
        }
    };
    tokio::time::timeout(TIMEOUT, reading).await.expect("the router still defers");
}

#[tokio::test]
async fn a_mismatch_is_explained_and_shown_until_a_session_is_established() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    let rejection = Reason::Received(Notification::plain((2, 2)));
    session.peer.on_state_change(clock::now(), Side::Outgoing, StateName::OpenSent, StateName::Idle, &rejection);
    let mismatch = session.status().mismatch.unwrap();
    assert_eq!(session.last_error(), Some(format!("{rejection}; the peer {}", mismatch.cause())));
    session.establish(0).await;
    assert_eq!(session.status().mismatch, None);
}

#[tokio::test]
async fn with_default_timers_the_tcp_timeout_follows_the_patience() {
    let overrides = SpeakerOverrides {
        local_as: LOCAL_AS,
        router_id: None,
        hold_time: Duration::from_secs(12),
        keepalive: Duration::from_secs(1),
        patience: Some(Duration::from_secs(30)),
        graceful_restart: false,
    };
    for (router_hold_time, seconds) in [(180, 27), (10, 9)] {
        let mut session = Connected::open("127.0.0.1", Side::Outgoing, |peer| peer.overrides = Some(overrides)).await;
        session.establish(router_hold_time).await;
        assert_eq!(session.socket().tcp_user_timeout().unwrap(), Some(Duration::from_secs(seconds)));
    }
}

#[tokio::test]
async fn only_a_declared_peer_prefers_an_ipv4_next_hop_to_an_extended_one() {
    let overrides = SpeakerOverrides {
        local_as: LOCAL_AS,
        router_id: None,
        hold_time: HOUR,
        keepalive: HOUR,
        patience: None,
        graceful_restart: false,
    };
    for overrides in [None, Some(overrides)] {
        let edit = |peer: &mut PeerSettings| (peer.extended_next_hop, peer.overrides) = (true, overrides);
        let mut session = Connected::open("::1", Side::Outgoing, edit).await;
        let loopback = ["127.0.0.1/8", "::1/128"].map(|network| network.parse().unwrap());
        session.peer.context.addresses = publish::constant([("lo".to_owned(), loopback.into())].into());
        session.routes.send(host_routes(1, Until::Forever));
        session.establish(0).await;
        let next_hop = session.status().paths.values().next().unwrap().next_hop;
        assert_eq!(matches!(next_hop, NextHop::V4(_)), overrides.is_some(), "{next_hop:?}");
    }
}

#[tokio::test]
async fn a_password_that_is_sent_again_does_not_interrupt_an_attempt() {
    let settings = PeerSettings::new(PeerHost::Address(Ipv4Addr::LOCALHOST.into()), 179, Some(65000));
    let settings = PeerSettings { password: Some("same".into()), ..settings };
    let (mut peer, _) = peer_with(settings, publish::constant(RouteSet::default()));
    peer.fsm.handle_both(clock::now(), &Input::Start);
    while peer.fsm.poll_action().is_some() {}
    for (password, restarts) in [("same", false), ("other", true)] {
        peer.context.passwords = publish::constant([(peer.settings.key(), password.into())].into());
        peer.on_password_change(clock::now());
        assert_eq!(peer.fsm.has_actions(), restarts);
    }
}

#[tokio::test]
async fn routes_that_only_the_local_kernel_has_are_not_delivered() {
    let mut session = Connected::open("127.0.0.1", Side::Outgoing, |_| ()).await;
    session.establish(0).await;
    session.socket().set_send_buffer_size(100_000).unwrap();
    session.routes.send(host_routes(3000, Until::Forever));
    let is_queued = |adj_out: &AdjOut| !adj_out.outstanding().is_empty() && adj_out.is_drained();
    run_until(&mut session.peer, |peer| peer.links.outgoing.adj_out().is_some_and(is_queued)).await;
    let Link::Connected(link) = &session.peer.links.outgoing else { panic!("not connected") };
    assert!(link.connection.is_flushed() && !link.connection.is_delivered());
    assert!(!session.peer.links.outgoing.is_synchronized());
}

/// The announcer unbinds an address unless it is outstanding, so that must be published before the route is sent.
#[tokio::test]
async fn a_route_is_outstanding_while_it_waits_for_room() {
    let mut session = Connected::blocked().await;
    session.routes.send(host_routes(6001, Until::Forever));
    session.peer.routes_changed = true;
    session.peer.run_ready_work();
    assert_eq!(session.status().outstanding.len(), 6001);

    let queued = session.link().connection.queued_offset();
    session.peer.send(clock::now(), Side::Outgoing, Outgoing::Keepalive);
    assert_eq!(session.link().connection.queued_offset(), queued, "a KEEPALIVE is redundant behind other output");
}

#[tokio::test]
async fn the_polls_for_an_acknowledgement_slow_down_and_end_with_it() {
    let mut session = Connected::blocked().await;
    let mut polled_at = clock::now() + HOUR;
    for _ in 0..4 {
        session.link().check_delivery(polled_at);
        polled_at = session.peer.links.outgoing.next_deadline().unwrap();
    }
    session.link().check_delivery(polled_at);
    assert_eq!(session.peer.links.outgoing.next_deadline(), Some(polled_at + Duration::from_millis(5)));

    let session = Connected::advertising(Until::Forever, |_| ()).await;
    assert_eq!(session.peer.next_deadline(), None);
}

#[tokio::test]
async fn a_router_that_keeps_sending_leaves_time_for_other_sessions() {
    let mut session = Connected::advertising(Until::Forever, |_| ()).await;
    session.router.write_all(&encode(&Outgoing::Keepalive, &Session::default())).unwrap();
    session.peer.links.outgoing.event().await;
    assert!(futures::future::poll_immediate(session.peer.wait_for_event()).await.is_none());
}
