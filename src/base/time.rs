//! Instants and expiry times on CLOCK_BOOTTIME.
//!
//! `std::time::Instant` stops during suspend, so a lease measured with it could be used after it expired. These types
//! use CLOCK_BOOTTIME instead. This module is pure; [`crate::base::clock`] reads the clock.

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

pub use lifetime::{FOREVER, LATE, lifetime};
pub use throttle::LogThrottle;

mod lifetime;
mod throttle;

/// A point in time: the duration since the machine booted, suspend included (CLOCK_BOOTTIME).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(Duration);

impl Instant {
    /// The instant `since_boot` after the machine booted.
    #[must_use]
    pub const fn from_boot(since_boot: Duration) -> Self {
        Self(since_boot)
    }

    /// The duration since the machine booted.
    #[must_use]
    pub const fn since_boot(self) -> Duration {
        self.0
    }

    /// `self − earlier`, saturating at zero.
    #[must_use]
    pub const fn saturating_since(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// `self − d`, saturating at boot time.
    #[must_use]
    pub const fn saturating_sub(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(d))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, d: Duration) -> Self {
        Self(self.0.saturating_add(d))
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.saturating_since(earlier)
    }
}

impl fmt::Debug for Instant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "boot+{:.3}s", self.0.as_secs_f64())
    }
}

/// The expiry of a lease: an instant, or never if there is no election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Until {
    /// Valid strictly before this instant.
    At(Instant),
    /// No lease governs this: every node announces.
    Forever,
}

impl Until {
    /// Whether the lease has expired at `now`.
    #[must_use]
    pub fn is_over(self, now: Instant) -> bool {
        match self {
            Self::At(end) => now >= end,
            Self::Forever => false,
        }
    }

    /// The expiry time, if any.
    #[must_use]
    pub const fn end(self) -> Option<Instant> {
        match self {
            Self::At(end) => Some(end),
            Self::Forever => None,
        }
    }
}
