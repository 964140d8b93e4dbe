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

    #[test]
    fn only_a_loss_that_the_other_nodes_do_not_share_causes_a_prompt_handover() {
        let mut comparison = SessionComparison::default();
        let mut update = |(seconds, own, other)| {
            let handover_at = comparison.update(Instant::from_boot(Duration::from_secs(seconds)), own, other);
            handover_at.map(|at| at.since_boot().as_millis())
        };
        assert_eq!([(0, 1, 2), (1, 2, 2)].map(&mut update), [None, None]);
        assert_eq!([(10, 1, 2), (12, 1, 2), (13, 2, 2)].map(&mut update), [Some(13_500), Some(13_500), None]);
        assert_eq!([(20, 1, 2), (21, 1, 1), (40, 1, 2)].map(&mut update), [Some(23_500), None, Some(70_000)]);
    }
}
