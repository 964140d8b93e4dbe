use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use proptest::prelude::*;
use secrecy::{ExposeSecret as _, SecretSlice};

use super::options::{OPTIONS, Spec};
use super::testing::{BASE, checked, config, facts, raw, spec};
use super::*;
use vipcast_base::vip::Vip;

mod capabilities;
mod control;
mod egress;
mod errors;
mod fallback;
mod fences;
mod file;
mod health;
mod hooks;
mod item_options;
mod kube_vip_manifests;
mod lease_store;
mod local_modes;
mod metal;
mod metallb;
mod node_names;
mod pasted;
mod priority;
mod provided;
mod services;
mod switches;
mod timings;

fn lines(findings: &[impl ToString]) -> Vec<String> {
    findings.iter().map(ToString::to_string).collect()
}

/// The configuration of `BASE` and a file with these sections.
fn config_of_file(sections: &str) -> Config {
    let file = File::parse("c.yaml", &format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\n{sections}")).unwrap();
    let raw = raw(BASE, &[]).with_file(file.options_for("node-1", None));
    check(&raw, Command::Manager, &facts()).unwrap().config
}

fn warnings(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Vec<String> {
    lines(&checked(flags, variables, &facts()).unwrap().warnings)
}

fn errors(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Vec<String> {
    lines(&checked(flags, variables, &facts()).unwrap_err().0)
}

/// A peer as plain values: address and port, AS, password, multihop, source.
fn peers(config: &Config) -> Vec<(String, u32, Option<String>, bool, LocalEnd)> {
    let plain = |peer: &PeerSettings| {
        let at = peer.name();
        let password = peer.password.as_ref().map(|p| p.expose_secret().to_owned());
        (at, peer.asn.unwrap_or_default(), password, peer.hops == Hops::Multihop, peer.source.clone())
    };
    config.bgp.peers.iter().map(plain).collect()
}

fn at(address: &str, asn: u32) -> (String, u32, Option<String>, bool, LocalEnd) {
    (address.to_owned(), asn, None, false, LocalEnd::Any)
}

#[test]
fn the_defaults() {
    let Checked { config, warnings, .. } = checked(&[], &[], &facts()).unwrap();
    assert_eq!(warnings, vec![]);
    assert_eq!(peers(&config), vec![at("10.0.0.1:179", 65001)]);
    let Config { control_socket, drain_on_cordon, .. } = config.clone();
    let Config { node_name, vips, vip_attributes, interface, api_port, bgp, election, health, kubeconfig, log, .. } =
        config;
    assert_eq!(vip_attributes, BTreeMap::new());
    let vip = Vip::new(Ipv4Addr::new(10, 88, 0, 40).into());
    assert_eq!((node_name.as_str(), vips, interface, api_port), ("node-1", vec![vip], None, 6443));
    let hold = Duration::from_secs(12);
    let keepalive = Duration::from_secs(1);
    assert_eq!((bgp.local_as, bgp.router_id, bgp.hold_time, bgp.keepalive), (65000, None, hold, keepalive));
    assert_eq!((bgp.standby, bgp.as_path_fence, election), (false, None, None));
    assert_eq!(health, Some(health::own()));
    assert_eq!(kubeconfig, PathBuf::from("/etc/kubernetes/admin.conf"));
    assert_eq!((control_socket, drain_on_cordon), (Some(PathBuf::from("/run/vipcast/vipcast.sock")), false));
    assert_eq!(log, LogConfig { level: LogLevel::Info, format: LogFormat::Text });
}

#[test]
fn all_settings_can_come_from_variables() {
    let variables = [
        ("address", "10.88.0.40/32, 2001:db8::40"),
        ("vip_interface", "lo"),
        ("port", "8443"),
        ("bgp_as", "4200000001"),
        ("bgp_routerid", "192.0.2.1"),
        ("bgp_peers", "10.0.0.1:65001::false,[2001:db8::1]:65002:pw:true:1179"),
        ("bgp_peeraddress", "10.0.0.2:2179"),
        ("bgp_peeras", "65003"),
        ("bgp_peerpass", "secret"),
        ("bgp_multihop", "1"),
        ("bgp_source_if", "eth0"),
        ("bgp_listen_port", "1790"),
        ("bgp_hold_time", "9"),
        ("bgp_keepalive_interval", "2"),
        ("vip_leaderelection", "T"),
        ("vip_leasename", "my-lock"),
        ("cp_namespace", "ha"),
        ("vip_leaseduration", "15"),
        ("vip_renewdeadline", "10"),
        ("vip_retryperiod", "2"),
        ("vip_nodename", "CP1.example"),
        ("k8s_config_file", "/k"),
        ("vip_loglevel", "-4"),
        ("log_format", "json"),
        ("vip_arp", "false"),
        ("unknown_to_us", "x"),
    ];
    let flags = [("bgp", "true"), ("controlplane", "true")];
    let Checked { config, warnings, .. } = check(&raw(&flags, &variables), Command::Manager, &facts()).unwrap();
    assert_eq!(warnings, vec![]);
    let source = LocalEnd::Interface("eth0".to_owned());
    assert_eq!(
        peers(&config),
        vec![
            ("10.0.0.1:179".to_owned(), 65001, None, false, source.clone()),
            ("[2001:db8::1]:1179".to_owned(), 65002, Some("pw".to_owned()), true, source.clone()),
            ("10.0.0.2:2179".to_owned(), 65003, Some("secret".to_owned()), true, source),
        ]
    );
    let shown = format!("{config:?}");
    assert!(!shown.contains("secret") && !shown.contains("\"pw\""), "{shown}");
    let Config { node_name, vips, vip_attributes, interface, api_port, bgp, election, kubeconfig, log, .. } = config;
    assert_eq!(vip_attributes, BTreeMap::new());
    let vips: Vec<String> = vips.iter().map(ToString::to_string).collect();
    assert_eq!(vips, ["10.88.0.40/32", "2001:db8::40/128"]);
    assert_eq!((node_name.as_str(), interface.as_deref(), api_port), ("cp1.example", Some("lo"), 8443));
    let id = Some(Ipv4Addr::new(192, 0, 2, 1));
    assert_eq!((bgp.local_as, bgp.router_id, bgp.listen_port), (4_200_000_001, id, 1790));
    assert_eq!((bgp.hold_time, bgp.keepalive), (Duration::from_secs(9), Duration::from_secs(2)));
    let lease = LeaseConfig {
        name: "my-lock".to_owned(),
        namespace: "ha".to_owned(),
        duration: Duration::from_secs(15),
        renew_deadline: Duration::from_secs(10),
        retry_period: Duration::from_secs(2),
    };
    assert_eq!(election, Some(lease));
    assert_eq!(kubeconfig, PathBuf::from("/k"));
    assert_eq!(log, LogConfig { level: LogLevel::Debug, format: LogFormat::Json });
}

#[test]
fn start_implies_the_control_plane() {
    let flags = [("bgp", "1"), ("address", "10.0.0.40"), ("bgppeers", "10.0.0.1:1")];
    assert!(check(&raw(&flags, &[]), Command::Start, &facts()).is_ok());
}

#[test]
fn a_v0_3_command_line_implies_the_control_plane() {
    let implies = |flags: &[(&str, &str)], variables: &[(&str, &str)]| raw(flags, variables).implies_control_plane();
    assert!(implies(&[("vip", "10.0.0.40"), ("arp", "true")], &[]));
    assert!(implies(&[], &[("address", "10.0.0.40"), ("cp_enable", ""), ("svc_enable", "false")]));
    for other in [("controlplane", "false"), ("controlplane", "true"), ("services", "true")] {
        assert!(!implies(&[("address", "10.0.0.40"), other], &[]), "{other:?}");
    }
    assert!(!implies(&[("bgp", "true")], &[]));
    let flags = [("vip", "10.0.0.40"), ("bgp", "true"), ("bgppeers", "10.0.0.1:1")];
    assert!(check(&raw(&flags, &[]), Command::Manager, &facts()).is_ok());
}

#[test]
fn external_control_plane_vips_are_reserved() {
    let with = |address| [("controlplane", "false"), ("services", "true"), ("address", address)];
    let Config { vips, services, .. } = config(&with("10.88.0.40,fd00::40"), &[]);
    let reserved = ["10.88.0.40", "fd00::40"].map(|text| text.parse::<std::net::IpAddr>().unwrap()).to_vec();
    assert_eq!((vips, services.map(|services| services.reserved)), (vec![], Some(reserved)));
    let output = "--address (address): contains an invalid IP address; without --controlplane, it lists the addresses that \
         Services cannot use";
    assert!(warnings(&with("vip.example.com"), &[]).contains(&output.to_owned()));
}

#[test]
fn a_variable_takes_precedence_over_a_flag() {
    let flags = [("localAS", "65001"), ("bgppeers", "10.0.0.1:1:GGGG"), ("controlplane", "true")];
    let variables = [
        ("bgp_as", "65002"),
        ("bgp_peers", "10.0.0.2:2:HHHH"),
        ("cp_enable", "1"),
        ("vip_subnet", ""),
        ("bgp_sourceip", "10.0.0.8"),
        ("bgp_source_ip", "10.0.0.9"),
    ];
    let Checked { config, warnings, .. } = checked(&flags, &variables, &facts()).unwrap();
    let source = LocalEnd::Address(Ipv4Addr::new(10, 0, 0, 8).into());
    let expected = ("10.0.0.2:179".to_owned(), 2, Some("HHHH".to_owned()), false, source);
    assert_eq!((config.bgp.local_as, peers(&config)), (65002, vec![expected]));
    assert_eq!(
        lines(&warnings),
        [
            "bgp_as (--localAS): bgp_as is \"65002\" and --localAS is \"65001\", which is ignored: a variable takes \
             precedence over a flag, as in kube-vip",
            "bgp_peers (--bgppeers): differs from --bgppeers, which is ignored: a variable takes precedence over a \
             flag, as in kube-vip",
            "bgp_sourceip (--sourceIP): bgp_sourceip is \"10.0.0.8\" and bgp_source_ip is \"10.0.0.9\", which is \
             ignored: the newer name takes precedence",
        ]
    );
}

#[test]
fn a_misspelled_variable_is_reported_with_the_error_it_causes() {
    let service = ("LB_PORT", "tcp://10.96.0.1:80");
    let variables = [("vip_adress", "10.88.0.40"), ("VIP_ARP", "true"), ("vip_apr", "true"), ("ADDRES", "x"), service];
    let odd =
        ["vip_adress: unknown variable; did you mean vip_address?", "VIP_ARP: unknown variable; did you mean vip_arp?"];
    assert_eq!(warnings(&[], &variables), odd);
    let missing = "--address (address): no VIP is set; expected an IPv4 or IPv6 address";
    assert_eq!(errors(&[("address", "")], &variables), [&[missing], &odd[..]].concat());
}

#[test]
fn repeated_flags() {
    let flags = [("bgppeers", "10.0.0.1:1"), ("bgppeers", "10.0.0.2:2,10.0.0.3:3"), ("localAS", "1"), ("localAS", "2")];
    let config = config(&flags, &[]);
    let expected = vec![at("10.0.0.1:179", 1), at("10.0.0.2:179", 2), at("10.0.0.3:179", 3)];
    assert_eq!((config.bgp.local_as, peers(&config)), (2, expected));
}

#[test]
fn the_keepalive_follows_a_shorter_hold_time_unless_it_is_given() {
    let keepalive = |flags: &[(&str, &str)]| config(flags, &[]).bgp.keepalive.as_secs();
    assert_eq!(keepalive(&[("bgpHoldTimer", "9")]), 3);
    assert_eq!(keepalive(&[("bgpHoldTimer", "3")]), 1);
    assert_eq!(keepalive(&[("bgpHoldTimer", "90")]), 10);
    assert_eq!(keepalive(&[("bgpHoldTimer", "9"), ("bgpKeepAliveInterval", "8")]), 8);
}

#[test]
fn either_configured_timer_ends_the_defaults() {
    let timers = |flags: &[(&str, &str)]| {
        let BgpConfig { hold_time, keepalive, patience, .. } = config(flags, &[]).bgp;
        (hold_time.as_secs(), keepalive.as_secs(), patience.map(|time| time.as_secs()))
    };
    let shown = [options::HOLD_TIME.default, options::KEEPALIVE.default].map(|text| text.parse().unwrap());
    assert_eq!(timers(&[]), (shown[0], shown[1], Some(30)));
    assert_eq!(timers(&[("bgpHoldTimer", "12")]), (12, 4, None));
    assert_eq!(timers(&[("bgpKeepAliveInterval", "1")]), (30, 1, None));
    assert_eq!(timers(&[("bgpKeepAliveInterval", "15")]), (30, 15, None));
}

#[test]
fn log_levels_filter_as_slog_does() {
    let level = |number: &str| config(&[("log", number)], &[]).log.level;
    let levels = ["-8", "-4", "-3", "0", "1", "4", "5", "8", "9"].map(level);
    use LogLevel::{Debug, Error, Info, Warn};
    assert_eq!(levels, [Debug, Debug, Info, Info, Warn, Warn, Debug, Error, Error]);
}

#[test]
fn the_lease_namespace_follows_kube_vip() {
    let place = |flags: &[(&str, &str)], own: Option<&str>| {
        let facts = HostFacts { service_account_namespace: own.map(str::to_owned), ..facts() };
        let flags: Vec<_> = flags.iter().chain(&[("leaderElection", "true")]).copied().collect();
        let Checked { config, warnings, .. } = checked(&flags, &[], &facts).unwrap();
        let lease = config.election.unwrap();
        (format!("{}/{}", lease.namespace, lease.name), lines(&warnings))
    };
    let quiet = |place: &str| (place.to_owned(), vec![]);
    assert_eq!(place(&[], None), quiet("kube-system/plndr-cp-lock"));
    assert_eq!(place(&[], Some("kube-system")), quiet("kube-system/plndr-cp-lock"));
    let elsewhere = "--namespace (cp_namespace): as in kube-vip, the lease is in this pod's namespace \"ha\", but static pods \
         use \"kube-system\", so mixing them causes split brain; set --leaseName kube-system/NAME to share one lease";
    assert_eq!(place(&[], Some("ha")), ("ha/plndr-cp-lock".to_owned(), vec![elsewhere.to_owned()]));
    assert_eq!(place(&[("namespace", "x")], None), quiet("x/plndr-cp-lock"));
    assert_eq!(place(&[("namespace", "x"), ("leaseName", "y/z")], Some("ha")), quiet("y/z"));
    let ignored = "--namespace (cp_namespace): \"x\" is ignored: as in kube-vip, the lease is in this pod's namespace \"ha\"; \
         set --leaseName x/NAME to override that";
    assert_eq!(place(&[("namespace", "x")], Some("ha")), ("ha/plndr-cp-lock".to_owned(), vec![ignored.to_owned()]));
}

#[test]
fn the_password_file() {
    let read = |content: Result<&[u8], &str>| {
        let content = content.map(|bytes| SecretSlice::from(bytes.to_vec())).map_err(Into::into);
        let facts = HostFacts { password_files: [("/p".into(), content)].into(), ..facts() };
        let flags = [("bgppeers", ""), ("peerAddress", "10.0.0.2"), ("peerPassFile", "/p")];
        match checked(&flags, &[], &facts) {
            Ok(Checked { config, warnings, .. }) => {
                assert_eq!(config.bgp.peers[0].password_file, Some("/p".into()));
                (peers(&config).remove(0).2, lines(&warnings))
            }
            Err(ConfigErrors(errors)) => (None, lines(&errors)),
        }
    };
    let name = "--peerPassFile (bgp_peerpass_file): \"/p\"";
    let output = |text: &str| vec![format!("{name}{text}")];
    assert_eq!(read(Ok(b"a:b, c")), (Some("a:b, c".to_owned()), vec![]));
    for (content, password, cause) in [
        ("\u{feff}pw", "\u{feff}pw", "a byte order mark (BOM)"),
        ("pw \n", "pw ", "trailing whitespace"),
        ("\tpw", "\tpw", "leading whitespace"),
        ("pw\n\n", "pw\n", "a blank line or extra line break"),
    ] {
        let remedy = "remove the extra characters unless the router's password includes them too";
        let warning = output(&format!(": the password includes {cause}; {remedy}"));
        assert_eq!(read(Ok(content.as_bytes())), (Some(password.to_owned()), warning));
    }
    assert_eq!(read(Ok(b"pw\n")), (Some("pw".to_owned()), vec![]));
    assert_eq!(read(Ok(b"pw\r\n")), (Some("pw".to_owned()), vec![]));
    assert_eq!(read(Ok(&[&[b'x'; 80][..], b"\n"].concat())), (Some("x".repeat(80)), vec![]));
    assert_eq!(read(Ok(b"\n")), (None, output(": the password is empty; expected 1 to 80 bytes")));
    assert_eq!(read(Ok(b"GG\0GG")), (None, output(": the password contains a NUL byte")));
    assert_eq!(read(Ok(&[b'x'; 81])), (None, output(": the password has 81 bytes; the TCP-MD5 limit is 80")));
    assert_eq!(read(Ok(b"G\xff")), (None, output(": the password is not UTF-8")));
    assert_eq!(read(Err("it is a directory")), (None, output(" cannot be read: it is a directory")));
}

#[test]
fn secrets_stay_out_of_debug() {
    let flags = [("peerPass", "GGGG"), ("bgppeers", "10.0.0.1:1:GGGG"), ("localAS", "1")];
    let expected = "{\"--localAS\": \"1\", \"--bgppeers\": \"[REDACTED]\", \"bgp_peerpass\": \"[REDACTED]\", \
                    \"--peerPass\": \"[REDACTED]\"}";
    assert_eq!(format!("{:?}", raw(&flags, &[("bgp_peerpass", "GGGG")])), expected);
}

#[test]
fn option_names_are_unique() {
    let mut flags: Vec<&str> = OPTIONS.iter().flat_map(|s| s.aliases.iter().copied().chain([s.flag])).collect();
    let mut variables: Vec<&str> = OPTIONS.iter().flat_map(|s| s.variables).copied().collect();
    for spec in OPTIONS {
        let longs = spec.local.iter().map(|(_, spelling)| *spelling).filter(|s| s.len() > 1 && *s != spec.flag);
        flags.extend(longs.collect::<std::collections::BTreeSet<_>>());
    }
    let all_flags = flags.len();
    let all_variables = variables.len();
    flags.sort_unstable();
    flags.dedup();
    variables.sort_unstable();
    variables.dedup();
    assert_eq!((flags.len(), variables.len()), (all_flags, all_variables));
    let reachable = |spec: &Spec| spec.is_flag || !spec.variables.is_empty() || !spec.local.is_empty();
    assert!(OPTIONS.iter().all(|spec| reachable(spec) && !spec.help.is_empty()));
    let mut shorts: Vec<(&str, &str)> = OPTIONS.iter().flat_map(|s| s.local).copied().collect();
    let all_shorts = shorts.len();
    shorts.sort_unstable();
    shorts.dedup();
    assert_eq!(shorts.len(), all_shorts);
}

#[test]
fn the_reference_page_is_up_to_date() {
    let page = include_str!("../../docs/configuration.md");
    assert_eq!(page, reference(), "regenerate its tables: vipcast reference > docs/configuration.md");
    assert!(page.contains(include_str!("../../docs/examples/config.yaml")), "the example is another one");
}

#[test]
fn each_option_is_in_the_reference_or_among_those_of_kube_vip() {
    let pages = reference() + &compatibility();
    for spec in OPTIONS.iter() {
        let has_flag = !spec.is_flag || pages.contains(&format!("`--{}", spec.flag));
        let has_variables = spec.variables.iter().all(|name| pages.contains(&format!("`{name}`")));
        assert!(has_flag && has_variables, "{}", spec.flag);
    }
}

#[test]
fn each_row_of_the_reference_fits_its_table_and_names_an_option() {
    let bar_count = |row: &str| row.replace("\\|", "").matches('|').count();
    for page in [reference(), compatibility()] {
        for table in page.split("\n\n").filter(|paragraph| paragraph.starts_with('|')) {
            let header = table.lines().next().unwrap();
            for row in table.lines() {
                assert_eq!(bar_count(row), bar_count(header), "{row}");
                assert!(!row.starts_with("|  |  |"), "{row}");
            }
        }
    }
}

proptest! {
    /// Any options yield a configuration or errors, and no message contains a password.
    #[test]
    fn arbitrary_options_never_panic_or_leak_a_password(
        inputs in prop::collection::vec((0..OPTIONS.len(), any::<bool>(), "[a-f0-9:.,/\\[\\] -]{0,20}|true|\\PC{0,9}"), 0..12),
        password in "[G-Z]{9}",
        address in any::<bool>(),
    ) {
        let mut flags: Vec<(&'static Spec, String)> = Vec::new();
        let mut variables = vec![("bgp_peerpass".to_owned(), format!("{password}\0"))];
        for (n, variable, text) in inputs {
            match OPTIONS[n].variables.first() {
                Some(name) if variable => variables.push(((*name).to_owned(), text)),
                _ => flags.push((OPTIONS[n], text)),
            }
        }
        flags.push((spec("peerPass"), format!("{password}x")));
        flags.push((spec("bgppeers"), format!("10.0.0.1:1:{password},{password}")));
        if address {
            flags.push((spec("peerAddress"), "10.0.0.2".to_owned()));
        }
        let raw = RawConfig::new(flags, variables);
        let shown = match check(&raw, Command::Manager, &facts()) {
            Ok(checked) => format!("{checked:?}"),
            Err(errors) => format!("{errors} {errors:?}"),
        };
        prop_assert!(!shown.contains(&password) && !format!("{raw:?}").contains(&password), "{shown}");
    }
}
