//! The input of placement: each address with its requirements on a node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::hints::Hints;
use crate::base::vip::{Interface, ObjectName};

/// The supported number of addresses. The plan of their owners has to fit in the 256 KiB of a Lease's annotations.
pub(crate) const MAX_ELECTED_ADDRESSES: usize = 2500;

/// An address of a Service that has endpoints. Services that share an address have one demand each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    pub(crate) service: ObjectName,
    pub(crate) address: IpAddr,
    /// The nodes with an endpoint, if the traffic policy is Local.
    pub(crate) endpoints: Option<BTreeSet<String>>,
    /// The interface that the Service names.
    pub(crate) interface: Option<Arc<str>>,
    pub(crate) hints: Arc<Hints>,
    /// Services of one group stay on one node.
    pub(crate) group: Option<ObjectName>,
    pub(crate) history: History,
    /// The interface on which this node would bind the address.
    pub(crate) binding: Interface,
    /// Why this node cannot announce the address, for a reason that other nodes cannot see.
    pub(crate) local_problem: Option<String>,
}

impl Demand {
    /// Whether the traffic policy lets `node` serve the address.
    pub(crate) fn allows(&self, node: &str) -> bool {
        self.endpoints.as_ref().is_none_or(|nodes| nodes.contains(node))
    }
}

/// Whether a node has served the address before, according to the Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum History {
    New,
    Served,
    /// Status updates are disabled.
    Unknown,
}
