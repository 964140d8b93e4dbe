//! The released names of methods that have been renamed.

use crate::base::time::Instant;
use crate::base::vip::Condition;
use crate::ownership::election::access::Access;
use crate::ownership::election::candidates::CandidateTable;
use crate::ownership::election::elector::{Elector, Event, Moment};
use crate::ownership::election::fence::{Fence, Notice};
use crate::ownership::election::history::History;
use crate::ownership::election::record::Record;
use crate::ownership::election::{OtherNode, Others};
use crate::ownership::legacy::LeaseSpread;

impl LeaseSpread<'_> {
    /// Adjusts this node's `condition` for the lease, and ranks the other eligible candidates.
    #[must_use]
    pub fn stand(&self, condition: &Condition, others: &Others) -> (Condition, Others) {
        self.adjust(condition, others)
    }
}

impl Access {
    /// Records the response to a read sent at `sent`.
    pub fn hear(&mut self, sent: Instant, denied: bool) {
        self.record_read(sent, denied);
    }
}

impl CandidateTable {
    /// All unexpired candidates, with the health that they report.
    #[must_use]
    pub fn neighbours(&self, now: Instant) -> Vec<OtherNode> {
        self.statuses(now)
    }
}

impl Elector {
    /// Records that all VIPs are withdrawn and unbound.
    pub fn silent(&mut self, at: Moment) {
        self.withdrawn(at);
    }
}

impl Fence {
    /// Applies a confirmed write by this node in `term`.
    pub fn took(&mut self, now: Instant, term: u64, record: &Record) -> Vec<Notice> {
        self.confirm(now, term, record)
    }
}

impl History {
    /// Applies an observed record. A vacant record keeps the last known holder.
    pub fn see(&mut self, now: Instant, record: &Record) {
        self.observe(now, record);
    }

    /// Applies an elector event.
    pub fn hear(&mut self, event: &Event) {
        self.handle_event(event);
    }
}
