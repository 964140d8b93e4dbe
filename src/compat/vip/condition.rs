//! The health of a node.
//!
//! Preserves these parts of the released `vipcast::vip`. [`Fitness`] converts to the daemon's `NodeHealth`, and
//! [`Condition`] to its type of that name.
//!
//! The released names cannot change. *Fit* means healthy, and a node is *heard* by the routers to which it is
//! connected.

use crate::base::vip::{self, NodeHealth};
use crate::compat::convert::Released;

/// The node's health, which decides whether it may advertise VIPs or hold a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Fitness {
    /// Not checked yet. The node neither acquires nor releases anything.
    #[default]
    Unknown,
    /// The API server is healthy and a router is connected.
    Fit,
    /// The API server is healthy, but no router has connected yet. The node acquires free leases but accepts no
    /// handover.
    Starting,
    /// The API server is healthy, but no router is connected or some VIP cannot be served. Healthy nodes take
    /// precedence.
    Unheard,
    /// The API server is unhealthy. The node acquires only a lease that has been free for a long time.
    Unfit,
    /// The node is drained and its API server is healthy. It acquires only a lease that no other node takes.
    Drained,
}

/// The health that a node reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Condition {
    /// The health state.
    pub fitness: Fitness,
    /// Why the node is unhealthy; empty if it is healthy.
    pub reason: String,
    /// The number of connected routers.
    pub heard_by: usize,
}

impl Fitness {
    pub(in crate::compat) const fn into_internal(self) -> NodeHealth {
        match self {
            Self::Unknown => NodeHealth::Unknown,
            Self::Fit => NodeHealth::Healthy,
            Self::Starting => NodeHealth::Starting,
            Self::Unheard => NodeHealth::Disconnected,
            Self::Unfit => NodeHealth::Unhealthy,
            Self::Drained => NodeHealth::Drained,
        }
    }
}

impl Released for Fitness {
    type Internal = NodeHealth;

    fn from_internal(internal: &NodeHealth) -> Self {
        match internal {
            NodeHealth::Unknown => Self::Unknown,
            NodeHealth::Healthy => Self::Fit,
            NodeHealth::Starting => Self::Starting,
            NodeHealth::Disconnected => Self::Unheard,
            NodeHealth::Unhealthy => Self::Unfit,
            NodeHealth::Drained => Self::Drained,
        }
    }

    fn to_internal(&self) -> NodeHealth {
        self.into_internal()
    }
}

impl Released for Condition {
    type Internal = vip::Condition;

    fn from_internal(internal: &vip::Condition) -> Self {
        Self {
            fitness: Fitness::from_internal(&internal.health),
            reason: internal.reason.clone(),
            heard_by: internal.established_sessions,
        }
    }

    fn to_internal(&self) -> vip::Condition {
        vip::Condition {
            health: self.fitness.to_internal(),
            reason: self.reason.clone(),
            established_sessions: self.heard_by,
        }
    }
}
