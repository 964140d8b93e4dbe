//! Decides which overrides apply to a node. An override selects nodes by name (`nodes`), by labels (`nodeSelector`) or
//! by both. A selector that fails only because of its spelling is recorded, so that the operator gets a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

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

/// A copy of the document in which `items` are the only overrides.
pub(super) fn with_only_overrides(root: &Node, items: &[&Node]) -> Node {
    let entries = root.entries().iter().map(|entry| {
        if entry.key != OVERRIDES_KEY {
            return entry.clone();
        }
        let value = Value::List(items.iter().copied().cloned().collect());
        let list = Node { at: entry.value.at, path: entry.value.path.clone(), value };
        Entry { key: entry.key.clone(), at: entry.at, value: list }
    });
    Node { at: root.at, path: root.path.clone(), value: Value::Map(entries.collect()) }
}

/// What an override says about a node that it selects. The default is a node that none selects.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    /// In lower case.
    pub name: Option<String>,
    pub labels: Labels,
}

impl Target {
    /// This node, if it also had the labels of `other`. `None` if it cannot be `other`, or would gain no label.
    #[must_use]
    pub fn with_labels_of(&self, other: &Self) -> Option<Self> {
        if other.name.is_some() && other.name != self.name {
            return None;
        }
        let mut labels = self.labels.clone();
        for (key, value) in &other.labels {
            if labels.insert(key.clone(), value.clone()).is_some_and(|own| own != *value) {
                return None;
            }
        }
        if labels == self.labels { None } else { Some(Self { name: self.name.clone(), labels }) }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => write!(f, "node {name}")?,
            None => f.write_str("nodes")?,
        }
        let labels: Vec<String> = self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        if labels.is_empty() { Ok(()) } else { write!(f, " with {}", labels.join(",")) }
    }
}

/// The distinct nodes that the overrides of a document select, those without a name first.
pub(super) fn targets(root: &Node) -> BTreeSet<Target> {
    let mut targets = BTreeSet::new();
    for patch in overrides(root) {
        let required = required_labels(patch).iter();
        let labels: Labels =
            required.filter_map(|entry| Some((entry.key.clone(), entry.value.text()?.to_owned()))).collect();
        let Some(list) = patch.get(NODES_KEY) else {
            targets.insert(Target { name: None, labels });
            continue;
        };
        for name in list.one_or_more().iter().filter_map(Node::text) {
            targets.insert(Target { name: Some(name.to_lowercase()), labels: labels.clone() });
        }
    }
    targets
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
    pub(super) fn matches_name(&self, patch: &Node) -> bool {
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
