//! The plan: the owner of every placed address, and its stored form.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::demand::MAX_ELECTED_ADDRESSES;
use super::report::Epoch;

/// The room for entries in the plan's annotation: enough for the maximum number of IPv6 addresses.
pub(crate) const ENTRY_BUDGET: usize = MAX_ELECTED_ADDRESSES * entry_size(&IpAddr::V6(Ipv6Addr::UNSPECIFIED));

/// The longest stored form of the entry for `address`, in bytes.
pub(crate) const fn entry_size(address: &IpAddr) -> usize {
    const FIELDS: usize = 39;
    FIELDS + if address.is_ipv6() { 39 } else { 15 }
}

/// A node name.
pub(crate) type Node = Arc<str>;

/// The assignment of addresses to nodes. The coordinator replaces it as a whole, by compare-and-swap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// Increases with every write.
    pub(crate) revision: u64,
    /// No address is placed until all active nodes have applied this revision. They may still follow a lost plan.
    pub(crate) barrier: u64,
    /// Whether an older vipcast is present, so that the nodes use its per-Service leases instead.
    pub(crate) is_suspended: bool,
    /// Whether the cluster is too large for every node to watch every other one.
    pub(crate) is_large: bool,
    /// The epoch of each node that an entry names.
    pub(crate) epochs: BTreeMap<Node, Epoch>,
    /// Nodes that are shutting down and have no successor for their remaining addresses.
    pub(crate) stranded: BTreeSet<Node>,
    pub(crate) entries: BTreeMap<IpAddr, Entry>,
}

/// The ownership of one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) owner: Node,
    /// Increases with each owner, so that routers prefer the newest route.
    pub(crate) term: u64,
    /// The AS prepend count of the AS path fence.
    pub(crate) prepend: u8,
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
    /// The node that owns the address once the current change completes.
    pub(crate) const fn destination(&self) -> Option<&Node> {
        match &self.phase {
            Phase::Offered { to, .. } => Some(to),
            Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. } => Some(&self.owner),
            Phase::Releasing { .. } => None,
        }
    }

    /// The line in the stored form. `index` gives the position of a node.
    fn encode(&self, address: IpAddr, index: impl Fn(&Node) -> usize) -> String {
        let Self { owner, term, prepend, needs_probe, phase } = self;
        let phase = match phase {
            Phase::Starting { since } => format!(" starting {since}"),
            Phase::Settled => String::new(),
            Phase::Offered { since, to } => format!(" offered {since} {}", index(to)),
            Phase::Moving { since, from } => format!(" moving {since} {}", index(from)),
            Phase::Releasing { since } => format!(" releasing {since}"),
        };
        let probe = if *needs_probe { " probe" } else { "" };
        format!("{address} {} {term} {prepend}{probe}{phase}", index(owner))
    }

    /// Parses a line of the stored form. `node` looks up a node by its position.
    fn decode(line: &str, node: impl Fn(&str) -> Option<Node>) -> Option<(IpAddr, Self)> {
        let fields: Vec<&str> = line.split(' ').collect();
        let [address, owner, term, prepend, rest @ ..] = fields.as_slice() else { return None };
        let after_probe = rest.strip_prefix(&["probe"]);
        let phase = match after_probe.unwrap_or(rest) {
            [] => Phase::Settled,
            ["starting", since] => Phase::Starting { since: since.parse().ok()? },
            ["offered", since, to] => Phase::Offered { since: since.parse().ok()?, to: node(to)? },
            ["moving", since, from] => Phase::Moving { since: since.parse().ok()?, from: node(from)? },
            ["releasing", since] => Phase::Releasing { since: since.parse().ok()? },
            _ => return None,
        };

        let entry = Self {
            owner: node(owner)?,
            // A term has to fit in the MED.
            term: term.parse::<u32>().ok()?.into(),
            prepend: prepend.parse().ok()?,
            needs_probe: after_probe.is_some(),
            phase,
        };
        Some((address.parse().ok()?, entry))
    }

    /// The owner, and the other node of a handover.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        let other = match &self.phase {
            Phase::Offered { to: other, .. } | Phase::Moving { from: other, .. } => Some(other),
            Phase::Starting { .. } | Phase::Settled | Phase::Releasing { .. } => None,
        };
        std::iter::once(&self.owner).chain(other)
    }
}

/// The stored form. Annotations are limited to 256 KiB, so each address is one short line that refers to nodes by their
/// index: `ADDRESS OWNER TERM PREPEND [probe] [PHASE REVISION [NODE]]`.
#[derive(Serialize, Deserialize)]
struct Document {
    revision: u64,
    barrier: u64,
    suspended: bool,
    large: bool,
    nodes: Vec<(String, Epoch)>,
    stranded: Vec<String>,
    addresses: Vec<String>,
}

impl Plan {
    pub(crate) fn encode(&self) -> String {
        let indexes: BTreeMap<&Node, usize> = self.epochs.keys().zip(0..).collect();
        let index = |node: &Node| indexes.get(node).copied().unwrap_or(usize::MAX);

        let document = Document {
            revision: self.revision,
            barrier: self.barrier,
            suspended: self.is_suspended,
            large: self.is_large,
            nodes: self.epochs.iter().map(|(node, epoch)| (node.to_string(), *epoch)).collect(),
            stranded: self.stranded.iter().map(ToString::to_string).collect(),
            addresses: self.entries.iter().map(|(address, entry)| entry.encode(*address, index)).collect(),
        };
        serde_json::to_string(&document).unwrap_or_default()
    }

    /// `None` if any part is invalid, because a partial plan would leave addresses without a known owner.
    pub(crate) fn decode(text: &str) -> Option<Self> {
        let document: Document = serde_json::from_str(text).ok()?;
        let nodes: Vec<(Node, Epoch)> = document.nodes.into_iter().map(|(node, epoch)| (node.into(), epoch)).collect();
        let node = |index: &str| Some(nodes.get(index.parse::<usize>().ok()?)?.0.clone());
        let entries = document.addresses.iter().map(|line| Entry::decode(line, node)).collect::<Option<_>>()?;
        Some(Self {
            revision: document.revision,
            barrier: document.barrier,
            is_suspended: document.suspended,
            is_large: document.large,
            stranded: document.stranded.into_iter().map(Node::from).collect(),
            entries,
            epochs: nodes.into_iter().collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"revision":9,"barrier":1,"suspended":false,"large":false,"nodes":[["n1",11],["n2",22]],"stranded":["n2"],"#,
        r#""addresses":["10.0.0.1 0 1790000000 12","10.0.0.2 1 1790000001 0 probe starting 8","#,
        r#""10.0.0.3 0 1790000002 0 offered 9 1","10.0.0.4 1 1790000003 9 moving 7 0","#,
        r#""2001:db8::5 1 1790000004 0 releasing 6"]}"#,
    );

    #[test]
    fn the_stored_format_is_stable() {
        let plan = Plan::decode(STORED).unwrap();
        let phase = Phase::Moving { since: 7, from: "n1".into() };
        let moving = Entry { owner: "n2".into(), term: 1_790_000_003, prepend: 9, needs_probe: false, phase };
        assert_eq!(plan.entries[&IpAddr::from([10, 0, 0, 4])], moving);
        assert_eq!(plan.encode(), STORED);
    }

    #[test]
    fn a_damaged_plan_is_rejected_whole() {
        for (good, bad) in [("10.0.0.1 0", "10.0.0.1 2"), ("starting", "sleeping"), ("1790000000", "9790000000")] {
            assert_eq!(Plan::decode(&STORED.replace(good, bad)), None, "{bad}");
        }
    }

    #[test]
    fn the_largest_plan_fits_in_an_annotation() {
        let node = |number: usize| Node::from(format!("{number:0>40}"));
        let entry = |number: usize| {
            let address = format!("2001:1db8:ffff:ffff:ffff:ffff:ffff:{:x}", 0x1000 + number).parse().unwrap();
            let phase = Phase::Offered { since: 999_999, to: node(499) };
            (address, Entry { owner: node(number % 500), term: 1_790_000_000, prepend: 12, needs_probe: false, phase })
        };
        let epochs = (0..500).map(|number| (node(number), Epoch(1_790_000_000_000))).collect();
        let plan = Plan { epochs, entries: (0..MAX_ELECTED_ADDRESSES).map(entry).collect(), ..Plan::default() };
        assert!(plan.encode().len() < 255 * 1024, "{}", plan.encode().len());
    }
}
