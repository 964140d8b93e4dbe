//! The options that `--metallbNamespace` implies or conflicts with.

use super::*;
use vipcast_base::vip::Interface;

/// The mode alone, with further flags.
fn alone(flags: &[(&str, &str)]) -> Result<Checked, ConfigErrors> {
    let all = [&[("metallbNamespace", "lb")], flags].concat();
    check(&raw(&all, &[]), Command::Manager, &facts())
}

#[test]
fn pings_are_answered_only_on_request() {
    assert!(!alone(&[]).unwrap().config.answers_ping);
    assert!(alone(&[("servicesAnswerPing", "true")]).unwrap().config.answers_ping);
    assert!(config_of_file("services:\n  answerPing: true\n").answers_ping);
}

#[test]
fn the_namespace_alone_enables_services() {
    let Checked { config, warnings, notes } = alone(&[("address", "10.88.0.40")]).unwrap();
    assert_eq!((warnings, notes), (vec![], vec![]));
    assert_eq!(config.metallb_namespace.as_deref(), Some("lb"));
    assert!(config.vips.is_empty() && config.arp.is_none() && !config.bgp.is_on);
    assert!(config.selects_interface && config.honors_exclude_label);

    let services = config.services.unwrap();
    assert_eq!((services.election, services.interface), (Election::Each, Interface::Usual));
    assert!(services.lease.is_some() && services.port_filter == PortFilter::Default);
    assert!(!alone(&[("servicesHonorExcludeLabel", "false")]).unwrap().config.honors_exclude_label);
}

#[test]
fn a_class_replaces_services_without_one() {
    let served = |flags| {
        let class = alone(flags).unwrap().config.services.unwrap().class;
        [None, Some("a"), Some("kube-vip.io/kube-vip-class")].map(|name| class.has(name))
    };
    assert_eq!(served(&[]), [true, false, false]);
    assert_eq!(served(&[("lbClassName", "a")]), [false, true, false]);
    assert_eq!(served(&[("lbClassName", "a"), ("lbClassNameLegacyHandling", "true")]), [true, true, false]);
    assert_eq!(served(&[("lbClassOnly", "true")]), [false, false, true]);
}

#[test]
fn the_control_plane_needs_a_mode_but_no_peer_flag() {
    let control_plane = [("controlplane", "true"), ("address", "10.88.0.40"), ("bgp", "true")];
    let config = alone(&control_plane).unwrap().config;
    assert!(config.bgp.is_on && config.bgp.peers.is_empty());
    assert_eq!(config.services.unwrap().interface, Interface::Usual);
    assert_eq!(
        lines(&alone(&control_plane[..2]).unwrap_err().0),
        ["--bgp (bgp_enable): no mode is enabled; add --bgp, --arp or --table"]
    );
}

#[test]
fn conflicts_name_both_options() {
    let conflicts: [&[(&str, &str)]; 4] = [
        &[("services", "false")],
        &[("servicesPool", "kubevip")],
        &[("disableServiceUpdates", "true")],
        &[("leaderElectionType", "etcd"), ("etcdEndpoints", "http://e:2379")],
    ];
    for flags in conflicts {
        let errors = lines(&alone(flags).unwrap_err().0);
        assert_eq!(errors.len(), 1, "{errors:?}");
        assert!(errors[0].starts_with(&format!("--{}", flags[0].0)), "{errors:?}");
        assert!(errors[0].contains("--metallbNamespace"), "{errors:?}");
    }
}
