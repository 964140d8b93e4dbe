use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::super::PeerHost;
use super::*;
use vipcast_wire::bgp::Session;

fn settings() -> PeerSettings {
    PeerSettings::new(PeerHost::Address(IpAddr::from([10, 0, 0, 2])), 179, Some(65000))
}

fn negotiated(extended_next_hop: bool) -> Negotiated {
    Negotiated {
        hold_time: None,
        patience: None,
        rejected_hold_time: None,
        keepalive: None,
        families: BTreeSet::new(),
        extended_next_hop,
        session: Session::default(),
    }
}

#[track_caller]
fn chosen(session: &str, beside: Option<&str>, settings: &PeerSettings, extended: bool, expected: [Option<&str>; 2]) {
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    let own = OwnAddresses { session: ip(session), beside: beside.map(ip), link_local: None };
    let [v4, v6] = expected.map(|hop| hop.map(|hop| NextHop::from(ip(hop))));
    assert_eq!(NextHops::select(&own, settings, &negotiated(extended)), NextHops { v4, v6 });
}

#[test]
fn local_addresses_are_the_next_hops_of_their_family() {
    let four = "10.0.0.1";
    let six = "2001:db8::1";
    chosen(four, None, &settings(), false, [Some(four), None]);
    chosen(four, Some(six), &settings(), false, [Some(four), Some(six)]);
    chosen(six, None, &settings(), false, [None, Some(six)]);
    chosen(six, Some(four), &settings(), false, [Some(four), Some(six)]);
    chosen("fe80::1", Some(four), &settings(), false, [Some(four), None]);
}

#[test]
fn a_configured_next_hop_takes_precedence_for_its_family() {
    let fixed = PeerSettings {
        next_hop_v4: Some(Ipv4Addr::new(192, 0, 2, 1)),
        next_hop_v6: Some("2001:db8:f::1".parse().unwrap()),
        ..settings()
    };
    chosen("10.0.0.1", None, &fixed, false, [Some("192.0.2.1"), Some("2001:db8:f::1")]);
    chosen("2001:db8::1", Some("10.0.0.1"), &fixed, true, [Some("192.0.2.1"), Some("2001:db8:f::1")]);
    let only_v6 = PeerSettings { next_hop_v4: None, ..fixed };
    chosen("10.0.0.1", None, &only_v6, false, [Some("10.0.0.1"), Some("2001:db8:f::1")]);
}

/// RFC 2545 §3.
#[test]
fn the_link_local_next_hop_follows_the_global_one_or_is_sent_alone() {
    let global = "2001:db8::1".parse().unwrap();
    let link_local = "fe80::1".parse().unwrap();
    let own = |session: IpAddr| OwnAddresses { session, beside: None, link_local: Some(link_local) };
    let hops = |own: OwnAddresses, extended| NextHops::select(&own, &settings(), &negotiated(extended));
    let both = Some(NextHop::V6 { global, link_local: Some(link_local) });
    let alone = Some(NextHop::V6 { global: link_local, link_local: None });
    assert_eq!(hops(own(global.into()), false), NextHops { v4: None, v6: both });
    assert_eq!(hops(own(global.into()), true), NextHops { v4: both, v6: both });
    assert_eq!(hops(own(link_local.into()), false), NextHops { v4: None, v6: alone });
    // An IPv4 route needs no IPv4 address on the link.
    assert_eq!(hops(own(link_local.into()), true), NextHops { v4: alone, v6: alone });
    // A configured next hop need not be on the link.
    let fixed = PeerSettings { next_hop_v6: Some(global), ..settings() };
    let expected = NextHops { v4: None, v6: Some(NextHop::V6 { global, link_local: None }) };
    assert_eq!(NextHops::select(&own(link_local.into()), &fixed, &negotiated(false)), expected);
}

/// RFC 8950 applies if it was negotiated and the session runs over IPv6.
#[test]
fn ipv4_routes_use_the_ipv6_next_hop_if_negotiated() {
    let four = "10.0.0.1";
    let six = "2001:db8::1";
    chosen(six, None, &settings(), true, [Some(six), Some(six)]);
    chosen(six, Some(four), &settings(), true, [Some(six), Some(six)]);
    chosen(four, Some(six), &settings(), true, [Some(four), Some(six)]);
    chosen("fe80::1", Some(four), &settings(), true, [Some(four), None]);
    let fixed = PeerSettings { next_hop_v6: Some("2001:db8:f::1".parse().unwrap()), ..settings() };
    chosen(six, Some(four), &fixed, true, [Some("2001:db8:f::1"); 2]);
}

#[test]
fn the_next_hop_of_the_other_family_is_on_the_interface_of_the_session() {
    let host: HostAddresses = [
        ("lo", vec!["127.0.0.1/8", "::1/128"]),
        ("eth0", vec!["10.0.0.7/24"]),
        ("eth1", vec!["192.0.2.7/24", "2001:db8:99::1/128", "2001:db8::7/64", "2001:db8::8/64", "fe80::7/64"]),
        ("eth1.5", vec!["fe80::7/64", "198.51.100.7/24"]),
        ("docker0", vec!["172.17.0.1/16", "fd00:17::1/64"]),
    ]
    .into_iter()
    .map(|(name, own)| (name.to_owned(), own.into_iter().map(|text| text.parse().unwrap()).collect()))
    .collect();
    let vip: IpAddr = "2001:db8:99::1".parse().unwrap();
    let beside = |local: &str, peer: &str, interface| {
        let own =
            OwnAddresses::collect(local.parse().unwrap(), peer.parse().unwrap(), interface, &host, |hop| hop != vip);
        (own.beside.map(|hop| hop.to_string()), own.link_local.map(|hop| hop.to_string()))
    };
    let are = |beside: &str, link_local: &str| {
        let given = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        (given(beside), given(link_local))
    };
    assert_eq!(beside("192.0.2.7", "192.0.2.1", None), are("2001:db8::7", ""));
    assert_eq!(beside("2001:db8::7", "2001:db8::1", None), are("192.0.2.7", "fe80::7"));
    assert_eq!(beside("2001:db8::7", "2001:db8:1::1", None), are("192.0.2.7", ""));
    assert_eq!(beside("fe80::7", "fe80::1", Some("eth1")), are("192.0.2.7", "fe80::7"));
    assert_eq!(beside("fe80::7", "fe80::1", Some("eth1.5")), are("198.51.100.7", "fe80::7"));
    assert_eq!(beside("127.0.0.2", "127.0.0.1", None), are("::1", ""));
    assert_eq!(beside("::1", "::1", None), are("127.0.0.1", ""));
    // Addresses of other interfaces are not used.
    assert_eq!(beside("fd00:17::1", "fd00:17::2", None), are("172.17.0.1", ""));
    assert_eq!(beside("10.0.0.7", "10.0.0.1", None), are("", ""));
    assert_eq!(beside("10.0.0.99", "10.0.0.1", None), are("", ""));
}

#[test]
fn a_link_local_address_is_the_next_hop_only_of_its_own_ipv6_session() {
    let networks = ["10.0.0.1/24", "fe80::1/64", "fe80::9/64"].map(|network| network.parse().unwrap());
    let host = [("eth0".to_owned(), networks.into())].into();
    let collect = |local: &str, peer: &str| {
        OwnAddresses::collect(local.parse().unwrap(), peer.parse().unwrap(), Some("eth0"), &host, |_| true)
    };
    let over_ipv4 = collect("10.0.0.1", "10.0.0.2");
    assert_eq!((over_ipv4.beside, over_ipv4.link_local), (None, None));
    assert_eq!(collect("fe80::9", "fe80::2").link_local, Some("fe80::9".parse().unwrap()));
}
