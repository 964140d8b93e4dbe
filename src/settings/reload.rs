//! Splits a configuration change into settings that can be reloaded and settings that need a restart.

use super::options::{
    ADDRESS, AS_PATH_FENCE, CONTROL_SOCKET, DRAIN_ON_CORDON, HEALTH_ADDRESS, HEALTH_PORT, HTTP, INTERFACE, KUBECONFIG,
    LEADER_ELECTION, LOCAL_AS, LOG_FORMAT, NODE_LABELING, NODE_NAME, PORT, SERVICES, STANDBY, Spec,
};
use super::{BgpConfig, Config, LogConfig, Origin};

impl Config {
    /// Applies the reloadable settings of `new`. Returns the result and the names of the changed options that require a
    /// restart.
    ///
    /// The reloadable settings are the VIPs and their route attributes, the peers and their options, the router ID,
    /// timers, listen port and log level. The local AS is reloadable only without an election, because the lease
    /// records it.
    #[must_use]
    pub(crate) fn apply_reload(&self, new: Self) -> (Self, Vec<String>) {
        let mut pending = self.startup_differences(&new);
        let bgp = self.reloaded_bgp(new.bgp, &mut pending);
        // Elastic IPs are fixed at startup.
        let vips = if self.eip.is_some() { self.vips.clone() } else { new.vips };
        let log = LogConfig { level: new.log.level, ..self.log };

        (Self { vips, vip_attributes: new.vip_attributes, bgp, log, ..self.clone() }, pending.0)
    }

    /// The differences in the settings that are read only at startup.
    fn startup_differences(&self, new: &Self) -> PendingRestart {
        // The pattern is exhaustive, so that a new field does not compile until it is classified.
        let Self {
            node_name,
            vips,
            names,
            vip_attributes: _,
            vip_leases,
            prefix_lengths,
            interface,
            api_port,
            bgp,
            arp,
            table,
            election,
            register,
            balancers,
            services,
            health,
            kubeconfig,
            control_socket,
            health_port,
            http,
            labels_node,
            drain_on_cordon,
            provider,
            eip,
            depends_on_labels,
            log,
        } = new;
        let modes_differ = *arp != self.arp || *table != self.table || bgp.is_on != self.bgp.is_on;
        let election_differs = *election != self.election || *register != self.register;
        let providers_differ = *provider != self.provider || *eip != self.eip;
        let lookups_differ = *names != self.names || *depends_on_labels != self.depends_on_labels;

        let mut pending = PendingRestart::default();
        pending.add_if(self.eip.is_some() && *vips != self.vips, name(&ADDRESS));
        pending.add_if(*node_name != self.node_name, name(&NODE_NAME));
        pending.add_if(*interface != self.interface, name(&INTERFACE));
        pending.add_if(modes_differ || *prefix_lengths != self.prefix_lengths, "--bgp, --arp, --table and --vipSubnet");
        pending.add_if(election_differs, name(&LEADER_ELECTION) + " and the lease settings");
        pending.add_if(*vip_leases != self.vip_leases, "the assignment of VIPs to leases");
        pending.add_if(*balancers != self.balancers, "load balancers");
        pending.add_if(*services != self.services, name(&SERVICES) + " and its related settings");
        pending.add_if(*health != self.health, name(&HEALTH_ADDRESS) + " and the other health check settings");
        pending.add_if(*kubeconfig != self.kubeconfig, name(&KUBECONFIG));
        pending.add_if(*control_socket != self.control_socket, name(&CONTROL_SOCKET));
        pending.add_if(*health_port != self.health_port, name(&HEALTH_PORT));
        pending.add_if(*http != self.http, name(&HTTP));
        pending.add_if(*api_port != self.api_port, name(&PORT));
        pending.add_if(*labels_node != self.labels_node, name(&NODE_LABELING));
        pending.add_if(*drain_on_cordon != self.drain_on_cordon, name(&DRAIN_ON_CORDON));
        pending.add_if(
            providers_differ || lookups_differ,
            "--annotations, --metal, VIP host names and node label overrides",
        );
        pending.add_if(log.format != self.log.format, name(&LOG_FORMAT));
        pending
    }

    fn reloaded_bgp(&self, new: BgpConfig, pending: &mut PendingRestart) -> BgpConfig {
        let BgpConfig { is_on, standby, as_path_fence, .. } = self.bgp;
        pending.add_if(new.standby != standby, name(&STANDBY));
        pending.add_if(new.as_path_fence != as_path_fence, name(&AS_PATH_FENCE));

        // The lease records the holder's AS, and AS path fencing depends on it.
        if self.election.is_some() && new.local_as != self.bgp.local_as {
            pending.0.push(name(&LOCAL_AS) + ", and therefore all BGP settings");
            return self.bgp.clone();
        }

        // A reload cannot enable or disable BGP.
        if new.is_on != is_on {
            return self.bgp.clone();
        }
        BgpConfig { standby, as_path_fence, ..new }
    }
}

/// The names of the changed settings that take effect only after a restart.
#[derive(Default)]
struct PendingRestart(Vec<String>);

impl PendingRestart {
    fn add_if(&mut self, has_changed: bool, name: impl Into<String>) {
        if has_changed {
            self.0.push(name.into());
        }
    }
}

fn name(spec: &'static Spec) -> String {
    Origin::Default.name(spec)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::tests::config;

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
        assert_eq!(reloaded.log.level, crate::settings::LogLevel::Debug);

        let (reloaded, pending) = config(&[], &[]).apply_reload(config(&flags[1..4], &[]));
        assert_eq!((pending, reloaded.bgp.local_as), (Vec::<String>::new(), 65009));
        assert_eq!(
            (reloaded.bgp.hold_time, reloaded.bgp.peers[0].name()),
            (Duration::from_secs(90), "10.0.0.2:179".to_owned())
        );
    }

    #[test]
    fn an_identical_configuration_needs_no_restart() {
        let (_, pending) = config(&[], &[]).apply_reload(config(&[], &[]));
        assert_eq!(pending, Vec::<String>::new());
    }
}
