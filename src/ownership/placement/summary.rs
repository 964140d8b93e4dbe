//! The result of placement, as the rest of the daemon sees it.

use std::net::IpAddr;

use vipcast_base::keyed::Map;
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;
use vipcast_ownership_core::placement::plan::Node;

/// Where Services are served, for the status and for the tasks that write to Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placements {
    /// The placed Services. The value is the node that announces the Service and the term of its assignment, or `None`
    /// while no node announces it.
    pub services: Map<ObjectName, Option<(Node, u64)>>,
    /// The owner of each placed address.
    pub owners: Map<IpAddr, Node>,
    /// The address conflicts that other nodes have detected, each with its error message.
    pub conflicts: Map<IpAddr, String>,
    /// Without an election any node may write to a Service, and nodes take turns. This is this node's position, or
    /// `None` if the Nodes are unknown.
    pub write_position: Option<usize>,
    /// Whether this node has no BGP session or carrier.
    pub is_disconnected: bool,
    /// Whether this node is drained.
    pub is_drained: bool,
    /// Why placement does not work on this node.
    pub problem: Option<Message>,
}
