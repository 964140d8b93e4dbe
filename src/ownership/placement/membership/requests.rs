//! The requests for this node's member Lease, and their outcomes.

use super::super::report::{Report, Stored};
use crate::base::time::Instant;
use crate::ownership::election::record::Version;

/// When the next request to the API is due.
pub(crate) enum NextRequest<T> {
    Send(T),
    /// Poll again at this time.
    At(Instant),
    /// A request is in flight, or there is nothing to send.
    Idle,
}

impl<T> NextRequest<T> {
    pub(crate) const fn deadline(&self) -> Option<Instant> {
        match self {
            Self::At(at) => Some(*at),
            Self::Send(_) | Self::Idle => None,
        }
    }

    /// The request to send now, if any.
    pub(crate) fn into_due(self) -> Option<T> {
        match self {
            Self::Send(request) => Some(request),
            Self::At(_) | Self::Idle => None,
        }
    }
}

/// A request for this node's member Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Read,
    /// Replaces `version`, or creates the Lease.
    Write {
        version: Option<Version>,
        report: Box<Report>,
    },
}

/// The outcome of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Response {
    /// The Lease, if it exists. Its report is `None` if it cannot be parsed.
    Read(Option<Stored<Option<Box<Report>>>>),
    /// The write was stored as this version.
    Wrote(Version),
    Failed(RequestFailure),
}

/// Why a request for a placement record failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestFailure {
    /// The record has changed or was deleted.
    Conflict,
    /// The API rejects the request, for this reason.
    Denied(String),
    /// No API server responded. A write may have been applied.
    Unavailable(String),
}
