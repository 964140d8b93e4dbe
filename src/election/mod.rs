//! Leader election on a Lease, compatible with client-go. The Lease is stored in Kubernetes, in etcd or by the nodes.

pub mod access;
#[cfg(feature = "daemon")]
mod candidacy;
pub mod candidates;
pub mod elector;
pub mod fence;
#[cfg(feature = "daemon")]
pub(crate) mod groups;
pub mod history;
#[cfg(feature = "daemon")]
mod lease;
mod mandate;
#[cfg(feature = "daemon")]
pub mod members;
pub mod record;
mod spread;
#[cfg(feature = "daemon")]
pub(crate) mod store;

#[cfg(feature = "daemon")]
pub use candidacy::{Candidacy, Heard};
#[cfg(feature = "daemon")]
pub use lease::{Circumstances, LeaseElection, Order, Releaser};
pub use mandate::{Rule, without_election};
pub use spread::Share;

use crate::time::Instant;
// Deprecated paths of types that moved to `vip`.
#[doc(hidden)]
pub use crate::vip::{Condition, Fitness};

/// The id of a process: its node's name, lower case, and a random word.
#[must_use]
pub fn instance(node: &str, nonce: &str) -> String {
    format!("{}/{nonce}", node.to_lowercase())
}

/// Another node that is fit to take the lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Candidate {
    /// Its name.
    pub node: String,
    /// The id of its process, "node/nonce": a process that was restarted has another.
    pub instance: String,
}

/// What is known of the other nodes that stand for the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Others {
    /// Who is fit to hold it, best first.
    pub fit: Vec<Candidate>,
    /// Nobody was heard of for a while: who stands all the same takes the lease only when it is given back.
    pub are_unknown: bool,
}

/// Another node, as it says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// Its name.
    pub node: String,
    /// How it is.
    pub condition: Condition,
    /// The URL of its page for people, where it has one.
    pub page: Option<String>,
}

/// Leadership is a value with an expiry, not an event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Leadership {
    /// Not (or no longer) ours.
    Follower {
        /// Who else holds the lease as far as we know; our own name: a twin on this node. `None`: nobody, or unknown,
        /// which includes what we held ourselves until it ran out.
        holder: Option<String>,
        /// Until when a standby may speak: the last change of the record that named another, live holder + the lease
        /// duration + the time of one attempt to take it, also where the record names nobody since, or is gone. `None`:
        /// no such holder is known.
        standby_until: Option<Instant>,
    },
    /// Ours.
    Held {
        /// When it ends unless renewed; it counts from the moment before the last successful renewal was sent
        /// ([`crate::config::LeaseConfig::entitlement`]). Sooner at the end of a handover.
        until: Instant,
        /// Higher in every later term, across nodes.
        term: u64,
        /// How often our AS is prepended: see [`fence`].
        prepend: u8,
        /// The node that took it from us: we speak until it does.
        successor: Option<String>,
    },
}

impl Leadership {
    /// Before anything is known.
    pub const UNKNOWN: Self = Self::Follower { holder: None, standby_until: None };
}

#[doc(hidden)]
#[deprecated(note = "use `history`")]
pub mod story {
    pub use super::history::{Former, History as Story};
}
