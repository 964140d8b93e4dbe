//! Follows whether a router that has restarted still defers its route selection (RFC 4724 §4.1). Pure.
//!
//! Until then it forwards by its old table and passes nothing on, so its other peers keep the routes from before.

use std::time::Duration;

use vipcast_base::time::Instant;
use vipcast_wire::bgp::{Open, Outcome, ReceivedUpdate, RestartState};

/// An End-of-RIB that follows the OPEN within this time was not deferred, and so proves nothing. BIRD defers only the
/// updates for peers that offer Graceful Restart, and sends the others its marker at once.
const MIN_DEFERRAL: Duration = Duration::from_secs(3);

/// What the messages on one connection show of the router's route selection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Deferral {
    /// The router has not restarted, or has sent the End-of-RIB of every family.
    #[default]
    Over,
    Pending {
        opened_at: Instant,
        /// The End-of-RIB markers so far.
        markers: usize,
    },
}

impl Deferral {
    pub(super) fn after_open(now: Instant, open: &Open) -> Self {
        match open.restart_state() {
            RestartState::Restarted => Self::Pending { opened_at: now, markers: 0 },
            RestartState::Running => Self::Over,
        }
    }

    /// `families` is the number of negotiated address families, each of which has a marker.
    pub(super) fn after_update(self, now: Instant, update: &ReceivedUpdate, families: usize) -> Self {
        let Self::Pending { opened_at, markers } = self else { return self };
        let is_end_of_rib = update.announced == 0 && update.withdrawn == 0 && update.outcome == Outcome::Accepted;
        if !is_end_of_rib || now < opened_at + MIN_DEFERRAL {
            return self;
        }
        let markers = markers + 1;
        if markers < families { Self::Pending { opened_at, markers } } else { Self::Over }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END_OF_RIB: ReceivedUpdate = ReceivedUpdate { announced: 0, withdrawn: 0, outcome: Outcome::Accepted };

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn opened(state: Option<RestartState>) -> Deferral {
        let mut open = Open { asn: 65001, hold_time: 9, id: [10, 0, 0, 1].into(), capabilities: Vec::new() };
        if let Some(state) = state {
            open.offer_graceful_restart(Duration::from_secs(120), state);
        }
        Deferral::after_open(at(0), &open)
    }

    #[test]
    fn only_the_restart_state_bit_starts_a_deferral() {
        assert_eq!([None, Some(RestartState::Running)].map(opened), [Deferral::Over; 2]);
        assert_ne!(opened(Some(RestartState::Restarted)), Deferral::Over);
    }

    #[test]
    fn a_deferral_ends_with_a_late_marker_for_each_family() {
        let pending = opened(Some(RestartState::Restarted));
        assert_eq!(pending.after_update(at(0), &END_OF_RIB, 1), pending);
        assert_eq!(pending.after_update(at(15), &ReceivedUpdate { announced: 1, ..END_OF_RIB }, 1), pending);
        assert_eq!(pending.after_update(at(15), &ReceivedUpdate { withdrawn: 1, ..END_OF_RIB }, 1), pending);
        assert_eq!(pending.after_update(at(15), &END_OF_RIB, 1), Deferral::Over);

        let after_first = pending.after_update(at(15), &END_OF_RIB, 2);
        assert_ne!(after_first, Deferral::Over);
        assert_eq!(after_first.after_update(at(15), &END_OF_RIB, 2), Deferral::Over);
    }
}
