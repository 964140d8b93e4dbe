//! The errors of a call to the Kubernetes API, or to another lease store.

use std::time::Duration;

use crate::message::Message;

/// Why an API call failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum CallError {
    /// The API rejected the request, as any other server would.
    #[error("{0}")]
    Rejected(Rejection),
    /// The server failed or did not respond. The next call uses the next server.
    #[error("{0}")]
    Unavailable(ServerFailure),
    /// Permission denied (403) by a server that has finished starting. This also fails over, because the servers'
    /// authorizers may differ.
    #[error("{0}")]
    Forbidden(ServerFailure),
}

/// Why a server has not served a request.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{message}")]
pub struct ServerFailure {
    /// What the failure shows about the server. The retry policy acts on it.
    pub fault: Fault,
    pub message: Message,
}

/// Why a server has not answered a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The request was not sent. For an attempt at one server, no connection could be opened.
    Unreachable,
    /// The server has not loaded its RBAC rules yet.
    Starting,
    /// The server has asked for no further request during this time.
    Throttled(Duration),
    /// The server has rejected the account (401 or 403), which only an administrator can fix.
    Account,
    /// A server error, or a connection that broke. It may concern this request only.
    Other,
}

/// Why the API rejected a request.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum Rejection {
    /// The object changed since the version sent (409 Conflict).
    #[error("the object has been modified")]
    Conflict,
    /// The object already exists (409 AlreadyExists).
    #[error("the object already exists")]
    AlreadyExists,
    /// The outcome of a write is unknown. It was sent to several servers and one copy got a 409, possibly because
    /// another copy had succeeded.
    #[error("the object has been modified, possibly by a duplicate of this request")]
    OutcomeUnknown,
    /// There is no such object (404); for a creation: no such namespace.
    #[error("not found: {0}")]
    NotFound(String),
    /// The watch's resource version is too old (410); the caller must list again.
    #[error("the resource version is too old")]
    Expired,
    /// The request is invalid (400, 422 and others).
    #[error("request rejected ({code} {reason}): {message}")]
    Other {
        /// The HTTP status.
        code: u16,
        /// The `reason` of the Status.
        reason: String,
        /// The `message` of the Status.
        message: String,
    },
}

impl CallError {
    /// A failure that shows nothing in particular about the server.
    pub fn unavailable(message: impl Into<Message>) -> Self {
        Self::Unavailable(ServerFailure { fault: Fault::Other, message: message.into() })
    }

    /// The client has held the request back, so its content cannot be the cause.
    pub fn not_sent(message: impl Into<Message>) -> Self {
        Self::Unavailable(ServerFailure { fault: Fault::Unreachable, message: message.into() })
    }

    pub fn forbidden(message: impl Into<Message>) -> Self {
        Self::Forbidden(ServerFailure { fault: Fault::Account, message: message.into() })
    }

    /// The call took longer than `limit`.
    pub fn timeout(limit: Duration) -> Self {
        Self::unavailable(format!("timed out after {limit:?}"))
    }

    pub fn message(&self) -> Message {
        match self {
            Self::Rejected(rejection) => rejection.to_string().into(),
            Self::Unavailable(failure) | Self::Forbidden(failure) => failure.message.clone(),
        }
    }
}
