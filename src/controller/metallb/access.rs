//! The permissions that the mode needs beyond those for Services.

use super::object::GROUP;

/// Verbs on resources of one API group.
pub(crate) struct Access {
    pub(crate) group: &'static str,
    pub(crate) resources: &'static [&'static str],
    pub(crate) verbs: &'static [&'static str],
    /// What happens without it.
    pub(crate) impact: &'static str,
    /// Whether Services are announced without it.
    pub(crate) is_optional: bool,
}

const NO_STATUS: &str = "status objects are not written";

/// What is needed in MetalLB's namespace.
pub(crate) const IN_NAMESPACE: [Access; 4] = [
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
    Access {
        group: "",
        resources: &["secrets"],
        verbs: &["list", "watch"],
        impact: "BGPPeers with a passwordSecret are not applied",
        is_optional: true,
    },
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
pub(crate) const NAMESPACES: Access = Access {
    group: "",
    resources: &["namespaces"],
    verbs: &["get", "list", "watch"],
    impact: "namespaceSelectors match nothing",
    is_optional: true,
};
