//! *Yielding*: an unhealthy leader that knows no successor withdraws its VIPs and releases the lease.
//!
//! A handover needs a candidate Lease. kube-vip publishes none, nor does a vipcast without the permission to, so such
//! nodes can take over only after a release. This node remains a candidate, and claims the lease again when it
//! recovers or if no other node does.

use std::time::Duration;

use super::types::{Event, Holding, Loss, Moment};
use super::{DWELL, Elector, Shutdown, View};
use crate::base::time::Instant;
use crate::base::vip::NodeHealth;

/// How long to wait for withdrawal and unbinding before releasing the lease anyway.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

impl Elector {
    /// Records that all VIPs are withdrawn and unbound, so that a pending release need not wait for its timeout.
    pub(crate) fn record_withdrawal(&mut self, at: Moment) {
        self.apply_elapsed_time(at.now);
        if let View::Ours(Holding { release_at: Some(release_at), .. }) = &mut self.view {
            *release_at = at.now.min(*release_at);
        }
        self.advance(at);
    }

    /// Whether the release waits for [`Self::record_withdrawal`].
    #[cfg(feature = "daemon")]
    pub(crate) const fn awaits_withdrawal(&self) -> bool {
        matches!(self.view, View::Ours(Holding { release_at: Some(_), .. }))
    }

    /// When [`Self::yield_if_due`] ends the leadership. An outage of the lease store silences the other candidates too,
    /// so they get the dwell time to reappear.
    pub(super) fn yield_at(&self) -> Option<Instant> {
        let View::Ours(holding) = &self.view else { return None };
        // Only a failed health check is a reason to yield. A drain or lost BGP sessions are not.
        if !self.is_leader || self.shutdown != Shutdown::Running || self.health != NodeHealth::Unhealthy {
            return None;
        }
        // A known candidate gets an offer instead. A last resort stays, because no other node wanted the lease.
        let knows_no_candidate = self.others.are_unknown && self.others.healthy.is_empty();
        if !knows_no_candidate || holding.offer.is_some() || holding.is_last_resort {
            return None;
        }
        Some(holding.entitled_since + DWELL)
    }

    /// Steps down if this node must yield. The lease is released after the VIPs are withdrawn.
    pub(super) fn yield_if_due(&mut self, now: Instant) {
        if self.yield_at().is_none_or(|at| now < at) {
            return;
        }
        self.step_down(Loss::Yielding);
        if let View::Ours(holding) = &mut self.view {
            holding.release_at = Some(now + WITHDRAWAL_TIMEOUT);
        }
    }

    /// Records a release after which this node remains a candidate.
    pub(super) fn finish_yielding(&mut self) {
        // The lease has no holder now, and the next one is reported as a change.
        self.last_holder = None;
        self.report(Event::Yielded);
    }
}
