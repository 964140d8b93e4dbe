//! Decides whether the lease store works for this node. A request that hangs counts like one that fails.

use std::time::Duration;

use vipcast_base::time::Instant;

/// A request that takes longer than this counts as failing.
const SLOW_REQUEST_THRESHOLD: Duration = Duration::from_millis(500);

/// Tracks whether requests to the lease store succeed promptly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct StoreHealth {
    /// When the first request after the last success was sent.
    waiting_since: Option<Instant>,
}

impl StoreHealth {
    /// Records a request that is about to be sent.
    pub(crate) fn sending(&mut self, now: Instant) {
        self.waiting_since.get_or_insert(now);
    }

    /// Records a success, and returns how long it was awaited.
    pub(crate) fn succeeded(&mut self, now: Instant) -> Duration {
        let waited = self.waited(now);
        self.waiting_since = None;
        waited
    }

    /// For how long no request has succeeded since one was sent.
    pub(crate) fn waited(&self, now: Instant) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| now - since)
    }

    /// From when the store counts as failing, unless a request succeeds.
    pub(crate) fn fails_at(&self) -> Option<Instant> {
        self.waiting_since.map(|since| since + SLOW_REQUEST_THRESHOLD)
    }

    pub(crate) fn is_failing(&self, now: Instant) -> bool {
        self.fails_at().is_some_and(|at| now >= at)
    }
}
