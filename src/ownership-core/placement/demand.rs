//! The input of placement: each address with its requirements on a node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::hints::Hints;
use vipcast_base::keyed::Map;
use vipcast_base::vip::{Interface, ObjectName, Via};

/// The supported number of addresses. The plan of their owners is sharded to hold them.
pub const MAX_ELECTED_ADDRESSES: usize = 10_000;

/// The demands by address. Those of one address are ordered by [`Demand::age`].
pub type Demands = Map<IpAddr, Arc<[Demand]>>;

/// Orders Services, the oldest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Age {
    /// The creation time in Unix seconds.
    pub created: Option<i64>,
    pub service: ObjectName,
}

/// An address of a Service that has endpoints. Services that share an address have one demand each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Demand {
    pub service: ObjectName,
    pub age: Age,
    pub address: IpAddr,
    /// The index of the address among those of its Service.
    pub position: usize,
    /// The lease that covers the address while it is not placed.
    pub lease: Option<ObjectName>,
    /// The nodes with an endpoint, if the traffic policy is Local.
    pub endpoints: Option<BTreeSet<String>>,
    /// The interface that the Service names.
    pub interface: Option<Arc<str>>,
    /// The interfaces that its L2Advertisements name, for any node.
    pub listed_interfaces: Box<[Arc<str>]>,
    pub hints: Arc<Hints>,
    /// Services of one group stay on one node.
    pub group: Option<ObjectName>,
    pub history: History,
    /// The interface on which this node would bind the address.
    pub binding: Interface,
    /// How this node would announce it.
    pub via: Via,
    /// Why this node cannot announce the address, for a reason that other nodes cannot see.
    pub local_problem: Option<String>,
}

impl Demand {
    /// Orders demands. If two exclude each other, the first is served.
    pub(crate) const fn precedence(&self) -> (&Age, usize) {
        (&self.age, self.position)
    }

    /// Whether the traffic policy lets `node` serve the address.
    pub fn allows(&self, node: &str) -> bool {
        self.endpoints.as_ref().is_none_or(|nodes| nodes.contains(node))
    }
}

/// All demands in the order of their precedence.
pub(crate) fn by_precedence(demands: &Demands) -> Vec<&Demand> {
    let mut all: Vec<&Demand> = demands.values().flat_map(|demands| demands.iter()).collect();
    all.sort_by_key(|demand| demand.precedence());
    all
}

/// Whether a node has served the address before, according to the Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    New,
    Served,
    /// Status updates are disabled, or kube-vip seems to have written the status.
    Unknown,
}
