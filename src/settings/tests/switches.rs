//! The defaults and the effects of the options that need no parser of their own.

use super::*;

const SERVICES: (&str, &str) = ("services", "true");

type Field = fn(&Config) -> bool;

/// Each switch with its default and the setting that it decides.
const SWITCHES: [(&str, bool, Field); 14] = [
    ("publicStatus", false, |config| config.has_public_status),
    ("enableNodeLabeling", false, |config| config.labels_node),
    ("drainOnCordon", false, |config| config.drain_on_cordon),
    ("symmetricReturnPath", false, |config| config.symmetric_return_path),
    ("servicesHonorExcludeLabel", false, |config| config.honors_exclude_label),
    ("servicesPreferWorkers", false, |config| config.prefers_workers),
    ("servicesShareControlPlaneVIP", false, |config| config.shares_control_plane_vip),
    ("servicesAnswerPing", false, |config| config.answers_ping),
    ("servicesHoldover", true, |config| config.services_holdover),
    ("enableEndpoints", false, |config| config.services.as_ref().unwrap().reads_endpoints),
    ("disableServiceUpdates", false, |config| !config.services.as_ref().unwrap().writes_status),
    ("perServiceElectionOnDemand", false, |config| config.services.as_ref().unwrap().leases_on_demand),
    ("bgpAttachIPToInterface", false, |config| config.services.as_ref().unwrap().binds_addresses(config)),
    ("onlyAllowTrafficServicePorts", true, |config| config.services.as_ref().unwrap().port_filter != PortFilter::Off),
];

#[test]
fn each_switch_changes_its_own_setting_and_no_other() {
    let settings = |config: Config| SWITCHES.map(|(flag, _, field)| (flag, field(&config)));
    assert_eq!(settings(config(&[SERVICES], &[])), SWITCHES.map(|(flag, default, _)| (flag, default)));
    for (changed, default, _) in SWITCHES {
        let config = config(&[SERVICES, (changed, &(!default).to_string())], &[]);
        assert_eq!(settings(config), SWITCHES.map(|(flag, default, _)| (flag, default != (flag == changed))));
    }
}

#[test]
fn holdover_keeps_a_vip_only_if_no_route_leads_to_it() {
    let preserves =
        |flags: &[_]| config(&[flags, &[("preserveVipOnLeadershipLoss", "true")]].concat(), &[]).preserves_vip;
    assert!(preserves(&[("arp", "true"), ("bgp", "false"), ("bgppeers", "")]));
    assert!(!preserves(&[("arp", "true")]));
    assert!(!preserves(&[("leaderElection", "true")]));
}

#[test]
fn graceful_restart_is_refused_if_a_route_depends_on_a_lease_or_a_health_check() {
    const RESTART: (&str, &str) = ("bgpGracefulRestart", "120");
    let workers = |flag| [RESTART, SERVICES, ("controlplane", "false"), flag];
    assert_eq!(config(&workers(SERVICES), &[]).graceful_restart, Some(Duration::from_secs(120)));
    let cases: [(&[_], _); 5] = [
        (&[RESTART], "requires --services"),
        (&[RESTART, SERVICES], "would keep the control-plane VIP's route"),
        (&workers(("servicesElection", "true")), "would keep the routes of elected Services"),
        (&workers(("perServiceElectionOnDemand", "true")), "would keep the routes of elected Services"),
        (&workers(("arp", "true")), "would keep the routes of elected Services"),
    ];
    for (flags, expected) in cases {
        let errors = errors(flags, &[]);
        assert!(matches!(&errors[..], [error] if error.contains(expected)), "{flags:?}: {errors:?}");
    }
}

#[test]
fn kubernetes_is_needed_only_by_the_features_that_use_it() {
    const ELECTION: (&str, &str) = ("leaderElection", "true");
    let cases: [(&[_], _); 8] = [
        (&[], false),
        (&[ELECTION, ("leaderElectionType", "etcd"), ("etcdEndpoints", "10.0.0.5:2379")], false),
        (&[("loadBalancers", "8443;backends=10.0.0.5:80")], false),
        (&[ELECTION], true),
        (&[SERVICES], true),
        (&[("enableLoadBalancer", "true")], true),
        (&[("drainOnCordon", "true")], true),
        (&[("enableNodeLabeling", "true")], true),
    ];
    for (flags, expected) in cases {
        assert_eq!(config(flags, &[]).needs_kubernetes(), expected, "{flags:?}");
    }
}

#[test]
fn a_vips_own_lease_needs_an_election_and_may_be_the_main_one() {
    let lease = |name| ("vipOptions", name);
    let expected = "--vipOptions (vip_options): 10.88.0.40: lease \"own\" has no effect without election; set \
                    --leaderElection (vip_leaderelection)";
    assert_eq!(errors(&[lease("10.88.0.40;lease=own")], &[]), [expected]);
    let config = config(&[lease("10.88.0.40;lease=plndr-cp-lock"), ("leaderElection", "true")], &[]);
    assert_eq!(config.vip_leases, BTreeMap::new());
}
