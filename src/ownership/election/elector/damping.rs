//! Delays the handovers that health causes, if they would repeat or if all nodes share the fault.
//!
//! A new leader keeps the lease until routers have switched to it, or for the dwell time ([`DWELL`]) if the lease has
//! moved repeatedly. An unhealthy leader also gets time to recover after a stall of the lease store.

use std::collections::VecDeque;
use std::time::Duration;

use super::DWELL;
use super::types::Holding;
use crate::base::time::Instant;

/// The dwell time applies to a leader whose takeover was the last of this many changes of holder within
/// [`FLAP_WINDOW`].
const FLAP_THRESHOLD: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(45);
/// The longest that a leader waits for its predecessor to stop advertising. A third holder would make the predecessor
/// withdraw before routers have switched.
pub(super) const MAX_SETTLE_TIME: Duration = Duration::from_millis(1500);
/// A renewal that takes this long shows that the lease store has stalled, which fails the health check on every node.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_secs(2);
/// After this long, a request has timed out or failed. A store that is merely slow answers sooner.
const OUTAGE_THRESHOLD: Duration = Duration::from_secs(3);
/// How long after a stall the leader's health check gets to recover.
const STALL_RECOVERY_TIME: Duration = Duration::from_secs(5);

/// The recent changes of holder and stalls of the lease store, from which the earliest time for a handover follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Damping {
    /// The last known holder.
    holder: Option<String>,
    /// The times of the last [`FLAP_THRESHOLD`] changes of holder, oldest first.
    moves: VecDeque<Instant>,
    /// The end of the grace period after a stall of the lease store.
    recovered_at: Option<Instant>,
    /// Whether the last write took [`STALL_THRESHOLD`] or longer.
    was_slow: bool,
    /// The end of the grace period after a fault that the other candidates shared.
    pub(super) grace_until: Option<Instant>,
}

impl Damping {
    /// Records the current holder, and the time if it has changed.
    pub(super) fn record_holder(&mut self, now: Instant, holder: &str) {
        let previous = self.holder.replace(holder.to_owned());
        if previous.is_some_and(|previous| previous != holder) {
            self.moves.push_back(now);
            if self.moves.len() > FLAP_THRESHOLD {
                self.moves.pop_front();
            }
        }
    }

    /// Records how long a successful write was awaited.
    pub(super) fn record_write(&mut self, now: Instant, waited: Duration) {
        let is_slow = waited >= STALL_THRESHOLD;
        // A store that is slow all the time must not postpone a handover for ever.
        if waited >= OUTAGE_THRESHOLD || (is_slow && !self.was_slow) {
            self.recovered_at = Some(now + STALL_RECOVERY_TIME);
        }
        self.was_slow = is_slow;
    }

    /// The earliest time at which the leader may hand over: after the dwell time if the lease is flapping, and
    /// otherwise once routers have switched to it.
    pub(super) fn earliest_handover_at(&self, holding: &Holding) -> Instant {
        let are_moves_recent = self.moves.front().is_some_and(|first| holding.acquired_at < *first + FLAP_WINDOW);
        let is_flapping = self.moves.len() == FLAP_THRESHOLD && are_moves_recent;
        if is_flapping { holding.acquired_at + DWELL } else { holding.settled_at }
    }

    /// Like [`Self::earliest_handover_at`], for a leader that is unhealthy or has no BGP session.
    pub(super) fn unhealthy_handover_at(&self, holding: &Holding) -> Instant {
        let grace_periods = self.recovered_at.into_iter().chain(self.grace_until);
        grace_periods.fold(self.earliest_handover_at(holding), Instant::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steadily_slow_store_postpones_a_handover_only_once() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let mut damping = Damping::default();
        // Each write is the second at which it is confirmed, and its latency. The fourth one has waited out an outage.
        let recovered_at = [(2, 2), (4, 2), (6, 2), (26, 20), (28, 2)].map(|(now, waited)| {
            damping.record_write(at(now), Duration::from_secs(waited));
            damping.recovered_at
        });
        assert_eq!(recovered_at, [7, 7, 7, 31, 31].map(|seconds| Some(at(seconds))));
    }
}
