//! Leader election on a Lease, compatible with client-go.
//!
//! Preserves the released `vipcast::election`. It re-exports `ownership::election` under the released names, and wraps
//! the types whose shape has changed.

pub mod candidates;
mod deprecated;
#[cfg(feature = "daemon")]
mod driver;
pub mod elector;
pub mod fence;
mod methods;
mod others;
mod rule;

#[cfg(feature = "daemon")]
pub use driver::{Candidacy, Circumstances, Heard, LeaseElection, Order, Releaser};
pub use others::{Neighbour, Others, Share};
pub use rule::{Rule, without_election};

// Deprecated paths of types that moved to `vip`.
#[doc(hidden)]
pub use crate::compat::vip::{Condition, Fitness};
pub use crate::ownership::election::{Candidate, Leadership, instance};

/// Tracks whether the account may read the lease, and decides when the kubeadm bootstrap rule applies.
pub mod access {
    pub use crate::ownership::election::access::Access;
}

/// The observed history of a lease, for status output and Events.
pub mod history {
    pub use crate::ownership::election::history::{History, ObservedHolder as Former, Renewal};
}

#[cfg(feature = "daemon")]
pub mod members;

/// The lease record.
pub mod record {
    pub use crate::ownership::election::record::{
        ACKNOWLEDGED, AS, FROM, FenceAnnotations as Notes, INSTANCE, LAST_TERM, MicroTime, OFFER, PREPEND, RESUMED,
        Record, STALE, Spec, TERM, UNSERVED, Version,
    };
}

#[doc(hidden)]
#[deprecated(note = "use `history`")]
pub mod story {
    pub use super::history::{Former, History as Story};
}
