//! Classifies API errors into rejected requests and server failures, which cause a failover.

use std::time::Duration;

use kube::core::Status;

use super::startup::NOT_READY_REASON;
use super::{rbac, throttle};
use crate::http::{error_chain, is_certificate_error, is_connect_error, tls_failure};
use vipcast_base::call::{CallError, Fault, Rejection, ServerFailure};
use vipcast_base::findings::AuthFailure;
use vipcast_base::message::Message;

fn failure_of(status: &Status, text: String) -> ServerFailure {
    let is_about_account = matches!(status.code, 401 | 403);
    let fault = match (throttle::requested_delay(status), status.code, status.reason.as_str()) {
        (Some(delay), _, _) => Fault::Throttled(delay),
        (None, _, _) if is_about_account => Fault::Account,
        (None, 429, _) => Fault::Throttled(Duration::ZERO),
        (None, 503, NOT_READY_REASON) => Fault::Starting,
        (None, _, _) => Fault::Other,
    };
    let auth_failure = is_about_account.then_some(AuthFailure::ApiAccount);
    ServerFailure { fault, message: Message::plain(text).with_auth_failure(auth_failure) }
}

/// Classifies an error of the Kubernetes client.
pub fn call_error(error: kube::Error) -> CallError {
    if let kube::Error::Api(status) = &error {
        return status_error(status);
    }
    let fault = if is_connect_error(&error) { Fault::Unreachable } else { Fault::Other };
    let text = error_chain(&error);
    let message = Message::plain(add_certificate_remedy(&text)).with_auth_failure(tls_failure(&text));
    CallError::Unavailable(ServerFailure { fault, message })
}

/// Classifies a `Status`. A 404 without the reason `NotFound` does not come from an API server.
pub(super) fn status_error(status: &Status) -> CallError {
    let rejection = match (status.code, status.reason.as_str()) {
        (409, "AlreadyExists") => Rejection::AlreadyExists,
        (409, _) => Rejection::Conflict,
        (404, "NotFound") => Rejection::NotFound(status.message.clone()),
        (410, _) => Rejection::Expired,
        // The client itself creates this status in place of a 401 or 403 from a server that is starting.
        (503, NOT_READY_REASON) => {
            return CallError::Unavailable(failure_of(status, status.message.clone()));
        }
        (401, _) => {
            let summary = "authentication failed; renew the token or client certificate (kubeadm certs renew)";
            return server_failure(status, summary);
        }
        (403, _) if !is_namespace_terminating(status) => {
            let remedy = rbac::remedy(&status.message).map(|rule| format!("; {rule}")).unwrap_or_default();
            let text = format!("not permitted (403 {}: {}){remedy}", status.reason, status.message);
            return CallError::Forbidden(failure_of(status, text));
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
    let text = format!("{summary} ({} {}: {})", status.code, status.reason, status.message);
    CallError::Unavailable(failure_of(status, text))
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
