//! Classifies Equinix Metal API errors, with a remedy and a retry delay for each. Pure.

use std::time::Duration;

use http::StatusCode;
use serde::Deserialize;

use vipcast_base::findings::AuthFailure;
use vipcast_base::message::Message;

const UNAUTHORIZED: u16 = StatusCode::UNAUTHORIZED.as_u16();
const FORBIDDEN: u16 = StatusCode::FORBIDDEN.as_u16();
const NOT_FOUND: u16 = StatusCode::NOT_FOUND.as_u16();
const TOO_MANY_REQUESTS: u16 = StatusCode::TOO_MANY_REQUESTS.as_u16();

/// The delay after a 429 response that names none.
const DEFAULT_RETRY_AFTER: Duration = Duration::from_secs(60);
/// Caps `Retry-After`, which may be wrong because of clock skew.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// The maximum length of a quoted API error message.
const MAX_MESSAGE_LEN: usize = 200;

/// A failed API call. The text completes "failed to ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct MetalError {
    /// The operation, the cause and the remedy.
    pub(crate) text: String,
    /// When to try the request again.
    pub retry: Retry,
    /// Whether the resource was not found (404).
    pub(crate) is_missing: bool,
    /// Whether the error is specific to one resource, so that other requests may succeed.
    pub(crate) concerns_one_resource: bool,
    pub(crate) auth_failure: Option<AuthFailure>,
}

/// When to try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// With exponential backoff.
    Soon,
    /// After the delay that the API requested.
    After(Duration),
    /// At a long interval, because the operator must act first.
    Later,
}

/// The body of an error response.
#[derive(Default, Deserialize)]
struct ErrorBody {
    error: Option<String>,
    errors: Option<Vec<String>>,
}

impl MetalError {
    /// An error that requires operator action.
    #[must_use]
    pub(crate) fn permanent(operation: &str, reason: &str) -> Self {
        Self {
            text: format!("{operation}: {reason}"),
            retry: Retry::Later,
            is_missing: false,
            concerns_one_resource: false,
            auth_failure: None,
        }
    }

    /// A transient error.
    #[must_use]
    pub(crate) fn transient(operation: &str, reason: &str) -> Self {
        Self {
            text: format!("{operation}: {reason}"),
            retry: Retry::Soon,
            is_missing: false,
            concerns_one_resource: false,
            auth_failure: None,
        }
    }

    pub fn message(&self) -> Message {
        Message::plain(&self.text).with_auth_failure(self.auth_failure)
    }

    /// Marks the error as specific to one resource.
    pub(super) fn for_one_resource(self) -> Self {
        Self { concerns_one_resource: true, ..self }
    }

    /// Whether requests for other resources may still succeed.
    pub(super) const fn affects_one_resource(&self) -> bool {
        self.concerns_one_resource
    }

    /// Classifies a non-2xx response. Redacts `token`, which the API may echo.
    #[must_use]
    pub fn from_status(operation: &str, status: u16, retry_after: Option<Duration>, body: &[u8], token: &str) -> Self {
        let summary = summarize(status, body, token);
        let error = match status {
            UNAUTHORIZED => Self::permanent(
                operation,
                &format!(
                    "the API rejected the token ({summary}); set a valid one with --metalKeyFile, --metalKey, \
                     --provider-config or PACKET_AUTH_TOKEN"
                ),
            ),
            FORBIDDEN => Self::permanent(
                operation,
                &format!("permission denied ({summary}); use a read-write user or project token"),
            ),
            NOT_FOUND => Self {
                is_missing: true,
                ..Self::permanent(operation, &format!("not found, or not visible to this token ({summary})"))
            },
            TOO_MANY_REQUESTS => Self::rate_limited(operation, &summary, retry_after),
            500.. => Self::transient(operation, &format!("API server error ({summary})")),
            300..=399 => Self::permanent(
                operation,
                &format!("the API returned a redirect ({summary}), which vipcast does not follow; correct --metalAPI"),
            ),
            // Possibly transient, such as an address that is still assigned to another device.
            _ => Self::transient(operation, &format!("the API rejected the request ({summary})")),
        };

        // A redirect, a rejected token and the rate limit affect every request.
        let affects_all_requests = matches!(status, 300..=399 | UNAUTHORIZED | TOO_MANY_REQUESTS);
        let auth_failure = (status == UNAUTHORIZED).then_some(AuthFailure::MetalToken);
        Self { concerns_one_resource: !affects_all_requests, auth_failure, ..error }
    }

    fn rate_limited(operation: &str, summary: &str, retry_after: Option<Duration>) -> Self {
        let delay = retry_after.unwrap_or(DEFAULT_RETRY_AFTER).min(MAX_RETRY_AFTER);
        let seconds = delay.as_secs();
        let text = format!("{operation}: API rate limit exceeded ({summary}); retrying in {seconds} s");
        Self { text, retry: Retry::After(delay), is_missing: false, concerns_one_resource: false, auth_failure: None }
    }
}

/// Formats the status and message on one line. The token is redacted before truncation could split it.
fn summarize(status: u16, body: &[u8], token: &str) -> String {
    let ErrorBody { error, errors } = serde_json::from_slice(body).unwrap_or_default();
    let messages: Vec<String> = error.into_iter().chain(errors.into_iter().flatten()).collect();
    let joined = messages.join("; ");
    let redacted = if token.is_empty() { joined } else { joined.replace(token, "[REDACTED]") };
    let text: String = redacted.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let truncated: String = text.chars().take(MAX_MESSAGE_LEN).collect();
    if truncated.is_empty() { status.to_string() } else { format!("{status}: {truncated}") }
}

/// The retry delay after `failures` consecutive failures.
#[must_use]
pub fn retry_delay(retry: Retry, failures: u32) -> Duration {
    const MIN_DELAY: Duration = Duration::from_secs(1);
    const MAX_DELAY: Duration = Duration::from_secs(30);
    match retry {
        Retry::Soon => {
            let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
            MIN_DELAY.saturating_mul(factor).min(MAX_DELAY)
        }
        Retry::After(delay) => delay.max(MIN_DELAY),
        Retry::Later => MAX_DELAY,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_401_blames_the_token() {
        for (status, expected) in [(401, Some(AuthFailure::MetalToken)), (403, None), (429, None), (500, None)] {
            assert_eq!(MetalError::from_status("list", status, None, b"", "").message().auth_failure, expected);
        }
    }

    #[test]
    fn each_status_has_a_remedy_and_a_retry_delay() {
        let error = |status, body: &str| MetalError::from_status("list the devices", status, None, body.as_bytes(), "");
        let text = |status, body| error(status, body).text;
        assert_eq!(
            text(401, r#"{"errors":["Invalid authentication token"],"error":"Invalid"}"#),
            "list the devices: the API rejected the token (401: Invalid; Invalid authentication token); set a valid \
             one with --metalKeyFile, --metalKey, --provider-config or PACKET_AUTH_TOKEN"
        );
        assert_eq!(text(502, "<html>"), "list the devices: API server error (502)");
        assert_eq!(text(422, r#"{"errors":["a\nb"]}"#), "list the devices: the API rejected the request (422: a b)");
        assert!(error(404, "").is_missing);
        let retries = [401, 403, 404, 422, 429, 500, 503].map(|status| error(status, "").retry);
        let later = Retry::Later;
        let minute = Retry::After(Duration::from_secs(60));
        assert_eq!(retries, [later, later, later, Retry::Soon, minute, Retry::Soon, Retry::Soon]);
    }

    #[test]
    fn the_token_is_redacted_before_truncation() {
        let text = |padding: usize| {
            let body = format!(r#"{{"error":"{}t0ken-of-32-characters is bad"}}"#, "x".repeat(padding));
            MetalError::from_status("x", 422, None, body.as_bytes(), "t0ken-of-32-characters").text
        };
        assert_eq!(text(2), "x: the API rejected the request (422: xx[REDACTED] is bad)");
        // The limit of 200 characters falls inside the token.
        assert_eq!(text(195), format!("x: the API rejected the request (422: {}[REDA)", "x".repeat(195)));
    }

    #[test]
    fn retry_after_is_honoured_up_to_a_limit() {
        let delay = |seconds| MetalError::from_status("x", 429, Some(Duration::from_secs(seconds)), b"", "").retry;
        assert_eq!(delay(7), Retry::After(Duration::from_secs(7)));
        assert_eq!(delay(86_400), Retry::After(Duration::from_secs(300)));
    }

    #[test]
    fn the_retry_delay_doubles_up_to_a_limit() {
        let seconds = |retry, failures| retry_delay(retry, failures).as_secs();
        assert_eq!([1, 2, 3, 5, 6, 1000].map(|n| seconds(Retry::Soon, n)), [1, 2, 4, 16, 30, 30]);
        assert_eq!([seconds(Retry::Later, 1), seconds(Retry::After(Duration::ZERO), 1)], [30, 1]);
    }
}
