//! Connects the elector to the AS-path [`Fence`], which makes routers prefer a new leader's routes to stale ones.
//!
//! Each claim and renewal stores the fence's state in the record, so that a successor knows which path it must beat.

use std::time::Duration;

use super::Elector;
use super::types::{Event, WriteKind};
use crate::base::time::Instant;
use crate::ownership::election::fence::{Fence, Notice};
use crate::ownership::election::record::Record;

impl Elector {
    /// Sets the fence. Call it before the first input; otherwise no fencing state is recorded and nothing is prepended.
    pub(crate) fn set_fence(&mut self, fence: Fence) {
        self.fence = fence;
    }

    /// Sets how long routers may keep this node's routes after it fails. The next write records the value.
    pub(crate) const fn set_stale_bound(&mut self, stale_bound: Duration) {
        self.fence.set_stale_bound(stale_bound);
    }

    /// Turns the fence on, unless the operator has configured it. Returns whether that is a change.
    #[cfg(feature = "daemon")]
    pub(crate) fn require_fence(&mut self) -> bool {
        self.fence.require()
    }

    /// Adds fencing annotations that are valid both before and after the write.
    pub(super) fn annotate_fence(&self, now: Instant, record: &mut Record, kind: &WriteKind) {
        let annotations = match kind {
            WriteKind::Claim { .. } => self.fence.claim_annotations(now),
            WriteKind::Renewal { .. } => self.fence.renewal_annotations(now),
            // A release keeps them for the next holder.
            WriteKind::Release => return,
        };
        annotations.write(&mut record.annotations);
    }

    /// Updates the fence after a confirmed write.
    pub(super) fn confirm_in_fence(&mut self, now: Instant, term: u64, record: &Record) {
        for notice in self.fence.confirm(now, term, record) {
            self.report(Event::Fence(notice));
        }
    }

    /// Applies the passage of time to the fence, which lengthens this node's path once all stale routes have expired.
    pub(super) fn update_fence(&mut self, now: Instant) {
        if self.is_holder() {
            self.fence.enable_in_term(now);
        }

        // The margin is restored after a term has ended too, but only a leader's route changes.
        let notice = self.fence.handle_timeout(now);
        if notice == Some(Notice::Restored) && self.is_leader {
            self.report(Event::Fence(Notice::Restored));
        }
    }

    /// The fence's next deadline, while this node holds the lease.
    pub(super) fn fence_deadline(&self) -> Option<Instant> {
        if self.is_holder() { self.fence.next_deadline() } else { None }
    }
}
