//! Reads the configuration files that earlier builds generated.

use super::*;

/// The build that generated this file refused to run it too.
#[test]
fn a_stored_file_of_format_1_has_only_a_looping_load_balancer() {
    let sample = include_str!("../../../../tests/golden/stored/1-config.yaml");
    let expected = "/vip.yaml:18:3 loadBalancers[0]: port 8080 has the backend 192.168.0.1:8080, which is the load \
        balancer itself; listen only on the VIPs (;vip, --lbBindToVip or bindToVip: true), or use another port";
    assert_eq!(error("/vip.yaml", sample), [expected]);
}

#[test]
fn a_stored_file_of_format_2_equals_its_flags() {
    let (stored, _) = good("/vip.yaml", include_str!("../../../../tests/golden/stored/2-config.yaml"));
    let flags = [
        ("vip", "10.77.0.40"),
        ("interface", "eth0"),
        ("arp", "true"),
        ("localPeer", "server1:192.168.0.1:10000"),
        ("remotePeers", "server2:192.168.0.2:10000,server3:192.168.0.3:10000"),
        ("loadBalancers", "8443;backends=192.168.0.1:6443 192.168.0.2:6443 192.168.0.3:6443"),
    ];
    let expected = check(&raw(&flags, &[]), Command::Start, &facts()).unwrap().config;
    // A configuration has no equality.
    assert_eq!(format!("{stored:#?}"), format!("{:#?}", Config { has_file: true, ..expected }));
}
