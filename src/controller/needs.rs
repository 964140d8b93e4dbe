//! What Services need from a node's kernel besides their addresses: egress, conntrack flushes and VLAN interfaces.
//! Performs no I/O.
//!
//! Reconciliation derives the [`Needs`] from the annotations, and one task for each feature acts on them.

pub(super) mod pods;
pub(super) mod requests;
pub(super) mod table;

use std::net::IpAddr;

use super::egress::Assignment;
use super::flush::Flush;
use super::vlan::Vlan;
use crate::base::vip::ObjectName;

/// The needs of all Services, oldest first. They are the same on every node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Needs {
    pub(super) egress: Vec<Assignment>,
    pub(super) flushes: Vec<FlushNeed>,
    /// Each VLAN with the oldest Service that requests it.
    pub(super) vlans: Vec<VlanNeed>,
}

/// The needs of one Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceNeeds {
    egress: Vec<Assignment>,
    flushes: Vec<FlushNeed>,
    pub(super) vlan: Option<VlanNeed>,
}

/// An address whose conntrack entries are deleted when it moves to this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FlushNeed {
    pub(super) target: Target,
    pub(super) flush: Flush,
}

/// A VLAN interface that has to exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VlanNeed {
    pub(super) vlan: Vlan,
    pub(super) service: ServiceRef,
}

/// Identifies a Service, so that it can get an Event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ServiceRef {
    pub(super) name: ObjectName,
    pub(super) uid: String,
}

/// An address of a Service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) service: ServiceRef,
    pub(super) address: IpAddr,
    pub(super) holder: Holder,
}

/// Who announces an address, as far as the Service and its endpoints tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    /// One elected node, which the `vipHost` annotation may name.
    Elected(Option<String>),
    /// There is no election, but only this node has an endpoint.
    Sole(String),
    /// Any number of nodes, by ECMP.
    Several,
}
