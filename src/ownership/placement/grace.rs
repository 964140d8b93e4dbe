//! Postpones revocations after an API failure, because the other nodes may have been unable to renew too.

use std::collections::VecDeque;
use std::time::Duration;

use crate::base::time::Instant;

/// A member gets no more time once this node has renewed this often since the member last did. An API that is always
/// slow, or fails every other request, would otherwise keep a dead owner in place forever.
const MAX_MISSED_RENEWALS: usize = 5;

#[derive(Clone, Debug)]
pub(crate) struct Grace {
    retry_period: Duration,
    until: Instant,
    /// This node's last renewals, oldest first, and at least a retry period apart.
    renewals: VecDeque<Instant>,
}

impl Grace {
    pub(crate) const fn new(retry_period: Duration) -> Self {
        Self { retry_period, until: Instant::from_boot(Duration::ZERO), renewals: VecDeque::new() }
    }

    /// Notes that an API request has failed or was slow.
    pub(crate) fn note_outage(&mut self, now: Instant) {
        // Two retry periods let the other owners renew before their epochs are revoked.
        self.until = now + self.retry_period * 2;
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

    /// When all nodes have had time to write after the last outage.
    pub(crate) const fn until(&self) -> Instant {
        self.until
    }

    /// When the grace period ends for a member that has not changed since `silent_since`.
    pub(crate) fn end_for(&self, silent_since: Instant) -> Instant {
        let Some(&oldest) = self.renewals.front() else { return self.until };
        let has_missed_all = self.renewals.len() == MAX_MISSED_RENEWALS && silent_since < oldest;
        // `oldest` is in the past, so such a member's grace period is already over.
        if has_missed_all { oldest } else { self.until }
    }
}
