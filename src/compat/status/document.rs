//! The JSON document of `vipcast status`.
//!
//! Preserves the released `vipcast::status::document`. [`Status`] converts to the daemon's `NodeStatus`, which has more
//! fields, and its parts are re-exported.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::events::Kind;
use crate::daemon::status::document::NodeStatus;
pub use crate::daemon::status::document::{
    Announced, BUILD, Balancer, BalancerServer, Bfd, Configuration, Counts, Drain, Event, HealthReport as Fitness,
    LastHolder, Leadership, Mode, OtherNode, Peer, RejectedConfig as Refused, Role, Service, Since,
    TimedMessage as Said, Unsendable, VERSION, Vip, seconds,
};

/// The status of one node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    /// [`VERSION`].
    pub version: u32,
    /// The program's version.
    pub vipcast: String,
    /// This node's name.
    pub node: String,
    /// When the status was taken: RFC 3339, UTC.
    pub time: String,
    /// When the program started.
    pub started: Since,
    /// Which nodes announce the VIPs.
    pub mode: Mode,
    /// The state of the configuration.
    pub configuration: Configuration,
    /// The configured VIPs, and the Service VIPs that this node should serve.
    pub vips: Vec<Vip>,
    /// LoadBalancer Services that this node does not serve, or serves only in part. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<Service>,
    /// The election; `null` without one.
    pub leadership: Option<Leadership>,
    /// The elections for other leases, such as per-Service leases. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_leases: Vec<Leadership>,
    /// The self-reported state of the other candidates. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_nodes: Vec<OtherNode>,
    /// The load balancers. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub balancers: Vec<Balancer>,
    /// The node's health.
    pub fitness: Fitness,
    /// The drain state.
    pub drain: Drain,
    /// The BGP peers.
    pub peers: Vec<Peer>,
    /// The last events, oldest first.
    pub events: Vec<Event>,
    /// The number of events since startup, by kind.
    #[serde(default)]
    pub event_counts: BTreeMap<Kind, u64>,
    /// The number of failed netlink requests.
    #[serde(default)]
    pub netlink_failures: u64,
}

impl Status {
    /// Whether the node is ready. A drained node counts as ready, because waiting for it would never end.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.to_document().is_ready()
    }

    /// A message that explains why the node is not ready.
    #[must_use]
    pub fn unready(&self) -> String {
        self.to_document().unready_message()
    }

    pub(crate) fn to_document(&self) -> NodeStatus {
        let status = self.clone();
        NodeStatus {
            version: status.version,
            vipcast: status.vipcast,
            node: status.node,
            time: status.time,
            started: status.started,
            mode: status.mode,
            configuration: status.configuration,
            vips: status.vips,
            services: status.services,
            leadership: status.leadership,
            other_leases: status.other_leases,
            other_nodes: status.other_nodes,
            balancers: status.balancers,
            health: status.fitness,
            drain: status.drain,
            peers: status.peers,
            events: status.events,
            event_counts: status.event_counts,
            netlink_failures: status.netlink_failures,
            ..NodeStatus::default()
        }
    }

    /// Drops the fields that this type does not have.
    #[cfg(feature = "daemon")]
    pub(crate) fn from_document(status: NodeStatus) -> Self {
        Self {
            version: status.version,
            vipcast: status.vipcast,
            node: status.node,
            time: status.time,
            started: status.started,
            mode: status.mode,
            configuration: status.configuration,
            vips: status.vips,
            services: status.services,
            leadership: status.leadership,
            other_leases: status.other_leases,
            other_nodes: status.other_nodes,
            balancers: status.balancers,
            fitness: status.health,
            drain: status.drain,
            peers: status.peers,
            events: status.events,
            event_counts: status.event_counts,
            netlink_failures: status.netlink_failures,
        }
    }
}

#[cfg(all(test, feature = "daemon"))]
mod tests {
    use super::*;
    use crate::daemon::status::failover::Failover;
    use crate::daemon::status::{document, features};

    #[test]
    fn older_readers_ignore_newer_fields() {
        let current = NodeStatus { failover: Some(Failover::default()), ..features::tests::example() };
        let released: Status = serde_json::from_str(&serde_json::to_string(&current).unwrap()).unwrap();
        assert_eq!(released, Status::from_document(current));
        assert_eq!(released.to_document(), document::tests::example());
    }

    #[test]
    fn both_types_write_the_same_json() {
        let current = document::tests::example();
        let released = Status::from_document(current.clone());
        assert_eq!(serde_json::to_string(&released).unwrap(), serde_json::to_string(&current).unwrap());
    }
}
