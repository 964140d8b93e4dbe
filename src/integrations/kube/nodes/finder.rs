//! Identifies the Node that vipcast runs on.
//!
//! The configured node name is usually the host name, which need not be the name of the Node. The Node is then found by
//! its hostname label.

use std::collections::BTreeMap;

use kube::ResourceExt as _;

use super::object::Node;
use super::{LocalNode, Lookup};
use crate::integrations::kube::follow::WatchUpdate;
use crate::integrations::kube::inventory::HOSTNAME_LABEL;

/// Picks the local Node from the updates of a watch.
pub(super) struct LocalNodeFinder {
    /// The configured node name.
    name: String,
    /// The name of the Node that was last identified as the local one.
    resolved_name: String,
    /// The Nodes that match by name or by hostname label.
    candidates: BTreeMap<String, LocalNode>,
}

impl LocalNodeFinder {
    pub(super) fn new(name: String) -> Self {
        Self { resolved_name: name.clone(), name, candidates: BTreeMap::new() }
    }

    /// The name of the local Node, or the configured name until that has been identified.
    pub(super) fn node_name(&self) -> &str {
        &self.resolved_name
    }

    /// Applies an update and picks the local Node. Once identified, a Node stays the local one until it is deleted.
    pub(super) fn identify(&mut self, change: WatchUpdate<Node>) -> Lookup {
        match change {
            WatchUpdate::All { items, .. } => {
                self.candidates.clear();
                for node in items {
                    self.update_candidate(node);
                }
            }
            WatchUpdate::New(node) | WatchUpdate::Changed(node) => self.update_candidate(node),
            WatchUpdate::Gone(node) => {
                self.candidates.remove(&node.name_any());
            }
        }

        self.select_local()
    }

    /// Picks the Node that was identified before, or else the one with the configured name, or else the only candidate.
    fn select_local(&mut self) -> Lookup {
        let Self { name, resolved_name, candidates } = self;
        let sole_candidate = if candidates.len() == 1 { candidates.values().next() } else { None };
        let Some(node) = candidates.get(resolved_name).or_else(|| candidates.get(name)).or(sole_candidate) else {
            let candidate_names: Vec<&str> = candidates.keys().map(String::as_str).collect();
            let problem = match candidate_names.as_slice() {
                [] => format!("no Node is named {name} or has the label {HOSTNAME_LABEL}={name}"),
                several => format!("several Nodes have the label {HOSTNAME_LABEL}={name}: {}", several.join(", ")),
            };
            return Lookup::Failed(format!("{problem}; set --nodeName (vip_nodename) to the name of this Node"));
        };

        if node.name != *resolved_name && node.name != *name {
            tracing::info!(
                node = node.name,
                host = name.as_str(),
                event = "node_found_by_hostname",
                "found this node by its hostname label"
            );
        }
        resolved_name.clone_from(&node.name);
        Lookup::Found(node.clone())
    }

    /// Records the Node if it matches by name or label, and otherwise forgets it.
    fn update_candidate(&mut self, node: Node) {
        let name = node.name_any();
        let is_cordoned = node.is_cordoned();
        let labels = node.metadata.labels.unwrap_or_default();
        let has_label = labels.get(HOSTNAME_LABEL).is_some_and(|label| label.eq_ignore_ascii_case(&self.name));
        if has_label || name == self.name || name == self.resolved_name {
            let annotations = node.metadata.annotations.unwrap_or_default();
            self.candidates.insert(name.clone(), LocalNode { name, labels, annotations, is_cordoned });
        } else {
            self.candidates.remove(&name);
        }
    }
}
