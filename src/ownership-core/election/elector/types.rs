//! The elector's inputs and outputs.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

use super::damping::Fault;
use crate::election::OtherCandidates;
use crate::election::fence::{Notice, Routers};
use crate::election::priority::Ranking;
use crate::election::record::{MicroTime, Record, Version};
use crate::liveness::{AnnounceMode, Contact, Evidence};
use vipcast_base::time::Instant;
use vipcast_base::vip::{HealthImpairment, NodeHealth};

/// The current monotonic and wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Moment {
    /// The monotonic time, used for all deadlines.
    pub now: Instant,
    /// The wall-clock time, used for record timestamps and as the term's lower bound, never for expiry.
    pub wall: MicroTime,
}

/// The rules that are fixed for an elector's lifetime. The default has no holdover and no head start.
#[derive(Clone, Copy, Debug, Default)]
pub struct ElectorPolicy {
    pub(crate) announce_mode: AnnounceMode,
    /// Whether the leader keeps serving while the lease store is down.
    pub(crate) wants_holdover: bool,
    /// Whether a leader gets time to renew after an outage of the lease store.
    pub(crate) grants_head_start: bool,
}

/// Everything that changes for an elector, apart from the Lease. All values belong to one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Situation {
    // This node.
    /// Decides whether this node campaigns, and whether it hands over as leader.
    pub health: NodeHealth,
    pub(crate) impairment: Option<HealthImpairment>,
    /// The fault that makes this node unhealthy, if any.
    pub(crate) fault: Option<Fault>,
    /// Whether this node uses BGP and has no session.
    pub(crate) lacks_session: bool,
    /// Whether this node runs no API server for the VIP's clients.
    pub(crate) is_worker: bool,

    // Its VIPs and routes.
    /// Whether all VIPs are withdrawn and unbound. It may change unreported, so no later input relies on it.
    pub(crate) is_withdrawn: bool,
    /// The term in which the VIPs are bound and advertised to every established peer.
    pub announced: Option<u64>,
    pub(crate) routers: Routers,

    // The other candidates.
    /// The candidates that could receive a handover.
    pub others: OtherCandidates,
    /// Those of the healthy `others` that outrank this node by priority.
    pub(crate) ranking: Ranking,
    /// From when a healthy leader hands over, because the best candidate has more BGP sessions or families.
    pub(crate) outranked_at: Option<Instant>,
    /// Until when a leader with a fault keeps the lease, because the other candidates had the fault too.
    pub(crate) grace_until: Option<Instant>,
    /// Whether another node may be serving in the initial holdover, before the Lease exists.
    pub(crate) may_have_incumbent: bool,
    /// The candidates that receive heartbeats, best first.
    pub(crate) contacts: Vec<Contact>,
    /// What the failure detector has concluded from heartbeats.
    pub(crate) evidence: Arc<Evidence>,
}

/// A request ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt(pub(crate) u64);

/// A watch event or a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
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

impl Input {
    /// The version of the Lease that the input carries.
    pub const fn record(&self) -> Option<&Record> {
        match self {
            Self::Watched { record, .. } | Self::Read { result: Ok(record), .. } => record.as_ref(),
            Self::Written { result: Ok(record), .. } => Some(record),
            Self::Read { result: Err(_), .. } | Self::Written { result: Err(_), .. } => None,
        }
    }
}

/// The lease store did not answer a read, or rejected it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReadFailed;

/// Why a write failed or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum WriteError {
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
pub enum Action {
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
pub enum Event {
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
pub enum Loss {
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

/// Another process that holds the lease under this node's name.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Duplicate {
    /// The instance ID in its record, if there is one.
    instance: Option<String>,
}

/// The actions that the driver has yet to take. It remembers what was reported, so that no event is repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Outbox {
    actions: VecDeque<Action>,
    /// The holder in the last record. Any other one is reported as a change.
    pub(crate) last_holder: Option<String>,
    /// The process in the last [`Event::DuplicateIdentity`], while it holds the lease.
    last_duplicate: Option<Duplicate>,
    /// The duration in the last [`Event::DurationMismatch`].
    reported_duration: Option<i32>,
}

impl Outbox {
    pub(super) fn push(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    pub(super) fn pop(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    pub(super) fn report(&mut self, event: Event) {
        self.push(Action::Report(event));
    }

    pub(super) const fn has_duplicate(&self) -> bool {
        self.last_duplicate.is_some()
    }

    pub(super) fn forget_duplicate(&mut self) {
        self.last_duplicate = None;
    }

    /// Reports another process with this node's name, once for each instance.
    pub(super) fn report_duplicate(&mut self, instance: Option<String>) {
        let duplicate = Duplicate { instance };
        if self.last_duplicate.as_ref() != Some(&duplicate) {
            self.report(Event::DuplicateIdentity { instance: duplicate.instance.clone() });
            self.last_duplicate = Some(duplicate);
        }
    }

    /// Reports a new holder, and a lease duration that newly differs from `ours`, in seconds.
    pub(super) fn report_holder(&mut self, record: &Record, ours: i32) {
        let holder = record.spec.holder();
        if self.last_holder.as_deref() != holder {
            self.report(Event::NewHolder { holder: holder.map(str::to_owned) });
        }

        let Some(theirs) = record.spec.duration_seconds else { return };
        // A released record has a nominal duration, which is no mismatch.
        if holder.is_some() && theirs != ours && self.reported_duration != Some(theirs) {
            self.reported_duration = Some(theirs);
            self.report(Event::DurationMismatch { theirs, ours });
        }
    }
}
