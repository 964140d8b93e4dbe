//! Detects that a leadership has lapsed because the lease store was slow. Pure.
//!
//! A store that refuses or rejects requests does so promptly, and a paused process sends none.

use std::time::Duration;

use vipcast_base::time::Instant;

/// Relates the last lapse to the last slow request, which may end before or after it.
#[derive(Clone, Copy, Debug)]
pub(super) struct LapseTracker {
    retry_period: Duration,
    lapsed_at: Option<Instant>,
    /// When the last request ended that took more than a retry period.
    slow_until: Option<Instant>,
    slow_lapse_at: Option<Instant>,
}

impl LapseTracker {
    pub(super) const fn new(retry_period: Duration) -> Self {
        Self { retry_period, lapsed_at: None, slow_until: None, slow_lapse_at: None }
    }

    /// When a slow store has last cost this node its leadership.
    pub(super) const fn slow_lapse_at(&self) -> Option<Instant> {
        self.slow_lapse_at
    }

    pub(super) fn record_lapse(&mut self, now: Instant) {
        self.lapsed_at = Some(now);
        if self.slow_until.is_some_and(|until| now <= until + self.retry_period) {
            self.slow_lapse_at = Some(now);
        }
    }

    pub(super) fn record_request(&mut self, sent: Instant, now: Instant) {
        if now <= sent + self.retry_period {
            return;
        }
        self.slow_until = Some(now);
        if self.lapsed_at.is_some_and(|at| sent < at) {
            self.slow_lapse_at = self.lapsed_at;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slow_request_at_the_time_of_the_lapse_explains_it() {
        const LAPSE: u64 = 10_000;
        let at = |millis| Instant::from_boot(Duration::from_millis(millis));
        for (sent, ended, expected) in [
            (6900, 9900, true),
            (8000, 10_500, true),
            (9900, 9910, false),
            (1000, 4000, false),
            (11_000, 14_000, false),
        ] {
            let mut tracker = LapseTracker::new(Duration::from_secs(1));
            if ended < LAPSE {
                tracker.record_request(at(sent), at(ended));
                tracker.record_lapse(at(LAPSE));
            } else {
                tracker.record_lapse(at(LAPSE));
                tracker.record_request(at(sent), at(ended));
            }
            assert_eq!(tracker.slow_lapse_at(), expected.then_some(at(LAPSE)), "{sent} to {ended}");
        }
    }
}
