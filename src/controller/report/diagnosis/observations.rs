//! The inputs of the diagnosis. Performs no I/O.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use crate::base::inventory::Inventory;
use crate::controller::ipam::ledger::PoolErrors;
use crate::controller::pools::Pools;
use crate::controller::reconcile::Reconciled;
use crate::integrations::kube::nodes::NodeAddresses;
use crate::settings::PoolName;

/// The inputs besides the verdicts and the placements.
#[derive(Debug, Default)]
pub(in crate::controller) struct Observations {
    pub(in crate::controller) reconciled: Reconciled,
    pub(in crate::controller) pool_errors: PoolErrors,
    /// A change of this affects all Services.
    pub(in crate::controller) context: Context,
}

/// The inputs that all Services share.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::controller) struct Context {
    pub(in crate::controller) pools: Option<Pools>,
    pub(in crate::controller) pool_name: Option<PoolName>,
    pub(in crate::controller) inventory: Arc<Inventory>,
    pub(in crate::controller) nodes: Arc<NodeAddresses>,
    pub(in crate::controller) sessions: Sessions,
    /// Whether this node has no BGP session or carrier, and needs one for elected addresses.
    pub(in crate::controller) is_disconnected: bool,
    /// Whether this node is drained.
    pub(in crate::controller) is_drained: bool,
}

/// The BGP sessions of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::controller) enum Sessions {
    #[default]
    NoPeers,
    Established,
    Down,
    /// None is established, and none can be: all peers are nodes, and not only this one, which may run a router.
    NoRouter,
}

impl Sessions {
    /// The state of a node without a session. An unnumbered peer has no address.
    pub(in crate::controller) fn down(
        peers: &[Option<IpAddr>],
        nodes: &BTreeMap<String, Vec<IpAddr>>,
        own_name: &str,
    ) -> Self {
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

    pub(in crate::controller) const fn are_down(self) -> bool {
        matches!(self, Self::Down | Self::NoRouter)
    }
}
