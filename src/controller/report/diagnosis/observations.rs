//! The inputs of the diagnosis. Performs no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::ipam::ledger::PoolErrors;
use crate::pools::Pools;
use crate::reconcile::Reconciled;
use vipcast_base::inventory::Inventory;
use vipcast_integrations::kube::nodes::NodeAddresses;
use vipcast_settings::PoolName;

/// The inputs besides the verdicts and the placements.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) reconciled: Reconciled,
    pub(crate) pool_errors: PoolErrors,
    /// A change of this affects all Services.
    pub(crate) context: Context,
}

/// The inputs that all Services share.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Context {
    pub(crate) pools: Option<Pools>,
    pub(crate) pool_name: Option<PoolName>,
    pub(crate) inventory: Arc<Inventory>,
    pub(crate) nodes: Arc<NodeAddresses>,
    pub(crate) sessions: Sessions,
    /// Whether this node has no BGP session or carrier, and needs one for elected addresses.
    pub(crate) is_disconnected: bool,
    /// Whether this node is drained.
    pub(crate) is_drained: bool,
}

/// The BGP sessions of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Sessions {
    #[default]
    NoPeers,
    Established,
    Down,
    /// None is established, and none can be: all peers are nodes, and not only this one, which may run a router.
    NoRouter,
}

impl Sessions {
    /// The state of a node without a session. An unnumbered peer has no address.
    pub(crate) fn down(peers: &[Option<IpAddr>], nodes: &BTreeMap<String, Vec<IpAddr>>, own_name: &str) -> Self {
        let mut state = Self::NoPeers;
        for peer in peers {
            match nodes.iter().find(|(_, addresses)| peer.is_some_and(|peer| addresses.contains(&peer))) {
                None => return Self::Down,
                Some((node, _)) if node != own_name => state = Self::NoRouter,
                Some(_) if state == Self::NoPeers => state = Self::Down,
                Some(_) => {}
            }
        }
        state
    }

    pub(crate) const fn are_down(self) -> bool {
        matches!(self, Self::Down | Self::NoRouter)
    }
}
