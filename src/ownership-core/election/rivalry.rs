//! Decides when a leader that has lost some of its BGP sessions hands over to a candidate that has more. Pure.
//!
//! The leader is *degraded* while it has fewer sessions than it once had, and *behind* while the best other candidate
//! has more. It hands over if it stays both for a delay. A leader without any session is handled by its health instead.
//!
//! A leader that lacks an address family likewise hands over only to a candidate that has it.

use std::time::Duration;

use crate::health::FAILURE_GRACE;
use vipcast_base::time::Instant;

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

/// Which nodes lack an address family of the VIPs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FamilyLack {
    NotThisNode,
    /// This node does, and no other candidate is healthy.
    NoCandidate,
    /// This node and the best candidate do.
    Shared,
    OnlyThisNode,
}

/// Compares the address families that this node's sessions carry with those of the best other candidate.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FamilyComparison {
    /// Whether the best other candidate has lacked a family too, at some time since this node has.
    was_shared: bool,
    behind_since: Option<Instant>,
}

impl FamilyComparison {
    /// Returns when to hand over. `sessions` must be up to date.
    pub(crate) fn update(&mut self, now: Instant, lack: FamilyLack, sessions: &SessionComparison) -> Option<Instant> {
        match lack {
            FamilyLack::NotThisNode => *self = Self::default(),
            FamilyLack::NoCandidate => self.behind_since = None,
            FamilyLack::Shared => *self = Self { was_shared: true, behind_since: None },
            FamilyLack::OnlyThisNode => self.behind_since = self.behind_since.or(Some(now)),
        }
        // A candidate stops counting a silent session before its hold timer takes the family away.
        let delay = if self.was_shared || sessions.is_loss_shared { SHARED_FAULT_DELAY } else { FAILURE_GRACE };
        Some(self.behind_since? + delay)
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

    #[test]
    fn a_family_that_all_nodes_lack_causes_no_handover() {
        let mut sessions = SessionComparison::default();
        let mut families = FamilyComparison::default();
        for (second, counts, lack, expected) in [
            (0, ALL_UP, FamilyLack::NoCandidate, None),
            (1, ALL_UP, FamilyLack::OnlyThisNode, Some(3)),
            (2, ALL_UP, FamilyLack::Shared, None),
            // The other node is the first to get it back.
            (100, ALL_UP, FamilyLack::OnlyThisNode, Some(130)),
            (105, ALL_UP, FamilyLack::NotThisNode, None),
            (200, BEHIND, FamilyLack::OnlyThisNode, Some(202)),
            (201, ALL_UP, FamilyLack::NotThisNode, None),
            // The router is silent, and this node's hold timer expires first.
            (300, BOTH_DEGRADED, FamilyLack::OnlyThisNode, Some(330)),
            (309, BOTH_DEGRADED, FamilyLack::Shared, None),
        ] {
            handover_at(&mut sessions, second, counts);
            let at = families.update(Instant::from_boot(Duration::from_secs(second)), lack, &sessions);
            assert_eq!(at.map(|at| at.since_boot().as_secs()), expected, "at {second}");
        }
    }
}
