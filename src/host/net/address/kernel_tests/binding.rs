//! Where an address is bound, in which form, and for how long.

use std::net::{TcpListener, TcpStream};

use super::*;
use crate::net::ANCHOR;
use crate::net::testing::{index, routing};
use vipcast_base::time::LATE;

const VIP6: &str = "fd00::40";

fn in_hours(hours: u64) -> Until {
    Until::At(now() + Duration::from_secs(hours * 3600))
}

/// The remaining lifetime of an address in hours, rounded up.
fn hours_left(address: &str) -> Option<u64> {
    let shown = shown(address);
    let seconds = shown.split_once("valid_lft ")?.1.split_once("sec")?.0;
    Some(parse::<u64>(seconds).div_ceil(3600))
}

fn interfaces_with(address: &str) -> Vec<String> {
    shown(address).lines().map(|line| line.split_whitespace().nth(1).unwrap().to_owned()).collect()
}

fn unwrapped(outcomes: Result<Vec<Result<bool, Error>>, Error>) -> Vec<bool> {
    outcomes.unwrap().into_iter().map(Result::unwrap).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_vip_is_deprecated_marked_and_usable_at_once() {
    let addresses = host(Form::default(), &[]).await;
    sysctl("ipv6/conf/eth0/accept_dad", "1");
    let bindings = [VIP, VIP6].map(|vip| binding(vip, Until::Forever));
    assert_eq!(unwrapped(addresses.bind(&bindings).await), [true, true]);
    assert_eq!(unwrapped(addresses.bind(&bindings).await), [false, false]);
    assert!(shown(VIP).contains("/32 metric") && shown(VIP).contains("scope host deprecated"), "{}", shown(VIP));
    assert!(shown(VIP6).contains("scope global nodad deprecated noprefixroute"), "{}", shown(VIP6));
    assert_eq!(addresses.leftovers(&[].into()).await.unwrap(), [VIP, VIP6].map(parse).into());
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_lifetime_follows_each_bind_renewal_and_limit() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    for vip in [VIP, VIP6] {
        unwrapped(addresses.bind(&[binding(vip, in_hours(2))]).await);
        assert_eq!(hours_left(vip), Some(2));
        assert_eq!(unwrapped(addresses.renew(&[binding(vip, in_hours(5))]).await), [false]);
        assert_eq!(hours_left(vip), Some(5));
        unwrapped(addresses.bind(&[binding(vip, Until::Forever)]).await);
        assert!(shown(vip).contains("valid_lft forever"));
        assert_eq!(unwrapped(Ok(addresses.limit_lifetimes(&[binding(vip, in_hours(1))]).await)), [true]);
        assert_eq!(hours_left(vip), Some(1));

        // A limit does not bring an address back.
        unwrapped(addresses.unbind(&[parse(vip)]).await);
        assert_eq!(unwrapped(Ok(addresses.limit_lifetimes(&[binding(vip, in_hours(1))]).await)), [false]);
        assert_eq!(shown(vip), "");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_address_whose_lease_is_over_is_not_bound_and_does_not_stay() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    unwrapped(addresses.bind(&[binding(VIP, in_hours(1))]).await);
    let late = [VIP, OTHER_VIP].map(|vip| binding(vip, Until::At(now())));
    for binding in late {
        let outcomes = addresses.renew(&[binding]).await.unwrap();
        assert!(matches!(outcomes[..], [Err(Error::TooLate(_))]), "{outcomes:?}");
    }
    addresses.bind_shared(&[binding(VIP6, Until::At(now()))], Until::At(now())).await.unwrap_err();
    assert_eq!([VIP, OTHER_VIP].map(shown), ["", ""]);
    assert_eq!(routing(), [""; 0]);
}

fn expires_by(addresses: &Addresses, vip: &str) -> Until {
    locked(&addresses.bound)[&parse::<IpAddr>(vip)].expires_by
}

/// Binds a VIP, and returns a request whose deadline is too close for a new lifetime. The recorded expiry meets that
/// deadline. The real lifetime is long, so that the test does not race the kernel.
async fn bind_for_last_second(addresses: &Addresses, vip: &str) -> [Binding; 1] {
    unwrapped(addresses.bind(&[binding(vip, in_hours(1))]).await);
    let until = Until::At(now() + LATE + Duration::from_millis(999));
    record_expiry(&addresses.bound, parse(vip), until);
    [binding(vip, until)]
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_expiry_is_known_after_a_bind_or_a_renewal_but_not_after_a_limit() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    let [first, second] = [1, 2].map(in_hours);
    unwrapped(addresses.bind(&[binding(VIP, first)]).await);
    assert_eq!(expires_by(&addresses, VIP), first);
    unwrapped(addresses.renew(&[binding(VIP, second)]).await);
    assert_eq!(expires_by(&addresses, VIP), second);
    unwrapped(Ok(addresses.limit_lifetimes(&[binding(VIP, in_hours(3))]).await));
    assert_eq!(expires_by(&addresses, VIP), Until::Forever);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_late_renewal_or_verification_leaves_an_address_that_expires_in_time() {
    for (form, vip) in [(Form::default(), VIP), (Form::default(), VIP6), (ARP, VIP), (ARP, VIP6)] {
        let addresses = host(form, &["10.0.0.1/24"]).await;
        let (renewal, verification) = loop {
            let late = bind_for_last_second(&addresses, vip).await;
            let renewal = addresses.renew(&late).await;
            let verification = addresses.bind(&late).await;
            // If the machine has stalled beyond the deadline, this was another case.
            if !late[0].until.is_over(now()) {
                break (renewal, verification);
            }
        };
        assert_eq!([renewal, verification].map(unwrapped), [[false], [false]]);
        assert_eq!(hours_left(vip), Some(1), "{vip} as {form:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_late_renewal_removes_an_address_whose_lease_is_over_or_whose_expiry_is_unknown() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    let over = Until::At(now());
    for (expires_by, until) in [(over, Some(over)), (Until::Forever, None)] {
        let [late] = bind_for_last_second(&addresses, VIP).await;
        record_expiry(&addresses.bound, parse(VIP), expires_by);
        let outcomes = addresses.renew(&[binding(VIP, until.unwrap_or(late.until))]).await.unwrap();
        assert!(matches!(outcomes[..], [Err(Error::TooLate(_))]), "{outcomes:?}");
        assert_eq!(shown(VIP), "");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_late_verification_fails_for_an_address_that_has_changed() {
    let changes = [
        format!("address del {VIP}/32 dev eth0"),
        format!("address change {VIP}/32 dev eth0 scope host valid_lft forever preferred_lft 0"),
    ];
    for change in changes {
        let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
        let late = bind_for_last_second(&addresses, VIP).await;
        ip(&change);
        let outcomes = addresses.bind(&late).await.unwrap();
        assert!(matches!(outcomes[..], [Err(Error::TooLate(_))]), "{change}: {outcomes:?}");
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_late_move_to_another_interface_fails() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    let [late] = bind_for_last_second(&addresses, VIP).await;
    let outcomes = addresses.renew(&[Binding { interface: Some("peer0".into()), ..late }]).await.unwrap();
    assert!(matches!(outcomes[..], [Err(Error::TooLate(_))]), "{outcomes:?}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_renewal_moves_an_address_to_its_new_interface_if_that_exists() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    let on = |name: &str| [Binding { interface: Some(name.into()), ..binding(VIP, in_hours(1)) }];
    unwrapped(addresses.bind(&on("eth0")).await);
    unwrapped(addresses.renew(&on("peer0")).await);
    assert_eq!(interfaces_with(VIP), ["peer0"]);

    let outcomes = addresses.renew(&on("eth9")).await.unwrap();
    assert!(matches!(&outcomes[..], [Err(Error::NoInterface(name, _))] if name == "eth9"), "{outcomes:?}");
    assert_eq!(unwrapped(addresses.unbind(&[parse(VIP)]).await), [true]);
    assert_eq!(shown(VIP), "");
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_ipv6_vip_that_would_become_the_node_ip_is_bound_on_loopback() {
    let addresses = host(ARP, &["fd00::1/64 nodad"]).await;
    ip("-6 route add default via fd00::fe");
    unwrapped(addresses.bind(&[binding(VIP6, Until::Forever)]).await);
    assert_eq!(interfaces_with(VIP6), ["lo"]);
    assert!(addresses.relocated().get().contains(&parse::<IpAddr>(VIP6)));

    unwrapped(addresses.unbind(&[parse(VIP6)]).await);
    assert_eq!((shown(VIP6).as_str(), addresses.relocated().get().len()), ("", 0));
}

#[tokio::test]
#[ignore = "needs root"]
async fn shared_addresses_are_routes_that_end_with_their_anchor() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    let anchor = ANCHOR.to_string();
    let bindings = [VIP, VIP6].map(|vip| binding(vip, in_hours(1)));
    unwrapped(addresses.bind(&bindings[..1]).await);
    assert_eq!(unwrapped(addresses.bind_shared(&bindings, in_hours(1)).await), [false, true]);
    assert_eq!((shown(VIP).as_str(), hours_left(&anchor)), ("", Some(1)));
    assert_eq!(addresses.relocated().get().len(), 2);
    let routes = routing();
    assert!(routes[0].starts_with("local 10.0.0.40 dev vipcast"), "{routes:?}");
    assert!(routes[1].starts_with("local fd00::40 dev lo") && routes[1].contains("expires"), "{routes:?}");

    unwrapped(addresses.renew(&[binding(&anchor, in_hours(3))]).await);
    assert_eq!(hours_left(&anchor), Some(3));
    // The published deadline is newer than that of a request.
    addresses.shared_deadline().set(Some(now() + Duration::from_secs(7200)));
    unwrapped(addresses.renew(&[binding(&anchor, in_hours(5))]).await);
    assert_eq!(hours_left(&anchor), Some(2));

    assert_eq!(unwrapped(addresses.unbind(&[parse(VIP6)]).await), [true]);
    assert_eq!(routing(), routes[..1]);
    // The last route becomes an address again.
    assert_eq!(unwrapped(addresses.bind(&bindings[..1]).await), [false]);
    assert_eq!((routing().len(), addresses.is_shared(parse(VIP))), (0, false));
    assert!(!ip("link").contains("vipcast"));
}

/// The client's and the server's end of a connection to `address`.
fn connect(address: &str) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind((address, 80)).unwrap();
    let client = TcpStream::connect((address, 80)).unwrap();
    (client, listener.accept().unwrap().0)
}

fn is_open((_, server): &(TcpStream, TcpStream)) -> bool {
    server.peer_addr().is_ok()
}

#[tokio::test]
#[ignore = "needs root"]
async fn unbinding_resets_only_the_connections_to_the_vip() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    unwrapped(addresses.bind(&[VIP, OTHER_VIP].map(|vip| binding(vip, Until::Forever))).await);
    let connections = [VIP, OTHER_VIP, NODE].map(connect);
    unwrapped(addresses.unbind(&[VIP, NODE].map(parse)).await);
    assert_eq!(connections.each_ref().map(is_open), [false, true, true]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn connections_outlast_a_fence_and_are_reset_after_it_unless_their_vip_has_returned() {
    let addresses = host(Form::default(), &["10.0.0.1/24"]).await;
    let bindings = [VIP, OTHER_VIP].map(|vip| binding(vip, Until::Forever));
    unwrapped(addresses.bind(&bindings).await);
    let [returned, lost] = [VIP, OTHER_VIP].map(connect);
    addresses.fenced().set(Some(Until::Forever));
    unwrapped(addresses.unbind(&[VIP, OTHER_VIP].map(parse)).await);
    assert_eq!([&returned, &lost].map(is_open), [true, true]);

    unwrapped(addresses.bind(&bindings[..1]).await);
    addresses.fenced().set(Some(Until::At(now())));
    until("the reset", || !is_open(&lost)).await;
    assert!(is_open(&returned));
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_default_interface_is_in_the_subnet_of_the_vip_or_has_the_default_route() {
    let _ = host(ARP, &["10.0.0.1/16", "10.1.0.40/32"]).await;
    let chosen = async |name, vips: &[&str]| {
        let vips: Vec<IpAddr> = vips.iter().map(|vip| parse(vip)).collect();
        Addresses::open(name, &vips).await.ok().map(|addresses| index(addresses.interface()))
    };
    assert_eq!(chosen(None, &[]).await, Some(index("lo")));
    ip("address add 10.0.0.2/24 dev peer0");
    ip("address add 10.1.0.2/24 dev peer0");
    assert_eq!(chosen(None, &[VIP]).await, Some(index("peer0")));

    ip("route add default dev peer0 table 7");
    ip("route add default dev eth0");
    for (vip, expected) in [(VIP, "eth0"), ("10.1.0.40", "peer0"), ("10.2.0.40", "eth0")] {
        assert_eq!(chosen(None, &[vip]).await, Some(index(expected)), "{vip}");
    }
    assert_eq!(chosen(Some("eth9"), &[]).await, None);
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_ipv4_address_of_an_interface_is_no_vip_and_no_loopback_address() {
    let addresses = host(ARP, &["10.0.0.40/32", "10.0.0.1/24"]).await;
    assert_eq!(addresses.ipv4_of("eth0", &[parse(VIP)]).await.unwrap(), Some(parse(NODE)));
    for name in ["lo", "peer0", "eth9"] {
        assert_eq!(addresses.ipv4_of(name, &[]).await.unwrap(), None, "{name}");
    }
}
