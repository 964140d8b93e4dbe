//! Decides which overrides apply to a node. An override selects nodes by name (`nodes`), by labels (`nodeSelector`) or
//! by both. A selector that fails only because of its spelling is recorded, so that the operator gets a warning.

use std::collections::BTreeMap;

use super::place::Source;
use super::tree::{Entry, Node, Value};
use super::{FileOptions, Place};

/// The key of the list of overrides.
pub(super) const OVERRIDES_KEY: &str = "overrides";
// The keys with which an override selects nodes.
pub(super) const NODES_KEY: &str = "nodes";
pub(super) const NODE_SELECTOR_KEY: &str = "nodeSelector";

type Labels = BTreeMap<String, String>;

/// The overrides of a document, in order.
pub(super) fn overrides(root: &Node) -> &[Node] {
    root.get(OVERRIDES_KEY).map(Node::items).unwrap_or_default()
}

/// A copy of the document in which `item` is the only override.
pub(super) fn with_only_override(root: &Node, item: &Node) -> Node {
    let entries = root.entries().iter().map(|entry| {
        if entry.key != OVERRIDES_KEY {
            return entry.clone();
        }
        let list = Node { at: entry.value.at, path: entry.value.path.clone(), value: Value::List(vec![item.clone()]) };
        Entry { key: entry.key.clone(), at: entry.at, value: list }
    });
    Node { at: root.at, path: root.path.clone(), value: Value::Map(entries.collect()) }
}

/// A name in an override that does not select the node.
#[derive(Clone)]
pub(crate) struct UnmatchedName {
    pub(crate) place: Place,
    pub(crate) name: String,
    /// The name with which it was compared.
    pub(crate) node: String,
}

/// Which overrides to apply to a document. All variants but the first serve to cover every node at once.
#[derive(Clone, Copy)]
pub(super) enum OverrideFilter<'a> {
    /// Those that select this node.
    ForNode(&'a Selection<'a>),
    None,
    All,
}

impl OverrideFilter<'_> {
    /// Whether to apply this override.
    pub(super) fn includes(self, patch: &Node) -> bool {
        match self {
            Self::ForNode(selection) => selection.includes(patch),
            Self::None => false,
            Self::All => true,
        }
    }

    /// Whether this filter is for a node whose labels are not known yet.
    pub(super) const fn lacks_labels(self) -> bool {
        matches!(self, Self::ForNode(Selection { labels: None, .. }))
    }
}

/// The node for which a file is read.
pub(super) struct Selection<'a> {
    /// The node's name, in lower case.
    pub(crate) node: &'a str,
    /// The node's labels, or `None` until they are known.
    pub(crate) labels: Option<&'a Labels>,
}

impl Selection<'_> {
    /// Whether an override is for this node.
    fn includes(&self, patch: &Node) -> bool {
        self.matches_name(patch) && required_labels(patch).iter().all(|entry| self.has_label(entry))
    }

    /// Records the names that do not match, and warns about labels that differ only in case.
    pub(super) fn record_misses(&self, patch: &Node, source: &Source, options: &mut FileOptions) {
        if !self.matches_name(patch) {
            for name in patch.get(NODES_KEY).map(Node::one_or_more).unwrap_or_default() {
                let Some(text) = name.text() else { continue };
                let place = source.place(name);
                options.unmatched_names.push(UnmatchedName {
                    place,
                    name: text.to_owned(),
                    node: self.node.to_owned(),
                });
            }
            return;
        }

        for entry in required_labels(patch).iter().filter(|entry| !self.has_label(entry)) {
            if let Some(label) = self.label_in_other_case(entry) {
                let text = format!("does not match this node's label {label}, because labels are case-sensitive");
                options.warn(&source.place(&entry.value), text);
            }
        }
    }

    /// Whether the override lists this node. True for an override without `nodes`.
    fn matches_name(&self, patch: &Node) -> bool {
        let Some(list) = patch.get(NODES_KEY) else { return true };
        list.one_or_more().iter().filter_map(Node::text).any(|name| name.to_lowercase() == self.node)
    }

    fn has_label(&self, entry: &Entry) -> bool {
        let value = self.labels.and_then(|labels| labels.get(&entry.key));
        value.is_some_and(|value| entry.value.text() == Some(value))
    }

    /// The node's label, as `KEY=VALUE`, that equals `entry` apart from case.
    fn label_in_other_case(&self, entry: &Entry) -> Option<String> {
        let required = format!("{}={}", entry.key, entry.value.text()?);
        let mut labels = self.labels?.iter().map(|(key, value)| format!("{key}={value}"));
        labels.find(|label| label.eq_ignore_ascii_case(&required))
    }
}

fn required_labels(patch: &Node) -> &[Entry] {
    patch.get(NODE_SELECTOR_KEY).map(Node::entries).unwrap_or_default()
}
