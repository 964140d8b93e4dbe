//! Measures the interruptions of this process's own heartbeats.

use std::time::Duration;

use crate::liveness::evidence::{Pause, PauseCause};
use vipcast_base::time::Instant;

#[derive(Clone, Debug)]
pub(super) struct PauseMeter {
    /// Shorter interruptions are ignored.
    threshold: Duration,
    /// The time of the last poll, if the next one is due within an interval.
    polled_at: Option<Instant>,
    last: Option<Pause>,
}

impl PauseMeter {
    pub(super) const fn new(threshold: Duration) -> Self {
        Self { threshold, polled_at: None, last: None }
    }

    pub(super) const fn last(&self) -> Option<Pause> {
        self.last
    }

    /// Records that the process runs. While its heartbeats are acknowledged, it does so in every interval.
    pub(super) fn record_poll(&mut self, now: Instant, is_acknowledged: bool) {
        if let Some(from) = self.polled_at {
            self.record(Pause { from, until: now, cause: PauseCause::Stall });
        }
        self.polled_at = if is_acknowledged { Some(now) } else { None };
    }

    /// Records that no heartbeat after the one at `from` was acknowledged before `until`.
    pub(super) fn record_gap(&mut self, from: Instant, until: Instant) {
        self.record(Pause { from, until, cause: PauseCause::Unknown });
    }

    fn record(&mut self, pause: Pause) {
        if pause.length() >= self.threshold {
            self.last = Some(self.last.map_or(pause, |last| last.followed_by(pause)));
        }
    }
}
