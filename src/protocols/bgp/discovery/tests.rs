use std::collections::BTreeSet;

use super::*;
use crate::bgp::socket::interface_index;
use vipcast_host::namespace::{Neighbor, expect, expect_idle, ip, isolate, sysctl};

/// A raw socket on the neighbor's eth0, which receives what a router does.
fn router_socket(neighbor: &Neighbor) -> IcmpSocket {
    neighbor.enter(|| {
        let index = interface_index("eth0").unwrap();
        let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6)).unwrap();
        socket.bind_device(Some(b"eth0")).unwrap();
        socket.join_multicast_v6(&ndp::ALL_ROUTERS, index).unwrap();
        socket.set_multicast_hops_v6(255).unwrap();
        socket.set_recv_hoplimit_v6(true).unwrap();
        #[expect(deprecated, reason = "a Socket owns its descriptor; the replacement is an unsafe function")]
        let socket = AsyncFd::new(socket).unwrap();
        IcmpSocket { socket, index }
    })
}

/// Waits until the router has received a valid message of each of these types from the node.
async fn receive_messages(router: &IcmpSocket, types: &[u8]) {
    let mut missing = BTreeSet::from_iter(types);
    while !missing.is_empty() {
        for datagram in IcmpSocket::receive(Some(router)).await.unwrap() {
            if datagram.from.ip().to_string() == "fe80::1" && ndp::decode(datagram.bytes(), datagram.hops).is_some() {
                missing.remove(&datagram.bytes()[0]);
            }
        }
    }
}

async fn look_up(discovery: &Discovery) -> Result<String, String> {
    let outcome = expect("the lookup", discovery.start_lookup().outcome()).await;
    outcome.map(|address| address.to_string()).map_err(|error| error.to_string())
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_router_is_solicited_and_told_of_the_node_and_other_links_do_not_count() {
    isolate();
    let [neighbor, other] = [(); 2].map(|()| Neighbor::new());
    neighbor.cable("eth0").await;
    other.cable("eth1").await;
    other.ip("address del fe80::2/64 dev eth1");
    other.ip("address add fe80::3/64 dev eth1 nodad");
    for router in [&neighbor, &other] {
        router.enter(|| sysctl("ipv6/conf/all/forwarding", "1"));
    }
    let router = router_socket(&neighbor);

    let [first, second] = ["eth0", "eth1"].map(|name| Discovery::start(name).unwrap());
    let found = tokio::join!(look_up(&first), look_up(&second));
    assert_eq!(found, (Ok("fe80::2".to_owned()), Ok("fe80::3".to_owned())));
    let messages = receive_messages(&router, &[ndp::ROUTER_SOLICITATION, ndp::ROUTER_ADVERTISEMENT]);
    expect("the node's messages", messages).await;

    // Periodic advertisements would take too long for this many answers.
    for _ in 0..4 {
        let to = SocketAddrV6::new(ndp::ALL_ROUTERS, 0, 0, router.index);
        router.socket.get_ref().send_to(&ndp::router_solicitation(), &to.into()).unwrap();
        let answer = receive_messages(&router, &[ndp::ROUTER_ADVERTISEMENT]);
        tokio::time::timeout(ADVERTISE_INTERVAL * 3 / 4, answer).await.expect("the solicitation is not answered");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_router_is_preferred_to_a_host_and_found_again_on_a_new_link() {
    isolate();
    let neighbor = Neighbor::new();
    let discovery = Discovery::start("eth0").unwrap();
    assert_eq!(look_up(&discovery).await, Err("interface eth0 does not exist; waiting for it".to_owned()));

    ip("link add eth0 type bridge");
    let error = "eth0 has no link-local address; bring it up and enable IPv6";
    assert_eq!(look_up(&discovery).await, Err(error.to_owned()));
    ip("link del eth0");

    // A neighbor that does not forward answers only the echo request to all nodes.
    neighbor.cable("eth0").await;
    assert_eq!(look_up(&discovery).await.as_deref(), Ok("fe80::2"));

    ip("link del eth0");
    neighbor.cable("eth0").await;
    let router = Neighbor::new();
    router.enter(|| sysctl("ipv6/conf/default/forwarding", "1"));
    neighbor.ip(&format!("link add link eth0 name uplink netns {} type macvlan", router.path()));
    router.ip("link set uplink addrgenmode none");
    router.ip("link set uplink up");
    router.ip("address add fe80::3/64 dev uplink nodad");
    assert_eq!(look_up(&discovery).await.as_deref(), Ok("fe80::3"));
}

/// A message as it arrives from a neighbor.
fn datagram(bytes: &[u8], from: &str) -> Datagram {
    let socket = std::net::UdpSocket::bind("[::1]:0").unwrap();
    socket.send_to(bytes, socket.local_addr().unwrap()).unwrap();
    let mut datagram = datagram::receive(&socket.into(), IpVersion::V6).unwrap();
    datagram.from = SocketAddr::new(from.parse().unwrap(), 0);
    datagram.hops = Some(ndp::HOP_LIMIT);
    datagram
}

#[tokio::test]
async fn only_a_solicitation_or_a_new_router_on_the_link_brings_the_next_advertisement_forward() {
    let mut task = DiscoveryTask::new("missing0".to_owned()).unwrap();
    let mut router_advertisement = ndp::router_advertisement().to_vec();
    // The Router Lifetime.
    router_advertisement[7] = 30;
    let cases = [
        (ndp::router_solicitation().to_vec(), "fd00::2", ADVERTISE_INTERVAL),
        (ndp::router_solicitation().to_vec(), "fe80::2", MIN_DELAY_BETWEEN_RAS),
        (router_advertisement.clone(), "fe80::2", MIN_DELAY_BETWEEN_RAS),
        (router_advertisement, "fe80::2", ADVERTISE_INTERVAL),
    ];
    for (index, (bytes, from, delay)) in cases.into_iter().enumerate() {
        let sent_at = task.next_advertisement;
        task.run_timers(sent_at);
        task.handle_datagram(sent_at, &datagram(&bytes, from));
        task.run_timers(sent_at + MIN_DELAY_BETWEEN_RAS / 2);
        assert_eq!(task.next_advertisement - sent_at, delay, "case {index}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_lookup_begins_with_an_advertisement_and_the_socket_gets_only_what_it_needs() {
    isolate();
    let neighbor = Neighbor::new();
    neighbor.cable("eth0").await;
    let router = router_socket(&neighbor);
    let mut task = DiscoveryTask::new("eth0".to_owned()).unwrap();
    task.run_timers(now());
    task.begin_lookup(oneshot::channel().0);
    assert!(task.next_advertisement <= now() + MIN_DELAY_BETWEEN_RAS);

    let to = SocketAddrV6::new(ndp::ALL_ROUTERS, 0, 0, router.index).into();
    router.socket.get_ref().send_to(&ndp::echo_request(1, 1), &to).unwrap();
    router.socket.get_ref().send_to(&ndp::router_solicitation(), &to).unwrap();
    let received = expect("the solicitation", IcmpSocket::receive(task.socket.as_ref())).await.unwrap();
    assert_eq!(received[0].bytes()[0], ndp::ROUTER_SOLICITATION);

    task.handle_datagrams(Err(io::Error::other("broken")));
    assert!(task.socket.is_none());
    task.open().unwrap();
    ip("link del eth0");
    assert!(matches!(task.open(), Err(Error::NoInterface(_))));
    assert!(task.socket.is_none());
}

#[tokio::test]
#[ignore = "needs root"]
async fn discovery_is_quiet_between_lookups_and_needs_an_address_on_its_own_link() {
    isolate();
    let neighbor = Neighbor::new();
    neighbor.cable("eth0").await;
    neighbor.enter(|| sysctl("ipv6/conf/all/forwarding", "1"));
    let discovery = Discovery::start("eth0").unwrap();
    assert_eq!(look_up(&discovery).await.as_deref(), Ok("fe80::2"));
    expect_idle().await;

    ip("link add eth1 type bridge");
    let error = look_up(&Discovery::start("eth1").unwrap()).await.unwrap_err();
    assert!(error.starts_with("eth1 has no link-local address"), "{error}");
}
