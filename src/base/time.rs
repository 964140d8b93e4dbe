//! Instants and expiry times on CLOCK_BOOTTIME.
//!
//! `std::time::Instant` stops during suspend, so a lease measured with it could be used after it expired. These types
//! use CLOCK_BOOTTIME instead. This module is pure; [`vipcast_runtime::clock`] reads the clock.
//!
//! It also has the timers that several areas share, the [`lifetime`] of a kernel address, and the [`LogThrottle`].

use std::fmt;
use std::ops::{Add, Sub};
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How late the kernel may remove an address after its lifetime, counted in whole seconds, has expired.
pub const LATE: Duration = Duration::from_millis(400);

/// The kernel's value for an infinite lifetime.
pub const FOREVER: u32 = u32::MAX;

/// The minimum interval between log messages about one failure.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

// The daemon's timers from which `vipcast check` also estimates outages.
/// A successor promises not to take over for this many heartbeat intervals after it has received a heartbeat.
pub const PROMISE_INTERVALS: u32 = 5;
/// The minimum time that a leader holds the lease before a health-related handover, if the lease has moved repeatedly.
/// It damps flapping when all nodes are unstable.
pub const DWELL: Duration = Duration::from_secs(10);
/// How long the loss of all BGP sessions is tolerated. A session that a router resets is back within this time.
pub const SESSION_LOSS_GRACE: Duration = Duration::from_secs(1);
/// An expiring address is unbound this much early, so that its connections can still be reset.
pub const UNBIND_LEAD: Duration = Duration::from_millis(250);
/// The most by which the period of a health check is lengthened or shortened.
pub const CHECK_JITTER_PER_MILLE: u32 = 100;
/// How long the default health check waits for its server while another one answers. `/readyz` queries etcd twice, so
/// it takes just over 3 s if etcd takes 1.5 s. With the longest period before the check, the total stays below 5 s.
pub const LONE_SILENCE_LIMIT: Duration = Duration::from_millis(3800);

/// A point in time: the duration since the machine booted, suspend included (CLOCK_BOOTTIME).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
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

/// The address lifetime in seconds that ensures removal by `until`. Returns `None` if less than a second remains.
#[must_use]
pub fn lifetime(until: Until, now: Instant) -> Option<u32> {
    match until {
        Until::Forever => Some(FOREVER),
        Until::At(end) => {
            let seconds = end.saturating_since(now + LATE).as_secs();
            if seconds == 0 { None } else { u32::try_from(seconds).ok() }
        }
    }
}

/// Keeps a failure that repeats from flooding the log.
#[derive(Clone, Debug, Default)]
pub struct LogThrottle {
    last: Option<LoggedMessage>,
}

#[derive(Clone, Debug)]
struct LoggedMessage {
    at: Instant,
    /// Empty after a recovery.
    reason: String,
}

impl LogThrottle {
    /// Returns whether `reason` should be logged, and if so records it. The first reason is always logged, and a
    /// different one after a minute. Digits are ignored, as in the growing age of an expired certificate.
    pub fn should_log(&mut self, now: Instant, reason: &str) -> bool {
        let is_due = match &self.last {
            None => true,
            Some(last) => now >= last.at + REPEAT_INTERVAL && !eq_ignoring_digits(&last.reason, reason),
        };
        if is_due {
            self.last = Some(LoggedMessage { at: now, reason: reason.to_owned() });
        }
        is_due
    }

    /// Records a recovery. The next failure counts as a different reason, but is still rate limited.
    pub fn settle(&mut self) {
        if let Some(last) = &mut self.last {
            last.reason.clear();
        }
    }
}

fn eq_ignoring_digits(left: &str, right: &str) -> bool {
    fn without_digits(text: &str) -> impl Iterator<Item = char> + '_ {
        text.chars().filter(|c| !c.is_ascii_digit())
    }
    without_digits(left).eq(without_digits(right))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_expires_before_ownership_does() {
        let at = |millis| Instant::from_boot(Duration::from_millis(millis));
        // Each lifetime is the remaining time minus `LATE`, rounded down.
        let remaining_millis = [4750, 4400, 4399, 1400, 1399, 0];
        let lifetimes = remaining_millis.map(|millis| lifetime(Until::At(at(10_000 + millis)), at(10_000)));
        assert_eq!(lifetimes, [Some(4), Some(4), Some(3), Some(1), None, None]);
        assert_eq!(lifetime(Until::Forever, at(0)), Some(FOREVER));
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn a_failure_that_returns_after_a_recovery_is_logged_after_a_minute() {
        let mut throttle = LogThrottle::default();
        assert!(throttle.should_log(at(0), "refused"));
        throttle.settle();
        assert!(!throttle.should_log(at(59), "refused"));
        assert!(throttle.should_log(at(60), "refused"));
    }

    #[test]
    fn a_new_reason_is_logged_once_a_minute_ignoring_digits() {
        let mut throttle = LogThrottle::default();
        assert!(throttle.should_log(at(0), "expired: 1 seconds ago"));
        assert!(!throttle.should_log(at(100), "expired: 101 seconds ago"));
        // The last message was more than a minute ago.
        assert!(throttle.should_log(at(101), "no answer within 1s"));
        assert!(!throttle.should_log(at(102), "500: etcd failed"));
        assert!(!throttle.should_log(at(160), "500: etcd failed"));
        // The minute has passed, but this reason was the last one logged.
        assert!(!throttle.should_log(at(161), "no answer within 1s"));
        assert!(throttle.should_log(at(162), "500: etcd failed"));
        assert!(!throttle.should_log(at(163), "no answer within 1s"));
    }
}
