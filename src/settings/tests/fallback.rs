//! Settings that kube-vip starts with, or that are unused, cause at most a warning.

use super::options::{Group, Support};
use super::*;

const ARP: &[(&str, &str)] = &[("bgp", "false"), ("arp", "true")];

fn warned_options(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Vec<String> {
    warnings(flags, variables).iter().map(|line| line.split([' ', ':']).next().unwrap().to_owned()).collect()
}

#[test]
fn no_value_of_an_unused_option_changes_the_configuration() {
    let switches = ["bgp", "table", "services", "metallbNamespace", "metal", "enableLoadBalancer", "loadBalancers"];
    let base = [ARP, &[("enableLoadBalancer", "false")]].concat();
    let used = |config: Config| (config.vips, config.arp, config.election, config.table, config.balancers);
    let is_unused = |spec: &Spec| match spec.support {
        Support::Supported => {
            matches!(spec.group, Group::Bgp | Group::Table | Group::Services | Group::Metal | Group::Balancer)
        }
        Support::EnablesUnsupported(_) => false,
        Support::ConfiguresUnsupported(_) | Support::BuiltIn(_) | Support::Ignored(_) => true,
    };
    for spec in OPTIONS.iter().filter(|spec| is_unused(spec) && !switches.contains(&spec.flag)) {
        for value in ["0", "-1", "99999999999", "not valid!"] {
            let flags = [&base[..], &[(spec.flag, value)]].concat();
            assert_eq!(used(config(&flags, &[])), used(config(&base, &[])), "{} {value}", spec.flag);
        }
    }
}

#[test]
fn tolerated_values_warn_and_use_the_default() {
    for variable in [
        ("dns_mode", "last"),
        ("port", "0"),
        ("bgp_peeras", "-1"),
        ("bgp_keepalive_interval", "0"),
        ("bgp_keepalive_interval", "30"),
        ("bgp_sourceip", "0.0.0.0"),
        ("control_plane_health_check_period_seconds", "0"),
        ("control_plane_health_check_timeout_seconds", "0"),
        ("control_plane_health_check_address", "https://10.88.0.40:6443/livez"),
    ] {
        assert_eq!(warned_options(&[], &[variable]), [variable.0]);
        assert_eq!(format!("{:?}", config(&[], &[variable])), format!("{:?}", config(&[], &[])));
    }
}

#[test]
fn values_keep_their_kube_vip_meaning() {
    assert_eq!(config(&[("nodeName", "CP_1")], &[]).node_name, "cp_1");
    let names = config(&[("address", "API_1.lab.test."), ("dnsMode", "IPv4")], &[]).names.unwrap();
    assert_eq!((names.names, names.mode), (vec!["api_1.lab.test.".to_owned()], DnsMode::Ipv4));
    assert_eq!(config(&[("address", "10.0.0.4,10.0.0.4/32")], &[]).vips.len(), 1);
    assert_eq!(warned_options(&[("address", "169.254.7.7")], &[]), ["--address"]);
    assert_eq!(peers(&config(&[("bgppeers", "10.0.0.1:0:::0")], &[])), [at("10.0.0.1:179", 0)]);
    let table = config(&[("table", "true"), ("tableID", "0"), ("routingProtocol", "0x10")], &[]).table.unwrap();
    assert_eq!((table.id, table.protocol), (254, 16));
    assert_eq!(config(&[("services", "true"), ("leaseDuration", "0")], &[]).election, None);
}

#[test]
fn services_cannot_use_the_control_plane_lease() {
    assert_eq!(
        errors(ARP, &[("svc_enable", "true"), ("svc_leasename", "plndr-cp-lock")]),
        [
            "svc_leasename (--servicesLeaseName): \"plndr-cp-lock\" is the control plane's Lease; set a different name on \
          all nodes, including those that still run kube-vip"
        ]
    );
}

#[test]
fn invalid_peers_in_a_file_matter_only_with_bgp() {
    let file = File::parse("f.yaml", "address: 10.0.0.40\nbgpConfig: {peers: [{address: router}]}").unwrap();
    let starts = |mode| {
        check(&raw(&[(mode, "true")], &[]).with_file(file.options_for("n1", None)), Command::Manager, &facts()).is_ok()
    };
    assert_eq!(["arp", "bgp"].map(starts), [true, false]);
}

#[test]
fn two_members_and_a_missing_key_cause_warnings() {
    let flags = [ARP, &[("localPeer", "n1:10.0.0.1:1")]].concat();
    let one = ("vip_peers", "n2:10.0.0.2:1");
    let two = ("vip_peers", "n2:10.0.0.2:1,n3:10.0.0.3:1");
    assert_eq!(warned_options(&flags, &[one]), ["vip_peers", "--memberKeyFile"]);
    assert_eq!(warned_options(&flags, &[two, ("member_key_file", "/key")]), [""; 0]);
}

#[test]
fn a_dns_name_has_the_same_outages_as_an_address() {
    for mode in [ARP, &[("leaderElection", "true")], &[]] {
        assert_eq!(outages(&config(mode, &[("address", "api.lab.test")])), outages(&config(mode, &[])));
    }
}

#[test]
fn offline_checks_accept_a_provider_file() {
    let flags = [("bgp", "true"), ("address", "10.0.0.40"), ("metal", "true"), ("provider-config", "/p.json")];
    let more = [("PACKET_AUTH_TOKEN", "t"), ("vip_packetprojectid", "93125c2a-8b78-4d4f-a3c4-7367d6b7cca8")];
    for raw in [raw(&flags, &[]), raw(&flags, &more)] {
        assert_eq!(check(&raw, Command::Manager, &HostFacts::elsewhere(&raw)).unwrap().warnings, []);
    }
}

#[test]
fn a_link_local_vip_is_accepted_in_every_form() {
    const ADDRESS: (&str, &str) = ("address", "169.254.7.7");
    let expected = vec![std::net::IpAddr::from([169, 254, 7, 7])];

    assert_eq!(config(&[("address", "169.254.7.7/32")], &[]).vip_addresses(), expected);
    let text = "apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [169.254.7.7]\narp: {}\n";
    let from_file = raw(&[], &[]).with_file(File::parse("c.yaml", text).unwrap().options_for("node-1", None));
    assert_eq!(check(&from_file, Command::Manager, &facts()).unwrap().config.vip_addresses(), expected);

    let services_only = config(&[ADDRESS, ("controlplane", "false"), ("services", "true")], &[]);
    assert_eq!(services_only.services.unwrap().reserved, expected);
}

#[test]
fn a_link_local_vip_is_still_accepted_as_a_backend_and_as_an_etcd_endpoint() {
    const ADDRESS: (&str, &str) = ("address", "169.254.7.7");
    let backend = [ADDRESS, ("loadBalancers", "8443;backends=169.254.7.7:6443")];
    let etcd =
        [ADDRESS, ("leaderElection", "true"), ("leaderElectionType", "etcd"), ("etcdEndpoints", "169.254.7.7:2379")];

    for options in [&backend[..], &etcd[..]] {
        assert_eq!(config(options, &[]).vip_addresses(), [std::net::IpAddr::from([169, 254, 7, 7])]);
    }
}

/// The cause and the remedy of each warning.
fn parts(warnings: Vec<Diagnostic>) -> Vec<(String, Option<String>)> {
    warnings.into_iter().map(|warning| (warning.text.cause, warning.text.remedy)).collect()
}

#[test]
fn a_tolerated_error_keeps_its_advice_in_the_remedy() {
    let long = "x".repeat(300);
    let too_long = format!("*;description={long}");
    let values = ["0", "255", "23456", "true", "not valid!", &long];
    let peers = ["10.0.0.1", "10.0.0.1:0x", "[::1", "unnumbered:a/b", "10.0.0.1:1:::x", "10.0.0.1:1:a:b"];
    let peer_tails = ["10.0.0.1:1::::mpbgp_nexthop=x", "10.0.0.1:1:::::true;1;1;1"];
    let items = ["*;med", "*;med=x", "*;medd=1", "*;lease=a", "*;community=x", "*;bfd,*;bfd", "a b;bfd", &too_long];
    let mut settings = Vec::from_iter(OPTIONS.iter().flat_map(|spec| values.map(|value| (spec.flag, value))));
    settings.extend(peers.into_iter().chain(peer_tails).map(|peer| ("bgppeers", peer)));
    settings.extend(items.map(|item| ("bgpPeerOptions", item)));

    let mut failures = Vec::new();
    let mut remedy_count = 0;
    for setting in settings {
        let flags = [ARP, &[setting]].concat();
        let Ok(Checked { warnings, .. }) = checked(&flags, &[], &facts()) else { continue };
        // No value has the separator, so a cause with it holds advice.
        for (cause, remedy) in parts(warnings) {
            match remedy {
                Some(_) => remedy_count += 1,
                None if cause.contains("; ") => failures.push(format!("{}: {cause}", setting.0)),
                None => {}
            }
        }
    }
    assert_eq!(failures, [""; 0]);
    assert!(remedy_count > 50, "{remedy_count}");
}

#[test]
fn the_cause_of_a_tolerated_error_has_the_whole_value() {
    let unused = |remedy: &str| Some(format!("{remedy} (ignored, because this configuration does not use it)"));
    let flags = [ARP, &[("bgpFence", "a; b")]].concat();
    let expected = ("\"a; b\" is not a route fence".to_owned(), unused("expected med, origin or none"));
    assert_eq!(parts(checked(&flags, &[], &facts()).unwrap().warnings), [expected]);

    let file =
        File::parse("f.yaml", "address: 10.0.0.40\nbgpConfig: {peers: [{address: 10.0.0.1, as: 'a; b'}]}").unwrap();
    let raw = raw(&[("arp", "true")], &[]).with_file(file.options_for("n1", None));
    let expected = ("AS number \"a; b\" is invalid".to_owned(), unused("expected 1 to 4294967295, in plain decimal"));
    assert_eq!(parts(check(&raw, Command::Manager, &facts()).unwrap().warnings), [expected]);
}
