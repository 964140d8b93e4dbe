//! Decides when a leader that has lost some of its BGP sessions hands over to a node that has more. Pure.

use std::time::Duration;

use crate::base::time::Instant;

/// The delay if only the leader has lost a session. Other nodes may notice the same fault a keepalive interval later.
const HANDOVER_DELAY: Duration = Duration::from_millis(3500);
/// The delay if all nodes had lost it. After a router's restart, sessions return at different times.
const SHARED_FAULT_DELAY: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rivalry {
    /// The most sessions that this node has had.
    peak: usize,
    /// Whether the best other candidate has been no better at some time since this node lost a session.
    is_shared: bool,
    /// When to hand over. It is fixed when this node falls behind.
    due: Option<Instant>,
}

impl Rivalry {
    /// Takes the numbers of sessions of this node and of the best other candidate. Returns when to hand over.
    pub(crate) fn update(&mut self, now: Instant, own: usize, rival: usize) -> Option<Instant> {
        self.peak = self.peak.max(own);
        let is_degraded = own < self.peak;
        let is_behind = own < rival;
        if !is_degraded {
            self.is_shared = false;
        } else if !is_behind {
            self.is_shared = true;
        }

        // A node that never had more sessions is not faulty, and keeps the lease.
        if !is_degraded || !is_behind {
            self.due = None;
        } else if self.due.is_none() {
            let delay = if self.is_shared { SHARED_FAULT_DELAY } else { HANDOVER_DELAY };
            self.due = Some(now + delay);
        }
        self.due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_that_the_other_nodes_do_not_share_causes_a_prompt_handover() {
        let mut rivalry = Rivalry::default();
        let mut see = |(seconds, own, rival)| {
            let due = rivalry.update(Instant::from_boot(Duration::from_secs(seconds)), own, rival);
            due.map(|at| at.since_boot().as_millis())
        };
        assert_eq!([(0, 1, 2), (1, 2, 2)].map(&mut see), [None, None]);
        assert_eq!([(10, 1, 2), (12, 1, 2), (13, 2, 2)].map(&mut see), [Some(13_500), Some(13_500), None]);
        assert_eq!([(20, 1, 2), (21, 1, 1), (40, 1, 2)].map(&mut see), [Some(23_500), None, Some(70_000)]);
    }
}
