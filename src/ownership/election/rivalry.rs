//! Decides when a leader that has lost some of its BGP sessions hands over to a candidate that has more. Pure.
//!
//! The leader is *degraded* while it has fewer sessions than it once had, and *behind* while the best other candidate
//! has more. It hands over if it stays both for a delay. A leader without any session is handled by its health instead.

use std::time::Duration;

use crate::base::time::Instant;

/// The delay if only the leader has lost a session. Other nodes may notice the same fault a keepalive interval later.
const HANDOVER_DELAY: Duration = Duration::from_millis(3500);
/// The delay if all nodes had lost it. After a router's restart, sessions return at different times.
const SHARED_FAULT_DELAY: Duration = Duration::from_secs(30);

/// Compares this node's number of BGP sessions with that of the best other candidate.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SessionComparison {
    /// The most sessions that this node has had.
    peak_sessions: usize,
    /// Whether the best other candidate has been no better at some time since this node lost a session.
    is_loss_shared: bool,
    /// When to hand over. It is fixed when this node falls behind.
    handover_at: Option<Instant>,
}

impl SessionComparison {
    /// Takes the numbers of sessions of this node and of the best other candidate. Returns when to hand over.
    pub(crate) fn update(&mut self, now: Instant, own_sessions: usize, best_other: usize) -> Option<Instant> {
        self.peak_sessions = self.peak_sessions.max(own_sessions);
        let is_degraded = own_sessions < self.peak_sessions;
        let is_behind = own_sessions < best_other;
        if !is_degraded {
            self.is_loss_shared = false;
        } else if !is_behind {
            self.is_loss_shared = true;
        }

        // A node that never had more sessions is not faulty, and keeps the lease.
        if !is_degraded || !is_behind {
            self.handover_at = None;
        } else if self.handover_at.is_none() {
            let delay = if self.is_loss_shared { SHARED_FAULT_DELAY } else { HANDOVER_DELAY };
            self.handover_at = Some(now + delay);
        }
        self.handover_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, Copy)]
    struct Sessions {
        own: usize,
        best_other: usize,
    }

    const ALL_UP: Sessions = Sessions { own: 2, best_other: 2 };
    const BEHIND: Sessions = Sessions { own: 1, best_other: 2 };
    const BOTH_DEGRADED: Sessions = Sessions { own: 1, best_other: 1 };

    /// Applies the numbers of sessions at `second`. Returns the time of the handover in milliseconds.
    fn handover_at(comparison: &mut SessionComparison, second: u64, sessions: Sessions) -> Option<u128> {
        let now = Instant::from_boot(Duration::from_secs(second));
        let handover_at = comparison.update(now, sessions.own, sessions.best_other);
        handover_at.map(|at| at.since_boot().as_millis())
    }

    #[test]
    fn only_a_loss_that_the_other_nodes_do_not_share_causes_a_prompt_handover() {
        let comparison = &mut SessionComparison::default();

        // A node that is still connecting has lost nothing.
        assert_eq!(handover_at(comparison, 0, BEHIND), None);
        assert_eq!(handover_at(comparison, 1, ALL_UP), None);

        // Only this node loses a session.
        assert_eq!(handover_at(comparison, 10, BEHIND), Some(13_500));
        assert_eq!(handover_at(comparison, 12, BEHIND), Some(13_500));
        assert_eq!(handover_at(comparison, 13, ALL_UP), None);

        // The other node loses it a second later, and is the first to reconnect.
        assert_eq!(handover_at(comparison, 20, BEHIND), Some(23_500));
        assert_eq!(handover_at(comparison, 21, BOTH_DEGRADED), None);
        assert_eq!(handover_at(comparison, 40, BEHIND), Some(70_000));
    }
}
