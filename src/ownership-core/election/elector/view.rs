//! What the elector knows about the Lease, and about its own term while it holds it.

use crate::election::Candidate;
use crate::election::record::{Record, Version};
use vipcast_base::time::Instant;

/// The last known state of the Lease. `free_at` is the time from which the lease may be claimed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum View {
    /// No record or list has arrived.
    Unknown,
    /// The Lease does not exist. Its previous holder expires at `free_at`.
    Absent { version: Version, free_at: Instant },
    /// Held by another process, possibly a previous one on this node, or vacant.
    Theirs { record: Record, free_at: Instant, provenance: Provenance },
    /// The record names this process as the holder.
    Ours(Holding),
}

impl View {
    /// The last known record, unless the Lease is absent.
    pub(super) const fn record(&self) -> Option<&Record> {
        match self {
            Self::Theirs { record, .. } | Self::Ours(Holding { record, .. }) => Some(record),
            Self::Unknown | Self::Absent { .. } => None,
        }
    }

    /// The version of the last known state. It is empty, and comparable with no other, if nothing is known.
    pub(super) fn version(&self) -> Version {
        match self {
            Self::Unknown => Version::default(),
            Self::Absent { version, .. } => version.clone(),
            Self::Theirs { record, .. } | Self::Ours(Holding { record, .. }) => record.version.clone(),
        }
    }

    /// Whether `version` is older than the known state. A deleted object's version counts as older than the deletion.
    pub(super) fn is_outdated(&self, version: &Version) -> bool {
        match self {
            Self::Unknown => false,
            Self::Absent { version: deletion, .. } => version == deletion || version.is_older_than(deletion),
            Self::Theirs { record, .. } | Self::Ours(Holding { record, .. }) => version.is_older_than(&record.version),
        }
    }

    /// The previous holder's expiry, if the vacant `record` results from recreation or rollback rather than a release.
    pub(super) fn previous_expiry(&self, record: &Record, is_rolled_back: bool) -> Option<Instant> {
        match self {
            Self::Absent { free_at, .. } => Some(*free_at),
            Self::Theirs { record: previous, free_at, .. } if is_rolled_back || previous.uid != record.uid => {
                Some(*free_at)
            }
            Self::Unknown | Self::Theirs { .. } | Self::Ours(_) => None,
        }
    }
}

/// Classifies a record that this process does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Provenance {
    /// Any other record, such as a vacant one or another node's.
    Regular,
    /// Rolled back by an etcd restore. Any offer in it is invalid.
    RolledBack,
    /// Held by a previous process on this node, whose lease this process resumes.
    Predecessor,
    /// A sibling holds it, and this process may join.
    Sibling,
}

/// The elector's state while the stored record names this process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holding {
    /// The record as it was last stored.
    pub(crate) record: Record,
    pub(crate) term: u64,
    /// When the next regular renewal is due.
    pub(crate) renew_at: Instant,
    /// When this process acquired the lease.
    pub(crate) acquired_at: Instant,
    /// Since when the entitlement has not lapsed, which shows that the lease store has been available.
    pub(crate) entitled_since: Instant,
    /// When routers have had time to select this term's routes, so that the lease may move again.
    pub(crate) settled_at: Instant,
    /// Whether this node acquired the lease as a last resort and is still unhealthy.
    pub(crate) is_last_resort: bool,
    /// Whether the previous leader is waiting for an acknowledgement.
    pub(crate) ack_pending: bool,
    /// Whether this term's routes are advertised.
    pub(crate) announced: bool,
    /// The recipient of the stored offer.
    pub(crate) offer: Option<Candidate>,
    /// When to release the lease, if this node is yielding.
    pub(crate) release_at: Option<Instant>,
}

impl Holding {
    /// Whether the next renewal must confirm to the previous leader that this term's routes are advertised.
    pub(super) const fn is_acknowledgement_due(&self) -> bool {
        self.ack_pending && self.announced
    }
}
