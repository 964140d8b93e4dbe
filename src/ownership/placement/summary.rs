//! The result of placement, as the rest of the daemon sees it.

use std::net::IpAddr;

use super::plan::Node;
use crate::base::keyed::Map;
use crate::base::message::Message;
use crate::base::vip::ObjectName;

/// Where Services are served, for the status and for the tasks that write to Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Placements {
    /// The placed Services. The value is the node that announces the Service and the term of its assignment, or `None`
    /// while no node announces it.
    pub(crate) services: Map<ObjectName, Option<(Node, u64)>>,
    /// The owner of each placed address.
    pub(crate) owners: Map<IpAddr, Node>,
    /// The address conflicts that other nodes have detected, each with its error message.
    pub(crate) conflicts: Map<IpAddr, String>,
    /// Without an election any node may write to a Service, and nodes take turns. This is this node's position, or
    /// `None` if the Nodes are unknown.
    pub(crate) write_position: Option<usize>,
    /// Whether this node has no BGP session or carrier.
    pub(crate) is_disconnected: bool,
    /// Whether this node is drained.
    pub(crate) is_drained: bool,
    /// Why placement does not work on this node.
    pub(crate) problem: Option<Message>,
}
