//! Classifies API errors into rejected requests and server failures, which cause a failover.
//!
//! The variants of both enums are part of the released Rust API, so they cannot be renamed or given other fields.

use std::time::Duration;

use kube::core::Status;

use super::rbac;
use super::startup::{NOT_READY, NOT_READY_REASON};
use crate::integrations::http::{error_chain, is_certificate_error};

/// How hyper reports that it could not open a connection.
const CONNECT_FAILED: &str = "client error (Connect)";
/// The start of the error for a 401.
const AUTHENTICATION_FAILED: &str =
    "authentication failed; renew the token or client certificate (kubeadm certs renew)";

/// Why an API call failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum CallError {
    /// The API rejected the request, as any other server would.
    #[error("{0}")]
    Answer(Rejection),
    /// The server failed or did not respond. The next call uses the next server.
    #[error("{0}")]
    Failed(String),
    /// Permission denied (403) by a server that has finished starting. This also fails over, because the servers'
    /// authorizers may differ.
    #[error("{0}")]
    Denied(String),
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
    /// A 409 for a hedged request, whose other copy may have succeeded.
    #[error("the object has been modified, possibly by a duplicate of this request")]
    Doubled,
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

// `Failed` holds only text, so its kinds are recognized by the constants in that text.
impl CallError {
    /// The call took longer than `limit`.
    pub(crate) fn timeout(limit: Duration) -> Self {
        Self::Failed(format!("timed out after {limit:?}"))
    }

    /// Whether the server is down or starting, so that a retry causes it no work.
    pub(super) fn is_server_down(&self) -> bool {
        matches!(self, Self::Failed(message) if message.contains(CONNECT_FAILED) || message.starts_with(NOT_READY))
    }

    /// Whether the server rejected the account (401 or 403), which only an administrator can fix.
    pub(super) fn is_account_error(&self) -> bool {
        match self {
            Self::Denied(_) => true,
            Self::Failed(message) => message.starts_with(AUTHENTICATION_FAILED),
            Self::Answer(_) => false,
        }
    }
}

impl From<kube::Error> for CallError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => status_error(&status),
            other => Self::Failed(connection_error(&error_chain(&other))),
        }
    }
}

/// Classifies a `Status`. A 404 without the reason `NotFound` does not come from an API server.
pub(super) fn status_error(status: &Status) -> CallError {
    let rejection = match (status.code, status.reason.as_str()) {
        (409, "AlreadyExists") => Rejection::AlreadyExists,
        (409, _) => Rejection::Conflict,
        (404, "NotFound") => Rejection::NotFound(status.message.clone()),
        (410, _) => Rejection::Expired,
        (503, NOT_READY_REASON) => return CallError::Failed(status.message.clone()),
        (401, _) => return failed(status, AUTHENTICATION_FAILED),
        (403, _) => {
            let remedy = rbac::remedy(&status.message).map(|rule| format!("; {rule}")).unwrap_or_default();
            return CallError::Denied(describe(status, "not permitted") + &remedy);
        }
        (404 | 408 | 429, _) => return failed(status, "the API server is unavailable or overloaded"),
        (code, reason) if (400..500).contains(&code) => {
            Rejection::Other { code, reason: reason.to_owned(), message: status.message.clone() }
        }
        (_, _) => return failed(status, "API server error"),
    };
    CallError::Answer(rejection)
}

fn failed(status: &Status, meaning: &str) -> CallError {
    CallError::Failed(describe(status, meaning))
}

fn describe(status: &Status, meaning: &str) -> String {
    format!("{meaning} ({} {}: {})", status.code, status.reason, status.message)
}

/// Adds the remedy to a certificate error.
fn connection_error(message: &str) -> String {
    if is_certificate_error(message) {
        return format!(
            "{message} (configuration error: the API server's certificate must be signed by the kubeconfig's CA and be \
             valid for the server's address or the name `kubernetes`)"
        );
    }
    message.to_owned()
}

#[cfg(test)]
mod tests;
