//! The output of reconciliation that placement needs: each address with its requirements on a node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::Asked;
use super::hints::Hints;
use super::needs::Needs;
use crate::vip::{Interface, ObjectName};

/// An address of a Service that has endpoints. Services that share an address have one demand each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Demand {
    pub(super) service: ObjectName,
    pub(super) address: IpAddr,
    /// The nodes with an endpoint, if the traffic policy is Local.
    pub(super) endpoints: Option<BTreeSet<String>>,
    /// The interface that the Service names.
    pub(super) interface: Option<Arc<str>>,
    pub(super) hints: Arc<Hints>,
    /// Services of one group stay on one node.
    pub(super) group: Option<ObjectName>,
    pub(super) history: History,
    /// The interface on which this node would bind the address.
    pub(super) binding: Interface,
    /// Why this node cannot announce the address, for a reason that other nodes cannot see.
    pub(super) local_problem: Option<String>,
}

/// Whether a node has served the address before, according to the Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum History {
    New,
    Served,
    /// Status updates are disabled.
    Unknown,
}

/// The complete result of one reconciliation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Reconciled {
    /// The result if addresses follow leases, and no node yields.
    pub(super) asked: Arc<Asked>,
    /// Ordered by the age of the Service, oldest first.
    pub(super) demands: Vec<Demand>,
    /// The Services whose status needs an update, possibly after an address conflict probe.
    pub(super) outdated: BTreeSet<ObjectName>,
    pub(super) needs: Arc<Needs>,
}
