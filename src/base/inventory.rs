//! What Service placement needs to know about every Node.

use std::collections::BTreeMap;
use std::ops::Deref;

use ipnetwork::IpNetwork;

/// The label that the kubelet sets to the hostname.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";

/// The Nodes by name. Empty if the account cannot list them.
///
/// vipcast runs under its host's name by default, which need not be that of the Node. A lookup therefore also accepts
/// a hostname label that only one Node has. Iteration yields each Node once, under its own name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    nodes: BTreeMap<String, NodeInfo>,
    /// The names of the Nodes with each hostname label, apart from labels that are the name of a Node.
    by_hostname: BTreeMap<String, Vec<String>>,
}

impl Inventory {
    /// The Node with this name or hostname label, and its own name.
    pub fn get_key_value(&self, name: &str) -> Option<(&String, &NodeInfo)> {
        match self.by_hostname.get(name).map(Vec::as_slice) {
            Some([only]) => self.nodes.get_key_value(only),
            Some(_) | None => self.nodes.get_key_value(name),
        }
    }

    pub fn get(&self, name: &str) -> Option<&NodeInfo> {
        self.get_key_value(name).map(|(_, node)| node)
    }

    pub fn contains_key(&self, name: &str) -> bool {
        self.get(name).is_some()
    }

    fn index_hostnames(&mut self) {
        self.by_hostname.clear();
        for (name, node) in &self.nodes {
            let Some(hostname) = node.labels.get(HOSTNAME_LABEL).map(|label| label.to_lowercase()) else { continue };
            if !self.nodes.contains_key(&hostname) {
                self.by_hostname.entry(hostname).or_default().push(name.clone());
            }
        }
    }

    /// Each name that a lookup accepts, with its Node.
    pub fn by_any_name(&self) -> impl Iterator<Item = (&String, &NodeInfo)> {
        let by_hostname = self.by_hostname.keys().filter_map(|hostname| Some((hostname, self.get(hostname)?)));
        self.nodes.iter().chain(by_hostname)
    }

    pub fn insert(&mut self, name: String, node: NodeInfo) {
        self.nodes.insert(name, node);
        self.index_hostnames();
    }

    pub fn remove(&mut self, name: &str) -> Option<NodeInfo> {
        let removed = self.nodes.remove(name);
        self.index_hostnames();
        removed
    }
}

impl Deref for Inventory {
    type Target = BTreeMap<String, NodeInfo>;

    fn deref(&self) -> &Self::Target {
        &self.nodes
    }
}

impl FromIterator<(String, NodeInfo)> for Inventory {
    fn from_iter<I: IntoIterator<Item = (String, NodeInfo)>>(nodes: I) -> Self {
        let mut inventory = Self { nodes: nodes.into_iter().collect(), by_hostname: BTreeMap::new() };
        inventory.index_hostnames();
        inventory
    }
}

/// The parts of a Node that decide whether it can serve an address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub uid: String,
    pub labels: BTreeMap<String, String>,
    /// False if the Node reports that it is not Ready, or that its network is unavailable.
    pub is_ready: bool,
    /// Whether the condition `NetworkUnavailable` is true.
    pub is_network_unavailable: bool,
    /// The Node's `spec.podCIDRs`.
    pub pod_networks: Vec<IpNetwork>,
}

#[cfg(test)]
mod tests {
    use crate::inventory::*;

    #[test]
    fn a_hostname_label_finds_a_node_unless_it_is_ambiguous_or_another_nodes_name() {
        let mut inventory = Inventory::default();
        for (name, hostname) in [("w1.a", "W1"), ("w2.a", "w2"), ("w2.b", "w2"), ("w3.a", "w3"), ("w3", "w3")] {
            let labels = [(HOSTNAME_LABEL.to_owned(), hostname.to_owned())].into();
            inventory.insert(name.to_owned(), NodeInfo { labels, ..NodeInfo::default() });
        }
        let found = ["w1", "w1.a", "w2", "w3", "w4"].map(|name| Some(inventory.get_key_value(name)?.0.as_str()));
        assert_eq!(found, [Some("w1.a"), Some("w1.a"), None, Some("w3"), None]);

        inventory.remove("w1.a");
        inventory.remove("w2.b");
        assert_eq!(Vec::from_iter(inventory.by_any_name().map(|(name, _)| name)), ["w2.a", "w3", "w3.a", "w2"]);
    }
}
