//! Log throttling for errors that repeat.

use std::time::Duration;

use super::Instant;

/// The minimum interval between log messages about one failure.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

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
    pub(crate) fn should_log(&mut self, now: Instant, reason: &str) -> bool {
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
