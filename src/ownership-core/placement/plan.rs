//! The plan: the owner of every placed address. `document` has its stored form.
//!
//! The coordinator writes the plan. It advances an entry to the next [`Phase`] when the owner has acknowledged the
//! last:
//!
//! ```text
//! Starting ─► Settled ─► Offered ─► Moving (new owner) ─► Settled ─► Releasing ─► removed
//! ```

mod document;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use super::report::Epoch;
pub(super) use document::{Document, Lines};
use vipcast_base::keyed::Map;
use vipcast_base::vip::FenceAttributes;

/// How many IPv6 addresses fit in the 256 KiB of one Lease's annotations.
pub(crate) const WHOLE_PLAN_ADDRESSES: usize = 2500;
/// The room for entries in one Lease, in bytes.
pub(crate) const ENTRY_BUDGET: usize = WHOLE_PLAN_ADDRESSES * entry_size(&IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// The longest stored form of the entry for `address`, in bytes.
pub(crate) const fn entry_size(address: &IpAddr) -> usize {
    // The owner, the term, the prepend count and the phase, with their separators.
    const FIELDS: usize = 39;
    const IPV4_TEXT: usize = 15;
    const IPV6_TEXT: usize = 39;
    FIELDS + if address.is_ipv6() { IPV6_TEXT } else { IPV4_TEXT }
}

/// The [`Plan::barrier`] of a plan that waits for no node. Every acknowledgement has passed it.
pub(super) const NO_BARRIER: u64 = 0;

/// A node name.
pub type Node = Arc<str>;

/// The assignment of addresses to nodes. The coordinator replaces it as a whole, by compare-and-swap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Increases with every write.
    pub revision: u64,
    /// The revision that all active nodes must acknowledge before any address is placed, or [`NO_BARRIER`]. It is
    /// set when a plan was lost, which nodes may still follow.
    pub barrier: u64,
    /// Whether the nodes follow the per-Service leases instead.
    pub is_suspended: bool,
    /// Whether the cluster is too large for every node to watch every other one.
    pub is_large: bool,
    /// The epoch of each node that an entry names. An entry is valid only while that membership of the node lasts.
    pub epochs: BTreeMap<Node, Epoch>,
    /// Nodes that are shutting down and have no successor for their remaining addresses.
    pub stranded: BTreeSet<Node>,
    /// The highest term of an entry that has left the plan. An address that returns continues above it, even if the
    /// coordinator's clock is behind. A term per address would let the plan grow without bound.
    pub removed_term: Option<u64>,
    /// The best attributes that each owner may have yet to replace with the worse ones of an entry. One value for all
    /// its addresses spares a second write of each entry.
    pub replaced_fences: BTreeMap<Node, FenceAttributes>,
    pub entries: Map<IpAddr, Entry>,
}

/// The ownership of one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub owner: Node,
    /// Increases with each owner.
    pub term: u64,
    /// The attributes that beat stale routes.
    pub fence: FenceAttributes,
    /// Whether the owner must probe for an address conflict, because no node has announced the address yet.
    pub needs_probe: bool,
    pub phase: Phase,
}

/// The progress of a change. `since` is the revision that the owner has to acknowledge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The owner is about to announce the address.
    Starting { since: u64 },
    /// The owner announces the address.
    Settled,
    /// The owner has to agree to yield before its successor starts.
    Offered { since: u64, to: Node },
    /// The owner is about to announce the address, and its predecessor serves it until then.
    Moving { since: u64, from: Node },
    /// The owner has to withdraw the address.
    Releasing { since: u64 },
}

impl Phase {
    /// The revision that the owner has to acknowledge, if any.
    pub(crate) const fn since(&self) -> Option<u64> {
        match self {
            Self::Starting { since }
            | Self::Offered { since, .. }
            | Self::Moving { since, .. }
            | Self::Releasing { since } => Some(*since),
            Self::Settled => None,
        }
    }
}

impl Entry {
    /// The node that owns the address once the current change completes. `None` if it is being released.
    pub(crate) const fn destination(&self) -> Option<&Node> {
        match &self.phase {
            Phase::Offered { to, .. } => Some(to),
            Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. } => Some(&self.owner),
            Phase::Releasing { .. } => None,
        }
    }

    /// The node that is handing the address over in a planned move.
    pub const fn yielding(&self) -> Option<&Node> {
        match &self.phase {
            Phase::Offered { .. } => Some(&self.owner),
            Phase::Moving { from, .. } => Some(from),
            Phase::Starting { .. } | Phase::Settled | Phase::Releasing { .. } => None,
        }
    }

    /// Whether the address is being withdrawn, and gets no next owner.
    pub const fn is_releasing(&self) -> bool {
        matches!(self.phase, Phase::Releasing { .. })
    }

    /// The owner, and the other node of a handover.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        let other = match &self.phase {
            Phase::Offered { to: other, .. } | Phase::Moving { from: other, .. } => Some(other),
            Phase::Starting { .. } | Phase::Settled | Phase::Releasing { .. } => None,
        };
        std::iter::once(&self.owner).chain(other)
    }
}
