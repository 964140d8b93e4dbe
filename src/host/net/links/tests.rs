use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope};
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, WirelessEvent};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

use super::*;
use vipcast_base::vip::KubeVipMasks;

fn message(family: AddressFamily, has_carrier: bool) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.interface_family = family;
    message.header.index = 7;
    message.header.flags = if has_carrier { LinkFlags::Up | LinkFlags::LowerUp } else { LinkFlags::Up };
    message.attributes.push(LinkAttribute::IfName("eth7".to_owned()));
    message
}

fn address(text: &str, flags: AddressHeaderFlags) -> AddressMessage {
    let network: IpNetwork = text.parse().unwrap();
    let mut message = AddressMessage::default();
    message.header.index = 7;
    message.header.prefix_len = network.prefix();
    message.header.flags = flags;
    message.header.family = if network.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.attributes.push(AddressAttribute::Address(network.ip()));
    message
}

#[test]
fn bridge_port_messages_do_not_change_the_link() {
    use AddressFamily::{Bridge, Unspec};
    use RouteNetlinkMessage::{DelLink, NewLink};
    let mut links = Links::new();
    let mut after = |message: RouteNetlinkMessage| {
        apply_notification(&mut links, &message);
        links.get(&7).map(|link| link.has_carrier)
    };
    assert_eq!(after(NewLink(message(Unspec, true))), Some(true));
    assert_eq!(after(NewLink(message(Bridge, false))), Some(true));
    assert_eq!(after(DelLink(message(Bridge, true))), Some(true));
    assert_eq!(after(NewLink(message(Unspec, false))), Some(false));
    assert_eq!(after(DelLink(message(Unspec, true))), None);
}

#[test]
fn wireless_events_do_not_change_the_link() {
    // The length and the command of a `struct iw_event`, without data.
    let event = |command: u16| [&16_u16.to_ne_bytes()[..], &command.to_ne_bytes(), &[0; 12]].concat();
    let (scan_results, new_access_point) = (0x8b19, 0x8b15);

    let mut complete = message(AddressFamily::Unspec, true);
    complete.attributes.extend([
        LinkAttribute::Address(vec![2, 0, 0, 0, 0, 7]),
        LinkAttribute::PropList(vec![Prop::AltIfName("wlp2s0".to_owned())]),
        LinkAttribute::Controller(1),
    ]);
    let known = Links::from([parse_link(&complete).unwrap()]);
    for event in [
        WirelessEvent::Other(event(scan_results)),
        WirelessEvent::Other(event(new_access_point)),
        WirelessEvent::AssociateResponse(vec![1, 1, 0x82]),
    ] {
        // A late event has outdated flags, and can follow the removal of its link.
        let mut partial = message(AddressFamily::Unspec, false);
        partial.attributes.push(LinkAttribute::Wireless(event));
        for before in [known.clone(), Links::new()] {
            let mut links = before.clone();
            apply_notification(&mut links, &RouteNetlinkMessage::NewLink(partial.clone()));
            assert_eq!(links, before);
        }
    }
}

#[test]
fn a_link_message_replaces_the_mac_address() {
    let mut links = Links::new();
    let mut after = |mac: Option<[u8; 6]>| {
        let mut message = message(AddressFamily::Unspec, true);
        message.attributes.extend(mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
        apply_notification(&mut links, &RouteNetlinkMessage::NewLink(message));
        links[&7].mac
    };
    assert_eq!(after(Some([2, 0, 0, 0, 0, 1])), Some(Mac([2, 0, 0, 0, 0, 1])));
    assert_eq!(after(Some([2, 0, 0, 0, 0, 2])), Some(Mac([2, 0, 0, 0, 0, 2])));
    // A tun link has none.
    assert_eq!(after(None), None);
}

#[test]
fn a_bridge_is_connected_while_an_external_port_has_carrier() {
    use LinkAttribute::{Controller, Link as Below};
    let mut links = Links::new();
    // The interface without carrier that disconnects a bridge, and a VLAN on it.
    let mut after =
        |index: u32, name: &str, has_carrier: bool, kind: Option<InfoKind>, place: Option<LinkAttribute>| {
            let mut message = message(AddressFamily::Unspec, has_carrier);
            message.header.index = index;
            message.attributes = vec![LinkAttribute::IfName(name.to_owned())];
            message.attributes.extend(kind.map(|kind| LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)])));
            message.attributes.extend(place);
            apply_notification(&mut links, &RouteNetlinkMessage::NewLink(message));
            [1, 2].map(|index| without_carrier(&links, index))
        };
    let both = |dark: &str| [1, 2].map(|_| Some(dark.to_owned()));
    let on = || Some(Below(1));
    let in_it = || Some(Controller(1));
    after(1, "br0", true, Some(InfoKind::Bridge), None);
    assert_eq!(after(2, "br0.7", true, Some(InfoKind::Vlan), on()), [None, None]);
    assert_eq!(after(3, "veth3", true, Some(InfoKind::Veth), in_it()), [None, None]);
    assert_eq!(after(4, "eth0", false, None, in_it()), both("eth0 of br0"));
    assert_eq!(after(5, "bond0", true, Some(InfoKind::Bond), in_it()), [None, None]);
    assert_eq!(after(5, "bond0", false, Some(InfoKind::Bond), in_it()), both("eth0 and bond0 of br0"));
    // Without an external port, the bridge's own carrier counts.
    after(4, "eth0", false, None, None);
    assert_eq!(after(5, "bond0", false, Some(InfoKind::Bond), None), [None, None]);
    assert_eq!(after(1, "br0", false, Some(InfoKind::Bridge), None), [Some("br0".to_owned()), None]);
}

#[test]
fn a_bridge_is_internal_until_it_has_an_external_port() {
    let mut links = Links::new();
    let ports = [(InfoKind::Veth, [true, false]), (InfoKind::Tun, [true, false]), (InfoKind::Bond, [false, false])];
    for (index, (kind, expected)) in (1..).zip([(InfoKind::Bridge, [true, false])].into_iter().chain(ports)) {
        let mut message = message(AddressFamily::Unspec, true);
        message.header.index = index;
        message.attributes.extend((kind != InfoKind::Bridge).then_some(LinkAttribute::Controller(1)));
        message.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)]));
        apply_notification(&mut links, &RouteNetlinkMessage::NewLink(message));
        assert_eq!([1, 2].map(|index| is_internal_bridge(&links, index)), expected, "{index}");
    }
}

#[test]
fn the_preferred_address_comes_first() {
    use RouteNetlinkMessage::{DelAddress, NewAddress, NewLink};
    const LASTING: AddressHeaderFlags = AddressHeaderFlags::Permanent;
    let mut links = Links::new();
    let mut after = |message: RouteNetlinkMessage| {
        apply_notification(&mut links, &message);
        links[&7].addresses().iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    };
    let new = |text: &str, flags| NewAddress(address(text, flags));
    assert_eq!(after(NewLink(message(AddressFamily::Unspec, true))), "");
    assert_eq!(after(new("2001:db8:f::1/128", LASTING)), "2001:db8:f::1/128");
    // An address is unusable until duplicate address detection has finished.
    assert_eq!(after(new("2001:db8::1/64", LASTING | AddressHeaderFlags::Tentative)), "2001:db8:f::1/128");
    assert_eq!(after(new("2001:db8::1/64", LASTING)), "2001:db8::1/64 2001:db8:f::1/128");
    assert_eq!(after(new("2001:db8::2/64", LASTING)), "2001:db8::1/64 2001:db8::2/64 2001:db8:f::1/128");
    // A new prefix is added, and the old one is deprecated.
    let old = new("2001:db8::1/64", AddressHeaderFlags::Deprecated);
    assert_eq!(after(old), "2001:db8::2/64 2001:db8::1/64 2001:db8:f::1/128");
    // DHCPv6 gives a /128, with a lifetime; a link that changes keeps its addresses.
    after(DelAddress(address("2001:db8::2/64", LASTING)));
    after(new("2001:db8::3/128", AddressHeaderFlags::empty()));
    let addresses = "2001:db8::3/128 2001:db8::1/64 2001:db8:f::1/128";
    assert_eq!(after(NewLink(message(AddressFamily::Unspec, false))), addresses);
    // A VIP of vipcast, with its mark or, on an old kernel, without.
    assert_eq!(after(new("2001:db8:9::1/128", LASTING | AddressHeaderFlags::Deprecated)), addresses);
    let mut vip = address("10.99.0.1/32", LASTING);
    vip.header.scope = AddressScope::Host;
    assert_eq!(after(NewAddress(vip)), addresses);
}

#[tokio::test]
async fn the_loopback_is_listed_with_its_address() {
    let (_watch, links) = LinkWatch::new().await.unwrap();
    let links = links.get();
    let lo = links.values().find(|link| link.name == "lo").unwrap();
    assert_eq!((lo.has_carrier, lo.has([127, 0, 0, 1].into()), lo.has([192, 0, 2, 99].into())), (true, true, false));
}

#[test]
fn the_service_addresses_of_ipvs_are_not_the_hosts_own() {
    let count = |name| Link::new(name, true, &["192.0.2.80/32".parse().unwrap()]).own().count();
    assert_eq!(["kube-ipvs0", "kube-dummy-if", "dummy0"].map(count), [0, 0, 1]);
}

#[test]
fn a_macvlan_or_an_ipvlan_shares_the_device_of_its_parent() {
    let links = Links::from([(2, Link::new("eth0", true, &[]))]);
    let device = |kind: InfoKind, namespace: Option<i32>| {
        let mut message = message(AddressFamily::Unspec, true);
        message.attributes.extend([LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)]), LinkAttribute::Link(2)]);
        message.attributes.extend(namespace.map(LinkAttribute::LinkNetNsId));
        let (_, link) = parse_link(&message).unwrap();
        link.device(&links).name.clone()
    };
    for kind in [InfoKind::MacVlan, InfoKind::MacVtap, InfoKind::IpVlan, InfoKind::IpVtap] {
        assert_eq!(device(kind, None), "eth0");
    }
    assert_eq!(device(InfoKind::Vlan, None), "eth7");
    assert_eq!(device(InfoKind::MacVlan, Some(0)), "eth7");
}

#[test]
fn an_infiniband_link_has_no_ethernet_address() {
    let mut message = message(AddressFamily::Unspec, true);
    message.header.link_layer_type = LinkLayerType::Infiniband;
    message.attributes.push(LinkAttribute::Address(vec![0x80; 20]));
    let (_, link) = parse_link(&message).unwrap();
    assert_eq!((link.is_infiniband, link.mac), (true, None));
}

const PREFERRED: AddressHeaderFlags = AddressHeaderFlags::Permanent;
const SECONDARY: AddressHeaderFlags = PREFERRED.union(AddressHeaderFlags::Secondary);
const LEFT: AddressHeaderFlags = PREFERRED.union(AddressHeaderFlags::Deprecated);

/// A link of this kind with these addresses, and the last of them.
fn link_with(kind: InfoKind, addresses: &[(&str, AddressHeaderFlags)]) -> (Link, IpAddr) {
    let mut link = message(AddressFamily::Unspec, true);
    link.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)]));
    let mut links = Links::from([parse_link(&link).unwrap()]);
    for (text, flags) in addresses {
        apply_notification(&mut links, &RouteNetlinkMessage::NewAddress(address(text, *flags)));
    }
    let last: IpNetwork = addresses.last().unwrap().0.parse().unwrap();
    (links[&7].clone(), last.ip())
}

/// Whether the last of these addresses counts as kube-vip's, on a link of this kind.
fn is_leftover(kind: InfoKind, masks: &KubeVipMasks, addresses: &[(&str, AddressHeaderFlags)]) -> bool {
    let (link, last) = link_with(kind, addresses);
    link.kube_vip_leftovers(masks).any(|leftover| leftover == last)
}

#[test]
fn a_service_takes_no_deprecated_address_of_a_second_subnet() {
    for (kind, left, expected) in [
        (InfoKind::Veth, "10.0.0.75/24", true),
        (InfoKind::Veth, "10.0.2.5/24", false),
        (InfoKind::Veth, "fd02::5/64", false),
        (InfoKind::Dummy, "10.0.2.5/24", true),
    ] {
        let (link, last) = link_with(kind, &[("10.0.0.1/24", PREFERRED), ("fd00::1/64", PREFERRED), (left, LEFT)]);
        assert_eq!(link.kube_vip_service_leftovers(&masks(&[24, 64])).any(|one| one == last), expected, "{left}");
    }
}

fn masks(lengths: &[u8]) -> KubeVipMasks {
    KubeVipMasks { lengths: lengths.iter().copied().collect(), has_auto: false }
}

#[test]
fn an_address_of_kube_vip_has_its_mask() {
    let on_lan =
        |masks: &KubeVipMasks, own, left| is_leftover(InfoKind::Veth, masks, &[(own, PREFERRED), (left, LEFT)]);
    let auto = KubeVipMasks { has_auto: true, ..KubeVipMasks::default() };
    assert!(on_lan(&masks(&[24]), "10.0.0.1/24", "10.0.0.75/24"));
    assert!(on_lan(&masks(&[24]), "10.0.0.1/24", "10.88.0.40/24"));
    assert!(on_lan(&masks(&[24, 64]), "fd00::1/64", "fd00::75/64"));
    assert!(on_lan(&masks(&[24, 64]), "fd00::1/64", "fd88::75/64"));
    assert!(on_lan(&masks(&[32]), "fd00::1/64", "fd00::75/32"));
    assert!(on_lan(&auto, "10.0.0.1/23", "10.0.0.75/23"));
    assert!(!on_lan(&auto, "10.0.0.1/23", "10.0.0.75/24"));
    assert!(!on_lan(&masks(&[32]), "10.0.0.1/24", "10.0.0.75/24"));
    assert!(!on_lan(&masks(&[]), "10.0.0.1/24", "10.0.0.75/24"));
    for left in ["10.88.0.40/24", "fd88::40/64"] {
        assert!(is_leftover(InfoKind::Dummy, &masks(&[24, 64]), &[(left, LEFT)]), "{left}");
    }
}

#[test]
fn a_deprecated_address_of_the_node_is_not_taken_for_one_of_kube_vip() {
    let cases: [&[(&str, AddressHeaderFlags)]; 5] = [
        // It is preferred, or its prefix has expired.
        &[("10.0.0.1/24", PREFERRED), ("10.0.0.2/24", SECONDARY)],
        &[("fd00::1/64", PREFERRED), ("fd00::2/64", AddressHeaderFlags::Deprecated)],
        // The link has no other routable address of the family.
        &[("fd00::1/64", PREFERRED), ("10.0.0.1/24", LEFT)],
        &[("fe80::1/64", PREFERRED), ("10.0.0.1/24", PREFERRED), ("fd00::1/64", LEFT)],
        &[("10.0.0.75/24", LEFT), ("10.0.0.1/24", LEFT)],
    ];
    for addresses in cases {
        assert!(!is_leftover(InfoKind::Veth, &masks(&[24, 64]), addresses), "{addresses:?}");
    }
}

#[test]
fn each_view_of_a_link_selects_its_kind_of_address() {
    let addresses = [
        ("10.0.0.1/24", PREFERRED),
        ("10.0.0.75/24", LEFT),
        ("10.0.0.80/32", PREFERRED),
        ("10.0.0.81/32", LEFT),
        ("169.254.0.1/16", PREFERRED),
        ("fe80::1/64", PREFERRED),
        ("fd00::80/128", PREFERRED),
    ];
    let text = |ips: Vec<IpAddr>| ips.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
    let (link, _) = link_with(InfoKind::Veth, &addresses);
    assert_eq!(text(link.own().collect()), "10.0.0.1 10.0.0.75 10.0.0.80 169.254.0.1 fe80::1 fd00::80");
    assert_eq!(text(link.without_vips(&masks(&[24]))), "10.0.0.1 10.0.0.80 169.254.0.1 fe80::1 fd00::80");
    assert_eq!(text(link.floating().collect()), "10.0.0.80 10.0.0.81");
    assert_eq!(text(link.subnet_addresses().map(|network| network.ip()).collect()), "10.0.0.1 10.0.0.75");
    assert_eq!(text(link.loopback_addresses().collect()), "");
    let (dummy, _) = link_with(InfoKind::Dummy, &addresses);
    assert_eq!(text(dummy.loopback_addresses().collect()), "10.0.0.80 fd00::80");
}

#[test]
fn a_link_is_on_a_lan_with_carrier_and_arp_and_as_a_port_only_with_a_subnet() {
    let lan = Link { mac: Some(Mac::UNKNOWN), ..Link::new("eth0", true, &["10.0.0.1/24".parse().unwrap()]) };
    for (link, expected) in [
        (lan.clone(), true),
        (Link { has_carrier: false, ..lan.clone() }, false),
        (Link { has_arp: false, ..lan.clone() }, false),
        (Link { mac: None, ..lan.clone() }, false),
        (Link { is_port: true, ..lan.clone() }, true),
        (Link { is_port: true, addresses: Arc::default(), ..lan.clone() }, false),
        (Link { addresses: Arc::default(), ..lan }, true),
    ] {
        assert_eq!(link.is_on_a_lan(), expected, "{link:?}");
    }
}
