//! The health of a node.

use crate::findings::AuthFailure;

/// The node's health, which decides whether it may advertise VIPs or hold a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum NodeHealth {
    /// Not checked yet. The node neither acquires nor releases anything.
    #[default]
    Unknown,
    /// The API server is healthy and a router is connected.
    Healthy,
    /// The API server is healthy, but no router has connected yet. The node acquires free leases but accepts no
    /// handover.
    Starting,
    /// The API server is healthy, but no router is connected or some VIP cannot be served. Healthy nodes take
    /// precedence.
    Disconnected,
    /// The API server is unhealthy. The node acquires only a lease that has been free for a long time.
    Unhealthy,
    /// The node is drained and its API server is healthy. It acquires only a lease that no other node takes.
    Drained,
}

/// Tells nodes with the same [`NodeHealth`] apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HealthImpairment {
    /// The node is healthy, but its BGP sessions carry only one of the two address families of its VIPs.
    MissingFamily,
    /// The node has just lost its last BGP session, and counts as healthy only until the grace period ends.
    LostSession,
    /// The node is disconnected, but its check passes and its link works. It lacks a session, or some of its VIPs.
    Degraded,
    /// The node is unhealthy, but its API server may only be slow.
    CheckTimedOut,
    /// The node is unhealthy, because its health check has failed in any other way.
    CheckFailed,
}

/// Why a node is unhealthy or disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HealthCause {
    /// Nothing accepts the connections of the health check.
    CheckRefused,
    /// The health check gets no answer in time.
    CheckUnanswered,
    /// The health check cannot pass as it is configured.
    CheckInvalid,
    /// The health check fails in any other way.
    CheckFailed,
    /// The node cannot bind or advertise some of its VIPs, or recently could not.
    Addresses,
    /// The provider is unavailable, or does not assign an Elastic IP to the node.
    ElasticIp,
    /// The node lacks its link or its BGP sessions.
    Path,
}

/// The health that a node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Condition {
    /// The health state.
    pub health: NodeHealth,
    /// Why the node is unhealthy; empty if it is healthy.
    pub reason: String,
    /// What `reason` describes. It is not stored, so only the node itself knows it.
    pub cause: Option<HealthCause>,
    /// The credentials that `reason` shows to be wrong. It is not stored either.
    pub auth_failure: Option<AuthFailure>,
    /// The number of established BGP sessions.
    pub established_sessions: usize,
    pub impairment: Option<HealthImpairment>,
}
