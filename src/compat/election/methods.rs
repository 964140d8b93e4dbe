//! The released names of methods that have been renamed.
//!
//! Preserves them on types that `vipcast::election` re-exports. Each forwards to its successor.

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
}

impl Record {
    /// The fencing annotations of the last vipcast that wrote the record. Invalid numbers count as absent.
    #[must_use]
    pub fn notes(&self) -> Notes {
        self.fence_annotations()
    }
}

impl History {
    /// Applies an observed record. A vacant record keeps the last known holder.
    pub fn see(&mut self, now: Instant, record: &Record) {
        self.observe(now, record);
    }

    /// Applies an elector event.
    pub fn hear(&mut self, event: &Event) {
        self.handle_event(&event.clone().into_internal());
    }
}
