use std::net::IpAddr;

use super::*;

const PREFIX: (&str, &str) = ("annotations", "metal.equinix.com");

fn peer(address: &str, asn: u32) -> ProvidedPeer {
    let address: IpAddr = address.parse().unwrap();
    let label = format!("peer-ip {address}");
    ProvidedPeer { address, asn, password: None, multihop: false, source_ip: None, label }
}

fn provided(peers: Vec<ProvidedPeer>) -> Provided {
    Provided {
        source: "the annotations of n1".to_owned(),
        local_as: Some(65010),
        router_id: Some(Ipv4Addr::new(10, 0, 0, 11)),
        source_ip: Some(Ipv4Addr::new(10, 0, 0, 11).into()),
        peers,
    }
}

fn with(provided: Option<Provided>, flags: &[(&str, &str)]) -> Result<Checked, ConfigErrors> {
    let flags: Vec<_> = flags.iter().chain(&[PREFIX, ("bgppeers", "")]).copied().collect();
    checked(&flags, &[], &HostFacts { provided, ..facts() })
}

fn error(provided: Provided, flags: &[(&str, &str)]) -> Vec<String> {
    lines(&with(Some(provided), flags).unwrap_err().0)
}

#[test]
fn there_are_no_peers_while_provider_data_is_pending() {
    let options = [("bgpPeerOptions", "10.9.9.9;prepend=2"), ("mpbgpIPv4", "10.0.0.9"), ("vipOptions", "*;prepend=1")];
    let Checked { config, warnings, .. } = with(None, &options).unwrap();
    assert_eq!((peers(&config), warnings), (vec![], vec![]));
    assert_eq!(config.provider, Some(ProviderConfig::Annotations { prefix: "metal.equinix.com".to_owned() }));
    let learned = RuntimeInputs { provided: Some(provided(vec![])), ..RuntimeInputs::default() };
    let is_complete = |learned| (config.is_learned(), config.is_complete(learned));
    assert_eq!((is_complete(&RuntimeInputs::default()), is_complete(&learned)), ((true, false), (true, true)));
    let plain = testing::config(&[], &[]);
    assert_eq!((plain.provider.clone(), plain.is_learned(), plain.is_complete(&learned)), (None, false, true));
}

#[test]
fn provider_data_overrides_options() {
    let given = provided(vec![
        ProvidedPeer { password: Some("GGGG".into()), multihop: true, ..peer("10.0.0.1", 65001) },
        ProvidedPeer { source_ip: Some("2001:db8::11".parse().unwrap()), ..peer("2001:db8::1", 65001) },
        peer("2001:db8::2", 65001),
    ]);
    let flags = [
        ("localAS", "65020"),
        ("bgpRouterID", "192.0.2.1"),
        ("sourceIF", "eth0"),
        ("peerAddress", "10.0.0.9"),
        ("peerPass", "HHHH"),
        ("bgpPeerOptions", "*;med=7"),
        ("bgpPeerOptions", "10.0.0.9;bfd"),
        ("bgpHoldTimer", "9"),
    ];
    let all_flags: Vec<_> = BASE.iter().chain(&flags).chain(&[PREFIX]).copied().collect();
    let facts = HostFacts { provided: Some(given.clone()), ..facts() };
    let Checked { config, warnings, .. } = check(&raw(&all_flags, &[]), Command::Manager, &facts).unwrap();
    let source = |text: &str| LocalEnd::Address(text.parse().unwrap());
    assert_eq!(
        peers(&config),
        [
            ("10.0.0.1:179".to_owned(), 65001, Some("GGGG".to_owned()), true, source("10.0.0.11")),
            ("[2001:db8::1]:179".to_owned(), 65001, None, false, source("2001:db8::11")),
            ("[2001:db8::2]:179".to_owned(), 65001, None, false, LocalEnd::Any),
        ]
    );
    assert_eq!((config.bgp.local_as, config.bgp.router_id), (65010, given.router_id));
    assert_eq!((config.bgp.hold_time.as_secs(), config.bgp.peers[0].attributes.med), (9, Some(7)));
    assert_eq!(
        lines(&warnings),
        [
            "--localAS (bgp_as): 65020 is overridden by 65010 from the annotations of n1",
            "--bgpRouterID (bgp_routerid): 192.0.2.1 is overridden by 10.0.0.11 from the annotations of n1",
            "--sourceIF (bgp_sourceif): \"eth0\" is overridden by 10.0.0.11 from the annotations of n1",
            "--bgppeers (bgp_peers): is ignored: the peers come from --annotations (annotation)",
            "--peerAddress (bgp_peeraddress): is ignored: the peers come from --annotations (annotation)",
            "--annotations (annotation): the source 10.0.0.11 is not used for peer-ip 2001:db8::2, which has a \
             different address family",
            "--bgpPeerOptions (bgp_peer_options): \"10.0.0.9\" is not currently a peer; the peers are 10.0.0.1:179, \
             [2001:db8::1]:179, [2001:db8::2]:179",
        ]
    );
    assert!(!format!("{config:?} {given:?}").contains("GGGG"));
}

#[test]
fn options_apply_if_the_provider_omits_them() {
    let given =
        Provided { local_as: None, router_id: None, source_ip: None, ..provided(vec![peer("10.0.0.1", 65001)]) };
    let flags = [("localAS", "65020"), ("bgpRouterID", "192.0.2.1"), ("sourceIP", "10.0.0.12")];
    let Checked { config, warnings, .. } = with(Some(given), &flags).unwrap();
    let source = LocalEnd::Address(Ipv4Addr::new(10, 0, 0, 12).into());
    assert_eq!(peers(&config), [("10.0.0.1:179".to_owned(), 65001, None, false, source)]);
    assert_eq!((config.bgp.local_as, config.bgp.router_id), (65020, Some(Ipv4Addr::new(192, 0, 2, 1))));
    assert_eq!(warnings, vec![]);
}

#[test]
fn provider_data_is_validated_like_options() {
    let name = "--annotations (annotation): ";
    let output = |text: &str| vec![format!("{name}{text}")];
    assert_eq!(error(provided(vec![]), &[]), output("no peer is configured"));
    assert_eq!(
        error(provided(vec![peer("10.88.0.40", 1), peer("10.0.0.1", 1), peer("10.0.0.1", 2)]), &[]),
        [
            output("peer-ip 10.88.0.40: is a VIP; expected the router's address"),
            output("peer-ip 10.0.0.1: duplicates another peer's address and port"),
        ]
        .concat()
    );
    let at = |ip: &str| Provided { source_ip: Some(ip.parse().unwrap()), ..provided(vec![peer("10.0.0.1", 1)]) };
    assert_eq!(
        error(at("10.88.0.40"), &[]),
        output("the source 10.88.0.40 is a virtual IP; expected one of this node's own addresses")
    );
    assert_eq!(
        error(at("2001:db8::11"), &[]),
        output("\"2001:db8::11\" is IPv6, but every peer is IPv4: peer-ip 10.0.0.1; give an IPv4 address")
    );
    let own = ProvidedPeer { source_ip: Some("2001:db8::11".parse().unwrap()), ..peer("10.0.0.1", 1) };
    assert_eq!(
        error(provided(vec![own]), &[]),
        output("peer-ip 10.0.0.1: the source 2001:db8::11 is not in the peer's address family")
    );
}

#[test]
fn the_annotation_prefix_follows_kubernetes_rules() {
    for prefix in ["metal.equinix.com", "bgp", "Metal.Equinix.com", "a-1.b"] {
        assert!(checked(&[("annotations", prefix)], &[], &facts()).is_ok(), "{prefix}");
    }
    for prefix in ["metal.equinix.com/", "bgp/node-asn", "-a", "a..b", "a_b", "é"] {
        let expected = "expected the part of the annotation keys before the slash, such as metal.equinix.com";
        let output = format!("--annotations (annotation): {prefix:?} is not an annotation prefix; {expected}");
        assert_eq!(errors(&[("annotations", prefix)], &[]), [output]);
    }
    let both = [("annotation", "a.example"), ("annotations", "b.example")];
    let config = config(&[], &both);
    assert_eq!(config.provider, Some(ProviderConfig::Annotations { prefix: "a.example".to_owned() }));
}

#[test]
fn a_vip_can_be_a_host_name() {
    let flags = [("address", "API.example.com,10.88.0.40"), ("dnsMode", "dual")];
    let unknown = config(&flags, &[]);
    let names = Some(NamesConfig { names: vec!["api.example.com".to_owned()], mode: DnsMode::Dual, by_dhcp: false });
    assert_eq!((unknown.vips.len(), &unknown.names), (1, &names));
    let addresses = ["10.88.0.41", "fd88::41"].map(|address| address.parse().unwrap()).to_vec();
    let learned =
        RuntimeInputs { names: [("api.example.com".to_owned(), addresses)].into(), ..RuntimeInputs::default() };
    assert_eq!([RuntimeInputs::default(), learned.clone()].map(|learned| unknown.is_complete(&learned)), [false, true]);
    let known = checked(&flags, &[], &HostFacts { names: learned.names, ..facts() }).unwrap().config;
    let vips: Vec<String> = known.vips.iter().map(ToString::to_string).collect();
    assert_eq!(vips, ["10.88.0.40/32", "10.88.0.41/32", "fd88::41/128"]);
}

#[test]
fn a_peer_option_makes_provided_peers_multihop() {
    let given = || provided(vec![peer("169.254.255.1", 65530), ProvidedPeer { multihop: true, ..peer("10.0.0.1", 1) }]);
    let hops = |options: &str| {
        let config = with(Some(given()), &[("bgpPeerOptions", options)]).unwrap().config;
        config.bgp.peers.iter().map(|peer| peer.hops).collect::<Vec<_>>()
    };
    assert_eq!(hops("*;med=1"), [Hops::Default, Hops::Multihop]);
    assert_eq!(hops("*;multihop"), [Hops::Multihop, Hops::Multihop]);
    assert_eq!(hops("*;multihop,10.0.0.1;multihop=false"), [Hops::Multihop, Hops::Default]);
    assert_eq!(hops("10.0.0.1;ttl-security=2;multihop=false"), [Hops::Default, Hops::Security(2)]);
    let conflict = error(given(), &[("bgpPeerOptions", "169.254.255.1;ttl-security=2;multihop")]);
    assert!(conflict.concat().contains("ttl-security and multihop are mutually exclusive"), "{conflict:?}");

    let warning = "--multihop (bgp_multihop): has no effect: it applies to the --peerAddress peer, which is not set; \
                   for other peers, set --bgpPeerOptions '*;multihop'";
    assert_eq!(lines(&with(None, &[("multihop", "true")]).unwrap().warnings), [warning]);
}

#[test]
fn any_change_of_a_provided_peer_is_noticed() {
    let edits: [fn(&mut ProvidedPeer); 5] = [
        |peer| peer.address = [10, 0, 0, 2].into(),
        |peer| peer.asn += 1,
        |peer| peer.password = Some("rotated".into()),
        |peer| peer.multihop = true,
        |peer| peer.source_ip = Some([10, 0, 0, 9].into()),
    ];
    let address = [10, 0, 0, 1].into();
    let password = Some("first".into());
    let original = ProvidedPeer { address, asn: 1, password, multihop: false, source_ip: None, label: String::new() };
    assert_eq!(original.clone(), original);
    for edit in edits {
        let mut changed = original.clone();
        edit(&mut changed);
        assert_ne!(changed, original);
    }
}
