//! Splits a configuration change into settings that can be reloaded and settings that need a restart.

use super::options::{SetOptions, rows};
use super::{Config, Origin};

impl Config {
    /// Applies the reloadable settings of `new`, as the option table declares them. Returns the result and the names of
    /// the changed settings that require a restart.
    pub fn apply_reload(&self, new: Self) -> (Self, Vec<String>) {
        let mut reloaded = Self { options: SetOptions::after_reload(self, &new), ..self.clone() };
        for apply in rows().filter_map(|row| row.rules.reload) {
            apply(&mut reloaded, &new);
        }
        (reloaded, self.pending_restart(&new))
    }

    /// The names of the changes that a reload cannot apply, in the order of the option table.
    fn pending_restart(&self, new: &Self) -> Vec<String> {
        let mut names = Vec::new();
        for row in rows() {
            let Some(restart) = row.rules.restart else { continue };
            if !(restart.has_changed)(self, new) {
                continue;
            }
            let name = restart.name.map_or_else(|| Origin::Default.name(row.spec), str::to_owned);
            // Related options share a name.
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::time::Duration;

    use super::*;
    use crate::options::{Kind, OPTIONS, Spec, named};
    use crate::testing::config;
    use crate::{Command, HostFacts, RawConfig, check};

    /// Options that no sample changes are skipped. This bound keeps the test from skipping most of them unnoticed.
    const MIN_TESTED_OPTIONS: usize = 85;

    /// Configurations that together use most options.
    const BASES: [&str; 3] = [
        "bgp=true controlplane=true leaderElection=true address=10.88.0.40 peerAddress=10.0.0.1 services=true \
         gainHookURL=https://a lossHookURL=https://b",
        "arp=true table=true controlplane=true address=vip.example enableLoadBalancer=true lbPort=8443",
        "metal=true metalKey=k metalProject=p controlplane=true leaderElection=true address=10.88.0.40 \
         leaderElectionType=etcd etcdEndpoints=http://e:2379",
    ];

    /// The configuration of `base` and one more option, or `None` if it is invalid.
    fn with_option(base: &str, option: Option<(&'static Spec, &str)>) -> Option<Config> {
        let flags = base.split_whitespace().filter_map(|flag| flag.split_once('='));
        let flags = flags.map(|(name, value)| (named(name).unwrap(), value)).chain(option);
        let raw = RawConfig::new(flags.map(|(spec, value)| (spec, value.to_owned())), []);
        check(&raw, Command::Manager, &HostFacts::elsewhere(&raw)).ok().map(|checked| checked.config)
    }

    /// Values of which one is likely to be valid and to differ from the default.
    fn samples(spec: &Spec) -> &'static [&'static str] {
        match spec.value {
            _ if spec.kind == Kind::Switch => &["true", "false"],
            _ if spec.rules().range.is_some() => &["2", "4", "2000"],
            "PATH" | "COMMAND" => &["/a/b"],
            "FENCE" => &["none"],
            "ORIGIN" => &["egp"],
            "URL" => &["https://h:1"],
            "IP" | "IPV4" | "CIDR" | "IP|CIDR" => &["10.0.0.7"],
            _ => &["24", "3", "dual", "json", "PUT", "0xf0", "10.0.0.7:7"],
        }
    }

    /// The first configuration pair that differs by a sample value of `spec`.
    fn changed_by<'a>(spec: &'static Spec, running: &'a [Config]) -> Option<(&'a Config, Config)> {
        for (base, old) in BASES.into_iter().zip(running) {
            let mut candidates = samples(spec).iter().filter_map(|value| with_option(base, Some((spec, value))));
            if let Some(new) = candidates.find(|new| format!("{new:?}") != format!("{old:?}")) {
                return Some((old, new));
            }
        }
        None
    }

    #[test]
    fn a_changed_option_is_applied_or_reported() {
        let running = BASES.map(|base| with_option(base, None).unwrap());
        let mut tested = 0;
        for &spec in OPTIONS.iter().filter(|spec| spec.is_supported()) {
            let Some((old, new)) = changed_by(spec, &running) else { continue };
            let (reloaded, pending) = old.apply_reload(new.clone());
            // `Config` holds secrets, which have no `PartialEq`.
            let is_applied = format!("{reloaded:?}") == format!("{new:?}");
            assert_eq!(is_applied, pending.is_empty(), "{}: {pending:?}", spec.flag);
            tested += 1;
        }
        assert!(tested >= MIN_TESTED_OPTIONS, "the samples change only {tested} options");
    }

    const ELECTED: &str = BASES[0];
    const ELASTIC_IP: &str = BASES[2];
    const ARP: &str = "arp=true controlplane=true leaderElection=true address=10.88.0.40";
    const SERVICES: &str = "bgp=true services=true peerAddress=10.0.0.1";
    const METALLB: &str = "metallbNamespace=metallb-system";

    /// A change of each option that has `restart_if`: a configuration in which it has an effect, its flag and a value.
    const RESTART_CHANGES: &[(&str, &str, &str)] = &[
        (ELASTIC_IP, "address", "10.88.0.41"),
        (SERVICES, "interface", "eth1"),
        (SERVICES, "port", "8443"),
        (ELECTED, "heartbeatInterval", "200"),
        (ELECTED, "heartbeatPort", "7500"),
        (ELECTED, "nodePriority", "200"),
        (ELECTED, "failbackDelay", "30"),
        (ARP, "preserveVipOnLeadershipLoss", "true"),
        (SERVICES, "nodeName", "other"),
        (SERVICES, "k8sConfigPath", "/a/b"),
        (SERVICES, "kubernetes_addr", "https://api.example:6443"),
        (SERVICES, "controlSocket", "/a/b"),
        (SERVICES, "healthCheckPort", "2000"),
        (SERVICES, "prometheusHTTPServer", "off"),
        (SERVICES, "publicStatus", "true"),
        (SERVICES, "enableNodeLabeling", "true"),
        (SERVICES, "drainOnCordon", "true"),
        (SERVICES, "logFormat", "json"),
        (SERVICES, "gainHookCommand", "/a/b"),
        (SERVICES, "lossHookCommand", "/a/b"),
        (ELECTED, "hookAddresses", "10.88.0.40"),
        (ELECTED, "hookTimeout", "2"),
        (ELECTED, "hookRetries", "2"),
        (ELECTED, "hookHeadersFile", "/a/b"),
        (ELECTED, "hookCA", "/a/b"),
        (ELECTED, "bgpStandby", "true"),
        (SERVICES, "bgpGracefulRestart", "120"),
        (ELECTED, "bgpFence", "none"),
        (ELECTED, "bgpASPathFence", "2"),
        (ELECTED, "bgpOrigin", "egp"),
        (ARP, "arpBurstRate", "100"),
        (ARP, "symmetricReturnPath", "true"),
        (SERVICES, "fwmarkMask", "0xf0"),
        (METALLB, "metallbNamespace", "other"),
        (SERVICES, "servicesHonorExcludeLabel", "true"),
        (SERVICES, "servicesPreferWorkers", "true"),
        (SERVICES, "servicesShareControlPlaneVIP", "true"),
        (SERVICES, "servicesAnswerPing", "true"),
        (SERVICES, "servicesHoldover", "false"),
        (SERVICES, "servicesKeepConnections", "60"),
        (SERVICES, "servicesKeepConnectionsPort", "7500"),
        (SERVICES, "kubeProxyHealthAddress", "off"),
        (SERVICES, "egress_podcidr", "10.244.0.0/16"),
        (SERVICES, "egress_servicecidr", "10.96.0.0/12"),
        (SERVICES, "egress_enableinternalsnat", "true"),
        (SERVICES, "egress_clean", "true"),
        (SERVICES, "egressTunnelPort", "7500"),
        (SERVICES, "instanceName", "other"),
    ];

    #[test]
    fn a_change_that_needs_a_restart_is_reported_under_the_name_of_its_option() {
        for &(base, flag, value) in RESTART_CHANGES {
            let spec = named(flag).unwrap();
            let old = with_option(base, None).expect(base);
            let new = with_option(base, Some((spec, value))).expect(flag);
            let expected = [Origin::Default.name(spec)];
            assert_eq!(old.apply_reload(new.clone()).1, expected, "setting {flag}");
            assert_eq!(new.apply_reload(old).1, expected, "resetting {flag}");
            assert_eq!(new.apply_reload(new.clone()).1, Vec::<String>::new(), "keeping {flag}");
        }
    }

    #[test]
    fn every_option_with_a_restart_rule_of_its_own_has_a_tested_change() {
        let with_own_rule = rows().filter(|row| row.rules.restart.is_some_and(|restart| restart.name.is_none()));
        let declared: BTreeSet<_> = with_own_rule.map(|row| row.spec.flag).collect();
        let tested: BTreeSet<_> = RESTART_CHANGES.iter().map(|&(_, flag, _)| flag).collect();
        assert_eq!(tested, declared);
    }

    #[test]
    fn reloadable_settings_are_applied() {
        let before = config(&[("leaderElection", "true")], &[]);
        let flags = [
            ("address", "10.88.0.41"),
            ("bgppeers", "10.0.0.2:65002"),
            ("localAS", "65009"),
            ("bgpHoldTimer", "90"),
            ("log", "-4"),
            ("leaderElection", "false"),
            ("interface", "eth1"),
        ];
        let (reloaded, pending) = before.apply_reload(config(&flags, &[]));
        let lease = "--leaderElection (vip_leaderelection) and the lease settings";
        assert_eq!(
            pending,
            ["--interface (vip_interface)", lease, "--localAS (bgp_as), and therefore all BGP settings"]
        );
        // The fence depends on the AS in the lease record, so the old BGP settings stay.
        assert_eq!((reloaded.bgp.local_as, reloaded.bgp.peers[0].name()), (65000, "10.0.0.1:179".to_owned()));
        assert_eq!((reloaded.vips[0].to_string(), reloaded.interface), ("10.88.0.41/32".to_owned(), None));
        assert_eq!(reloaded.log.level, crate::LogLevel::Debug);

        // Without an election there is no fence, so the same BGP changes are applied.
        let bgp_flags = [("bgppeers", "10.0.0.2:65002"), ("localAS", "65009"), ("bgpHoldTimer", "90")];
        let (reloaded, pending) = config(&[], &[]).apply_reload(config(&bgp_flags, &[]));
        assert_eq!((pending, reloaded.bgp.local_as), (Vec::<String>::new(), 65009));
        assert_eq!(
            (reloaded.bgp.hold_time, reloaded.bgp.peers[0].name()),
            (Duration::from_secs(90), "10.0.0.2:179".to_owned())
        );
    }

    #[test]
    fn a_mask_that_changes_no_bound_prefix_needs_no_restart() {
        let (_, pending) = config(&[], &[]).apply_reload(config(&[("vipSubnet", "32,128")], &[]));
        assert_eq!(pending, Vec::<String>::new());
    }

    #[test]
    fn an_identical_configuration_needs_no_restart() {
        let (_, pending) = config(&[], &[]).apply_reload(config(&[], &[]));
        assert_eq!(pending, Vec::<String>::new());
    }
}
