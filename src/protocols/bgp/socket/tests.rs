use std::net::TcpListener;

use super::*;

#[tokio::test]
async fn tcp_keepalive_is_on_and_no_user_timeout_preempts_the_attempt() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let target = Target {
        peer: listener.local_addr().unwrap(),
        password: None,
        ttl: 1,
        lowest_ttl: None,
        source: LocalEnd::Any,
        vrf: None,
    };
    let stream = target.connect(&|_| false).unwrap();
    let socket = SockRef::from(&stream);
    assert!(socket.keepalive().unwrap());
    let times = (socket.tcp_keepalive_time().unwrap(), socket.tcp_keepalive_interval().unwrap());
    assert_eq!(times, (Duration::from_secs(10), Duration::from_secs(5)));
    assert_eq!(socket.tcp_user_timeout().unwrap(), None);
}

#[test]
fn only_a_peer_off_our_networks_with_ttl_1_is_out_of_reach() {
    let out_of_reach = |peer: &str, ttl| {
        let peer = SocketAddr::new(peer.parse().unwrap(), 179);
        Target { peer, password: None, ttl, lowest_ttl: None, source: LocalEnd::Any, vrf: None }.is_out_of_reach()
    };
    assert!(out_of_reach("198.51.100.1", 1));
    assert!(!out_of_reach("198.51.100.1", 50));
    assert!(!out_of_reach("127.0.0.1", 1));

    let secured = |lowest_ttl| {
        let peer = "198.51.100.1:179".parse().unwrap();
        Target { peer, password: None, ttl: 255, lowest_ttl, source: LocalEnd::Any, vrf: None }.is_out_of_reach()
    };
    assert_eq!([Some(255), Some(254)].map(secured), [true, false]);
}

#[tokio::test]
async fn a_source_address_of_another_host_is_named() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let source = LocalEnd::Address([192, 0, 2, 12].into());
    let target =
        Target { peer: listener.local_addr().unwrap(), password: None, ttl: 1, lowest_ttl: None, source, vrf: None };
    let error = target.connect(&|_| false).unwrap_err();
    assert!(error.to_string().contains(": 192.0.2.12: "), "{error}");
    assert!(crate::bgp::Obstacle::of_setup(&error).remedy(false).contains("src-ip"));
}

#[test]
fn a_link_local_peer_has_the_scope_of_the_source_interface() {
    let source = LocalEnd::Interface("lo".to_owned());
    let peer = "[fe80::2]:179".parse().unwrap();
    let target = Target { peer, password: None, ttl: 1, lowest_ttl: None, source, vrf: None };
    assert_eq!(target.remote().unwrap().as_socket().unwrap().to_string(), "[fe80::2%1]:179");
}
