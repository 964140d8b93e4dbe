//! Classifies Equinix Metal API errors, with a remedy and a retry delay for each. Pure.

use std::time::Duration;

use serde::Deserialize;

/// Caps `Retry-After`, which may be wrong because of clock skew.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(300);
/// The maximum length of a quoted API error message.
const MAX_MESSAGE_LEN: usize = 200;

/// A failed API call. The text completes "failed to ".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Fault {
    /// The operation, the cause and the remedy.
    pub text: String,
    /// When to retry.
    pub again: Again,
    /// Whether the resource was not found (404).
    pub is_missing: bool,
    /// Whether the error is specific to one resource, so that other requests may succeed.
    pub is_of_one: bool,
}

/// When to try again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Again {
    /// With exponential backoff.
    Soon,
    /// After the delay that the API requested.
    After(Duration),
    /// At a long interval, because the operator must act first.
    Later,
}

/// The body of an error response.
#[derive(Default, Deserialize)]
struct Explanation {
    error: Option<String>,
    errors: Option<Vec<String>>,
}

impl Fault {
    /// An error that requires operator action.
    #[must_use]
    pub fn lasting(what: &str, why: &str) -> Self {
        Self { text: format!("{what}: {why}"), again: Again::Later, is_missing: false, is_of_one: false }
    }

    /// A transient error.
    #[must_use]
    pub fn passing(what: &str, why: &str) -> Self {
        Self { text: format!("{what}: {why}"), again: Again::Soon, is_missing: false, is_of_one: false }
    }

    /// Classifies a non-2xx response. Redacts `token`, which the API may echo.
    #[must_use]
    pub fn of_status(what: &str, status: u16, retry_after: Option<Duration>, body: &[u8], token: &str) -> Self {
        let said = words(status, body, token);
        let fault = match status {
            401 => Self::lasting(
                what,
                &format!(
                    "the API rejected the token ({said}); set a valid one with --metalKeyFile, --metalKey, \
                     --provider-config or PACKET_AUTH_TOKEN"
                ),
            ),
            403 => Self::lasting(what, &format!("permission denied ({said}); use a read-write user or project token")),
            404 => Self {
                is_missing: true,
                ..Self::lasting(what, &format!("not found, or not visible to this token ({said})"))
            },
            429 => {
                let rest = retry_after.unwrap_or(Duration::from_secs(60)).min(MAX_RETRY_AFTER);
                let seconds = rest.as_secs();
                let text = format!("{what}: API rate limit exceeded ({said}); retrying in {seconds} s");
                Self { text, again: Again::After(rest), is_missing: false, is_of_one: false }
            }
            500.. => Self::passing(what, &format!("API server error ({said})")),
            300..=399 => Self::lasting(
                what,
                &format!("the API returned a redirect ({said}), which vipcast does not follow; correct --metalAPI"),
            ),
            // Possibly transient, such as an address that is still assigned to another device.
            _ => Self::passing(what, &format!("the API rejected the request ({said})")),
        };
        Self { is_of_one: !matches!(status, 300..=399 | 401 | 429), ..fault }
    }
}

/// Formats the status and message on one line. The token is redacted before truncation could split it.
fn words(status: u16, body: &[u8], token: &str) -> String {
    let Explanation { error, errors } = serde_json::from_slice(body).unwrap_or_default();
    let all: Vec<String> = error.into_iter().chain(errors.into_iter().flatten()).collect();
    let all = all.join("; ");
    let all = if token.is_empty() { all } else { all.replace(token, "[REDACTED]") };
    let text: String = all.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let short: String = text.chars().take(MAX_MESSAGE_LEN).collect();
    if short.is_empty() { status.to_string() } else { format!("{status}: {short}") }
}

/// The retry delay after `failures` consecutive failures.
#[must_use]
pub fn pause(again: Again, failures: u32) -> Duration {
    const FIRST: Duration = Duration::from_secs(1);
    const LONGEST: Duration = Duration::from_secs(30);
    match again {
        Again::Soon => FIRST.saturating_mul(1 << failures.saturating_sub(1).min(5)).min(LONGEST),
        Again::After(rest) => rest.max(FIRST),
        Again::Later => LONGEST,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_status_has_its_remedy_and_its_rest() {
        let fault = |status, body: &str| Fault::of_status("list the devices", status, None, body.as_bytes(), "");
        let text = |status, body| fault(status, body).text;
        assert_eq!(
            text(401, r#"{"errors":["Invalid authentication token"],"error":"Invalid"}"#),
            "list the devices: the API rejected the token (401: Invalid; Invalid authentication token); set a valid \
             one with --metalKeyFile, --metalKey, --provider-config or PACKET_AUTH_TOKEN"
        );
        assert_eq!(text(502, "<html>"), "list the devices: API server error (502)");
        assert_eq!(text(422, r#"{"errors":["a\nb"]}"#), "list the devices: the API rejected the request (422: a b)");
        assert!(fault(404, "").is_missing);
        let agains = [401, 403, 404, 422, 429, 500, 503].map(|status| fault(status, "").again);
        let later = Again::Later;
        let minute = Again::After(Duration::from_secs(60));
        assert_eq!(agains, [later, later, later, Again::Soon, minute, Again::Soon, Again::Soon]);
    }

    #[test]
    fn the_token_is_not_shown_where_the_words_are_cut_off_in_it_either() {
        let text = |before: usize| {
            let body = format!(r#"{{"error":"{}t0ken-of-32-characters is bad"}}"#, "x".repeat(before));
            Fault::of_status("x", 422, None, body.as_bytes(), "t0ken-of-32-characters").text
        };
        assert_eq!(text(2), "x: the API rejected the request (422: xx[REDACTED] is bad)");
        assert_eq!(text(195), format!("x: the API rejected the request (422: {}[REDA)", "x".repeat(195)));
    }

    #[test]
    fn the_apis_rest_is_obeyed_within_reason() {
        let rest = |seconds| Fault::of_status("x", 429, Some(Duration::from_secs(seconds)), b"", "").again;
        assert_eq!(rest(7), Again::After(Duration::from_secs(7)));
        assert_eq!(rest(86_400), Again::After(Duration::from_secs(300)));
    }

    #[test]
    fn attempts_come_later_and_later() {
        let seconds = |again, failures| pause(again, failures).as_secs();
        assert_eq!([1, 2, 3, 5, 6, 1000].map(|n| seconds(Again::Soon, n)), [1, 2, 4, 16, 30, 30]);
        assert_eq!([seconds(Again::Later, 1), seconds(Again::After(Duration::ZERO), 1)], [30, 1]);
    }
}
