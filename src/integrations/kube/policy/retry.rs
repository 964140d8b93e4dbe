//! The backoff after a failed API request. `Retry-After` is its floor, which the next call enforces. Pure.

use std::time::Duration;

use vipcast_base::backoff::{FIRST, Jitter};
use vipcast_base::time::Instant;

const MAX_DELAY: Duration = Duration::from_secs(16);
/// The delays start again if this time passes after a retry without another failure. A success does not restart them,
/// because a task's reads may succeed while its writes fail.
const CALM_PERIOD: Duration = Duration::from_secs(30);

/// Delays that double up to [`MAX_DELAY`], with jitter, because all nodes fail together.
#[derive(Clone, Debug)]
pub struct Retry {
    jitter: Jitter,
    last: Option<Delay>,
}

#[derive(Clone, Copy, Debug)]
struct Delay {
    from: Instant,
    /// Before jitter.
    length: Duration,
}

impl Retry {
    pub const fn new(seed: u64) -> Self {
        Self { jitter: Jitter::new(seed), last: None }
    }

    /// Records a failure, and returns when to try again.
    pub fn after_failure(&mut self, now: Instant) -> Instant {
        self.after_failure_within(now, MAX_DELAY)
    }

    /// Like [`Self::after_failure`], for a task that cannot wait longer than `max`.
    pub(crate) fn after_failure_within(&mut self, now: Instant, max: Duration) -> Instant {
        let length = match self.last {
            Some(last) if now < last.from + last.length + CALM_PERIOD => last.length * 2,
            Some(_) | None => FIRST,
        };
        let length = length.min(max).clamp(FIRST, MAX_DELAY);
        self.last = Some(Delay { from: now, length });
        now + self.jitter.of(length)
    }

    pub(crate) const fn reset(&mut self) {
        self.last = None;
    }
}
