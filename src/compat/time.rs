//! Instants and expiry times on CLOCK_BOOTTIME.
//!
//! Preserves the released `vipcast::time` by re-exporting `base::time`. [`Said`] is the daemon's `LogThrottle`.

pub use crate::base::time::{FOREVER, Instant, LATE, LogThrottle as Said, Until, lifetime};

impl Said {
    /// Returns whether `reason` should be logged, and if so records it.
    pub fn is_news(&mut self, now: Instant, reason: &str) -> bool {
        self.should_log(now, reason)
    }
}
