//! The stored form of a plan: the JSON of its head and its shards.
//!
//! A small plan is stored whole in the head. The entries of a large one are divided over shards by a hash of the
//! address; the head then names each shard by its digest, and lists only the entries that have changed since.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::super::plan::{Document, Entry, Lines, Node, Plan};
use super::Form;

/// The number of shards. With the most addresses, one takes about 10 kB.
pub(crate) const SHARDS: usize = 32;

/// Listed in `Plan::stranded` of a placeholder. No node has this name, so a coordinator removes it.
const PLACEHOLDER_NODE: &str = "(sharded)";

/// The index of the shard that holds `address`. It is part of the stored format.
pub fn shard_of(address: IpAddr) -> usize {
    let hash = match address {
        IpAddr::V4(address) => fnv(&address.octets()),
        IpAddr::V6(address) => fnv(&address.octets()),
    };
    // The low bits of the hash depend only on the low bits of each byte, so all its bytes are folded into one.
    let folded = hash.to_be_bytes().into_iter().fold(0, |folded, byte| folded ^ byte);
    usize::from(folded) % SHARDS
}

/// The 64-bit FNV-1a hash.
fn fnv(bytes: &[u8]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0100_0000_01b3;
    bytes.iter().fold(OFFSET_BASIS, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(PRIME))
}

/// Identifies the text of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn of(text: &str) -> Self {
        Self(fnv(text.as_bytes()))
    }
}

/// The entries of some addresses, as of one revision.
#[derive(Debug, PartialEq, Eq)]
pub struct Shard {
    pub(super) digest: Digest,
    /// The revision of the head that it was written for.
    pub(super) revision: u64,
    pub(super) entries: BTreeMap<IpAddr, Entry>,
}

/// The JSON of a shard. Its lines have the same form as in the head, and refer to the shard's own list of nodes.
#[derive(Serialize, Deserialize)]
struct ShardDocument {
    revision: u64,
    nodes: Vec<String>,
    #[serde(flatten)]
    lines: Lines,
}

impl Shard {
    pub(super) fn encode(revision: u64, entries: &BTreeMap<IpAddr, &Entry>) -> String {
        let nodes: BTreeSet<&Node> = entries.values().flat_map(|entry| entry.nodes()).collect();
        let document = ShardDocument {
            revision,
            nodes: nodes.iter().map(ToString::to_string).collect(),
            lines: Lines::of(entries.iter().map(|(address, entry)| (address, *entry)), nodes.iter().copied()),
        };
        serde_json::to_string(&document).unwrap_or_default()
    }

    pub fn decode(text: &str) -> Option<Self> {
        let document: ShardDocument = serde_json::from_str(text).ok()?;
        let nodes: Vec<Node> = document.nodes.into_iter().map(Node::from).collect();
        let entries = document.lines.decode(&nodes)?;
        Some(Self { digest: Digest::of(text), revision: document.revision, entries })
    }
}

/// The content of the plan's Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Head {
    /// The plan, without the entries that the shards supply.
    pub(super) plan: Plan,
    /// `None` if the plan is stored whole.
    pub(super) sharding: Option<Sharding>,
}

/// How a head refers to its shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sharding {
    /// The addresses whose entry in a shard no longer applies.
    pub(super) removed: BTreeSet<IpAddr>,
    /// The digest of each shard, by its index. `None` for an empty shard.
    pub(super) shards: [Option<Digest>; SHARDS],
}

/// The JSON of the head.
#[derive(Serialize, Deserialize)]
struct HeadDocument {
    /// The whole plan, or a placeholder. A head without either is invalid.
    #[serde(flatten)]
    whole: Document,
    #[serde(skip_serializing_if = "Option::is_none")]
    sharded: Option<ShardedDocument>,
}

/// What a sharded head has beside its placeholder: the recently changed entries, and the references to the shards.
#[derive(Serialize, Deserialize)]
struct ShardedDocument {
    #[serde(flatten)]
    recent: Document,
    #[serde(flatten)]
    sharding: Sharding,
}

impl Head {
    /// The head of a plan that is stored whole.
    pub const fn whole(plan: Plan) -> Self {
        Self { plan, sharding: None }
    }

    pub const fn form(&self) -> Form {
        if self.sharding.is_some() { Form::Sharded } else { Form::Whole }
    }

    /// The plan for a process that lacks the shards. It assigns nothing, and no node can pass its barrier. A follower
    /// therefore serves nothing, and a coordinator first has to replace it with an empty plan that all nodes
    /// acknowledge.
    pub(super) fn placeholder(&self) -> Plan {
        Plan {
            revision: self.plan.revision,
            barrier: self.plan.revision.saturating_add(1),
            is_large: self.plan.is_large,
            stranded: [PLACEHOLDER_NODE.into()].into(),
            ..Plan::default()
        }
    }

    /// The shards that are not empty, each with its index.
    pub(super) fn digests(&self) -> impl Iterator<Item = (usize, Digest)> {
        let digests = self.sharding.iter().flat_map(|sharding| sharding.shards);
        digests.enumerate().filter_map(|(index, digest)| Some((index, digest?)))
    }

    /// The entries that take precedence over the shards. `None` removes an entry.
    pub(super) fn overrides(&self) -> BTreeMap<IpAddr, Option<Entry>> {
        let removed = self.sharding.iter().flat_map(|sharding| &sharding.removed).map(|address| (*address, None));
        let changed = self.plan.entries.iter().map(|(address, entry)| (*address, Some(entry.clone())));
        removed.chain(changed).collect()
    }

    pub fn encode(&self) -> String {
        let plan_document = Document::of(&self.plan);
        let document = match self.sharding.clone() {
            None => HeadDocument { whole: plan_document, sharded: None },
            Some(sharding) => {
                let sharded = Some(ShardedDocument { recent: plan_document, sharding });
                HeadDocument { whole: Document::of(&self.placeholder()), sharded }
            }
        };
        serde_json::to_string(&document).unwrap_or_default()
    }

    /// `None` if any part is invalid, because a partial plan would leave addresses without a known owner.
    pub fn decode(text: &str) -> Option<Self> {
        let document: HeadDocument = serde_json::from_str(text).ok()?;
        Some(match document.sharded {
            None => Self::whole(document.whole.into_plan()?),
            Some(ShardedDocument { recent, sharding }) => Self { plan: recent.into_plan()?, sharding: Some(sharding) },
        })
    }
}
