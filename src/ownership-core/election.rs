//! Leader election on a Lease, compatible with client-go.
//!
//! - `elector` is the state machine that decides which request to send, and whether this node leads.
//! - `participant` derives the elector's inputs from this node's health and the other candidates.

pub(crate) mod access;
pub mod agreement;
pub mod candidates;
pub mod directory;
pub mod elector;
pub mod fence;
#[cfg(test)]
mod flapping_tests;
mod grant;
pub mod history;
mod holder;
pub mod initial_holdover;
mod lapse;
pub mod own_candidate;
pub mod participant;
pub mod policy;
pub mod presence;
mod priority;
pub mod record;
mod recovery;
pub mod response;
mod rivalry;
pub mod spread;
pub mod state;
pub mod transition;

pub(crate) use grant::AnnounceRule;
pub use grant::grant_without_election;

use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, FenceAttributes};

/// Builds an instance ID from the lowercase node name and a random nonce.
#[must_use]
pub fn instance(node: &str, nonce: &str) -> String {
    format!("{}/{nonce}", node.to_lowercase())
}

/// Another node that is eligible for the lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// The node's name.
    pub node: String,
    /// Its instance ID, "node/nonce", which changes on restart.
    pub instance: String,
}

/// The other candidates for the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct OtherCandidates {
    /// The healthy candidates, most preferred first.
    pub healthy: Vec<Candidate>,
    /// The candidates that are merely degraded, most preferred first. They stand in if none is healthy.
    pub degraded: Vec<Candidate>,
    /// Whether no other node has written a candidate Lease recently. Others may still run for election, as kube-vip
    /// does, but they cannot receive an offer.
    pub are_unknown: bool,
}

/// The self-reported state of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OtherNode {
    /// The node's name.
    pub node: String,
    /// Its health.
    pub condition: Condition,
    /// The URL of its status page, if any.
    pub page: Option<String>,
}

/// This node's role in an election. It carries its expiry, so it ends even if no further update arrives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Leadership {
    /// This node is not the leader.
    Follower {
        /// The known holder. This node's own name means another process on this node. `None` if the lease is vacant or
        /// unknown, or if this node's term has expired.
        holder: Option<String>,
        /// When standby routes expire: the last observed renewal by another holder, plus the lease duration and one
        /// retry period. A release or deletion does not change it. `None` if no such holder is known.
        standby_until: Option<Instant>,
    },
    /// This node is the leader.
    Held {
        /// When the leadership ends unless it is renewed: see [`vipcast_settings::LeaseConfig::entitlement`]. A
        /// handover can end it sooner.
        until: Instant,
        /// Higher in every later term, across nodes.
        term: u64,
        /// The attributes of this node's routes: see [`fence`].
        attributes: FenceAttributes,
        /// The successor during a handover. This node announces until the successor does.
        successor: Option<String>,
    },
}

impl Leadership {
    /// The role before the Lease has been read, and after this node's term has ended without a known successor.
    pub const UNKNOWN: Self = Self::Follower { holder: None, standby_until: None };
}
