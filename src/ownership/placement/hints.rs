//! The annotations and advertisements that steer a Service to particular nodes.
//!
//! An *advertisement* is an L2Advertisement of MetalLB. It limits the nodes that may announce the addresses of a pool.
//! Both can select nodes by their labels, with a [`Selector`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of preferred nodes, and of requirements in a selector.
pub(crate) const MAX_ITEMS: usize = 32;

/// The position of a node that the Service does not list among its preferred ones.
const UNLISTED_POSITION: usize = MAX_ITEMS;
/// Added to the position of a node without an egress pod, so that it ranks behind every node that has one.
const NO_EGRESS_OFFSET: usize = UNLISTED_POSITION + 1;

/// The nodes that one advertisement selects, each with its weight. A higher weight makes a node more preferred.
pub(crate) type NodeGroup = BTreeMap<String, u32>;

/// The placement annotations of one Service, and the nodes that its advertisements select.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hints {
    /// Only nodes with matching labels may serve the Service.
    pub(crate) selector: Selector,
    /// The names of the preferred nodes, best first.
    pub(crate) preferred: Vec<String>,
    /// Whether the addresses return to a more preferred node once it is healthy again.
    pub(crate) fails_back: bool,
    /// The nodes with pods that need the address for egress. They rank before all others.
    pub(crate) egress_nodes: BTreeSet<String>,
    /// Whether a Service of another namespace holds the address, which then does not move with this Service's others.
    pub(crate) is_guest: bool,
    /// Whether the interface is chosen by subnet.
    pub(crate) selects_interface: bool,
    /// The parent of the interface, if that is a VLAN which vipcast creates.
    pub(crate) vlan_parent: Option<Arc<str>>,
    /// The nodes that each matching advertisement selects. A node has to be in one of the groups. `None` if the Service
    /// needs no advertisement.
    pub(crate) groups: Option<Vec<Arc<NodeGroup>>>,
}

impl Hints {
    /// The hints for an egress address, which follows the pods on `egress_nodes`. It fails back, because it has to move
    /// with the pods even if its node stays healthy.
    pub(crate) fn following(&self, egress_nodes: BTreeSet<String>) -> Self {
        Self { fails_back: true, egress_nodes, ..self.clone() }
    }

    /// Whether [`Self::preference`] can differ between nodes.
    pub(crate) fn has_preference(&self) -> bool {
        self.has_own_preference() || self.groups.is_some()
    }

    fn has_own_preference(&self) -> bool {
        !self.preferred.is_empty() || !self.egress_nodes.is_empty()
    }

    /// Whether the advertisements allow a node.
    pub(crate) fn is_advertised_from(&self, node: &str) -> bool {
        self.groups.as_ref().is_none_or(|groups| groups.iter().any(|group| group.contains_key(node)))
    }

    /// The position of a node among the preferred ones; lower is better. All other nodes share the last position.
    pub(crate) fn preference(&self, node: &str) -> usize {
        // The Service's own preference takes precedence over that of its advertisements.
        if let Some(groups) = &self.groups
            && !self.has_own_preference()
        {
            let weight: u32 = groups.iter().filter_map(|group| group.get(node)).sum();
            // A higher weight gives an earlier position.
            return usize::MAX - usize::try_from(weight).unwrap_or(usize::MAX);
        }

        let position = self.preferred.iter().position(|preferred| preferred == node).unwrap_or(UNLISTED_POSITION);
        let suits_egress = self.egress_nodes.is_empty() || self.egress_nodes.contains(node);
        if suits_egress { position } else { NO_EGRESS_OFFSET + position }
    }
}

/// The labels of a Node.
pub(crate) type Labels = BTreeMap<String, String>;

/// A label selector in the syntax of `kubectl --selector`. The empty selector matches every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selector(pub(crate) Vec<Requirement>);

/// A condition on one label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Requirement {
    pub(crate) key: String,
    /// `None` tests only whether the key exists.
    pub(crate) values: Option<BTreeSet<String>>,
    pub(crate) is_negated: bool,
}

impl Selector {
    /// `None` if the text is invalid, or has more than [`MAX_ITEMS`] requirements.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::default());
        }

        // One part beyond the limit is enough to detect a selector that is too long.
        let parts = split_requirements(text).take(MAX_ITEMS + 1);
        let requirements: Vec<Requirement> = parts.map(Requirement::parse).collect::<Option<_>>()?;
        if requirements.len() > MAX_ITEMS {
            return None;
        }
        Some(Self(requirements))
    }

    /// Whether a node matches. A node with unknown labels matches only the empty selector.
    pub(crate) fn matches(&self, labels: Option<&Labels>) -> bool {
        let Some(labels) = labels else { return self.0.is_empty() };
        self.0.iter().all(|requirement| requirement.matches(labels))
    }
}

impl Requirement {
    /// Parses `key in (a,b)`, `key notin (a,b)`, `key!=a`, `key==a`, `key=a`, `!key` or `key`.
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let requirement = if let Some((head, set)) = text.split_once('(') {
            let (key, operator) = head.trim().rsplit_once(char::is_whitespace)?;
            let requirement = Self::new(key, Some(set.strip_suffix(')')?));
            match operator {
                "in" => requirement,
                "notin" => requirement.negated(),
                _ => return None,
            }
        } else if let Some((key, value)) = text.split_once("!=") {
            Self::new(key, Some(value)).negated()
        } else if let Some((key, value)) = text.split_once("==").or_else(|| text.split_once('=')) {
            Self::new(key, Some(value))
        } else if let Some(key) = text.strip_prefix('!') {
            Self::new(key, None).negated()
        } else {
            Self::new(text, None)
        };
        requirement.is_valid().then_some(requirement)
    }

    fn new(key: &str, values: Option<&str>) -> Self {
        let values = values.map(|list| list.split(',').map(|value| value.trim().into()).collect());
        Self { key: key.trim().to_owned(), values, is_negated: false }
    }

    fn negated(self) -> Self {
        Self { is_negated: true, ..self }
    }

    fn matches(&self, labels: &Labels) -> bool {
        let is_present = match &self.values {
            Some(values) => labels.get(&self.key).is_some_and(|value| values.contains(value)),
            None => labels.contains_key(&self.key),
        };
        if self.is_negated { !is_present } else { is_present }
    }

    /// Whether the key has the form `[prefix/]name`, and it and the values have only the characters of a label.
    fn is_valid(&self) -> bool {
        let is_key = self.key.splitn(2, '/').all(|part| !part.is_empty() && has_only_label_characters(part));
        is_key && self.values.iter().flatten().all(|value| has_only_label_characters(value))
    }
}

/// Splits a selector at its commas. A comma in parentheses separates values, not requirements.
fn split_requirements(text: &str) -> impl Iterator<Item = &str> {
    let mut in_set = false;
    text.split(move |c| {
        match c {
            '(' => in_set = true,
            ')' => in_set = false,
            _ => {}
        }
        c == ',' && !in_set
    })
}

fn has_only_label_characters(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_match_as_in_kubectl() {
        let labels = Labels::from([("rack".into(), "a".into()), ("example.com/edge".into(), String::new())]);
        let matches = |text| Selector::parse(text).map(|selector| selector.matches(Some(&labels)));
        for text in ["", "rack=a", " rack == a , example.com/edge", "rack in (b, a),!gpu", "zone!=x", "zone notin (x)"]
        {
            assert_eq!(matches(text), Some(true), "{text}");
        }
        for text in ["rack=b", "rack!=a", "!rack", "gpu", "rack notin (a,b)", "rack=a,zone in (x)"] {
            assert_eq!(matches(text), Some(false), "{text}");
        }
        for text in ["rack: a", "=a", "rack=a,", "rack in (a", "rack of (a)", "{\"rack\":\"a\"}", "a/b/c", "a=b=c"] {
            assert_eq!(matches(text), None, "{text}");
        }
        assert!(Selector::default().matches(None) && !Selector::parse("!gpu").unwrap().matches(None));
    }
}
