//! AS-path fencing in the elector: the state stored in each record, and the resulting prepend count.

use std::time::Duration;

use super::types::{Event, Kind};
use super::{Elector, View};
use crate::base::time::Instant;
use crate::ownership::election::fence::{Fence, Notice};
use crate::ownership::election::record::{Notes, Record};

impl Elector {
    /// Sets the fence. Call it before the first input; otherwise no fencing state is recorded and nothing is prepended.
    pub fn set_fence(&mut self, fence: Fence) {
        self.fence = fence;
    }

    /// Sets how long routers may keep this node's routes after it fails. The next write records the value.
    pub const fn set_stale(&mut self, stale: Duration) {
        self.fence.set_stale(stale);
    }

    /// Turns the fence on, unless the operator has configured it. Returns whether that is a change.
    #[cfg(feature = "daemon")]
    pub(crate) fn require_fence(&mut self) -> bool {
        self.fence.require()
    }

    /// Adds fencing annotations that are valid both before and after the write.
    pub(super) fn note_routes(&self, now: Instant, (mut record, kind): (Record, Kind)) -> (Record, Kind) {
        let notes: Option<Notes> = match kind {
            Kind::Claim { .. } => Some(self.fence.claim(now)),
            Kind::Renewal { .. } => Some(self.fence.renewal(now)),
            Kind::Release => None,
        };
        if let Some(notes) = notes {
            notes.write(&mut record.annotations);
        }
        (record, kind)
    }

    /// Updates the fence after a confirmed write.
    pub(super) fn fence_by(&mut self, now: Instant, term: u64, record: &Record) {
        let notices = self.fence.took(now, term, record);
        notices.into_iter().for_each(|notice| self.report(Event::Fence(notice)));
    }

    /// Processes the fence's deadline.
    pub(super) fn tend_fence(&mut self, now: Instant) {
        if matches!(self.view, View::Ours(_)) {
            self.fence.engage(now);
        }
        if let Some(notice @ Notice::Restored) = self.fence.handle_timeout(now)
            && self.live
        {
            self.report(Event::Fence(notice));
        }
    }

    /// The fence's next deadline, while this node holds the lease.
    pub(super) fn fence_deadline(&self) -> Option<Instant> {
        self.fence.next_deadline().filter(|_| matches!(self.view, View::Ours(_)))
    }
}
