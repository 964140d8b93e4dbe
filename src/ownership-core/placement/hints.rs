//! The annotations and advertisements that steer a Service to particular nodes.
//!
//! An *advertisement* is an L2Advertisement of MetalLB. It limits the nodes that may announce the addresses of a pool.
//! Both can select nodes by their labels, with a [`Selector`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vipcast_base::labels::Selector;

/// The maximum number of preferred nodes.
pub const MAX_ITEMS: usize = 32;

/// The position of a node that the Service does not list among its preferred ones.
const UNLISTED_POSITION: usize = MAX_ITEMS;
/// Added to the position of a node without an egress pod, so that it ranks behind every node that has one.
const NO_EGRESS_OFFSET: usize = UNLISTED_POSITION + 1;

/// The nodes that one advertisement selects, each with its weight. A higher weight makes a node more preferred.
pub type NodeGroup = BTreeMap<String, u32>;

/// The placement annotations of one Service, and the nodes that its advertisements select.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hints {
    /// Only nodes with matching labels may serve the Service.
    pub selector: Selector,
    /// The names of the preferred nodes, best first.
    pub preferred: Vec<String>,
    /// Whether the addresses return to a more preferred node once it is healthy again.
    pub fails_back: bool,
    /// The nodes with pods that need the address for egress. They rank before all others.
    pub egress_nodes: BTreeSet<String>,
    /// Whether a Service of another namespace holds the address, which then does not move with this Service's others.
    pub is_guest: bool,
    /// Whether the interface is chosen by subnet.
    pub selects_interface: bool,
    /// The parent of the interface, if that is a VLAN which vipcast creates.
    pub vlan_parent: Option<Arc<str>>,
    /// The nodes that each matching advertisement selects. A node has to be in one of the groups. `None` if the Service
    /// needs no advertisement.
    pub groups: Option<Vec<Arc<NodeGroup>>>,
}

impl Hints {
    /// The hints for an egress address, which follows the pods on `egress_nodes`. It fails back, because it has to move
    /// with the pods even if its node stays healthy.
    pub fn following(&self, egress_nodes: BTreeSet<String>) -> Self {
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
    pub fn preference(&self, node: &str) -> usize {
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
