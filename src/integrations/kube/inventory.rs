//! What Service placement needs to know about every Node.

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;

/// The Nodes by name. Empty if the account cannot list them.
pub(crate) type Inventory = BTreeMap<String, NodeInfo>;

/// The parts of a Node that decide whether it can serve an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeInfo {
    pub(crate) uid: String,
    pub(crate) labels: BTreeMap<String, String>,
    /// False if the Node reports that it is not Ready, or that its network is unavailable.
    pub(crate) is_ready: bool,
    /// Whether the condition `NetworkUnavailable` is true.
    pub(crate) is_network_unavailable: bool,
    /// The Node's `spec.podCIDRs`.
    pub(crate) pod_networks: Vec<IpNetwork>,
}
