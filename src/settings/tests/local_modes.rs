//! ARP mode and routing-table mode.

use super::*;

const ARP: &[(&str, &str)] =
    &[("bgp", "false"), ("bgppeers", ""), ("arp", "true"), ("interface", "eth0"), ("address", "192.168.0.75")];

fn with(more: &[(&'static str, &'static str)]) -> Vec<(&'static str, &'static str)> {
    ARP.iter().filter(|(flag, _)| !more.iter().any(|(other, _)| other == flag)).chain(more).copied().collect()
}

#[test]
fn arp_mode_has_an_election_and_no_bgp_session() {
    let config = config(&with(&[]), &[]);
    let lease = config.election.as_ref().map(|lease| (lease.name.as_str(), lease.entitlement(Duration::ZERO)));
    assert_eq!(lease, Some(("plndr-cp-lock", Duration::from_millis(4750))));
    assert_eq!((config.bgp.is_on, config.bgp.peers.len(), config.table), (false, 0, None));
    assert_eq!(config.arp, Some(ArpConfig { every: Duration::from_secs(3), take_address: false }));
    assert_eq!(config.prefix_lengths, PrefixLengths { v4: 32, v6: 128 });
}

#[test]
fn arp_mode_uses_the_configured_prefix_lengths() {
    let lengths = |text| {
        let lengths = config(&with(&[("vipSubnet", text)]), &[]).prefix_lengths;
        (lengths.v4, lengths.v6)
    };
    assert_eq!(
        ["24", "/32", "24,64", "64", "128,24"].map(lengths),
        [(24, 128), (32, 128), (24, 64), (32, 64), (24, 128)]
    );
}

#[test]
fn the_masks_of_kube_vip_are_kept_without_arp() {
    let masks = |text| {
        let masks = config(&[("vipSubnet", text)], &[]).kube_vip_masks;
        (Vec::from_iter(masks.lengths), masks.has_auto)
    };
    assert_eq!(["", "/24,64", "auto,64"].map(masks), [(vec![], false), (vec![24, 64], false), (vec![64], true)]);
}

#[test]
fn a_vip_can_be_written_with_its_subnet() {
    for (written, option, addresses, v4, v6) in [
        ("192.0.2.5/24", "", "192.0.2.5", 24, 128),
        ("192.0.2.5/24", "24", "192.0.2.5", 24, 128),
        ("192.0.2.5/24", "auto", "192.0.2.5", 24, 128),
        ("192.0.2.5/24,fd00::5", "64", "192.0.2.5,fd00::5", 24, 64),
        ("fd00::5/64, 192.0.2.255/23", "", "fd00::5,192.0.2.255", 23, 64),
        ("192.0.2.4/31", "", "192.0.2.4", 31, 128),
        ("192.0.2.5/32", "24", "192.0.2.5", 24, 128),
    ] {
        let actual = config(&with(&[("address", written), ("vipSubnet", option)]), &[]);
        assert_eq!(actual.vips, config(&with(&[("address", addresses)]), &[]).vips, "{written}");
        assert_eq!(actual.prefix_lengths, PrefixLengths { v4, v6 }, "{written}");
    }
}

#[test]
fn a_wrong_or_contradicted_subnet_is_refused() {
    let invalid = "has an invalid prefix length; expected 1 to 32 for IPv4, or 33 to 128 for IPv6";
    for (written, option, reason) in [
        ("192.0.2.5/24", "32", "contradicts --vipSubnet (vip_subnet), which is 32; remove one of the lengths"),
        (
            "192.0.2.5/24,192.0.2.6/25",
            "",
            "contradicts \"192.0.2.6/25\"; use one prefix length for each address family, or none",
        ),
        ("192.0.2.255/24", "", "is the broadcast address of its subnet; expected the address of a host"),
        ("fd00::/64", "", "is the network address of its subnet; expected the address of a host"),
        ("127.0.0.5/8", "", "is a loopback address; expected a routable address"),
        ("192.0.2.5/0", "", invalid),
        ("192.0.2.5/33", "", invalid),
        ("192.0.2.5/", "", invalid),
    ] {
        let first = written.split(',').next().unwrap();
        let expected = format!("--address (address): {first:?} {reason}");
        assert_eq!(errors(&with(&[("address", written), ("vipSubnet", option)]), &[]), [expected]);
    }
}

#[test]
fn bgp_advertises_a_vip_without_its_subnet() {
    let flags = [("address", "192.0.2.5/24"), ("vipOptions", "192.0.2.5/24;community=65000:1")];
    let expected = "--address (address): \"192.0.2.5/24\": the prefix length applies only with ARP; the route is a /32";
    assert_eq!(warnings(&flags, &[]), [expected]);
    let config = config(&flags, &[]);
    assert_eq!((config.prefix_lengths, config.vip_attributes.len()), (PrefixLengths::default(), 1));
}

#[test]
fn questionable_arp_settings_are_reported() {
    let variables = [("vip_arpRate", "100")];
    let output = ["vip_arpRate: 100 is less than 500; 3000 is used, as in kube-vip"];
    assert_eq!(warnings(&with(&[]), &variables), output);
    let lo = "--interface (vip_interface): ARP cannot reach other hosts from the loopback interface \"lo\"; use the LAN interface";
    assert_eq!(warnings(&with(&[("interface", "lo")]), &[]), [lo]);
    let both = with(&[("bgp", "true"), ("bgppeers", "10.0.0.1:65001"), ("bgpStandby", "true")]);
    let alone =
        "--bgpStandby (bgp_standby): has no effect with --arp (vip_arp): only one node in a LAN can own the address";
    assert_eq!(warnings(&both, &[]), [alone]);
    let short = with(&[("leaseDuration", "2"), ("leaseRenewDuration", "1"), ("leaseRetry", "0")]);
    assert!(errors(&short, &[]).iter().any(|line| line.starts_with("--leaseRetry")));
    let notes = checked(&with(&[("leaderElection", "false"), ("localAS", "65001")]), &[], &facts()).unwrap().notes;
    let expected = [
        "--localAS (bgp_as): has no effect without --bgp",
        "--leaderElection (vip_leaderelection): leader election stays enabled, as in kube-vip: only one node in a \
         LAN can own the address",
    ];
    assert_eq!(lines(&notes), expected);
}

#[test]
fn routing_table_mode_has_no_election() {
    let table = [("arp", "false"), ("table", "true"), ("leaderElection", "true"), ("tableType", "2")];
    let Checked { config, notes, warnings, .. } = checked(&with(&table), &[], &facts()).unwrap();
    let kind = RouteKind::Local;
    assert_eq!(config.table, Some(TableConfig { id: 198, protocol: 248, kind, clean: false }));
    assert_eq!((config.election, lines(&warnings)), (None, Vec::<String>::new()));
    let none = "--leaderElection (vip_leaderelection): routing-table mode does not use leader election, as in kube-vip: \
         every healthy node installs the route";
    assert_eq!(lines(&notes), [none]);
    let own = "--tableID (vip_routingtableid): 255 is the kernel's local table; use another ID, such as 198";
    assert_eq!(errors(&with(&[("table", "true"), ("tableID", "255")]), &[]), [own]);
}

#[test]
fn modes_can_be_combined() {
    let config = config(&[("arp", "true"), ("table", "true")], &[]);
    let on = (config.bgp.is_on, config.arp.is_some(), config.table.is_some(), config.election.is_some());
    assert_eq!(on, (true, true, true, true));
}
