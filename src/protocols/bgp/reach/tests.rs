use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener};
use std::thread;

use super::*;
use vipcast_base::peer::{Hops, LocalEnd};
use vipcast_base::vip::PeerHost;
use vipcast_host::net::tcp_sockets::{self, Selector};
use vipcast_host::sockopt;
use vipcast_wire::bgp::Open;

const TIMEOUT: Duration = Duration::from_secs(20);

fn config() -> SpeakerConfig {
    let router_id = Ipv4Addr::new(10, 0, 0, 1);
    SpeakerConfig {
        local_as: 65001,
        router_id,
        hold_time: TIMEOUT,
        keepalive: TIMEOUT,
        patience: None,
        listen_port: 0,
        peers: vec![],
    }
}

fn router() -> (TcpListener, PeerSettings) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let end = listener.local_addr().unwrap();
    (listener, PeerSettings::new(PeerHost::Address(end.ip()), end.port(), Some(65000)))
}

/// Attempts a connection to a router that sends an OPEN from this AS. Returns what the router has received.
async fn attempt(probe: Probe, asn: u32) -> Vec<u8> {
    let (listener, peer) = router();
    let config = config();
    let mut reaching = Box::pin(reach(&peer, &config, probe, TIMEOUT));
    // The first poll connects. The OPEN is then there before the attempt waits for it.
    assert!(futures::future::poll_immediate(&mut reaching).await.is_none());
    let (mut stream, from) = listener.accept().unwrap();
    let open = Open { asn, hold_time: 90, id: Ipv4Addr::new(10, 0, 0, 254), capabilities: Vec::new() };
    stream.write_all(&encode(&Outgoing::Open(open), &Session::default())).unwrap();

    // The daemon must not take the attempt for another speaker's session.
    let sockets = tcp_sockets::list(Selector::RemotePort(peer.port)).unwrap();
    let own = sockets.iter().find(|socket| socket.local == from).unwrap();
    assert_eq!(own.send_buffer, Some(10_006));

    let router = thread::spawn(move || {
        let mut received = Vec::new();
        stream.read_to_end(&mut received).unwrap();
        received
    });
    assert_eq!(reaching.await.unwrap(), Reach::Answers { from, asn: Some(asn) });
    router.join().unwrap()
}

#[tokio::test]
async fn only_the_intended_router_gets_an_open_and_none_a_keepalive() {
    assert_eq!(attempt(Probe::Connect, 65000).await, [0; 0]);
    assert_eq!(attempt(Probe::Open, 65002).await, [0; 0]);
    let open = Outgoing::Open(config().fsm_config(&router().1, 0).open());
    assert_eq!(attempt(Probe::Open, 65000).await, encode(&open, &Session::default()));
}

#[tokio::test]
async fn a_vip_is_no_source_for_an_attempt() {
    let (_listener, peer) = router();
    let vip = "127.0.0.2".parse().unwrap();
    let peer = PeerSettings { source: LocalEnd::Address(vip), avoid_source: vec![vip], ..peer };
    assert!(matches!(reach(&peer, &config(), Probe::Connect, TIMEOUT).await, Err(Error::SourceIsVip(..))));
}

#[tokio::test]
async fn a_router_that_waits_for_the_open_gets_one() {
    let (listener, peer) = router();
    let open = encode(&Outgoing::Open(config().fsm_config(&peer, 0).open()), &Session::default());
    let router = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut received = vec![0; open.len()];
        stream.read_exact(&mut received).unwrap();
        assert_eq!(received, open);
        // The connection stays open until the thread is joined.
        stream
    });
    let result = reach(&peer, &config(), Probe::Open, TIMEOUT).await.unwrap();
    assert!(matches!(result, Reach::Answers { asn: None, .. }), "{result:?}");
    router.join().unwrap();
}

#[tokio::test]
async fn a_router_that_closes_without_a_message_is_reported_as_closing() {
    let fin = |stream: &std::net::TcpStream| stream.shutdown(Shutdown::Write).unwrap();
    let reset = |stream: &std::net::TcpStream| sockopt::reset(stream).unwrap();
    let endings: [&[fn(&std::net::TcpStream)]; 3] = [&[fin], &[reset], &[fin, reset]];
    for (index, ending) in endings.into_iter().enumerate() {
        let (listener, peer) = router();
        let config = config();
        let mut reaching = Box::pin(reach(&peer, &config, Probe::Open, TIMEOUT));
        assert!(futures::future::poll_immediate(&mut reaching).await.is_none());
        let (stream, _) = listener.accept().unwrap();
        for send in ending {
            send(&stream);
        }
        assert_eq!(reaching.await.unwrap(), Reach::Closes, "ending {index}");
    }
}

#[tokio::test]
async fn a_wrong_as_is_a_mismatch_only_for_an_attempt_that_sends_an_open() {
    let bad_peer_as = Notification::plain((2, 2));
    for probe in [Probe::Connect, Probe::Open] {
        let (listener, peer) = router();
        let config = config();
        let mut reaching = Box::pin(reach(&peer, &config, probe, TIMEOUT));
        assert!(futures::future::poll_immediate(&mut reaching).await.is_none());
        let (mut stream, _) = listener.accept().unwrap();
        stream.write_all(&encode(&Outgoing::Notification(bad_peer_as.clone()), &Session::default())).unwrap();
        let result = reaching.await.unwrap();
        assert_eq!(matches!(result, Reach::Mismatch(_)), probe == Probe::Open, "{result:?}");
        assert_eq!(result == Reach::Rejects(bad_peer_as.clone()), probe == Probe::Connect, "{result:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_closed_port_a_distant_router_and_a_missing_route_are_told_apart() {
    vipcast_host::namespace::isolate();
    let attempt = async |address: &str, hops| {
        let peer = PeerSettings::new(PeerHost::Address(address.parse().unwrap()), 179, Some(65000));
        reach(&PeerSettings { hops, ..peer }, &config(), Probe::Connect, TIMEOUT).await.unwrap()
    };
    assert_eq!(attempt("127.0.0.1", Hops::Default).await, Reach::Refused);
    assert_eq!(attempt("198.51.100.1", Hops::Default).await, Reach::OutOfReach);
    assert!(matches!(attempt("198.51.100.1", Hops::Multihop).await, Reach::Failed(_)));
}
