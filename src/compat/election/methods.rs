//! The released names of methods that have been renamed.
//!
//! Preserves them on types that `vipcast::election` re-exports. Each forwards to its successor.

use std::time::Duration;

use super::elector::Event;
use super::record::Notes;
use crate::base::time::Instant;
use crate::ownership::election::access::Access;
use crate::ownership::election::history::History;
use crate::ownership::election::record::Record;

impl Access {
    /// Records the response to a read sent at `sent`.
    pub fn hear(&mut self, sent: Instant, denied: bool) {
        self.record_read(sent, denied);
    }

    /// When the bootstrap rule expires for a node that has been healthy since `healthy_since`. A denial is valid for
    /// `renew_deadline`, like a lease renewal.
    #[must_use]
    pub fn bootstrap(self, healthy_since: Instant, renew_deadline: Duration) -> Option<Instant> {
        self.bootstrap_until(healthy_since, renew_deadline)
    }
}

impl Record {
    /// The fencing annotations of the last vipcast that wrote the record. Invalid numbers count as absent.
    #[must_use]
    pub fn notes(&self) -> Notes {
        self.fence_annotations()
    }

    /// Whether the holder took the lease because `instance` offered it in `term`.
    #[must_use]
    pub fn is_from(&self, term: u64, instance: &str) -> bool {
        self.predecessor_in(term) == Some(instance)
    }

    /// Whether this record is the result of `written`, ignoring the version and foreign annotations.
    #[must_use]
    pub fn is_write(&self, written: &Self) -> bool {
        self.is_result_of(written)
    }
}

impl History {
    /// Whether the lease has not been renewed for twice its duration.
    #[must_use]
    pub fn is_old(&self, now: Instant) -> bool {
        self.is_abandoned(now)
    }

    /// Applies an observed record. A vacant record keeps the last known holder.
    pub fn see(&mut self, now: Instant, record: &Record) {
        self.observe(now, record);
    }

    /// Applies an elector event.
    pub fn hear(&mut self, event: &Event) {
        self.handle_event(&event.clone().into_internal());
    }
}
