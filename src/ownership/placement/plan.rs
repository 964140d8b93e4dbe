//! The plan: the owner of every placed address, and its stored form.
//!
//! The coordinator writes the plan. It advances an entry to the next [`Phase`] when the owner has acknowledged the
//! last:
//!
//! ```text
//! Starting ─► Settled ─► Offered ─► Moving (new owner) ─► Settled ─► Releasing ─► removed
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::report::Epoch;
use crate::base::keyed::Map;
use crate::base::vip::FenceAttributes;
use crate::ownership::election::record::LAST_TERM;
use crate::wire::bgp::Origin;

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
pub(crate) type Node = Arc<str>;

/// The assignment of addresses to nodes. The coordinator replaces it as a whole, by compare-and-swap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Increases with every write.
    pub(crate) revision: u64,
    /// The revision that all active nodes must acknowledge before any address is placed, or [`NO_BARRIER`]. It is
    /// set when a plan was lost, which nodes may still follow.
    pub(crate) barrier: u64,
    /// Whether an older vipcast is present, so that the nodes use its per-Service leases instead.
    pub(crate) is_suspended: bool,
    /// Whether the cluster is too large for every node to watch every other one.
    pub(crate) is_large: bool,
    /// The epoch of each node that an entry names. An entry is valid only while that membership of the node lasts.
    pub(crate) epochs: BTreeMap<Node, Epoch>,
    /// Nodes that are shutting down and have no successor for their remaining addresses.
    pub(crate) stranded: BTreeSet<Node>,
    /// The highest term of an entry that has left the plan. An address that returns continues above it, even if the
    /// coordinator's clock is behind. A term per address would let the plan grow without bound.
    pub(crate) removed_term: Option<u64>,
    pub(crate) entries: Map<IpAddr, Entry>,
}

impl Plan {
    /// Makes every change in progress wait for an acknowledgement of this revision.
    pub(super) fn reissue(&mut self) {
        for (address, mut entry) in self.entries.clone() {
            match &mut entry.phase {
                Phase::Starting { since }
                | Phase::Offered { since, .. }
                | Phase::Moving { since, .. }
                | Phase::Releasing { since } => *since = self.revision,
                Phase::Settled => continue,
            }
            self.entries.insert(address, entry);
        }
    }
}

/// The ownership of one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) owner: Node,
    /// Increases with each owner, so that routers prefer the newest route.
    pub(crate) term: u64,
    /// The ORIGIN and the prepend count, which beat stale routes at routers that do not compare MED.
    pub(crate) fence: FenceAttributes,
    /// Whether the owner must probe for an address conflict, because no node has announced the address yet.
    pub(crate) needs_probe: bool,
    pub(crate) phase: Phase,
}

/// The progress of a change. `since` is the revision that the owner has to acknowledge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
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
    #[cfg(feature = "daemon")]
    pub(crate) const fn yielding(&self) -> Option<&Node> {
        match &self.phase {
            Phase::Offered { .. } => Some(&self.owner),
            Phase::Moving { from, .. } => Some(from),
            Phase::Starting { .. } | Phase::Settled | Phase::Releasing { .. } => None,
        }
    }

    /// Whether the address is being withdrawn, and gets no next owner.
    pub(crate) const fn is_releasing(&self) -> bool {
        matches!(self.phase, Phase::Releasing { .. })
    }

    /// The owner, and the other node of a handover.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        let other = match &self.phase {
            Phase::Offered { to: other, .. } | Phase::Moving { from: other, .. } => Some(other),
            Phase::Starting { .. } | Phase::Settled | Phase::Releasing { .. } => None,
        };
        std::iter::once(&self.owner).chain(other)
    }

    /// The line in the stored form. It refers to a node by its position.
    fn encode(&self, address: IpAddr, positions: &NodePositions<'_>) -> String {
        let Self { owner, term, fence: FenceAttributes { prepend, .. }, needs_probe, phase } = self;
        let phase = match phase {
            Phase::Starting { since } => format!(" starting {since}"),
            Phase::Settled => String::new(),
            Phase::Offered { since, to } => format!(" offered {since} {}", positions.of(to)),
            Phase::Moving { since, from } => format!(" moving {since} {}", positions.of(from)),
            Phase::Releasing { since } => format!(" releasing {since}"),
        };
        let probe = if *needs_probe { " probe" } else { "" };
        format!("{address} {} {term} {prepend}{probe}{phase}", positions.of(owner))
    }

    /// Parses a line of the stored form. It refers to a node by its position in `nodes`.
    fn decode(line: &str, origin: Origin, nodes: &[Node]) -> Option<(IpAddr, Self)> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [address, owner, term, prepend, rest @ ..] = fields.as_slice() else { return None };
        let after_probe = rest.strip_prefix(&["probe"]);
        let phase = match after_probe.unwrap_or(rest) {
            [] => Phase::Settled,
            ["starting", since] => Phase::Starting { since: since.parse().ok()? },
            ["offered", since, to] => Phase::Offered { since: since.parse().ok()?, to: node_at(nodes, to)? },
            ["moving", since, from] => Phase::Moving { since: since.parse().ok()?, from: node_at(nodes, from)? },
            ["releasing", since] => Phase::Releasing { since: since.parse().ok()? },
            _ => return None,
        };

        let entry = Self {
            owner: node_at(nodes, owner)?,
            // A term has to fit in the MED.
            term: term.parse::<u32>().ok()?.into(),
            fence: FenceAttributes { prepend: prepend.parse().ok()?, origin },
            needs_probe: after_probe.is_some(),
            phase,
        };
        Some((address.parse().ok()?, entry))
    }
}

// The stored form of a plan: JSON with one line of text per address.
//
// The annotations of a Lease are limited to 256 KiB, so the lines are short, and refer to a node by its position in a
// list: `ADDRESS OWNER TERM PREPEND [probe] [PHASE REVISION [NODE]]`. For example, `192.0.2.1 0 17 3 offered 42 1` is
// an address that the first node owns in term 17, with 3 prepends, and that revision 42 offers to the second node.
//
// Older releases reject a line with more fields, so the ORIGINs are stored beside the lines, one character each.

/// The stored form of some entries.
#[derive(Serialize, Deserialize)]
pub(crate) struct Lines {
    /// One line per entry.
    addresses: Vec<String>,
    /// The ORIGIN of each line as routers display it: `i`, `e` or `?`. It ends before the last run of `i`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    origins: String,
}

impl Lines {
    /// The lines refer to a node by its position in `nodes`.
    pub(crate) fn of<'a>(
        entries: impl Iterator<Item = (&'a IpAddr, &'a Entry)>,
        nodes: impl Iterator<Item = &'a Node>,
    ) -> Self {
        let positions = NodePositions(nodes.zip(0..).collect());
        let mut addresses = Vec::new();
        let mut origins = String::new();
        for (address, entry) in entries {
            addresses.push(entry.encode(*address, &positions));
            origins.push(match entry.fence.origin {
                Origin::Igp => 'i',
                Origin::Egp => 'e',
                Origin::Incomplete => '?',
            });
        }
        origins.truncate(origins.trim_end_matches('i').len());
        Self { addresses, origins }
    }

    /// `None` if any line is invalid.
    pub(crate) fn decode<C: FromIterator<(IpAddr, Entry)>>(&self, nodes: &[Node]) -> Option<C> {
        let mut origins = self.origins.chars();
        let entries = self.addresses.iter().map(|line| {
            let origin = match origins.next() {
                Some('?') => Origin::Incomplete,
                Some('e') => Origin::Egp,
                Some(_) | None => Origin::Igp,
            };
            Entry::decode(line, origin, nodes)
        });
        entries.collect()
    }
}

/// The position of each node in a stored list of nodes.
struct NodePositions<'a>(BTreeMap<&'a Node, usize>);

impl NodePositions<'_> {
    /// An unlisted node gets a position beyond any list, so that readers reject the line rather than pick another node.
    fn of(&self, node: &Node) -> usize {
        self.0.get(node).copied().unwrap_or(usize::MAX)
    }
}

/// The node whose position in `nodes` is the decimal number `position`.
fn node_at(nodes: &[Node], position: &str) -> Option<Node> {
    let position: usize = position.parse().ok()?;
    nodes.get(position).cloned()
}

/// The JSON of a [`Plan`], whose fields explain those of the same name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Document {
    revision: u64,
    barrier: u64,
    suspended: bool,
    large: bool,
    /// The nodes that the lines refer to, each with its epoch.
    nodes: Vec<(String, Epoch)>,
    stranded: Vec<String>,
    /// Older releases ignore it, and leave it out.
    #[serde(default, rename = "removedTerm", skip_serializing_if = "Option::is_none")]
    removed_term: Option<u64>,
    #[serde(flatten)]
    lines: Lines,
}

impl Document {
    pub(crate) fn of(plan: &Plan) -> Self {
        Self {
            revision: plan.revision,
            barrier: plan.barrier,
            suspended: plan.is_suspended,
            large: plan.is_large,
            nodes: plan.epochs.iter().map(|(node, epoch)| (node.to_string(), *epoch)).collect(),
            stranded: plan.stranded.iter().map(ToString::to_string).collect(),
            removed_term: plan.removed_term,
            lines: Lines::of(plan.entries.iter(), plan.epochs.keys()),
        }
    }

    /// `None` if any line is invalid.
    pub(crate) fn into_plan(self) -> Option<Plan> {
        let nodes: Vec<(Node, Epoch)> = self.nodes.into_iter().map(|(node, epoch)| (node.into(), epoch)).collect();
        let names: Vec<Node> = nodes.iter().map(|(name, _)| name.clone()).collect();
        let entries = self.lines.decode(&names)?;

        Some(Plan {
            revision: self.revision,
            barrier: self.barrier,
            is_suspended: self.suspended,
            is_large: self.large,
            stranded: self.stranded.into_iter().map(Node::from).collect(),
            removed_term: self.removed_term.map(|term| term.min(LAST_TERM)),
            entries,
            epochs: nodes.into_iter().collect(),
        })
    }
}
