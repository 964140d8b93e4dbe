//! The faults of the mock API. The testbed writes them to a JSON file, which the server reads for each request.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, bail};
use serde_json::{Value, json};

use crate::http_status::TOO_MANY_REQUESTS;
use crate::json::Lookup as _;

/// A fault to inject into matching requests.
#[derive(Debug, Clone)]
pub struct Fault {
    /// The start of the request line that it affects, such as `DELETE` or `GET /metal/v1/projects`.
    pub request: &'static str,
    /// The only client that it affects, or `None` for all.
    pub from: Option<IpAddr>,
    /// How many requests to affect, or `None` for all.
    pub times: Option<u32>,
    /// What happens to an affected request.
    pub effect: Effect,
}

/// The effect of a fault on a request.
#[derive(Debug, Clone, Copy)]
pub enum Effect {
    /// Respond with this status and message.
    Status(u16, &'static str),
    /// Respond with 429 and this `Retry-After` in seconds.
    RateLimit(u64),
    /// Respond with 429 and an `X-RateLimit-Reset` that is this many seconds ahead.
    RateLimitReset(u64),
    /// Delay a list by this time for each entry of the page.
    DelayPerEntry(Duration),
    /// Process the request after this delay.
    Delay(Duration),
    /// Close the connection without a response.
    Disconnect,
    /// Close the connection in the middle of the response.
    Truncate,
    /// Send a complete response that is not valid JSON.
    InvalidJson,
}

impl Fault {
    /// A fault for every matching request from any client.
    #[must_use]
    pub const fn always(request: &'static str, effect: Effect) -> Self {
        Self { request, from: None, times: None, effect }
    }

    pub(super) fn to_json(&self) -> Value {
        let effect = match self.effect {
            Effect::Status(status, text) => json!({"status": status, "text": text}),
            Effect::RateLimit(seconds) => {
                json!({"status": TOO_MANY_REQUESTS, "text": "Too many requests", "retry_after": seconds})
            }
            Effect::RateLimitReset(seconds) => {
                json!({"status": TOO_MANY_REQUESTS, "text": "Too many requests", "reset_in": seconds})
            }
            Effect::DelayPerEntry(delay) => json!({"entry_ms": u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)}),
            Effect::Delay(delay) => json!({"delay_ms": u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)}),
            Effect::Disconnect => json!({"disconnect": true}),
            Effect::Truncate => json!({"truncate": true}),
            Effect::InvalidJson => json!({"invalid_json": true}),
        };
        let from = self.from.map(|ip| ip.to_string());
        json!({"request": self.request, "from": from, "times": self.times, "effect": effect})
    }
}

/// An [`Effect`] as the server reads it from the file. Unlike that type, it owns its text.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Injection {
    /// [`Effect::Status`] or, with one of the delays in seconds, a rate limit.
    Error {
        status: u16,
        text: String,
        retry_after: Option<u64>,
        reset_in: Option<u64>,
    },
    DelayPerEntry(Duration),
    Delay(Duration),
    Disconnect,
    Truncate,
    InvalidJson,
}

impl Injection {
    /// Reads the effect from the output of [`Fault::to_json`].
    pub(super) fn from_json(fault: &Value) -> Result<Self> {
        if let Some(status) = fault.u32_at("/effect/status") {
            let text = fault.text_at("/effect/text").to_owned();
            let retry_after = fault.pointer("/effect/retry_after").and_then(Value::as_u64);
            let reset_in = fault.pointer("/effect/reset_in").and_then(Value::as_u64);
            Ok(Self::Error { status: u16::try_from(status)?, text, retry_after, reset_in })
        } else if let Some(millis) = fault.pointer("/effect/entry_ms").and_then(Value::as_u64) {
            Ok(Self::DelayPerEntry(Duration::from_millis(millis)))
        } else if let Some(millis) = fault.pointer("/effect/delay_ms").and_then(Value::as_u64) {
            Ok(Self::Delay(Duration::from_millis(millis)))
        } else if fault.is_true_at("/effect/disconnect") {
            Ok(Self::Disconnect)
        } else if fault.is_true_at("/effect/truncate") {
            Ok(Self::Truncate)
        } else if fault.is_true_at("/effect/invalid_json") {
            Ok(Self::InvalidJson)
        } else {
            bail!("unknown effect in {fault}")
        }
    }
}

/// Whether a fault in the file selects this client and request.
pub(super) fn applies_to(fault: &Value, from: &str, request_line: &str) -> bool {
    let Some(prefix) = fault.get("request").and_then(Value::as_str) else { return false };
    let client = fault.get("from").and_then(Value::as_str);
    request_line.starts_with(prefix) && client.is_none_or(|client| client == from)
}

/// Whether a fault in the file has reached its limit after being injected `count` times.
pub(super) fn is_used_up(fault: &Value, count: u64) -> bool {
    fault.get("times").and_then(Value::as_u64).is_some_and(|times| count >= times)
}
