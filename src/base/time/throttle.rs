//! Log throttling for errors that repeat.

use std::time::Duration;

use super::Instant;

/// The minimum interval between log messages about one failure.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Keeps a failure that repeats from flooding the log. It holds the time and the reason of the last message.
#[derive(Clone, Debug, Default)]
pub struct LogThrottle(Option<(Instant, String)>);

impl LogThrottle {
    /// Returns whether `reason` should be logged, and if so records it. The first reason is always logged, and a
    /// different one after a minute. Digits are ignored, as in the growing age of an expired certificate.
    pub(crate) fn should_log(&mut self, now: Instant, reason: &str) -> bool {
        let is_due = match &self.0 {
            None => true,
            Some((at, logged)) => now >= *at + REPEAT_INTERVAL && !eq_ignoring_digits(logged, reason),
        };
        if is_due {
            self.0 = Some((now, reason.to_owned()));
        }
        is_due
    }

    /// Records a recovery. The next failure counts as a different reason, but is still rate limited.
    pub fn settle(&mut self) {
        if let Some((_, logged)) = &mut self.0 {
            logged.clear();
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
    fn a_new_reason_is_logged_once_a_minute_ignoring_digits() {
        let mut said = LogThrottle::default();
        assert!(said.should_log(Instant::from_boot(Duration::ZERO), "refused"));
        said.settle();
        let again =
            [59, 60].map(|seconds| said.should_log(Instant::from_boot(Duration::from_secs(seconds)), "refused"));
        assert_eq!(again, [false, true]);
        let mut said = LogThrottle::default();
        let mut says =
            |seconds, reason: &str| said.should_log(Instant::from_boot(Duration::from_secs(seconds)), reason);
        assert!(says(0, "expired: 1 seconds ago"));
        assert!(!says(100, "expired: 101 seconds ago"));
        // The last message was more than a minute ago.
        assert!(says(101, "no answer within 1s"));
        assert!(!says(102, "500: etcd failed"));
        assert!(!says(160, "500: etcd failed"));
        assert!(!says(161, "no answer within 1s"));
        assert!(says(162, "500: etcd failed"));
        assert!(!says(163, "no answer within 1s"));
    }
}
