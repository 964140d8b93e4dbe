//! Compares the time of an event with the deadline of a grant.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;

/// Parses the timestamp of a vipcast log line.
pub(super) fn log_time(line: &str) -> Result<Duration> {
    clock::from_text(line.split_whitespace().next().unwrap_or_default())
}

/// The signed distance between two points in time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Offset {
    Before(Duration),
    After(Duration),
}

impl Offset {
    pub(super) fn of(moment: Duration, from: Duration) -> Self {
        match moment.checked_sub(from) {
            Some(after) => Self::After(after),
            None => Self::Before(from.saturating_sub(moment)),
        }
    }

    /// Checks that the offset is at most `before` early and at most `after` late.
    pub(super) fn expect(self, what: &str, before: Duration, after: Duration) -> Result<()> {
        let is_within_bounds = match self {
            Self::Before(amount) => amount <= before,
            Self::After(amount) => amount <= after,
        };
        ensure!(is_within_bounds, "{what} {self} the grant deadline");
        Ok(())
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Before(amount) => write!(f, "{:.0} ms before", amount.as_secs_f64() * 1000.0),
            Self::After(amount) => write!(f, "{:.0} ms after", amount.as_secs_f64() * 1000.0),
        }
    }
}
