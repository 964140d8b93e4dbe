//! Limits how often kernel state is restored. Performs no I/O.

use std::time::Duration;

use crate::base::time::Instant;

/// The long-term interval between restorations.
const INTERVAL: Duration = Duration::from_secs(1);
/// The number of restorations that may follow each other without a delay, as when a network manager reconfigures
/// several links.
const BURST: u32 = 8;

/// A token bucket.
#[derive(Debug, Default)]
pub(super) struct RateLimit {
    /// When the bucket is full again.
    full_at: Option<Instant>,
}

impl RateLimit {
    /// Takes a token and returns when it may be used, which is `earliest` or later.
    pub(super) fn reserve(&mut self, earliest: Instant) -> Instant {
        let full_at = self.full_at.map_or(earliest, |full_at| full_at.max(earliest)) + INTERVAL;
        self.full_at = Some(full_at);
        earliest.max(full_at.saturating_sub(INTERVAL * BURST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_immediate_and_a_contest_is_slowed_until_it_ends() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let mut limit = RateLimit::default();
        let mut now = at(100);
        let mut times = Vec::new();
        for _ in 0..11 {
            now = limit.reserve(now);
            times.push(now);
        }
        assert_eq!(times, [100, 100, 100, 100, 100, 100, 100, 100, 101, 102, 103].map(at));
        assert_eq!([0; 8].map(|_| limit.reserve(at(111))), [at(111); 8]);
    }
}
