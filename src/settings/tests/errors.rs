//! The text of errors and warnings.

use super::*;

#[test]
fn all_errors_are_reported_at_once() {
    let flags = [
        ("arp", "true"),
        ("address", "10.88.0.0/24"),
        ("interface", "eth/0"),
        ("port", "65536"),
        ("leaderElection", "yes"),
        ("localAS", "0"),
        ("bgpRouterID", "0.0.0.0"),
        ("bgpHoldTimer", "2"),
        ("sourceIP", "10.0.0.9"),
        ("sourceIF", "eth0"),
        ("bgppeers", "fd00::1:65001"),
        ("nodeName", "a\tb"),
        ("logFormat", "xml"),
    ];
    assert_eq!(
        errors(&flags, &[("vip_leaseduration", "x"), ("vip_loglevel", "info")]),
        [
            "--address (address): \"10.88.0.0/24\" is the network address of its subnet; expected the address of a host",
            "--interface (vip_interface): \"eth/0\" is not a valid interface name; expected 1 to 127 bytes without \
             \"/\", \":\" or white space",
            "--port (port): \"65536\" is not a port; expected 1 to 65535",
            "--leaderElection (vip_leaderelection): \"yes\" is not a boolean; expected true or false (1, t, T, 0, f, F)",
            "vip_leaseduration (--leaseDuration): \"x\" is not a number of seconds; expected 1 to 2147483647",
            "--localAS (bgp_as): AS number \"0\" is reserved (RFC 7607); expected 1 to 4294967295",
            "--bgpRouterID (bgp_routerid): \"0.0.0.0\" is not a BGP Identifier; expected an IPv4 address other than \
             0.0.0.0",
            "--bgpHoldTimer (bgp_hold_time): \"2\" is not a valid hold time; expected 0, or 3 to 65535 s (RFC 4271 §4.2)",
            "--sourceIP (bgp_sourceip): \"10.0.0.9\" conflicts with --sourceIF (bgp_sourceif); set only one of them",
            "--bgppeers (bgp_peers): peer 1: enclose an IPv6 address in brackets: [2001:db8::1]:65001",
            "--nodeName (vip_nodename): \"a\\tb\" is not a node name; expected printable characters",
            "vip_loglevel (--log): \"info\" is not a log level; expected -4 (debug), 0 (info), 4 (warn) or 8 (error)",
            "--logFormat (log_format): \"xml\" is not a log format; expected text or json",
        ]
    );
}

#[test]
fn an_empty_configuration_is_rejected() {
    let error = check(&raw(&[], &[]), Command::Manager, &HostFacts::default()).unwrap_err();
    assert_eq!(
        lines(&error.0),
        [
            "--bgp (bgp_enable): no mode is enabled; add --bgp, --arp or --table",
            "--controlplane (cp_enable): no features are enabled; add --controlplane or --services",
            "--address (address): no VIP is set; expected an IPv4 or IPv6 address",
            "--nodeName (vip_nodename): not set, and the host name is empty; set it to the Kubernetes node name",
        ]
    );
    let flags = [("address", "10.0.0.40"), ("bgppeers", "10.0.0.1:1")];
    let error = check(&raw(&flags, &[]), Command::Start, &facts()).unwrap_err();
    assert_eq!(lines(&error.0), ["--bgp (bgp_enable): no mode is enabled; add --bgp, --arp or --table"]);
}

/// Flags added to a valid configuration, and the one message that they cause.
type Case = (&'static [(&'static str, &'static str)], &'static str);

/// Each case has exactly one error.
const INVALID: &[Case] = &[
    (&[("wireguard", "1")], "--wireguard (vip_wireguard): WireGuard mode: not supported; turn it off"),
    (
        &[("services", "1"), ("servicesPool", "Kube Vip")],
        "--servicesPool (svc_pool): \"Kube Vip\" is not a valid ConfigMap name; expected a value such as kubevip",
    ),
    (
        &[("address", "10.0.0")],
        "--address (address): \"10.0.0\" is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40",
    ),
    // A peer in the wrong place, with its password.
    (
        &[("address", "10.0.0.256:65001:hunter2")],
        "--address (address): \"10.0.0.256\" and more (not shown) is not an IP address; expected a value such as \
         10.0.0.40 or 2001:db8::40",
    ),
    (
        &[("address", "tor1:65001:hunter2")],
        "--address (address): \"tor1\" and more (not shown) is not an IP address; expected a value such as 10.0.0.40 \
         or 2001:db8::40",
    ),
    (
        &[("address", "2001:db8::1:65001:hunter2")],
        "--address (address): \"2001:db8::\" and more (not shown) is not an IP address; expected a value such as \
         10.0.0.40 or 2001:db8::40",
    ),
    (
        &[("address", "10.0.0.1:100:cafe")],
        "--address (address): \"10.0.0.1\" and more (not shown) is not an IP address; expected a value such as \
         10.0.0.40 or 2001:db8::40",
    ),
    (
        &[("address", "2001:db8::g4")],
        "--address (address): \"2001:db8::\" and more (not shown) is not an IP address; expected a value such as \
         10.0.0.40 or 2001:db8::40",
    ),
    (&[("address", " , ")], "--address (address): is empty; set at least one IPv4 or IPv6 address"),
    (
        &[("address", "2001:db8::4/24")],
        "--address (address): \"2001:db8::4/24\" has an invalid prefix length; expected 1 to 32 for IPv4, or 33 to 128 for IPv6",
    ),
    (
        &[("address", "0.0.0.0")],
        "--address (address): \"0.0.0.0\" is the unspecified address; expected a routable address",
    ),
    (&[("address", "::1")], "--address (address): \"::1\" is a loopback address; expected a routable address"),
    (
        &[("address", "239.0.0.1")],
        "--address (address): \"239.0.0.1\" is a multicast address; expected a routable address",
    ),
    (
        &[("address", "fe80::1")],
        "--address (address): \"fe80::1\" is a link-local address; expected a routable address",
    ),
    (
        &[("address", "::ffff:10.0.0.1")],
        "--address (address): \"::ffff:10.0.0.1\" is an IPv4-mapped IPv6 address; expected a routable address",
    ),
    (
        &[("vipSubnet", "129")],
        "--vipSubnet (vip_subnet): \"129\" is not a valid prefix length; expected 32 or 128, or the LAN's prefix length with --arp",
    ),
    (
        &[("localAS", "4294967296")],
        "--localAS (bgp_as): AS number \"4294967296\" is invalid; expected 1 to 4294967295, in plain decimal",
    ),
    (
        &[("localAS", "23456")],
        "--localAS (bgp_as): AS number \"23456\" is AS_TRANS, a stand-in for 4-octet numbers (RFC 6793 §9); give the real number",
    ),
    (
        &[("bgpHoldTimer", "65536")],
        "--bgpHoldTimer (bgp_hold_time): \"65536\" is not a valid hold time; expected 0, or 3 to 65535 s (RFC 4271 §4.2)",
    ),
    (
        &[("peerAddress", "router")],
        "--peerAddress (bgp_peeraddress): \"router\" is not a valid peer address; expected an IP address, or one with a port as 10.0.0.1:179 or [2001:db8::1]:179",
    ),
    (
        &[("peerAddress", "10.0.0.1,10.0.0.2")],
        "--peerAddress (bgp_peeraddress): \"10.0.0.1\" and more is not a valid peer address; it takes one peer, so list several in --bgppeers (bgp_peers), as 10.0.0.1:65001,10.0.0.2:65001",
    ),
    (
        &[("peerAddress", "10.0.0.1 10.0.0.2")],
        "--peerAddress (bgp_peeraddress): \"10.0.0.1 10.0.0.2\" is not a valid peer address; it takes one peer, so list several in --bgppeers (bgp_peers), as 10.0.0.1:65001,10.0.0.2:65001",
    ),
    // As in --bgppeers, with a password.
    (
        &[("peerAddress", "10.0.0.1:65001:hunter2")],
        "--peerAddress (bgp_peeraddress): \"10.0.0.1\" and more is not a valid peer address; expected an IP address, or one with a port as 10.0.0.1:179 or [2001:db8::1]:179",
    ),
    (
        &[("peerAddress", "[2001:db8::1]:65001:hunter2")],
        "--peerAddress (bgp_peeraddress): \"[2001:db8::1]\" and more is not a valid peer address; expected an IP address, or one with a port as 10.0.0.1:179 or [2001:db8::1]:179",
    ),
    (
        &[("peerAddress", "[2001:db8::1:65001:hunter2")],
        "--peerAddress (bgp_peeraddress): \"[2001\" and more is not a valid peer address; expected an IP address, or one with a port as 10.0.0.1:179 or [2001:db8::1]:179",
    ),
    (
        &[("peerAddress", "10.0.0.1")],
        "--peerAddress (bgp_peeraddress): \"10.0.0.1\": duplicates another peer's address and port",
    ),
    (
        &[("peerAddress", "10.88.0.40")],
        "--peerAddress (bgp_peeraddress): \"10.88.0.40\": is a VIP; expected the router's address",
    ),
    (
        &[("peerAddress", "224.0.0.5")],
        "--peerAddress (bgp_peeraddress): \"224.0.0.5\": is a multicast address; expected the router's own address",
    ),
    (
        &[("bgppeers", "[fe80::1]:1")],
        "--bgppeers (bgp_peers): peer 1 (fe80::1): is a link-local address; set its interface with --sourceIF",
    ),
    (
        &[("sourceIP", "eth0")],
        "--sourceIP (bgp_sourceip): \"eth0\" is not an IP address; expected one of this node's addresses",
    ),
    (
        &[("sourceIP", "10.88.0.40")],
        "--sourceIP (bgp_sourceip): \"10.88.0.40\" is a virtual IP; expected one of this node's own addresses",
    ),
    (
        &[("sourceIP", "2001:db8::9")],
        "--sourceIP (bgp_sourceip): \"2001:db8::9\" is IPv6, but every peer is IPv4: peer 1 (10.0.0.1); give an IPv4 address",
    ),
    (
        &[("peerAddress", "10.0.0.2"), ("peerPass", "GGGG"), ("peerPassFile", "/p")],
        "--peerPass (bgp_peerpass): conflicts with --peerPassFile (bgp_peerpass_file) \"/p\"; set only one of them",
    ),
    (
        &[("leaderElection", "1"), ("leaseDuration", "3")],
        "--leaseRenewDuration (vip_renewdeadline): 3 s is not shorter than the 3 s of --leaseDuration \
         (vip_leaseduration): the leader would announce after its lease expires",
    ),
    (
        &[("leaderElection", "1"), ("leaseDuration", "9"), ("leaseRenewDuration", "6"), ("leaseRetry", "5")],
        "--leaseRenewDuration (vip_renewdeadline): 6 s is not longer than 1.2 times the 5 s of --leaseRetry \
         (vip_retryperiod): a failed renewal could not be retried",
    ),
    (
        &[("leaderElection", "1"), ("leaseRetry", "0")],
        "--leaseRetry (vip_retryperiod): \"0\" is not a number of seconds; expected 1 to 2147483647",
    ),
    (
        &[("leaderElection", "1"), ("leaseName", "a/b/c")],
        "--leaseName (vip_leasename): \"a/b/c\" is not a valid lease name; expected lower-case letters, digits and \"-\"",
    ),
    (
        &[("leaderElection", "1"), ("namespace", "Kube")],
        "--namespace (cp_namespace): \"Kube\" is not a valid namespace name; expected lower-case letters, digits and \"-\"",
    ),
    (&[("arp", "yes")], "--arp (vip_arp): \"yes\" is not a boolean; expected true or false (1, t, T, 0, f, F)"),
    (
        &[("services", "true"), ("servicesPool", "192.168.0.50-192.168.0.60")],
        "--servicesPool (svc_pool): \"192.168.0.50-192.168.0.60\" lists addresses instead of a ConfigMap name; put \
         them in a ConfigMap as range-global or cidr-global, and set its name here, such as kubevip",
    ),
    (
        &[("vipSubnet", "255.255.255.0")],
        "--vipSubnet (vip_subnet): \"255.255.255.0\" is not a valid prefix length; expected 24",
    ),
    (
        &[("bgppeers", "10.0.0.1:65001::hunter2")],
        "--bgppeers (bgp_peers): peer 1: multihop (not shown) is not true or false",
    ),
    (
        &[("log", "")],
        "--log (vip_loglevel): \"\" is not a log level; expected -4 (debug), 0 (info), 4 (warn) or 8 (error)",
    ),
];

#[test]
fn each_invalid_value_has_one_error() {
    for (flags, expected) in INVALID {
        assert_eq!(errors(flags, &[]), [*expected], "{flags:?}");
    }
}

/// Each case is valid but causes a warning.
const QUESTIONABLE: &[Case] = &[
    (&[("vip", "10.0.0.9")], "--vip (vip_address): \"10.0.0.9\" is ignored, because --address (address) is given too"),
    (
        &[("vip", "10.0.0.9:65001:hunter2")],
        "--vip (vip_address): \"10.0.0.9\" and more (not shown) is ignored, because --address (address) is given too",
    ),
    (&[("vipSubnet", "32,/24")], "--vipSubnet (vip_subnet): \"/24\": BGP always advertises host routes, /32 and /128"),
    (
        &[("peerPass", "GGGG")],
        "--peerPass (bgp_peerpass): has no effect: it applies to the --peerAddress peer, which is not set; for other \
         peers, set --bgpPeerOptions '*;password-file=PATH'",
    ),
    (
        &[("multihop", "true")],
        "--multihop (bgp_multihop): has no effect: it applies to the --peerAddress peer, which is not set; for other \
         peers, set --bgpPeerOptions '*;multihop'",
    ),
    (
        &[("bgppeers", "10.0.0.1:1:::::t;300000;;")],
        "--bgppeers (bgp_peers): peer 1 (10.0.0.1): bfd rx 300000 is interpreted as microseconds, that is 300 ms; \
         specify it in milliseconds",
    ),
    (
        &[("bgppeers", "10.0.0.1:1,[fd00::1]:1"), ("sourceIP", "10.0.0.9")],
        "--sourceIP (bgp_sourceip): is not used for peer 2 (fd00::1), which has a different address family",
    ),
    (
        &[("log", "5")],
        "--log (vip_loglevel): 5 is not a standard level; using -4 (debug), as in kube-vip before v0.8.10",
    ),
    (
        &[("bgppeers", "10.0.0.1:65001:false")],
        "--bgppeers (bgp_peers): peer 1 (10.0.0.1): the password looks like a boolean; to enable multihop, add a \
         colon: host:AS::true",
    ),
    (
        &[("leaderElection", "1"), ("bgpHoldTimer", "0")],
        "--bgpHoldTimer (bgp_hold_time): 0 disables the hold timer, so routers keep a failed leader's route \
         indefinitely; use 3 or more",
    ),
];

#[test]
fn questionable_values_cause_warnings() {
    for (flags, expected) in QUESTIONABLE {
        assert_eq!(warnings(flags, &[]), [*expected], "{flags:?}");
    }
    assert_eq!(warnings(&[("bgpHoldTimer", "0"), ("bgpKeepAliveInterval", "0")], &[]), Vec::<String>::new());
}

#[test]
fn a_missing_interface_is_reported() {
    let facts = HostFacts { interfaces: Some(vec!["lo".to_owned(), "eth0".to_owned()]), ..facts() };
    let Err(ConfigErrors(found)) = checked(&[("interface", "eth1")], &[], &facts) else { panic!("eth1 was taken") };
    assert_eq!(
        lines(&found),
        ["--interface (vip_interface): \"eth1\" is not an interface of this host; available: lo, eth0"]
    );
}
