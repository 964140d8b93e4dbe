//! Sessions in a network namespace: source addresses, peers that are tied to an interface, and port 179.

use std::net::{SocketAddr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::process::{Command, Stdio};

use rustix::thread::CapabilitySet;
use socket2::{Domain, Socket, Type};

use super::*;
use crate::bgp::socket::interface_index;
use crate::bgp::{Obstacle, connected_speaker};
use vipcast_base::peer::Connect;
use vipcast_host::namespace::{Neighbor, ip, isolate, set_capability, sysctl};
use vipcast_wire::bgp::error;

/// Cables eth0 (10.0.0.0/24) and eth1 (10.0.1.0/24) to a router, which has the addresses that end in 254.
async fn cabled_router() -> Neighbor {
    isolate();
    let router = Neighbor::new();
    for number in 0..2 {
        router.cable(&format!("eth{number}")).await;
        router.ip(&format!("address add 10.0.{number}.254/24 dev eth{number}"));
    }
    router
}

/// The same for a test that blocks.
fn router() -> Neighbor {
    tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap().block_on(cabled_router())
}

/// Connects from the router to the speaker. A link-local address is that on the router's `interface`.
fn dial(router: &Neighbor, from: Option<&str>, to: &str, interface: &str, running: &Running) -> Script {
    let address: IpAddr = to.parse().unwrap();
    let ends = running.handle.listen_addresses();
    let port = ends.iter().find(|end| end.is_ipv4() == address.is_ipv4()).unwrap().port();
    router.enter(|| {
        let to = match address {
            IpAddr::V4(_) => SocketAddr::new(address, port),
            IpAddr::V6(v6) => SocketAddrV6::new(v6, port, 0, interface_index(interface).unwrap()).into(),
        };
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None).unwrap();
        if let Some(from) = from {
            socket.bind(&SocketAddr::new(from.parse().unwrap(), 0).into()).unwrap();
        }
        socket.connect_timeout(&to.into(), TIMEOUT).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        Script { stream: socket.into() }
    })
}

#[test]
#[ignore = "needs root"]
fn another_address_replaces_a_vip_that_the_kernel_would_choose_as_the_source() {
    let router = router();
    ip("address add 10.0.9.9/32 dev lo");
    ip("address add 10.0.1.1/24 dev eth1");
    ip("address add 10.0.0.40/24 dev eth0");
    ip("address add 10.0.0.41/24 dev eth0");
    ip("address add 10.0.0.2/24 dev eth0");
    ip("rule add from 10.0.0.2 unreachable");
    ip("address add 10.0.0.1/24 dev eth0");
    let listener = router.enter(|| TcpListener::bind("10.0.0.254:0").unwrap());
    // One is the control plane's, and the other has a route.
    let peer = PeerSettings { avoid_source: vec!["10.0.0.40".parse().unwrap()], ..settings(&listener) };
    let service = [("10.0.0.41/32".parse().unwrap(), Announcement::new(Until::Forever))];
    let running = Running::start(vec![peer.clone()], service.into_iter().collect());
    let status = running.wait(&peer, |status| status.state == StateName::OpenSent);
    assert_eq!(status.local.unwrap().ip().to_string(), "10.0.0.1");
    drop(listener);
    running.stop("");
}

#[test]
#[ignore = "needs root"]
fn a_session_uses_its_source_interface_although_the_route_leads_elsewhere() {
    let router = router();
    ip("address add 10.0.0.1/24 dev eth0");
    ip("address add 10.0.1.40/24 dev eth1");
    ip("address add 10.0.1.1/24 dev eth1");
    ip("route add 10.0.8.8 via 10.0.0.254");
    ip("route add 10.0.8.8 via 10.0.1.254 metric 9");
    router.ip("address add 10.0.8.8/32 dev lo");
    let listener = router.enter(|| TcpListener::bind("10.0.8.8:0").unwrap());
    let bound = PeerSettings { source: LocalEnd::Interface("eth1".to_owned()), ..settings(&listener) };
    let with_vip = PeerSettings { avoid_source: vec!["10.0.1.40".parse().unwrap()], ..bound.clone() };
    // Any device serves as a VRF.
    let in_vrf = PeerSettings { vrf: Some("eth1".to_owned()), ..settings(&listener) };
    for (peer, source) in [(bound, "10.0.1.40"), (with_vip, "10.0.1.1"), (in_vrf, "10.0.1.40")] {
        let running = Running::start(vec![peer.clone()], RouteSet::default());
        let status = running.wait(&peer, |status| status.state == StateName::OpenSent);
        assert_eq!(status.local.unwrap().ip().to_string(), source);
        running.handle.stop("", clock::now());
        running.join();
    }
}

#[test]
#[ignore = "needs root"]
fn a_peer_is_accepted_only_on_its_interface() {
    let router = router();
    ip("address add 10.0.0.1/24 dev eth0");
    ip("address add 10.0.1.1/24 dev eth1");
    ip("address add fd00::1/64 dev eth0 nodad");
    router.ip("address add fd00::2/64 dev eth0 nodad");
    let passive = |host| PeerSettings { connect: Connect::Passive, ..PeerSettings::new(host, 179, Some(65000)) };
    let source = LocalEnd::Interface("eth0".to_owned());
    let numbered = PeerSettings { source, ..passive(PeerHost::Address("10.0.0.254".parse().unwrap())) };
    let unnumbered = passive(PeerHost::Interface("eth0".to_owned()));
    let running = Running::start(vec![numbered, unnumbered.clone()], RouteSet::default());

    let rejection = notification(error::CEASE_CONNECTION_REJECTED);
    dial(&router, Some("10.0.0.254"), "10.0.1.1", "eth1", &running).expect(&rejection);
    dial(&router, None, "10.0.0.1", "eth0", &running).expect(&our_open());

    dial(&router, None, "fe80::1", "eth1", &running).expect(&rejection);
    dial(&router, None, "fd00::1", "eth0", &running).expect(&rejection);
    let script = dial(&router, None, "fe80::1", "eth0", &running);
    let status = running.wait(&unnumbered, |status| status.state == StateName::OpenSent);
    assert_eq!(status.found, Some("fe80::2".parse().unwrap()));
    drop(script);
    running.stop("");
}

#[test]
#[ignore = "needs root"]
fn a_link_local_peer_is_accepted_only_on_its_own_link() {
    let router = router();
    let peer = PeerSettings {
        connect: Connect::Passive,
        source: LocalEnd::Interface("eth0".to_owned()),
        ..PeerSettings::new(PeerHost::Address("fe80::2".parse().unwrap()), 179, Some(65000))
    };
    let running = Running::start(vec![peer], RouteSet::default());
    dial(&router, None, "fe80::1", "eth1", &running).expect(&notification(error::CEASE_CONNECTION_REJECTED));
    dial(&router, None, "fe80::1", "eth0", &running).expect(&our_open());
    running.stop("");
}

#[test]
#[ignore = "needs root"]
fn an_ipv6_vip_is_not_replaced_by_a_link_local_source() {
    let router = router();
    ip("address add fd00::40/64 dev eth0 nodad");
    router.ip("address add fd00::fe/64 dev eth0 nodad");
    let peer = PeerSettings {
        avoid_source: vec!["fd00::40".parse().unwrap()],
        source: LocalEnd::Interface("eth0".to_owned()),
        ..PeerSettings::new(PeerHost::Address("fd00::fe".parse().unwrap()), 179, Some(65000))
    };
    for source in [peer.source.clone(), LocalEnd::Any] {
        let target = config(Vec::new()).target(&PeerSettings { source, ..peer.clone() });
        let ends = target.ends(&|address| peer.avoid_source.contains(&address));
        assert!(matches!(ends, Err(Error::NoSource(..))), "{ends:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn an_unnumbered_peer_and_its_bfd_use_their_own_link() {
    let router = router();
    let (listener, bfd) = router.enter(|| {
        let end = |port| SocketAddrV6::new("fe80::2".parse().unwrap(), port, 0, interface_index("eth1").unwrap());
        (TcpListener::bind(end(0)).unwrap(), std::net::UdpSocket::bind(end(3784)).unwrap())
    });
    // As a router, it answers the echo request to all routers.
    router.enter(|| sysctl("ipv6/conf/all/forwarding", "1"));
    let port = listener.local_addr().unwrap().port();
    let interval = Duration::from_millis(300);
    let timers = BfdSettings { tx: interval, rx: interval, multiplier: 3, strict: false };
    let mut peer = PeerSettings::new(PeerHost::Interface("eth1".to_owned()), port, Some(65000));
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    running.wait(&peer, |status| status.state == StateName::OpenSent);
    drop(Script::accept(&listener));

    peer.bfd = Some(BfdSettings { strict: true, ..timers });
    running.set(vec![peer.clone()]).unwrap();
    running.wait(&peer, |status| status.obstacle == Some(Obstacle::BfdDown));
    bfd.set_read_timeout(Some(TIMEOUT)).unwrap();
    assert_eq!(bfd.recv_from(&mut [0; 100]).unwrap().1.ip().to_string(), "fe80::1");

    // Only its connection shows where a passive peer is, so it is not held back like that of a numbered one.
    peer.connect = Connect::Passive;
    running.set(vec![peer]).unwrap();
    dial(&router, None, "fe80::1", "eth1", &running).expect(&notification(error::CEASE_CONNECTION_REJECTED));
    running.stop("");
}

#[test]
#[ignore = "needs root"]
fn a_routing_daemon_that_has_accepted_the_router_is_found_and_awaited() {
    let router = router();
    ip("address add 10.0.0.1/24 dev eth0");
    let listener = TcpListener::bind("0.0.0.0:179").unwrap();
    let _theirs = router.enter(|| TcpStream::connect("10.0.0.1:179").unwrap());
    let [accepted, listener] = [OwnedFd::from(listener.accept().unwrap().0), listener.into()];
    // The child keeps both sockets until its input ends.
    let mut daemon = Command::new("cat").stdin(Stdio::piped()).stdout(accepted).stderr(listener).spawn().unwrap();

    let peer = PeerSettings::new(PeerHost::Address("10.0.0.254".parse().unwrap()), 179, Some(65000));
    assert!(connected_speaker(&peer, &config(Vec::new())).unwrap().is_some());
    let running = Running::start(vec![peer.clone()], RouteSet::default());
    running.wait(&peer, |status| status.obstacle == Some(Obstacle::OtherSpeaker));
    daemon.wait().unwrap();
    running.wait(&peer, |status| status.last_error.iter().any(|error| error.cause.starts_with("waiting for another")));
    running.stop("");
}

#[test]
#[ignore = "needs root"]
fn a_port_that_may_not_be_bound_is_reported_instead_of_ending_the_speaker() {
    isolate();
    set_capability(CapabilitySet::NET_BIND_SERVICE, false);
    let peer = PeerSettings { connect: Connect::Passive, ..settings(&listen()) };
    let running =
        Running::start_with(SpeakerConfig { listen_port: 179, ..config(vec![peer.clone()]) }, RouteSet::default());
    let error = running.wait(&peer, |status| status.last_error.is_some()).last_error.unwrap();
    assert_eq!(error.to_string(), Error::PortDenied("0.0.0.0:179".parse().unwrap()).to_string());
    running.stop("");
}
