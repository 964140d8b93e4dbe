//! The elector's inputs and outputs.
//!
//! Preserves their released variant names in `vipcast::election::elector`. Each enum converts, variant by variant, to
//! or from the daemon's enum of the same name.
//!
//! The released names cannot change. A *twin* is another process with this node's name, and to *give way* is to yield
//! the lease.

use std::fmt;

use super::Attempt;
use crate::compat::election::fence::Notice;
use crate::compat::election::record::{Record, Version};
use crate::ownership::election::elector;

/// A watch event or a response.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input {
    /// A watch event or the initial list. Watches lag behind writes, so an outdated version is verified by a read.
    Seen {
        /// The version of the object or, if it is absent, of the list or deletion.
        version: Version,
        /// The object, if it exists.
        record: Option<Record>,
    },
    /// The response to [`Action::Get`], a consistent read.
    Got {
        /// The request ID.
        attempt: Attempt,
        /// The object, `None` if it does not exist, or the error.
        result: Result<Option<Record>, String>,
    },
    /// The response to [`Action::Create`] or [`Action::Update`].
    Wrote {
        /// The request ID.
        attempt: Attempt,
        /// The object as stored.
        result: Result<Record, WriteError>,
    },
}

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
    Doubled,
    /// Any other error. The write may have been applied.
    Failed(String),
}

/// An action for the driver to execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Read the object consistently (no resourceVersion), and respond with [`Input::Got`].
    Get {
        /// The request ID.
        attempt: Attempt,
    },
    /// Create the object, and respond with [`Input::Wrote`].
    Create {
        /// The request ID.
        attempt: Attempt,
        /// What to write.
        record: Record,
    },
    /// Replace the object if it still has the record's version, and respond with [`Input::Wrote`].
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
    /// An AS path fencing event.
    Fence(Notice),
    /// This node is no longer the leader.
    Lost(Loss),
    /// Another process uses this node's name.
    Twin {
        /// The instance ID in the record. kube-vip leaves the previous one, or none.
        instance: Option<String>,
    },
    /// The holder uses a different lease duration. The longer one applies.
    ConfigDiffers {
        /// The duration in the record, in seconds.
        record: i32,
        /// The configured duration, in seconds.
        ours: i32,
    },
    /// The holder changed.
    NewHolder {
        /// The new holder, or `None` if the lease is vacant.
        holder: Option<String>,
    },
    /// This node released the lease and remains a candidate: see [`Loss::GivesWay`].
    GaveWay,
    /// The election has ended.
    Released {
        /// Whether the lease was held and has been released.
        given_back: bool,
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
    WentBack,
    /// Another process renews it under this node's name.
    Twin,
    /// This node is releasing the lease.
    Released,
    /// This node is unhealthy and knows no successor, so it yields to candidates that it cannot see.
    GivesWay,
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
        self.clone().into_internal().fmt(f)
    }
}

impl Input {
    pub(super) fn into_internal(self) -> elector::Input {
        match self {
            Self::Seen { version, record } => elector::Input::Watched { version, record },
            Self::Got { attempt, result } => {
                elector::Input::Read { attempt, result: result.map_err(|_| elector::ReadFailed) }
            }
            Self::Wrote { attempt, result } => {
                elector::Input::Written { attempt, result: result.map_err(WriteError::into_internal) }
            }
        }
    }
}

impl WriteError {
    fn into_internal(self) -> elector::WriteError {
        match self {
            Self::Conflict => elector::WriteError::Conflict,
            Self::NotFound => elector::WriteError::NotFound,
            Self::AlreadyExists => elector::WriteError::AlreadyExists,
            Self::Doubled => elector::WriteError::HedgedConflict,
            Self::Failed(text) => elector::WriteError::Failed(text),
        }
    }
}

impl Action {
    pub(super) fn from_internal(internal: elector::Action) -> Self {
        match internal {
            elector::Action::Get { attempt } => Self::Get { attempt },
            elector::Action::Create { attempt, record } => Self::Create { attempt, record },
            elector::Action::Update { attempt, record } => Self::Update { attempt, record },
            elector::Action::Report(event) => Self::Report(Event::from_internal(event)),
        }
    }
}

impl Event {
    fn from_internal(internal: elector::Event) -> Self {
        match internal {
            elector::Event::BecameHolder { term } => Self::BecameHolder { term },
            elector::Event::TookOver { from } => Self::TookOver { from },
            elector::Event::Offered { to } => Self::Offered { to },
            elector::Event::HandingOver { to } => Self::HandingOver { to },
            elector::Event::HandedOver { to } => Self::HandedOver { to },
            elector::Event::Fence(notice) => Self::Fence(Notice::from_internal(notice)),
            elector::Event::Lost(loss) => Self::Lost(Loss::from_internal(loss)),
            elector::Event::DuplicateIdentity { instance } => Self::Twin { instance },
            elector::Event::DurationMismatch { theirs, ours } => Self::ConfigDiffers { record: theirs, ours },
            elector::Event::NewHolder { holder } => Self::NewHolder { holder },
            elector::Event::Yielded => Self::GaveWay,
            elector::Event::Released { was_held } => Self::Released { given_back: was_held },
        }
    }

    pub(in crate::compat::election) fn into_internal(self) -> elector::Event {
        match self {
            Self::BecameHolder { term } => elector::Event::BecameHolder { term },
            Self::TookOver { from } => elector::Event::TookOver { from },
            Self::Offered { to } => elector::Event::Offered { to },
            Self::HandingOver { to } => elector::Event::HandingOver { to },
            Self::HandedOver { to } => elector::Event::HandedOver { to },
            Self::Fence(notice) => elector::Event::Fence(notice.into_internal()),
            Self::Lost(loss) => elector::Event::Lost(loss.into_internal()),
            Self::Twin { instance } => elector::Event::DuplicateIdentity { instance },
            Self::ConfigDiffers { record: theirs, ours } => elector::Event::DurationMismatch { theirs, ours },
            Self::NewHolder { holder } => elector::Event::NewHolder { holder },
            Self::GaveWay => elector::Event::Yielded,
            Self::Released { given_back: was_held } => elector::Event::Released { was_held },
        }
    }
}

impl Loss {
    fn from_internal(internal: elector::Loss) -> Self {
        match internal {
            elector::Loss::Expired => Self::Expired,
            elector::Loss::Taken { by } => Self::Taken { by },
            elector::Loss::Deleted => Self::Deleted,
            elector::Loss::RolledBack => Self::WentBack,
            elector::Loss::DuplicateIdentity => Self::Twin,
            elector::Loss::Released => Self::Released,
            elector::Loss::Yielding => Self::GivesWay,
            elector::Loss::HandedOver { to, acknowledged } => Self::HandedOver { to, acknowledged },
        }
    }

    fn into_internal(self) -> elector::Loss {
        match self {
            Self::Expired => elector::Loss::Expired,
            Self::Taken { by } => elector::Loss::Taken { by },
            Self::Deleted => elector::Loss::Deleted,
            Self::WentBack => elector::Loss::RolledBack,
            Self::Twin => elector::Loss::DuplicateIdentity,
            Self::Released => elector::Loss::Released,
            Self::GivesWay => elector::Loss::Yielding,
            Self::HandedOver { to, acknowledged } => elector::Loss::HandedOver { to, acknowledged },
        }
    }
}
