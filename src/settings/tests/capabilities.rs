//! A configuration asks for the capabilities that it needs, and for no others.

use super::*;

#[test]
fn each_feature_adds_only_its_own_capability() {
    // Each capability besides NET_ADMIN, with a question mark if it is optional.
    let cases: [(&[_], _); 12] = [
        (&[], ""),
        (&[("bgpPeerOptions", "*;connect=passive")], "NET_BIND_SERVICE=10"),
        (&[("bgpPeerOptions", "*;connect=passive"), ("bgpListenPort", "1024")], ""),
        (&[("loadBalancers", "1023;backends=10.0.0.5:80")], "NET_BIND_SERVICE=10"),
        (&[("loadBalancers", "1024;backends=10.0.0.5:80,443;vip;backends=10.0.0.5:80")], ""),
        (&[("bgppeers", "unnumbered:eth1:65001")], "NET_RAW=13"),
        (&[("arp", "true")], "NET_RAW=13"),
        (&[("address", "vip.example"), ("ddns", "true"), ("interface", "eth0")], "NET_RAW=13"),
        (&[("bgpPeerOptions", "*;bfd")], "SYS_NICE=23?"),
        (&[("metallbNamespace", "metallb-system")], "NET_RAW=13 SYS_NICE=23?"),
        (&[("services", "true"), ("servicesElection", "true")], ""),
        (&[("services", "true"), ("servicesElection", "true"), ("servicesKeepConnections", "9")], "NET_RAW=13?"),
    ];
    for (flags, expected) in cases {
        let describe = |it: &Capability| format!("{}={}{}", it.name, it.bit, if it.is_vital { "" } else { "?" });
        let needed = Vec::from_iter(config(flags, &[]).capabilities().iter().map(describe));
        assert_eq!(needed.join(" "), format!("NET_ADMIN=12 {expected}").trim_end(), "{flags:?}");
    }
}
