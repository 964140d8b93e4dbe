//! Leader election on a Lease, compatible with client-go.

#[cfg(feature = "daemon")]
mod constructors;
mod deprecated;
mod methods;

// Deprecated paths of types that moved to `vip`.
#[doc(hidden)]
pub use crate::base::vip::{Condition, NodeHealth as Fitness};
pub use crate::ownership::election::{
    AnnounceRule as Rule, Candidate, Leadership, OtherNode as Neighbour, Others, instance, without_election,
};
#[cfg(feature = "daemon")]
pub use crate::ownership::election::{
    Candidacy, CandidateOutputs as Heard, ElectionInputs as Circumstances, LeaseElection, Releaser,
    ShutdownCommand as Order,
};
pub use crate::ownership::legacy::LeaseSpread as Share;

/// Tracks whether the account may read the lease, and decides when the kubeadm bootstrap rule applies.
pub mod access {
    pub use crate::ownership::election::access::Access;
}

/// The table of other candidates, built from their per-node Leases, and the expiry of its entries.
pub mod candidates {
    pub use crate::ownership::election::candidates::{
        CandidateRecord as Note, CandidateTable as Table, FITNESS, GONE_AFTER, HEARD_BY, LEASE, PAGE, PERIOD, REASON,
        encode_health as word, parse_health as of_word,
    };
}

/// The leader election state machine.
pub mod elector {
    pub use crate::ownership::election::elector::{
        Action, Attempt, DWELL, Elector, Event, Input, Loss, Moment, WriteError,
    };
}

/// AS path fencing.
pub mod fence {
    pub use crate::ownership::election::fence::{DEFAULT_STEP, Fence, LONGEST_STEP, MARGIN, Notice, standby_prepend};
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
