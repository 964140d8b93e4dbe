use super::*;

fn path(address: &str, interface: Option<&str>, reach: HopMode) -> Path {
    let address = address.parse().unwrap();
    Path { local: address, remote: address, scope: 0, interface: interface.map(str::to_owned), reach }
}

#[test]
fn packets_leave_with_the_ttl_class_ports_and_interface_that_routers_expect() {
    for (reach, port) in [(HopMode::Single, 3784), (HopMode::Multihop(1), 4784)] {
        let v4 = path("127.0.0.1", None, reach).open_sender().unwrap();
        assert_eq!((v4.socket.ttl_v4().unwrap(), v4.socket.tos_v4().unwrap()), (255, 0xc0));
        let v6 = path("::1", Some("lo"), reach).open_sender().unwrap();
        assert_eq!((v6.socket.unicast_hops_v6().unwrap(), v6.socket.tclass_v6().unwrap()), (255, 0xc0));
        assert_eq!((v4.socket.device().unwrap(), v6.socket.device().unwrap()), (None, Some(b"lo".to_vec())));

        for sender in [v4, v6] {
            assert_eq!(sender.to.as_socket().unwrap().port(), port);
            assert!(sender.socket.local_addr().unwrap().as_socket().unwrap().port() >= 49152);
        }
    }
}

#[test]
fn a_link_local_address_has_its_scope() {
    let address = socket_address("fe80::1".parse().unwrap(), 3784, 7);
    assert_eq!(address.as_socket().unwrap().to_string(), "[fe80::1%7]:3784");
}

#[test]
fn a_source_port_that_is_in_use_is_replaced_by_another() {
    // With one port in 80 in use, the first choice of so many senders almost certainly hits one.
    let path = path("127.0.0.77", None, HopMode::Single);
    let _open: Vec<Sender> = (0..200).map(|_| path.open_sender().unwrap()).collect();
    assert!((0..1000).all(|_| path.open_sender().is_ok()));
}

#[test]
fn only_a_multihop_session_accepts_a_lower_ttl() {
    assert_eq!([HopMode::Single, HopMode::Multihop(15)].map(HopMode::min_ttl), [255, 15]);
}
