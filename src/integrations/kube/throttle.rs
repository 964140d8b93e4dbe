//! `Retry-After` (RFC 9110 §10.2.3): passes it on in API errors.

use std::time::Duration;

use http::{Response, StatusCode};
use hyper::body::Incoming;
use kube::core::Status;
use tower::BoxError;

use crate::http::response::{read_text, retry_after};

/// The longest delay that is honoured, so that one bad header cannot disable a server until the next restart.
const MAX_DELAY: Duration = Duration::from_secs(300);

/// Turns a 429 or 5xx response with `Retry-After` into an API error that carries the delay. The `kube` crate drops
/// response headers, and API Priority and Fairness sends the delay only in the header.
pub(super) async fn fail_if_throttled(response: Response<Incoming>) -> Result<Response<Incoming>, BoxError> {
    let code = response.status();
    let is_retryable = code == StatusCode::TOO_MANY_REQUESTS || code.is_server_error();
    if !is_retryable {
        return Ok(response);
    }
    let Some(delay) = retry_after(response.headers()) else { return Ok(response) };

    let body = read_text(response.into_body()).await;
    let mut status = serde_json::from_str(&body)
        .unwrap_or_else(|_| Status::failure(body.trim(), code.canonical_reason().unwrap_or_default()));
    let seconds = delay.min(MAX_DELAY).as_secs();
    status.details = serde_json::from_value(serde_json::json!({"retryAfterSeconds": seconds}))?;
    Err(kube::Error::Api(status.with_code(code.as_u16()).boxed()).into())
}

/// The delay that an API error requests.
pub(super) fn requested_delay(status: &Status) -> Option<Duration> {
    let seconds = status.details.as_ref()?.retry_after_seconds;
    if seconds == 0 {
        return None;
    }
    Some(Duration::from_secs(seconds.into()).min(MAX_DELAY))
}
