//! The elector's inputs and outputs, and the state that it keeps about its own writes.

use std::fmt;

use super::draft::Origin;
use crate::base::time::Instant;
use crate::ownership::election::Candidate;
use crate::ownership::election::fence::Notice;
use crate::ownership::election::record::{MicroTime, Record, Version};

/// The current monotonic and wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Moment {
    /// The monotonic time, used for all deadlines.
    pub now: Instant,
    /// The wall-clock time, used for record timestamps and as the term's lower bound, never for expiry.
    pub wall: MicroTime,
}

/// A request ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt(pub u64);

/// A watch event or a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Input {
    /// A watch event or the initial list. Watches lag behind writes, so an outdated version is verified by a read.
    Watched {
        /// The version of the object or, if it is absent, of the list or deletion.
        version: Version,
        /// The object, if it exists.
        record: Option<Record>,
    },
    /// The response to [`Action::Get`], a consistent read.
    Read {
        /// The request ID.
        attempt: Attempt,
        /// The object, `None` if it does not exist.
        result: Result<Option<Record>, ReadFailed>,
    },
    /// The response to [`Action::Create`] or [`Action::Update`].
    Written {
        /// The request ID.
        attempt: Attempt,
        /// The object as stored.
        result: Result<Record, WriteError>,
    },
}

#[cfg(feature = "daemon")]
impl Input {
    /// The version of the Lease that the input carries.
    pub(crate) const fn record(&self) -> Option<&Record> {
        match self {
            Self::Watched { record, .. } | Self::Read { result: Ok(record), .. } => record.as_ref(),
            Self::Written { result: Ok(record), .. } => Some(record),
            Self::Read { result: Err(_), .. } | Self::Written { result: Err(_), .. } => None,
        }
    }
}

/// The lease store did not answer a read, or rejected it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ReadFailed;

/// Why a write failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum WriteError {
    /// The object was modified concurrently (409).
    Conflict,
    /// There is no such object (404).
    NotFound,
    /// The object already exists (409).
    AlreadyExists,
    /// A conflict after the request was sent to two servers. The other copy may have been applied.
    HedgedConflict,
    /// Any other error. The write may have been applied.
    Failed(String),
}

/// An action for the driver to execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    /// Read the object consistently (no resourceVersion), and respond with [`Input::Read`].
    Get {
        /// The request ID.
        attempt: Attempt,
    },
    /// Create the object, and respond with [`Input::Written`].
    Create {
        /// The request ID.
        attempt: Attempt,
        /// What to write.
        record: Record,
    },
    /// Replace the object if it still has the record's version, and respond with [`Input::Written`].
    Update {
        /// The request ID.
        attempt: Attempt,
        /// What to write.
        record: Record,
    },
    /// Report an event.
    Report(Event),
}

/// An election event, for logs and status.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Event {
    /// This node became the leader and may announce.
    BecameHolder {
        /// The new term.
        term: u64,
    },
    /// This node accepted an offer. The previous leader announces until this node's routes are advertised.
    TookOver {
        /// The previous leader's instance ID.
        from: String,
    },
    /// This node offered the lease.
    Offered {
        /// The candidate's node name.
        to: String,
    },
    /// A successor accepted the offer. This node announces until the successor's routes are advertised.
    HandingOver {
        /// The successor's node name.
        to: String,
    },
    /// [`super::Elector::hand_over`] has finished.
    HandedOver {
        /// The successor. `None` if no candidate accepted or the lease was not held.
        to: Option<String>,
    },
    /// A route fencing event.
    Fence(Notice),
    /// This node is no longer the leader.
    Lost(Loss),
    /// Another process uses this node's name.
    DuplicateIdentity {
        /// The instance ID in the record. kube-vip leaves the previous one, or none.
        instance: Option<String>,
    },
    /// The holder uses a different lease duration. The longer one applies.
    DurationMismatch {
        /// The duration in the record, in seconds.
        theirs: i32,
        /// The configured duration, in seconds.
        ours: i32,
    },
    /// The holder changed.
    NewHolder {
        /// The new holder, or `None` if the lease is vacant.
        holder: Option<String>,
    },
    /// This node released the lease and remains a candidate: see [`Loss::Yielding`].
    Yielded,
    /// The election has ended.
    Released {
        /// Whether the lease was held and has been released.
        was_held: bool,
    },
}

/// Why the leadership ended.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Loss {
    /// No renewal was confirmed within the renew deadline.
    Expired,
    /// Another client changed the holder.
    Taken {
        /// The new holder, or `None` if the field was cleared.
        by: Option<String>,
    },
    /// The object was deleted.
    Deleted,
    /// The record is older than the last write, because etcd was restored.
    RolledBack,
    /// Another process renews it under this node's name.
    DuplicateIdentity,
    /// This node is releasing the lease.
    Released,
    /// This node is unhealthy and knows no successor, so it yields to candidates that it cannot see.
    Yielding,
    /// The lease was handed over.
    HandedOver {
        /// The successor's node name.
        to: String,
        /// Whether the successor confirmed that its routes are advertised.
        acknowledged: bool,
    },
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Expired => f.write_str("no renewal was confirmed within the renew deadline"),
            Self::Taken { by: Some(by) } => write!(f, "{by} holds it"),
            Self::Taken { by: None } => f.write_str("another client cleared the holder"),
            Self::Deleted => f.write_str("it was deleted"),
            Self::RolledBack => f.write_str("the record reverted to an older version: etcd was restored"),
            Self::DuplicateIdentity => f.write_str("another process renews it under this node's name"),
            Self::Released => f.write_str("this node is releasing it"),
            Self::Yielding => f.write_str("this node is unhealthy and knows no other candidate, so it yields"),
            Self::HandedOver { to, acknowledged: true } => write!(f, "handed over to {to}, which is announcing"),
            Self::HandedOver { to, acknowledged: false } => {
                write!(f, "handed over to {to}, but its confirmation timed out")
            }
        }
    }
}

/// Whether an observation can be stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Freshness {
    /// A consistent response, ordered after all completed requests.
    Consistent,
    /// A watch event, which may be stale.
    MaybeStale,
}

/// A write that was sent. It is kept until a response or a stored record shows its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Write {
    pub attempt: Attempt,
    /// The moment before it was sent.
    pub sent: Instant,
    pub record: Record,
    pub kind: WriteKind,
}

/// What a write is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum WriteKind {
    /// Acquires the lease.
    Claim {
        term: u64,
        origin: Origin,
        /// Whether this node was unhealthy and no other node claimed the lease.
        is_last_resort: bool,
    },
    /// Extends a held lease.
    Renewal {
        term: u64,
        /// Confirms to the previous leader that the routes are advertised.
        acknowledges: bool,
        /// The recipient of a handover offer.
        offer: Option<Candidate>,
    },
    /// Clears the holder.
    Release,
}

impl WriteKind {
    /// The term held after this write. `None` for a release.
    pub(super) const fn term(&self) -> Option<u64> {
        match self {
            Self::Claim { term, .. } | Self::Renewal { term, .. } => Some(*term),
            Self::Release => None,
        }
    }
}

/// The elector's state while the stored record names this process.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Holding {
    /// The record as it was last stored.
    pub record: Record,
    pub term: u64,
    /// When the next regular renewal is due.
    pub renew_at: Instant,
    /// When this process acquired the lease.
    pub acquired_at: Instant,
    /// Since when the entitlement has not lapsed, which shows that the lease store has been available.
    pub entitled_since: Instant,
    /// When routers have had time to select this term's routes, so that the lease may move again.
    pub settled_at: Instant,
    /// Whether this node acquired the lease as a last resort and is still unhealthy.
    pub is_last_resort: bool,
    /// Whether the previous leader is waiting for an acknowledgement.
    pub ack_pending: bool,
    /// Whether this term's routes are advertised.
    pub announced: bool,
    /// The recipient of the stored offer.
    pub offer: Option<Candidate>,
    /// When to release the lease, if this node is yielding.
    pub release_at: Option<Instant>,
}

impl Holding {
    /// Whether the next renewal must confirm to the previous leader that this term's routes are advertised.
    pub(super) const fn is_acknowledgement_due(&self) -> bool {
        self.ack_pending && self.announced
    }
}
