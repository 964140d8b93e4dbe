use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use secrecy::SecretString;

use super::*;
use crate::namespace::{ip, isolate};

fn loopback() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let ours = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    (ours, listener.accept().unwrap().0)
}

#[test]
fn a_reset_reaches_the_peer_while_another_descriptor_is_open() {
    let (ours, mut peer) = loopback();
    let duplicate = rustix::io::fcntl_dupfd_cloexec(&ours, 0).unwrap();
    reset(&duplicate).unwrap();
    assert_eq!(peer.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(socket2::SockRef::from(&ours).linger().unwrap(), Some(std::time::Duration::ZERO));
    // Both descriptors are still open.
    drop((ours, duplicate));
}

#[test]
fn a_reset_discards_unsent_data() {
    let (ours, mut peer) = loopback();
    ours.set_nonblocking(true).unwrap();
    while (&ours).write(&[7; 65536]).is_ok() {}
    assert!(unacknowledged(&ours).unwrap() > 0);
    reset(&ours).unwrap();
    let error = io::copy(&mut peer, &mut io::sink()).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionReset);
}

#[test]
fn the_send_queue_is_empty_when_the_peer_has_everything() {
    let (ours, mut peer) = loopback();
    (&ours).write_all(&[7; 100]).unwrap();
    peer.read_exact(&mut [0; 100]).unwrap();
    // The peer's kernel may delay the acknowledgement.
    let deadline = vipcast_runtime::clock::now() + std::time::Duration::from_secs(10);
    while unacknowledged(&ours).unwrap() > 0 {
        assert!(vipcast_runtime::clock::now() < deadline, "never acknowledged");
        std::thread::yield_now();
    }
}

#[test]
fn only_keys_of_1_to_80_bytes_are_accepted() {
    let v4 = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    let v6 = socket2::Socket::new(socket2::Domain::IPV6, socket2::Type::STREAM, None).unwrap();
    let (peer4, peer6): (IpAddr, IpAddr) = ("192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap());
    let set = |socket, peer, length| {
        set_md5_key(socket, peer, &SecretString::from("k".repeat(length))).map_err(|error| error.kind())
    };
    assert_eq!(set(&v4, peer4, 1), Ok(()));
    assert_eq!(set(&v4, peer4, 80), Ok(()));
    assert_eq!(set(&v6, peer6, 80), Ok(()));
    assert_eq!(set(&v4, peer4, 0), Err(ErrorKind::InvalidInput));
    assert_eq!(set(&v4, peer4, 81), Err(ErrorKind::InvalidInput));
    assert_eq!(set(&v4, peer6, 8), Err(ErrorKind::InvalidInput));
}

#[test]
fn the_loopback_address_is_an_address_of_this_host() {
    let loopback = LocalAddress {
        interface: "lo".into(),
        address: "127.0.0.1".parse().unwrap(),
        netmask: "255.0.0.0".parse().unwrap(),
    };
    assert!(local_addresses().unwrap().contains(&loopback));
}

#[test]
fn a_connection_needs_the_whole_key_until_it_is_removed() {
    // The keys differ only in their last byte.
    let [key, other] = ["a", "b"].map(|last| SecretString::from("k".repeat(MAX_KEY_LENGTH - 1) + last));
    for address in ["127.0.0.1:0", "[::1]:0"] {
        let listener = TcpListener::bind(address).unwrap();
        let end = listener.local_addr().unwrap();
        let connects = |key: Option<&SecretString>, millis| {
            let socket = socket2::Socket::new(socket2::Domain::for_address(end), socket2::Type::STREAM, None).unwrap();
            if let Some(key) = key {
                set_md5_key(&socket, end.ip(), key).unwrap();
            }
            socket.connect_timeout(&end.into(), std::time::Duration::from_millis(millis)).is_ok()
        };
        set_md5_key(&listener, end.ip(), &key).unwrap();
        assert!(connects(Some(&key), 20_000), "{address}");
        assert!(!connects(Some(&other), 200) && !connects(None, 200), "{address}");
        remove_md5_key(&listener, end.ip()).unwrap();
        assert!(connects(None, 20_000), "{address}");
    }
}

#[test]
#[ignore = "needs root"]
fn an_address_with_a_label_belongs_to_its_interface_whose_name_may_have_a_dot() {
    isolate();
    ip("link add eth0.7 type bridge");
    ip("address add 10.0.0.1/24 dev eth0.7 label eth0.7:vip");
    let addresses = local_addresses().unwrap();
    let labelled = addresses.iter().find(|local| local.address == IpAddr::from([10, 0, 0, 1]));
    assert_eq!(labelled.unwrap().interface, "eth0.7");
}

#[test]
fn real_time_priority_is_not_inherited() {
    // The 41st field is the policy.
    let policy = || std::fs::read_to_string("/proc/thread-self/stat").unwrap().split(' ').nth(40).unwrap().to_owned();
    let parent = std::thread::spawn(move || {
        let normal = policy();
        let is_raised = scheduling::set_realtime_priority().is_ok();
        assert_eq!(policy() != normal, is_raised);
        std::thread::spawn(policy).join().unwrap()
    });
    assert_ne!(parent.join().unwrap(), libc::SCHED_RR.to_string());
}

#[test]
fn a_segment_below_the_minimum_ttl_is_dropped_in_both_families() {
    for address in ["127.0.0.1:0", "[::1]:0"] {
        let listener = TcpListener::bind(address).unwrap();
        let end = listener.local_addr().unwrap();
        set_min_ttl(&listener, end.ip(), 254).unwrap();
        let connects = |ttl, millis| {
            let socket = socket2::Socket::new(socket2::Domain::for_address(end), socket2::Type::STREAM, None).unwrap();
            let result = if end.is_ipv4() { socket.set_ttl_v4(ttl) } else { socket.set_unicast_hops_v6(ttl) };
            result.unwrap();
            socket.connect_timeout(&end.into(), std::time::Duration::from_millis(millis)).is_ok()
        };
        assert_eq!([connects(254, 20_000), connects(253, 100)], [true, false], "{address}");
    }
}
