//! Reads the body of a response up to a size limit, and parses the headers that delay a retry.

use std::time::Duration;

use http::StatusCode;
use http::header::{DATE, HeaderMap, HeaderName, RETRY_AFTER};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use jiff::fmt::rfc2822::DateTimeParser;

use super::RequestError;
use vipcast_runtime::clock;

/// The size limit of a body that only explains a status.
pub(crate) const MAX_TEXT_BYTES: usize = 16 * 1024;

/// A response whose body has been read.
#[derive(Debug)]
pub struct Response {
    pub status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub body: Vec<u8>,
    /// Whether the body was longer than the limit, and is incomplete.
    pub is_truncated: bool,
}

impl Response {
    /// Reads the body, and stops after the first frame that exceeds `limit` bytes in total.
    pub(crate) async fn read(response: http::Response<Incoming>, limit: usize) -> Result<Self, RequestError> {
        let (head, mut stream) = response.into_parts();
        let mut body = Vec::new();
        while body.len() <= limit
            && let Some(frame) = stream.frame().await
        {
            if let Some(data) = frame.map_err(RequestError::Body)?.data_ref() {
                body.extend_from_slice(data);
            }
        }
        Ok(Self { status: head.status, headers: head.headers, is_truncated: body.len() > limit, body })
    }
}

/// Reads a body of up to [`MAX_TEXT_BYTES`]. Returns an empty string if that fails.
pub(crate) async fn read_text(body: Incoming) -> String {
    match Limited::new(body, MAX_TEXT_BYTES).collect().await {
        Ok(body) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Err(_) => String::new(),
    }
}

/// The delay in a `Retry-After` header (RFC 9110 §10.2.3).
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let value = headers.get(RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }

    // A date counts from the server's `Date`, so that clock skew does not matter.
    let retry_at = parse_date(headers, &RETRY_AFTER)?;
    let now = parse_date(headers, &DATE).unwrap_or_else(clock::wall);
    Some(retry_at.saturating_sub(now))
}

/// The time until `X-RateLimit-Reset`, which is a Unix time. Some proxies send a number of seconds instead.
pub(crate) fn rate_limit_reset(headers: &HeaderMap) -> Option<Duration> {
    /// No delay is this long, and no Unix time since 2001 is smaller.
    const MIN_UNIX_TIME: Duration = Duration::from_secs(1_000_000_000);

    let value = headers.get("x-ratelimit-reset")?.to_str().ok()?;
    let reset = Duration::from_secs(value.trim().parse().ok()?);
    if reset < MIN_UNIX_TIME {
        return Some(reset);
    }
    let now = parse_date(headers, &DATE).unwrap_or_else(clock::wall);
    Some(reset.saturating_sub(now))
}

/// The date in a header, as the time since the Unix epoch.
fn parse_date(headers: &HeaderMap, name: &HeaderName) -> Option<Duration> {
    let timestamp = DateTimeParser::new().parse_timestamp(headers.get(name)?.as_bytes()).ok()?;
    timestamp.as_second().try_into().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_limit_reset_is_a_unix_time_or_seconds() {
        let delay = |value: &str| {
            let headers = [("date", "Tue, 14 Nov 2023 22:13:20 GMT"), ("x-ratelimit-reset", value)];
            let headers = headers.into_iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            rate_limit_reset(&headers.collect()).map(|delay| delay.as_secs())
        };
        let values = ["1700000007", "1699999999", "8", "-1", "soon"];
        assert_eq!(values.map(delay), [Some(7), Some(0), Some(8), None, None]);
    }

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
