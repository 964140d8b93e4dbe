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
    pub fn taking_up(&self, new: Self) -> (Self, Vec<String>) {
        let mut waits = Vec::new();
        let mut wait = |differs: bool, what: String| {
            if differs {
                waits.push(what);
            }
        };
        let Self {
            node_name,
            vips,
            names,
            vip_attributes,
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
        // Elastic IPs are fixed at startup.
        wait(self.eip.is_some() && vips != self.vips, name(&ADDRESS));
        let vips = if self.eip.is_some() { self.vips.clone() } else { vips };
        wait(node_name != self.node_name, name(&NODE_NAME));
        wait(interface != self.interface, name(&INTERFACE));
        let ways = (&self.arp, &self.table, self.prefix_lengths, self.bgp.is_on);
        wait((&arp, &table, prefix_lengths, bgp.is_on) != ways, "--bgp, --arp, --table and --vipSubnet".to_owned());
        let differs = (&election, &register) != (&self.election, &self.register);
        wait(differs, format!("{} and the lease settings", name(&LEADER_ELECTION)));
        wait(vip_leases != self.vip_leases, "the assignment of VIPs to leases".to_owned());
        wait(balancers != self.balancers, "load balancers".to_owned());
        wait(services != self.services, format!("{} and its related settings", name(&SERVICES)));
        wait(health != self.health, format!("{} and the other health check settings", name(&HEALTH_ADDRESS)));
        wait(kubeconfig != self.kubeconfig, name(&KUBECONFIG));
        wait(control_socket != self.control_socket, name(&CONTROL_SOCKET));
        wait(health_port != self.health_port, name(&HEALTH_PORT));
        wait(http != self.http, name(&HTTP));
        self.of_node(api_port, (labels_node, drain_on_cordon), &mut wait);
        wait(
            (&provider, &eip, &names, depends_on_labels)
                != (&self.provider, &self.eip, &self.names, self.depends_on_labels),
            "--annotations, --metal, VIP host names and node label overrides".to_owned(),
        );
        wait(log.format != self.log.format, name(&LOG_FORMAT));
        let bgp = self.taking_up_bgp(bgp, &mut wait);
        let log = LogConfig { level: log.level, ..self.log };
        (Self { vips, vip_attributes, bgp, log, ..self.clone() }, waits)
    }

    fn of_node(
        &self,
        api_port: u16,
        (labels_node, drain_on_cordon): (bool, bool),
        wait: &mut impl FnMut(bool, String),
    ) {
        wait(api_port != self.api_port, name(&PORT));
        wait(labels_node != self.labels_node, name(&NODE_LABELING));
        wait(drain_on_cordon != self.drain_on_cordon, name(&DRAIN_ON_CORDON));
    }

    fn taking_up_bgp(&self, new: BgpConfig, wait: &mut impl FnMut(bool, String)) -> BgpConfig {
        wait(new.standby != self.bgp.standby, name(&STANDBY));
        wait(new.as_path_fence != self.bgp.as_path_fence, name(&AS_PATH_FENCE));
        // The lease records the holder's AS, and AS path fencing depends on it.
        let is_stuck = self.election.is_some() && new.local_as != self.bgp.local_as;
        wait(is_stuck, format!("{}, and therefore all BGP settings", name(&LOCAL_AS)));
        let BgpConfig { is_on, standby, as_path_fence, .. } = self.bgp;
        // A reload cannot enable or disable BGP.
        if is_stuck || new.is_on != is_on { self.bgp.clone() } else { BgpConfig { standby, as_path_fence, ..new } }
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
    fn what_can_change_while_it_runs_does() {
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
        let (taken, waits) = before.taking_up(config(&flags, &[]));
        let lease = "--leaderElection (vip_leaderelection) and the lease settings";
        assert_eq!(waits, ["--interface (vip_interface)", lease, "--localAS (bgp_as), and therefore all BGP settings"]);
        // The lease and its fence hold with the AS that is in its record.
        assert_eq!((taken.bgp.local_as, taken.bgp.peers[0].name()), (65000, "10.0.0.1:179".to_owned()));
        assert_eq!((taken.vips[0].to_string(), taken.interface), ("10.88.0.41/32".to_owned(), None));
        assert_eq!(taken.log.level, crate::settings::LogLevel::Debug);

        let (taken, waits) = config(&[], &[]).taking_up(config(&flags[1..4], &[]));
        assert_eq!((waits, taken.bgp.local_as), (Vec::<String>::new(), 65009));
        assert_eq!(
            (taken.bgp.hold_time, taken.bgp.peers[0].name()),
            (Duration::from_secs(90), "10.0.0.2:179".to_owned())
        );
    }

    #[test]
    fn the_same_again_is_no_change() {
        let (_, waits) = config(&[], &[]).taking_up(config(&[], &[]));
        assert_eq!(waits, Vec::<String>::new());
    }
}
