//! Connects the elector to the route [`Fence`], which makes routers prefer a new leader's routes to stale ones.
//!
//! Each write stores the fence's state in the record, so that a successor knows which routes it must beat.

use std::time::Duration;

use super::Elector;
use super::types::{Event, WriteKind};
use crate::base::time::Instant;
use crate::ownership::election::fence::Fence;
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

    #[cfg(feature = "daemon")]
    pub(crate) const fn fence(&self) -> &Fence {
        &self.fence
    }

    /// For the caller to update before the next input.
    #[cfg(feature = "daemon")]
    pub(crate) const fn fence_mut(&mut self) -> &mut Fence {
        &mut self.fence
    }

    /// The current term, if its leader still has to beat an earlier route of this node.
    #[cfg(feature = "daemon")]
    pub(crate) fn awaited_withdrawal(&self) -> Option<u64> {
        if self.is_holder() { None } else { self.fence.awaited_withdrawal(&self.author.identity) }
    }

    /// Adds fencing annotations that are valid both before and after the write.
    pub(super) fn annotate_fence(&self, now: Instant, record: &mut Record, kind: &WriteKind) {
        let stored = match kind {
            WriteKind::Claim { .. } => self.fence.claim(now),
            // A shutdown closes the sessions first. The node stays synced only if it had withdrawn its routes by then.
            WriteKind::Release if self.shutdown.has_withdrawn() && self.fence.is_synced() => {
                self.fence.clean_release(now)
            }
            WriteKind::Renewal { .. } | WriteKind::Release => self.fence.renewal(now),
        };
        stored.write(record);
    }

    /// Updates the fence after a confirmed write.
    pub(super) fn confirm_in_fence(&mut self, now: Instant, term: u64, record: &Record) {
        for notice in self.fence.confirm(now, term, record) {
            self.report(Event::Fence(notice));
        }
    }

    /// Applies the passage of time to the fence, which restores its margin as stale routes disappear.
    pub(super) fn update_fence(&mut self, now: Instant) {
        if !self.is_holder() {
            return;
        }
        // A holder whose entitlement has lapsed has no route to report on.
        if let Some(notice) = self.fence.handle_timeout(now)
            && self.is_leader
        {
            self.report(Event::Fence(notice));
        }
    }

    /// The fence's next deadline, while this node holds the lease.
    pub(super) fn fence_deadline(&self) -> Option<Instant> {
        if self.is_holder() { self.fence.next_deadline() } else { None }
    }
}
