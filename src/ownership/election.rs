//! Leader election on a Lease, compatible with client-go. The Lease is stored in Kubernetes, in etcd or by the nodes.
//!
//! From the inside out:
//!
//! - `elector` is the state machine that decides which request to send, and whether this node leads.
//! - `participant` derives the elector's inputs from this node's health and the other candidates.
//! - `lease` is the task that runs one participant against the lease `store`.
//! - `candidacy` is the task that publishes this node's health in a Lease of its own, and watches those of the others.
//! - `groups` starts and stops these tasks for the control plane and for Services.

pub(crate) mod access;
pub(crate) mod agreement;
mod candidacy;
pub(crate) mod candidates;
pub(crate) mod directory;
pub(crate) mod elector;
pub(crate) mod fence;
#[cfg(test)]
mod flapping_tests;
mod grant;
pub(crate) mod groups;
pub(crate) mod history;
mod holder;
pub(crate) mod initial_holdover;
mod lapse;
mod lease;
pub(crate) mod names;
pub(crate) mod own_candidate;
pub(crate) mod participant;
pub(crate) mod policy;
pub(crate) mod presence;
mod priority;
pub(crate) mod record;
mod recovery;
pub(crate) mod response;
mod rivalry;
mod service_lease;
pub(crate) mod spread;
mod state;
pub(crate) mod store;

pub(crate) use candidacy::{Candidacy, CandidateOutputs};
pub(crate) use grant::{AnnounceRule, grant_without_election};
pub(crate) use lease::{ElectionInputs, LeaseElection, Releaser, Report, ShutdownCommand, Withdrawal, moment};

use crate::base::time::Instant;
use crate::base::vip::{Condition, FenceAttributes};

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
pub(crate) struct OtherNode {
    /// The node's name.
    pub(crate) node: String,
    /// Its health.
    pub(crate) condition: Condition,
    /// The URL of its status page, if any.
    pub(crate) page: Option<String>,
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
        /// When the leadership ends unless it is renewed: see [`crate::settings::LeaseConfig::entitlement`]. A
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
