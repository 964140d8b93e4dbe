use std::fs;

use super::*;
use crate::namespace::{ip, isolate, sysctl};
use crate::net::testing::{alone, assert_lines, index, lan, parse, routing, ruleset};

fn process() -> ReturnPath {
    ReturnPath::new(MarkMask::new(0x101e))
}

/// The network of `lan(number)`, whose other host is the gateway.
fn network(number: u8) -> Network {
    let name = format!("eth{number}");
    let gateways = [format!("10.0.{number}.2"), format!("fd0{number}::2")].map(|gateway| parse(&gateway));
    let gateways = gateways.map(|gateway| (IpVersion::of(gateway), Some(gateway))).into();
    Network { index: index(&name), name, gateways }
}

fn apply(path: &mut ReturnPath, networks: &[Network]) {
    let errors = alone(|| path.apply(networks, &["192.0.2.80", "2001:db8::80"].map(parse).into()));
    assert!(errors.is_empty(), "{errors:?}");
}

fn has_valid_mark(name: &str) -> bool {
    fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{name}/src_valid_mark")).unwrap() == "1\n"
}

#[tokio::test]
#[ignore = "needs root"]
async fn replies_are_marked_and_routed_through_the_network_of_their_request() {
    isolate();
    let _router = lan(0).await;
    sysctl("ipv4/conf/eth0/src_valid_mark", "0");
    let mut path = process();
    apply(&mut path, &[network(0)]);
    assert_lines(&[routing(), ruleset()].concat(), include_str!("expected.txt"));

    assert_eq!(path.apply(&[network(0)], &[parse("192.0.2.81")].into()).len(), 0);
    let sets = ruleset().concat();
    assert!(sets.contains("192.0.2.81") && !sets.contains("192.0.2.80"), "{sets}");
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_cleanup_restores_the_setting_and_spares_the_rules_of_other_programs() {
    isolate();
    let _routers = (lan(0).await, lan(1).await);
    sysctl("ipv4/conf/eth0/src_valid_mark", "0");
    sysctl("ipv4/conf/eth1/src_valid_mark", "1");
    ip("rule add priority 1181 table 7");
    ip("rule add priority 1179 iif eth1 table 7");
    ip("route add 10.9.0.0/16 dev eth0 table 1180");
    ip("route add default dev eth0 table 7 proto 118");
    let state = || (ip("rule"), ip("-6 rule"), ip("-4 route show table all"), routing(), ruleset());
    let before = state();
    let mut path = process();
    apply(&mut path, &[network(0), network(1)]);
    assert_eq!(["eth0", "eth1"].map(has_valid_mark), [true, true]);
    apply(&mut path, &[]);
    assert_eq!(["eth0", "eth1"].map(has_valid_mark), [false, true]);
    assert_eq!(state(), before);
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_routing_of_another_process_stays_until_it_has_exited() {
    isolate();
    let _routers = (lan(0).await, lan(1).await);
    sysctl("ipv4/conf/eth0/src_valid_mark", "0");
    let (mut first, mut second) = (process(), process());
    apply(&mut first, &[network(0)]);
    let of_first = routing();
    apply(&mut second, &[network(1)]);
    assert!(ip("route show table 1181").starts_with("default via 10.0.1.2"));
    apply(&mut second, &[]);
    assert_eq!((routing(), has_valid_mark("eth0")), (of_first, true));

    alone(|| drop(first));
    apply(&mut second, &[]);
    assert_eq!((routing(), has_valid_mark("eth0")), (Vec::new(), false));
}

#[tokio::test]
#[ignore = "needs root"]
async fn removed_state_is_restored_and_a_new_gateway_replaces_the_old_one() {
    isolate();
    let _router = lan(0).await;
    sysctl("ipv4/conf/eth0/src_valid_mark", "0");
    let mut path = process();
    apply(&mut path, &[network(0)]);
    let complete = routing();
    for change in ["rule del priority 1179", "rule del priority 1182", "-6 route flush table 1180"] {
        ip(change);
        apply(&mut path, &[network(0)]);
        assert_eq!(routing(), complete, "{change}");
    }

    for (gateway, expected) in
        [(Some("10.7.0.1"), "via 10.7.0.1 "), (Some("fe80::2"), "via inet6 fe80::2 "), (None, "")]
    {
        apply(&mut path, &[Network { gateways: [(IpVersion::V4, gateway.map(parse))].into(), ..network(0) }]);
        assert!(ip("route show table 1180").starts_with(&format!("default {expected}dev eth0")), "{gateway:?}");
        assert!(!ip("-6 rule").contains("1180"));
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn default_routes_of_all_tables_are_listed_except_those_of_vipcast() {
    isolate();
    let _router = lan(0).await;
    ip("route add default metric 5 nexthop via 10.0.0.2 nexthop via 10.0.0.3");
    ip("route add default via 10.0.0.4 table 1180 proto 118");
    ip("route add blackhole default table 8");
    ip("route add 10.9.0.0/16 via 10.0.0.5");
    ip("-6 route add default via fd00::2 table 7 metric 6");
    let route = |gateway, is_main, metric| {
        let gateway = parse(gateway);
        DefaultRoute { version: IpVersion::of(gateway), is_main, metric, index: index("eth0"), gateway: Some(gateway) }
    };
    let expected = [route("10.0.0.2", true, 5), route("10.0.0.3", true, 5), route("fd00::2", false, 6)];
    assert_eq!(default_routes().await.unwrap(), expected);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_network_without_a_free_mark_or_with_a_rejected_route_is_an_error() {
    isolate();
    let _routers = (lan(0).await, lan(1).await);
    ip("link set eth0 down");
    // This mask has room for one network.
    let errors = ReturnPath::new(MarkMask::new(0b111)).apply(&[network(0), network(1)], &[].into());
    let errors = Vec::from_iter(errors.iter().map(ToString::to_string));
    let expected = "reserve a packet mark for eth1: all 1 are in use on this node; add a free bit to --fwmarkMask";
    assert_eq!(errors[0], expected);
    assert!(errors[1].starts_with("add the IPv4 default route through eth0 to table 1180"), "{errors:?}");
}
