use std::io::{Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr};

use socket2::SockRef;

use super::*;
use vipcast_base::peer::Connect;
use vipcast_host::namespace::{expect_idle, until};
use vipcast_runtime::captured_log::CapturedLog;

const TIMEOUT: Duration = Duration::from_secs(20);
const V4: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const V6: IpAddr = IpAddr::V6(Ipv6Addr::LOCALHOST);

fn passive(address: IpAddr, source: Option<&str>, password: Option<&str>) -> PeerSettings {
    PeerSettings {
        connect: Connect::Passive,
        source: source.map_or(LocalEnd::Any, |source| LocalEnd::Address(source.parse().unwrap())),
        password: password.map(SecretString::from),
        ..PeerSettings::new(PeerHost::Address(address), 179, Some(65000))
    }
}

/// A port that the kernel gives to no other socket. The listener can still bind it, as it can after a restart.
struct Port(Socket);

impl Port {
    fn reserve() -> Self {
        let socket = Socket::new(Domain::IPV6, Type::STREAM, None).unwrap();
        socket.set_only_v6(false).unwrap();
        socket.set_reuse_address(true).unwrap();
        socket.bind(&SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)).into()).unwrap();
        Self(socket)
    }

    fn at(&self, address: IpAddr) -> SocketAddr {
        SocketAddr::new(address, bound_address(&self.0).unwrap().port())
    }

    fn config(&self, peers: &[PeerSettings]) -> SpeakerConfig {
        SpeakerConfig {
            local_as: 65001,
            router_id: Ipv4Addr::new(10, 0, 0, 1),
            hold_time: Duration::from_secs(90),
            keepalive: Duration::from_secs(30),
            patience: None,
            listen_port: self.at(V4).port(),
            peers: peers.to_vec(),
        }
    }

    /// Connects as a router with ttl-security. A listener with another key or none does not answer, so this fails.
    fn connect(&self, address: IpAddr, password: Option<&str>) -> std::net::TcpStream {
        let to = self.at(address);
        let socket = Socket::new(Domain::for_address(to), Type::STREAM, None).unwrap();
        sockopt::set_min_ttl(&socket, address, MAX_TTL).unwrap();
        if let Some(password) = password {
            sockopt::set_md5_key(&socket, address, &password.into()).unwrap();
        }
        socket.connect_timeout(&to.into(), TIMEOUT).unwrap_or_else(|error| panic!("{to}, {password:?}: {error}"));
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        socket.into()
    }
}

fn listening_ips(listener: &Listener) -> Vec<String> {
    listener.addresses().get().iter().map(|address| address.ip().to_string()).collect()
}

/// Whether the listener passes a connection to the peer's queue, instead of rejecting it.
async fn is_queued(mut stream: std::net::TcpStream, queue: &mut mpsc::Receiver<TcpStream>) -> bool {
    let rejection = tokio::task::spawn_blocking(move || stream.read(&mut [0; 1]).unwrap());
    tokio::select! {
        biased;
        Some(_) = queue.recv() => true,
        _ = rejection => false,
    }
}

#[tokio::test]
async fn both_families_share_a_port_and_their_keys_follow_the_configuration() {
    let port = Port::reserve();
    let with = |password| port.config(&[passive(V4, None, password), passive(V6, None, password)]);
    let mut listener = Listener::bind(&with(None)).unwrap();
    for (before, after) in [(None, Some("old")), (Some("old"), Some("new")), (Some("new"), None)] {
        listener.reconfigure(&with(before), &with(after)).await.unwrap();
        port.connect(V4, after);
        port.connect(V6, after);
    }
    let classes = lock(&listener.sockets)
        .iter()
        .map(|(address, socket)| match address {
            SocketAddr::V4(_) => SockRef::from(socket).tos_v4().unwrap(),
            SocketAddr::V6(_) => SockRef::from(socket).tclass_v6().unwrap(),
        })
        .collect::<Vec<_>>();
    assert_eq!(classes, [0xc0; 2]);
}

#[tokio::test]
async fn a_source_address_need_not_exist_yet() {
    let peers = [passive(V4, Some("192.0.2.12"), None), passive(V6, Some("2001:db8::12"), None)];
    let listener = Listener::bind(&Port::reserve().config(&peers)).unwrap();
    assert_eq!(listening_ips(&listener), ["192.0.2.12", "2001:db8::12"]);
}

#[tokio::test]
async fn a_wildcard_replaces_an_address_on_its_port_unless_the_change_fails() {
    let port = Port::reserve();
    let peer = passive(V4, Some("127.0.0.1"), Some("key"));
    let narrow = port.config(std::slice::from_ref(&peer));
    let wide = port.config(&[passive(V4, None, Some("key"))]);
    let mut listener = Listener::bind(&narrow).unwrap();
    let mut queue = listener.register(&peer);
    listener.start_accepting().unwrap();

    let occupant = std::net::TcpListener::bind(port.at("127.0.0.2".parse().unwrap())).unwrap();
    assert!(matches!(listener.reconfigure(&narrow, &wide).await, Err(Error::PortInUse(_))));
    assert_eq!(listening_ips(&listener), ["127.0.0.1"]);
    assert!(is_queued(port.connect(V4, Some("key")), &mut queue).await);

    // This ends the listening even if a child process has a copy of the socket.
    rustix::net::shutdown(&occupant, Shutdown::Read).unwrap();
    listener.reconfigure(&narrow, &wide).await.unwrap();
    assert_eq!(listening_ips(&listener), ["0.0.0.0"]);
    assert!(is_queued(port.connect(V4, Some("key")), &mut queue).await);
}

#[tokio::test]
async fn only_a_registered_peer_gets_connections_and_only_those_to_its_source_address() {
    let port = Port::reserve();
    let peer = passive(V4, Some("127.0.0.1"), None);
    let anywhere = passive("127.0.0.9".parse().unwrap(), None, None);
    let mut listener = Listener::bind(&port.config(&[peer.clone(), anywhere])).unwrap();
    let mut queue = listener.register(&peer);
    listener.start_accepting().unwrap();

    assert!(is_queued(port.connect(V4, None), &mut queue).await);
    assert!(!is_queued(port.connect("127.0.0.3".parse().unwrap(), None), &mut queue).await);
    listener.unregister(&peer.key());
    assert!(!is_queued(port.connect(V4, None), &mut queue).await);
}

#[tokio::test]
async fn a_peer_of_the_other_family_is_added_and_a_new_key_reaches_only_its_own_socket() {
    let port = Port::reserve();
    let peers = [passive(V4, None, Some("old")), passive(V6, None, Some("old"))];
    let mut listener = Listener::bind(&port.config(&peers[..1])).unwrap();
    listener.reconfigure(&port.config(&peers[..1]), &port.config(&peers)).await.unwrap();
    for (address, password) in [(V4, "four"), (V6, "six")] {
        listener.keys().set(address, &password.into()).unwrap();
        port.connect(address, Some(password));
    }
}

#[tokio::test]
async fn a_key_is_removed_although_another_peer_keeps_its_own() {
    let port = Port::reserve();
    let other = passive("127.0.0.9".parse().unwrap(), None, Some("other"));
    let with = |password| port.config(&[passive(V4, None, password), other.clone()]);
    let mut listener = Listener::bind(&with(Some("old"))).unwrap();
    listener.reconfigure(&with(Some("old")), &with(None)).await.unwrap();
    port.connect(V4, None);
}

#[tokio::test]
async fn a_key_that_the_kernel_rejects_leaves_the_others_as_they_were() {
    let port = Port::reserve();
    let with = |password| port.config(&[passive(V4, None, password), passive(V6, None, password)]);
    let mut listener = Listener::bind(&with(Some("old"))).unwrap();
    // The IPv6 socket is updated second, and UDP has no such option.
    let rejecting = Socket::new(Domain::IPV6, Type::DGRAM.nonblocking(), None).unwrap();
    lock(&listener.sockets).insert(port.at(Ipv6Addr::UNSPECIFIED.into()), rejecting);
    let result = listener.reconfigure(&with(Some("old")), &with(Some("new"))).await;
    assert!(matches!(result, Err(Error::Md5Refused(..))), "{result:?}");
    port.connect(V4, Some("old"));
}

#[test]
fn only_a_wildcard_overlaps_and_only_on_its_own_port_and_family() {
    let cases = [
        ("0.0.0.0:179", "10.0.0.1:179", true),
        ("[fd00::1]:179", "[::]:179", true),
        ("10.0.0.2:179", "10.0.0.1:179", false),
        ("0.0.0.0:179", "10.0.0.1:1179", false),
        ("0.0.0.0:179", "[fd00::1]:179", false),
        ("0.0.0.0:0", "10.0.0.1:0", false),
    ];
    for (first, second, expected) in cases {
        assert_eq!(addresses_overlap(&first.parse().unwrap(), &second.parse().unwrap()), expected, "{first} {second}");
    }
}

#[tokio::test]
async fn an_accept_that_keeps_failing_is_logged_once_and_does_not_spin() {
    let log = CapturedLog::start();
    let socket = TcpListener::bind((V4, 0)).await.unwrap();
    // The socket stays ready, and each accept fails.
    rustix::net::shutdown(&socket, Shutdown::Read).unwrap();
    tokio::spawn(accept_loop(socket, publish::constant(PeerQueues::new())));
    until("the failure", || log.count("bgp_accept_failed") > 0).await;
    expect_idle().await;
    assert_eq!(log.count("bgp_accept_failed"), 1);
}

/// Unread data would turn the close into a reset, with which the router may discard the NOTIFICATION.
#[tokio::test]
async fn a_refusal_ends_the_stream_and_consumes_what_the_router_has_sent() {
    let socket = TcpListener::bind((V4, 0)).await.unwrap();
    let mut router = std::net::TcpStream::connect(socket.local_addr().unwrap()).unwrap();
    router.set_read_timeout(Some(TIMEOUT)).unwrap();
    router.write_all(&[0xff; 100]).unwrap();
    let (stream, _) = socket.accept().await.unwrap();
    stream.readable().await.unwrap();
    refuse(&stream, &Notification::plain(error::CEASE_CONNECTION_REJECTED));
    assert_eq!(stream.try_read(&mut [0]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    assert_eq!(router.read_to_end(&mut Vec::new()).unwrap(), 21);
}
