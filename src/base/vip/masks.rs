//! The prefix lengths with which kube-vip has bound addresses on this host.

use std::collections::BTreeSet;

/// The values of `vip_subnet`. kube-vip binds with them in every mode, and can apply one value to both families.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KubeVipMasks {
    pub lengths: BTreeSet<u8>,
    /// Whether a Service address gets the length of the interface's subnet.
    pub has_auto: bool,
}
