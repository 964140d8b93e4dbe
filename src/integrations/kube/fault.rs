//! Classifies API errors into rejected requests and server failures, which cause a failover.
//!
//! [`classify`] also yields the kind of a failure, as a [`Fault`].

use std::time::Duration;

use kube::core::Status;

use super::policy::Fault;
use super::startup::NOT_READY_REASON;
use super::{rbac, throttle};
use crate::base::rejections::{API_FORBIDDEN, API_UNAUTHORIZED};
use crate::integrations::http::{error_chain, is_certificate_error, is_connect_error};

/// Why an API call failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum CallError {
    /// The API rejected the request, as any other server would.
    #[error("{0}")]
    Rejected(Rejection),
    /// The server failed or did not respond. The next call uses the next server.
    #[error("{0}")]
    Unavailable(String),
    /// Permission denied (403) by a server that has finished starting. This also fails over, because the servers'
    /// authorizers may differ.
    #[error("{0}")]
    Forbidden(String),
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
    /// The call took longer than `limit`.
    pub(crate) fn timeout(limit: Duration) -> Self {
        Self::Unavailable(format!("timed out after {limit:?}"))
    }
}

/// The error for the caller, and what it shows about the server unless it is a [`CallError::Rejected`].
pub(super) fn classify(error: kube::Error) -> (CallError, Fault) {
    let fault = match (&error, throttle::requested_delay(&error)) {
        (_, Some(delay)) => Fault::Throttled(delay),
        (kube::Error::Api(status), None) => match (status.code, status.reason.as_str()) {
            (401 | 403, _) => Fault::Account,
            (429, _) => Fault::Throttled(Duration::ZERO),
            (503, NOT_READY_REASON) => Fault::Starting,
            (_, _) => Fault::Other,
        },
        (error, None) if is_connect_error(error) => Fault::Unreachable,
        (_, None) => Fault::Other,
    };
    (error.into(), fault)
}

impl From<kube::Error> for CallError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => status_error(&status),
            other => Self::Unavailable(add_certificate_remedy(&error_chain(&other))),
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
        // The client itself creates this status in place of a 401 or 403 from a server that is starting.
        (503, NOT_READY_REASON) => return CallError::Unavailable(status.message.clone()),
        (401, _) => {
            let summary = format!("{API_UNAUTHORIZED}; renew the token or client certificate (kubeadm certs renew)");
            return server_failure(status, &summary);
        }
        (403, _) if !is_namespace_terminating(status) => {
            let remedy = rbac::remedy(&status.message).map(|rule| format!("; {rule}")).unwrap_or_default();
            return CallError::Forbidden(format!("{API_FORBIDDEN} {}: {}){remedy}", status.reason, status.message));
        }
        // These concern the server rather than the request, so another server may succeed.
        (404 | 408 | 429, _) => return server_failure(status, "the API server is unavailable or overloaded"),
        (code, reason) if (400..500).contains(&code) => {
            Rejection::Other { code, reason: reason.to_owned(), message: status.message.clone() }
        }
        (_, _) => return server_failure(status, "API server error"),
    };
    CallError::Rejected(rejection)
}

/// A namespace that is being deleted forbids new objects, whatever the account's permissions.
fn is_namespace_terminating(status: &Status) -> bool {
    status.details.iter().flat_map(|details| &details.causes).any(|cause| cause.reason == "NamespaceTerminating")
}

fn server_failure(status: &Status, summary: &str) -> CallError {
    CallError::Unavailable(format!("{summary} ({} {}: {})", status.code, status.reason, status.message))
}

/// Appends the remedy to the message of a certificate error, and leaves any other message as it is.
fn add_certificate_remedy(message: &str) -> String {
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
