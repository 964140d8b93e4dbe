//! The two tiers of scenarios, and the programs that only some scenarios need.

use std::fmt;

use crate::parts::release::Release;

/// A program that takes long to build, so that `gobgp-testbed/run` builds it only for a scenario that needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Prerequisite {
    /// QEMU and Debian's kernel.
    Machine,
    /// MetalLB's controller and speaker.
    Metallb,
    Release(Release),
}

const PREREQUISITES: &[(&str, Prerequisite)] = &[
    ("58-footprint-metallb", Prerequisite::Metallb),
    ("71-lan-vlan-on-bond", Prerequisite::Machine),
    ("72-fast-upgrade", Prerequisite::Release(Release::Format2)),
    ("75-fabric-upgrade", Prerequisite::Release(Release::Format3)),
    ("75-fabric-upgrade-defaults", Prerequisite::Release(Release::Format4)),
    ("75-fabric-upgrade-ibgp", Prerequisite::Release(Release::Latest)),
    ("75-fabric-upgrade-latest", Prerequisite::Release(Release::Latest)),
    ("75-fabric-upgrade-origin", Prerequisite::Release(Release::Latest)),
    ("80-services-ipvs", Prerequisite::Machine),
    ("80-services-shards", Prerequisite::Release(Release::Format3)),
    ("80-services-shards-latest", Prerequisite::Release(Release::Latest)),
    ("80-services-upgrade", Prerequisite::Release(Release::Format2)),
    ("80-services-upgrade-each", Prerequisite::Release(Release::Format2)),
    ("80-services-upgrade-latest", Prerequisite::Release(Release::Latest)),
    ("80-services-vlan", Prerequisite::Machine),
    ("82-metallb-differential", Prerequisite::Metallb),
    ("82-metallb-migration", Prerequisite::Metallb),
    ("82-metallb-upgrade", Prerequisite::Release(Release::Format4)),
    ("82-metallb-vrf", Prerequisite::Machine),
    ("83-connections-upgrade", Prerequisite::Release(Release::Latest)),
];

/// Slow scenarios of the second tier. It also has those with any prerequisite but the latest release.
///
/// The Lease, fencing, single ownership, tenants, the host's firewall and the documented install commands must keep
/// their guards in the first tier.
const SECOND_TIER: &[&str] = &[
    "10-dead-peer",
    "10-link-flaps",
    "10-patient-bird",
    "21-churn",
    "22-full-table",
    "26-collision",
    "30-bfd-pace",
    "31-bfd-bounces",
    "32-bfd-strict",
    "34-password-rotation",
    "40-command",
    "40-command-lease",
    "42-control",
    "48-outages",
    "52-reload-invalid",
    "52-reload-often",
    "54-metal-bgp",
    "54-metal-eip-yields",
    "54-metal-faults",
    "54-metal-lookups",
    "56-haproxy",
    "56-kubeadm-members",
    "56-script",
    "56-kubeadm-static-members",
    "57-routers",
    "60-add-and-remove",
    "60-cluster-of-one",
    "61-names",
    "62-dhcp-conflict",
    "72-table-frr",
    "75-fabric-power-loss-ten",
    "75-fabric-restart-bird",
    "75-fabric-restart-frr",
    "75-fabric-upgrade-ibgp",
    "75-fabric-upgrade-origin",
    "80-services-ecmp",
    "80-services-graceful-restart",
    "80-services-health",
    "80-services-pool-options",
    "80-services-return-path",
    "82-metallb-features",
    "82-metallb-pool-options",
    "82-metallb-weights",
    "83-connections-late-slice",
    "83-connections-link",
    "83-connections-metallb",
    "83-connections-metallb-ecmp",
    "83-connections-ecmp-fault",
    "83-connections-mtu",
    "83-connections-pods",
    "83-connections-racks",
    "83-connections-return-path",
    "83-connections-upgrade",
    "83-connections-uplink",
    "90-alerts",
    "90-host-mistakes",
    "90-network-mistakes",
    "90-pages",
    "90-settings-differ",
];

impl Prerequisite {
    /// What the scenario with this name needs.
    pub(super) fn of(name: &str) -> Option<Self> {
        let entry = PREREQUISITES.iter().find(|(scenario, _)| *scenario == name);
        entry.map(|(_, prerequisite)| *prerequisite)
    }
}

/// The word that `build_prerequisites` in `gobgp-testbed/tests.sh` reads.
impl fmt::Display for Prerequisite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Machine => f.write_str("machine"),
            Self::Metallb => f.write_str("metallb"),
            Self::Release(release) => write!(f, "release-{}", release.commit()),
        }
    }
}

/// When a scenario runs. A test run includes all tiers up to the one that it asks for.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tier {
    /// In every test run.
    #[default]
    First,
    /// With `--all`, or by name.
    Second,
}

impl Tier {
    /// The tier of the scenario with this name.
    pub(super) fn of(name: &str) -> Self {
        if SECOND_TIER.contains(&name) {
            return Self::Second;
        }
        match Prerequisite::of(name) {
            None | Some(Prerequisite::Release(Release::Latest)) => Self::First,
            Some(Prerequisite::Machine | Prerequisite::Metallb | Prerequisite::Release(_)) => Self::Second,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::all;

    #[test]
    fn every_listed_name_is_a_scenario() {
        for name in PREREQUISITES.iter().map(|(name, _)| name).chain(SECOND_TIER) {
            assert!(all().any(|scenario| scenario.name == *name), "{name}");
        }
    }
}
