//! Compares the time of an event with a leader's grant deadline, after which it must no longer advertise.

use std::fmt;
use std::time::Duration;

use anyhow::{Result, ensure};

/// How far an event may lie from the deadline.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tolerance {
    pub(crate) early: Duration,
    pub(crate) late: Duration,
}

/// The signed distance between two points in time.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Offset {
    Before(Duration),
    After(Duration),
}

impl Offset {
    /// The distance of `moment` from `deadline`.
    pub(crate) fn of(moment: Duration, deadline: Duration) -> Self {
        match moment.checked_sub(deadline) {
            Some(after) => Self::After(after),
            None => Self::Before(deadline.saturating_sub(moment)),
        }
    }

    /// Checks that the offset is within `tolerance`. `event` starts the error message.
    pub(crate) fn expect_within(self, tolerance: Tolerance, event: &str) -> Result<()> {
        let is_within_bounds = match self {
            Self::Before(amount) => amount <= tolerance.early,
            Self::After(amount) => amount <= tolerance.late,
        };
        ensure!(is_within_bounds, "{event} {self} the grant deadline");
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
