//! The stored form of a plan: JSON with one line of text per address.
//!
//! The annotations of a Lease are limited to 256 KiB, so the lines are short, and refer to a node by its position in a
//! list: `ADDRESS OWNER TERM PREPEND [probe] [PHASE REVISION [NODE]]`. For example, `192.0.2.1 0 17 3 offered 42 1` is
//! an address that the first node owns in term 17, with 3 prepends, and that revision 42 offers to the second node.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::super::report::Epoch;
use super::{Entry, Node, Phase, Plan};

impl Entry {
    /// The line in the stored form. It refers to a node by its position.
    pub(crate) fn encode(&self, address: IpAddr, positions: &NodePositions<'_>) -> String {
        let Self { owner, term, prepend, needs_probe, phase } = self;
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
    pub(crate) fn decode(line: &str, nodes: &[Node]) -> Option<(IpAddr, Self)> {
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
            prepend: prepend.parse().ok()?,
            needs_probe: after_probe.is_some(),
            phase,
        };
        Some((address.parse().ok()?, entry))
    }
}

/// The position of each node in a stored list of nodes.
pub(crate) struct NodePositions<'a>(BTreeMap<&'a Node, usize>);

impl<'a> NodePositions<'a> {
    pub(crate) fn new(nodes: impl Iterator<Item = &'a Node>) -> Self {
        Self(nodes.zip(0..).collect())
    }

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
    /// One line per entry.
    addresses: Vec<String>,
}

impl Document {
    pub(crate) fn of(plan: &Plan) -> Self {
        let positions = NodePositions::new(plan.epochs.keys());
        Self {
            revision: plan.revision,
            barrier: plan.barrier,
            suspended: plan.is_suspended,
            large: plan.is_large,
            nodes: plan.epochs.iter().map(|(node, epoch)| (node.to_string(), *epoch)).collect(),
            stranded: plan.stranded.iter().map(ToString::to_string).collect(),
            addresses: plan.entries.iter().map(|(address, entry)| entry.encode(*address, &positions)).collect(),
        }
    }

    /// `None` if any line is invalid.
    pub(crate) fn into_plan(self) -> Option<Plan> {
        let nodes: Vec<(Node, Epoch)> = self.nodes.into_iter().map(|(node, epoch)| (node.into(), epoch)).collect();
        let names: Vec<Node> = nodes.iter().map(|(name, _)| name.clone()).collect();
        let entries = self.addresses.iter().map(|line| Entry::decode(line, &names)).collect::<Option<_>>()?;

        Some(Plan {
            revision: self.revision,
            barrier: self.barrier,
            is_suspended: self.suspended,
            is_large: self.large,
            stranded: self.stranded.into_iter().map(Node::from).collect(),
            entries,
            epochs: nodes.into_iter().collect(),
        })
    }
}
