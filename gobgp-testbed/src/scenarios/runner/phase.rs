//! The phases of a test run. The scenarios of a phase tolerate the same load beside them, and phases do not overlap.

use std::fmt;

/// Name prefixes of the scenarios that need a CPU each, because they measure time or run BFD with short timers.
const ONE_PER_CPU: &[&str] = &[
    "03-restart",
    // One API server serves all nodes. With less than half a CPU, their repeated requests keep it overloaded.
    "06-api-restart",
    "22-full-table",
    "30-bfd-multihop",
    "38-drain-ebgp",
    "38-drain-ibgp",
    "40-start",
    "42-control",
    "43-members",
    "42-unfit",
    "44-status-last-words",
    "46-standby-bird",
    "46-standby-fabric",
    "46-standby-frr",
    "52-reload-peers",
    "70-lan",
    "72-fast",
    "73-holdover",
    "74-priority",
    "75-fabric",
    // In ARP mode, a renewal of the member election has a margin of only 0.2 s.
    "75-hooks",
    "76-steady",
    "80-services-egress",
    "80-services-graceful-restart",
    "80-services-networks",
    "80-services-upgrade",
    "81-balancer-streams",
    "82-metallb-features",
    "82-metallb-responder",
    "82-metallb-upgrade",
    "83-connections",
];

/// Name prefixes of the scenarios that run alone, mostly because they count lost packets or measure milliseconds.
const EXCLUSIVE: &[&str] = &[
    // With 2 s of API latency, a renewal has a margin of only 0.5 s.
    "06-api-slow",
    // BFD treats any 150 ms stall as a path failure.
    "30-bfd-pace",
    "31-bfd",
    "42-planned",
    "46-standby-handover",
    "52-reload-lan",
    "70-lan-stopped",
    "80-services-crowd",
    "80-services-leaving",
    // Ten thousand addresses keep a CPU busy for a minute.
    "60-many",
    // Blocks address changes in all network namespaces.
    "60-rtnl-held",
    // Dual ownership is measured in milliseconds.
    "72-fast-arp",
    "72-fast-services",
    // Saturates all CPUs.
    "72-fast-steady",
    "83-connections-upgrade",
    // Its 120 busy connections and the cluster need more than one CPU.
    "83-connections-arp",
    // Starts kubectl and helm many times while it measures outages.
    "82-metallb-migration",
    // Several kubeadm nodes. `kubeadm join` does not retry every request that times out.
    "56-kubeadm",
    "56-ordinary-cluster",
    // One kubeadm cluster, which the limit on the workers' clusters does not count.
    "56-packages",
    "56-script",
    // An emulated virtual machine. With less than a CPU, its programs time out although no sentinel stalls.
    "71-lan-vlan-on-bond",
    "80-services-ipvs",
    "80-services-vlan",
    "82-metallb-vrf",
];

/// Name prefixes of the scenarios that mostly watch, for minutes. They take no CPU's slot, although a list above matches:
/// in the ordinary phase, only the CPU time that they use delays others.
const WATCHING: &[&str] = &["75-fabric-stale"];

/// A group of scenarios that run with the same number of workers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Scenarios with generous timeouts, on all workers.
    Ordinary,
    /// See [`ONE_PER_CPU`].
    OnePerCpu,
    /// See [`EXCLUSIVE`].
    Exclusive,
}

impl Phase {
    pub(super) const ALL: [Self; 3] = [Self::Ordinary, Self::OnePerCpu, Self::Exclusive];

    /// The phase of the scenario with this name. If both timed lists match, the one with fewer workers applies.
    pub(super) fn of(name: &str) -> Self {
        if has_prefix(name, WATCHING) {
            Self::Ordinary
        } else if has_prefix(name, EXCLUSIVE) {
            Self::Exclusive
        } else if has_prefix(name, ONE_PER_CPU) {
            Self::OnePerCpu
        } else {
            Self::Ordinary
        }
    }

    /// How many scenarios of this phase may run at once.
    pub(super) fn workers(self, max_workers: usize, cpus: usize) -> usize {
        let limit = match self {
            Self::Ordinary => max_workers,
            Self::OnePerCpu => cpus,
            Self::Exclusive => 1,
        };
        limit.min(max_workers)
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ordinary => "ordinary",
            Self::OnePerCpu => "one-per-CPU",
            Self::Exclusive => "exclusive",
        })
    }
}

fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::all;

    #[test]
    fn every_prefix_matches_a_scenario() {
        let prefixes = ONE_PER_CPU.iter().chain(EXCLUSIVE).chain(WATCHING);
        let unknown: Vec<&&str> =
            prefixes.filter(|prefix| !all().any(|scenario| scenario.name.starts_with(**prefix))).collect();
        assert_eq!(unknown, Vec::<&&str>::new());
    }
}
