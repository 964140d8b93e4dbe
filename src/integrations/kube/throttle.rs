//! `Retry-After` (RFC 9110 §10.2.3): reads it from a response and tracks when each server may be called again.

use std::collections::BTreeMap;
use std::time::Duration;

use http::header::{DATE, HeaderMap, RETRY_AFTER};
use http::{Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use jiff::fmt::rfc2822::DateTimeParser;
use kube::core::Status;
use tower::BoxError;

use crate::base::clock;
use crate::base::time::Instant;

/// The longest delay that is honoured, so that one bad header cannot disable a server until the next restart.
const MAX_DELAY: Duration = Duration::from_secs(300);
const MAX_BODY_BYTES: usize = 16 * 1024;

/// Turns a 429 or 5xx response with `Retry-After` into an API error that carries the delay. The `kube` crate drops
/// response headers, and API Priority and Fairness sends the delay only in the header.
pub(super) async fn check(response: Response<Incoming>) -> Result<Response<Incoming>, BoxError> {
    let code = response.status();
    let is_retryable = code == StatusCode::TOO_MANY_REQUESTS || code.is_server_error();
    let Some(delay) = retry_after(response.headers()).filter(|_| is_retryable) else { return Ok(response) };
    let body = read_body(response.into_body()).await;
    let mut status = serde_json::from_str(&body)
        .unwrap_or_else(|_| Status::failure(body.trim(), code.canonical_reason().unwrap_or_default()));
    status.details = serde_json::from_value(serde_json::json!({"retryAfterSeconds": delay.min(MAX_DELAY).as_secs()}))?;
    Err(kube::Error::Api(status.with_code(code.as_u16()).boxed()).into())
}

/// Reads a short response body. Returns an empty string if that fails.
pub(super) async fn read_body(body: Incoming) -> String {
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    body.map(|body| String::from_utf8_lossy(&body.to_bytes()).into_owned()).unwrap_or_default()
}

/// The delay in a `Retry-After` header. A date counts from the server's `Date`, so clock skew does not matter.
pub(super) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let date = |name| {
        let seconds = DateTimeParser::new().parse_timestamp(headers.get(name)?.as_bytes()).ok()?.as_second();
        seconds.try_into().ok().map(Duration::from_secs)
    };
    match headers.get(RETRY_AFTER)?.to_str().ok()?.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => Some(date(RETRY_AFTER)?.saturating_sub(date(DATE).unwrap_or_else(clock::wall))),
    }
}

/// The delay that an API error requests.
pub(super) fn requested_delay(error: &kube::Error) -> Option<Duration> {
    let kube::Error::Api(status) = error else { return None };
    let seconds = status.details.as_ref()?.retry_after_seconds;
    (seconds > 0).then(|| Duration::from_secs(seconds.into()).min(MAX_DELAY))
}

/// The servers that told one caller to wait, by endpoint name.
#[derive(Debug, Default)]
pub(super) struct Throttle(BTreeMap<String, Instant>);

impl Throttle {
    pub fn record(&mut self, now: Instant, server: &str, delay: Duration) {
        self.0.retain(|_, until| *until > now);
        self.0.insert(server.to_owned(), now + delay);
    }

    /// How long the caller must still wait before it calls `server`.
    pub fn remaining(&self, now: Instant, server: &str) -> Duration {
        self.0.get(server).map(|until| until.saturating_since(now)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let delay = |value: &str| {
            let headers = [(DATE, "Sun, 06 Nov 1994 08:49:30 GMT"), (RETRY_AFTER, value)];
            let headers = headers.into_iter().map(|(name, value)| (name, value.parse().unwrap())).collect();
            retry_after(&headers).map(|delay| delay.as_secs())
        };
        let values = ["8", "Sun, 06 Nov 1994 08:49:37 GMT", "Sun, 06 Nov 1994 08:00:00 GMT", "-1", "soon"];
        assert_eq!(values.map(delay), [Some(8), Some(7), Some(0), None, None]);
    }
}
