//! The stored form of a plan: JSON with one line of text per address.
//!
//! The annotations of a Lease are limited to 256 KiB, so the lines are short, and refer to a node by its position in a
//! list: `ADDRESS OWNER TERM PREPEND [probe] [PHASE REVISION [NODE]]`. For example, `192.0.2.1 0 17 3 offered 42 1` is
//! an address that the first node owns in term 17, with 3 prepends, and that revision 42 offers to the second node.
//!
//! Older releases reject a line with more fields, so the ORIGINs and MEDs are stored beside the lines, one character each.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::super::report::Epoch;
use super::{Entry, Node, Phase, Plan};
use crate::election::record::LAST_TERM;
use vipcast_base::vip::{FenceAttributes, RESTING_MED};
use vipcast_wire::bgp::Origin;

/// The stored form of some entries.
#[derive(Serialize, Deserialize)]
pub(crate) struct Lines {
    /// One line per entry.
    addresses: Vec<String>,
    /// The ORIGIN of each line as routers display it: `i`, `e` or `?`. It ends before the last run of `i`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    origins: String,
    /// The MED of each line as a digit, or `-` for none. It ends before the last run of `-`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    meds: String,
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
        let mut meds = String::new();
        for (address, entry) in entries {
            addresses.push(entry.encode(*address, &positions));
            origins.push(match entry.fence.origin {
                Origin::Igp => 'i',
                Origin::Egp => 'e',
                Origin::Incomplete => '?',
            });
            meds.push(entry.fence.med.and_then(|med| char::from_digit(med.into(), 10)).unwrap_or('-'));
        }
        origins.truncate(origins.trim_end_matches('i').len());
        meds.truncate(meds.trim_end_matches('-').len());
        Self { addresses, origins, meds }
    }

    /// `None` if any line is invalid.
    pub(crate) fn decode<C: FromIterator<(IpAddr, Entry)>>(&self, nodes: &[Node]) -> Option<C> {
        let mut origins = self.origins.chars();
        let mut meds = self.meds.bytes();
        let entries = self.addresses.iter().map(|line| {
            let origin = match origins.next() {
                Some('?') => Origin::Incomplete,
                Some('e') => Origin::Egp,
                Some(_) | None => Origin::Igp,
            };
            let med = meds.next().and_then(|digit| digit.checked_sub(b'0')).filter(|med| *med <= RESTING_MED);
            Entry::decode(line, origin, med, nodes)
        });
        entries.collect()
    }
}

impl Entry {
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
    fn decode(line: &str, origin: Origin, med: Option<u8>, nodes: &[Node]) -> Option<(IpAddr, Self)> {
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
            // Earlier releases send the term as a MED.
            term: term.parse::<u32>().ok()?.into(),
            fence: FenceAttributes { prepend: prepend.parse().ok()?, origin, med },
            needs_probe: after_probe.is_some(),
            phase,
        };
        Some((address.parse().ok()?, entry))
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
    /// Each value once, with the positions of its owners. Older releases ignore it, and leave it out.
    #[serde(default, rename = "replacedFences", skip_serializing_if = "Vec::is_empty")]
    replaced_fences: Vec<(FenceAttributes, Vec<usize>)>,
    #[serde(flatten)]
    lines: Lines,
}

impl Document {
    pub(crate) fn of(plan: &Plan) -> Self {
        let mut owners_by_fence: BTreeMap<FenceAttributes, Vec<usize>> = BTreeMap::new();
        for (position, node) in plan.epochs.keys().enumerate() {
            if let Some(fence) = plan.replaced_fences.get(node) {
                owners_by_fence.entry(*fence).or_default().push(position);
            }
        }
        Self {
            revision: plan.revision,
            barrier: plan.barrier,
            suspended: plan.is_suspended,
            large: plan.is_large,
            nodes: plan.epochs.iter().map(|(node, epoch)| (node.to_string(), *epoch)).collect(),
            stranded: plan.stranded.iter().map(ToString::to_string).collect(),
            removed_term: plan.removed_term,
            replaced_fences: owners_by_fence.into_iter().collect(),
            lines: Lines::of(plan.entries.iter(), plan.epochs.keys()),
        }
    }

    /// `None` if any line is invalid.
    pub(crate) fn into_plan(self) -> Option<Plan> {
        let nodes: Vec<(Node, Epoch)> = self.nodes.into_iter().map(|(node, epoch)| (node.into(), epoch)).collect();
        let names: Vec<Node> = nodes.iter().map(|(name, _)| name.clone()).collect();
        let entries = self.lines.decode(&names)?;
        let mut replaced_fences = BTreeMap::new();
        for (fence, positions) in self.replaced_fences {
            let owners = positions.into_iter().filter_map(|position| names.get(position));
            replaced_fences.extend(owners.map(|owner| (owner.clone(), fence)));
        }

        Some(Plan {
            revision: self.revision,
            barrier: self.barrier,
            is_suspended: self.suspended,
            is_large: self.large,
            stranded: self.stranded.into_iter().map(Node::from).collect(),
            removed_term: self.removed_term.map(|term| term.min(LAST_TERM)),
            replaced_fences,
            entries,
            epochs: nodes.into_iter().collect(),
        })
    }
}
