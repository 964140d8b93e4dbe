//! The grace period after an API outage, during which the coordinator does not declare other nodes failed.
//!
//! Each node renews its member Lease, and the coordinator reassigns the addresses of one that stops. If this node's own
//! API requests have just failed, the other nodes may have been unable to renew too, and get time to catch up.

use std::collections::VecDeque;
use std::time::Duration;

use vipcast_base::time::Instant;

/// A member gets no grace period once this node has renewed this many times since the member last did. An API that is
/// always slow, or fails every other request, would otherwise keep a dead owner in place forever.
const MAX_MISSED_RENEWALS: usize = 5;
/// The length of the grace period in retry periods. It lets every live owner renew.
const GRACE_RETRY_PERIODS: u32 = 2;

/// Tracks the grace period from the outcomes of this node's API requests.
#[derive(Clone, Debug)]
pub(crate) struct Grace {
    /// The interval at which an active member renews its Lease.
    retry_period: Duration,
    /// The end of the grace period after the last outage. `None` if there has been no outage.
    until: Option<Instant>,
    /// Until when a member's request may still be under way, if it is as slow as this node's last one.
    renewals_due_at: Option<Instant>,
    /// When this node sent its last successful renewals, oldest first, and at least a retry period apart.
    renewals: VecDeque<Instant>,
}

impl Grace {
    pub(crate) const fn new(retry_period: Duration) -> Self {
        Self { retry_period, until: None, renewals_due_at: None, renewals: VecDeque::new() }
    }

    /// Starts or prolongs the grace period, because an API request has failed or was slow.
    pub(crate) fn note_outage(&mut self, now: Instant) {
        self.until = Some(now + self.retry_period * GRACE_RETRY_PERIODS);
    }

    /// Like [`Self::note_outage`], for a request after which the members get `recovery_time` to renew.
    pub(crate) fn note_slow_request(&mut self, now: Instant, recovery_time: Duration) {
        self.note_outage(now);
        self.renewals_due_at = self.renewals_due_at.max(Some(now + recovery_time));
    }

    /// Notes a successful write of this node's member Lease that was sent at `sent`.
    pub(crate) fn note_renewal(&mut self, sent: Instant) {
        if self.renewals.back().is_none_or(|last| sent >= *last + self.retry_period) {
            self.renewals.push_back(sent);
        }
        if self.renewals.len() > MAX_MISSED_RENEWALS {
            self.renewals.pop_front();
        }
    }

    /// The end of the grace period after the last outage, which may be in the past. `None` if there has been no outage.
    pub(crate) const fn until(&self) -> Option<Instant> {
        self.until
    }

    pub(crate) fn is_active(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }

    /// Whether a revocation may have to wait.
    pub(crate) fn delays_revocations(&self, now: Instant) -> bool {
        self.is_active(now) || self.renewals_due_at.is_some_and(|at| now < at)
    }

    /// From when the epoch of a member that last renewed at `silent_since` may be revoked. `None` if it gets no grace.
    pub(crate) fn revocation_at(&self, silent_since: Instant) -> Option<Instant> {
        let end = self.end_for(silent_since)?;
        Some(self.renewals_due_at.map_or(end, |due_at| due_at.max(end)))
    }

    /// The end of the grace period for a member that last renewed at `silent_since`. `None` if it gets none.
    pub(crate) fn end_for(&self, silent_since: Instant) -> Option<Instant> {
        let is_history_full = self.renewals.len() == MAX_MISSED_RENEWALS;
        let has_missed_all = is_history_full && self.renewals.front().is_some_and(|oldest| silent_since < *oldest);
        if has_missed_all { None } else { self.until }
    }
}
