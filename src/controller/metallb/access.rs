//! The permissions that `--metallbNamespace` needs beyond those for Services.

use super::object::GROUP;

/// Verbs on resources of one API group.
pub struct Access {
    /// Empty for the core group.
    pub group: &'static str,
    pub resources: &'static [&'static str],
    pub verbs: &'static [&'static str],
    /// What happens without it.
    pub impact: &'static str,
    /// Whether Services are announced without it.
    pub is_optional: bool,
}

/// The impacts that the watches also log if a list is denied.
pub(super) const NO_SECRETS: &str = "BGPPeers with a passwordSecret are not applied";
pub(super) const NO_NAMESPACES: &str = "namespaceSelectors match nothing";
const NO_STATUS: &str = "status objects are not written";

/// What is needed in MetalLB's namespace.
pub const IN_NAMESPACE: [Access; 4] = [
    Access {
        group: GROUP,
        resources: &[
            "ipaddresspools",
            "l2advertisements",
            "bgpadvertisements",
            "bgppeers",
            "bfdprofiles",
            "communities",
        ],
        verbs: &["list", "watch"],
        impact: "no Service is served",
        is_optional: false,
    },
    Access { group: "", resources: &["secrets"], verbs: &["list", "watch"], impact: NO_SECRETS, is_optional: true },
    Access {
        group: GROUP,
        resources: &["servicel2statuses", "servicebgpstatuses"],
        verbs: &["list", "create", "delete"],
        impact: NO_STATUS,
        is_optional: true,
    },
    Access {
        group: GROUP,
        resources: &["ipaddresspools/status", "servicel2statuses/status", "servicebgpstatuses/status"],
        verbs: &["patch"],
        impact: NO_STATUS,
        is_optional: true,
    },
];

/// What is needed in the whole cluster, besides reading the CRDs by name.
pub const NAMESPACES: Access = Access {
    group: "",
    resources: &["namespaces"],
    verbs: &["get", "list", "watch"],
    impact: NO_NAMESPACES,
    is_optional: true,
};
