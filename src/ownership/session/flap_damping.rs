//! Keeps repeated brief outages of the network from withdrawing a route each time.
//!
//! An owner that loses its successors and the lease store at once must fence itself, although nobody may take over. A
//! router with route flap damping (RFC 2439) suppresses a prefix for half an hour after two or three withdrawals. So
//! after one such fence the owner names no successors for a while. Its Lease alone then carries it through further
//! outages, and a real failure is left to the lease timer.

use std::time::Duration;

use crate::base::time::Instant;

/// How long after the last outage no successors are named. Routers halve a penalty every 15 minutes by default, so
/// withdrawals that are this far apart never add up to the suppress threshold of two penalties.
const DAMPING_TIME: Duration = Duration::from_secs(20 * 60);

/// Why the owner names no successors, for the status.
pub(super) const REASON: &str = "a brief network outage withdrew this node's routes; to avoid route flap damping, it \
    names no successors until 20 minutes after the last such outage";

/// What the owner's heartbeats currently achieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heartbeats {
    /// Nothing suggests an outage.
    Normal,
    /// They go unanswered, and the last promises are about to end.
    Unanswered,
    /// The owner is fenced.
    Fenced,
}

/// The owner's progress from an outage to the end of the damping time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum FlapDamping {
    #[default]
    Off,
    /// An outage has begun. A process that was paused skips this state, because it finds its promises already ended.
    Threatened,
    /// The outage has withdrawn the routes.
    Withdrawn { at: Instant },
    /// The owner has resumed.
    Active { until: Instant },
}

impl FlapDamping {
    /// Applies the state of the heartbeats. The caller resets the damping if another node takes over.
    pub(super) fn update(&mut self, now: Instant, heartbeats: Heartbeats, lease_duration: Duration) {
        let restarted = Self::Active { until: now + DAMPING_TIME };
        *self = match (*self, heartbeats) {
            (Self::Active { .. }, Heartbeats::Unanswered) => restarted,
            (Self::Active { until }, Heartbeats::Normal | Heartbeats::Fenced) if now < until => return,
            (Self::Active { .. }, Heartbeats::Normal | Heartbeats::Fenced) => Self::Off,

            (Self::Withdrawn { .. }, Heartbeats::Fenced) => return,
            (Self::Withdrawn { at }, Heartbeats::Normal | Heartbeats::Unanswered) => {
                // An outage that outlasts the lease withdraws the routes with or without successors.
                if now < at + lease_duration { restarted } else { Self::Off }
            }

            (Self::Off | Self::Threatened, Heartbeats::Unanswered) => Self::Threatened,
            (Self::Threatened, Heartbeats::Fenced) => Self::Withdrawn { at: now },
            (Self::Off | Self::Threatened, Heartbeats::Normal) | (Self::Off, Heartbeats::Fenced) => Self::Off,
        };
    }

    /// Whether a write must name no successors. That includes the one which ends the fence.
    pub(super) const fn forbids_successors(self) -> bool {
        matches!(self, Self::Withdrawn { .. } | Self::Active { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::Heartbeats::{Fenced, Normal, Unanswered};
    use super::*;

    /// Whether successors are forbidden after these states, each with the second at which it begins.
    fn is_damped_after(states: &[(u64, Heartbeats)]) -> bool {
        let mut damping = FlapDamping::default();
        for (second, heartbeats) in states {
            damping.update(Instant::from_boot(Duration::from_secs(*second)), *heartbeats, Duration::from_secs(5));
        }
        damping.forbids_successors()
    }

    #[test]
    fn only_a_withdrawal_that_the_lease_timer_would_have_avoided_starts_the_damping() {
        assert!(is_damped_after(&[(0, Unanswered), (0, Fenced), (4, Normal)]));
        // The successors were removed in time.
        assert!(!is_damped_after(&[(0, Unanswered), (0, Normal)]));
        // The process was paused.
        assert!(!is_damped_after(&[(0, Normal), (1, Fenced), (1, Normal)]));
        // The lease would have expired.
        assert!(!is_damped_after(&[(0, Unanswered), (0, Fenced), (5, Normal)]));
    }

    #[test]
    fn the_damping_ends_20_minutes_after_the_last_outage() {
        let at =
            |second| is_damped_after(&[(0, Unanswered), (0, Fenced), (1, Normal), (600, Unanswered), (second, Normal)]);
        assert_eq!([1799, 1800].map(at), [true, false]);
    }
}
