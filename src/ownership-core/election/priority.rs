//! Compares this node's priority with the other candidates'. Pure.
//!
//! Priority has two effects. After a failure, this node lets the candidates that outrank it claim the lease first. As
//! leader, it hands the lease back (*fails back*) to a candidate with a higher priority once that candidate's fail-back
//! delay has passed.
//!
//! Health takes precedence. Only healthy candidates are compared, and one with fewer BGP sessions never ranks higher.

use std::time::Duration;

use super::Candidate;
use vipcast_base::time::Instant;
use vipcast_settings::Priority;

/// A healthy candidate, with everything that its rank depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HealthyCandidate<'a> {
    pub(crate) candidate: &'a Candidate,
    pub(crate) priority: Priority,
    /// The number of its BGP sessions.
    pub(crate) sessions: usize,
    /// Whether it acknowledges this node's heartbeats.
    pub(crate) acknowledges_heartbeats: bool,
    /// When it was last seen to write its candidate Lease.
    pub(crate) lease_written_at: Option<Instant>,
}

/// A handover to a candidate with a higher priority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failback {
    pub to: Candidate,
    /// When its fail-back delay ends.
    pub at: Instant,
}

/// A candidate that outranks this node and has fail-back enabled.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FailbackTarget {
    candidate: Candidate,
    /// Its fail-back delay.
    delay: Duration,
    /// When it began to outrank this node, or last started or stopped acknowledging heartbeats. The delay counts from
    /// then.
    since: Instant,
    /// Whether it acknowledges this node's heartbeats.
    acknowledges_heartbeats: bool,
    /// The last write of its candidate Lease that counts as a sign of life. `None` while heartbeats show that.
    lease_written_at: Option<Instant>,
}

/// The candidates that outrank this node. Empty if all have the same priority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ranking {
    /// The names of the nodes that claim a free lease before this one.
    ahead: Vec<String>,
    /// The candidates to which this node would fail back as leader, most preferred first.
    failback_targets: Vec<FailbackTarget>,
}

impl Ranking {
    /// The next ranking. `priority` and `sessions` are this node's, and `others` are the healthy candidates, most
    /// preferred first.
    pub(crate) fn updated(&self, now: Instant, priority: u8, sessions: usize, others: &[HealthyCandidate<'_>]) -> Self {
        // If all priorities are equal, the feature is not in use, and session counts alone delay no claim.
        let has_priorities = others.iter().any(|other| other.priority.value != priority);
        let mut ahead = Vec::new();
        let mut failback_targets = Vec::new();
        for other in others {
            // Sessions come first. Otherwise fail-back and the handover to a node with more sessions would alternate.
            let outranks = (other.sessions, other.priority.value) > (sessions, priority);
            if !has_priorities || !outranks {
                continue;
            }
            ahead.push(other.candidate.node.clone());
            if other.priority.value > priority
                && let Some(delay) = other.priority.failback
            {
                failback_targets.push(self.failback_target(now, other, delay));
            }
        }
        Self { ahead, failback_targets }
    }

    /// The new state of a fail-back target. Its delay restarts whenever it starts or stops acknowledging heartbeats.
    fn failback_target(&self, now: Instant, other: &HealthyCandidate<'_>, delay: Duration) -> FailbackTarget {
        let acknowledges_heartbeats = other.acknowledges_heartbeats;
        let previous = self.failback_targets.iter().find(|previous| previous.candidate == *other.candidate);
        let since = match previous {
            Some(previous) if previous.acknowledges_heartbeats == acknowledges_heartbeats => previous.since,
            Some(_) | None => now,
        };

        // A write from before its acknowledgements stopped does not show that it is alive. So a known target that has
        // no counted write needs one from `since` or later.
        let needs_new_write =
            previous.is_some_and(|previous| previous.acknowledges_heartbeats || previous.lease_written_at.is_none());
        let lease_written_at = if acknowledges_heartbeats {
            None
        } else if needs_new_write {
            other.lease_written_at.filter(|at| *at >= since)
        } else {
            other.lease_written_at
        };
        FailbackTarget { candidate: other.candidate.clone(), delay, since, acknowledges_heartbeats, lease_written_at }
    }

    /// The number of candidates that should claim a free lease before this node. The last `holder` is not counted,
    /// because it has failed or released the lease.
    pub(crate) fn count_ahead(&self, holder: Option<&str>) -> usize {
        self.ahead.iter().filter(|node| Some(node.as_str()) != holder).count()
    }

    /// The fail-back of a leader that acquired the lease at `acquired_at`. A failed predecessor still looks healthy in
    /// its candidate Lease, so a target needs a sign of life, and its delay starts no earlier than the takeover.
    pub(crate) fn failback(&self, acquired_at: Instant) -> Option<Failback> {
        let best_target = self.failback_targets.iter().find(|target| {
            let has_written = target.lease_written_at.is_some_and(|at| at > acquired_at);
            target.acknowledges_heartbeats || has_written
        })?;
        let delay_start = best_target.since.max(acquired_at);
        Some(Failback { to: best_target.candidate.clone(), at: delay_start + best_target.delay })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_PRIORITY: u8 = 100;
    const OWN_SESSIONS: usize = 2;
    const FAILBACK_DELAY: Duration = Duration::from_secs(30);
    /// The second at which this node acquired the lease.
    const ACQUIRED_AT: u64 = 10;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn candidate(node: &str) -> Candidate {
        Candidate { node: node.to_owned(), instance: format!("{node}/1") }
    }

    fn healthy_candidate(candidate: &Candidate, priority: u8, sessions: usize) -> HealthyCandidate<'_> {
        let priority = Priority { value: priority, failback: Some(FAILBACK_DELAY) };
        HealthyCandidate { candidate, priority, sessions, acknowledges_heartbeats: true, lease_written_at: None }
    }

    /// Applies `others`, and returns the node and the second of the pending fail-back.
    fn failback_after(ranking: &mut Ranking, now: u64, others: &[HealthyCandidate<'_>]) -> Option<(String, u64)> {
        *ranking = ranking.updated(at(now), OWN_PRIORITY, OWN_SESSIONS, others);
        ranking.failback(at(ACQUIRED_AT)).map(|failback| (failback.to.node, failback.at.since_boot().as_secs()))
    }

    #[test]
    fn sessions_take_precedence_and_equal_priorities_change_nothing() {
        let a = candidate("a");
        let b = candidate("b");
        // Returns the number of candidates ahead, that number if `a` was the last holder, and the fail-back target.
        let rank = |others: &[HealthyCandidate<'_>]| {
            let mut ranking = Ranking::default();
            let to = failback_after(&mut ranking, 0, others).map(|(node, _)| node);
            (ranking.count_ahead(None), ranking.count_ahead(Some("a")), to)
        };
        assert_eq!(rank(&[healthy_candidate(&a, 100, 3), healthy_candidate(&b, 100, 2)]), (0, 0, None));
        assert_eq!(rank(&[healthy_candidate(&a, 200, 2), healthy_candidate(&b, 150, 2)]), (2, 1, Some("a".to_owned())));
        assert_eq!(rank(&[healthy_candidate(&b, 50, 2), healthy_candidate(&a, 200, 1)]), (0, 0, None));
        assert_eq!(rank(&[healthy_candidate(&b, 50, 3)]), (1, 1, None));
        let without_failback =
            HealthyCandidate { priority: Priority { value: 200, failback: None }, ..healthy_candidate(&a, 0, 2) };
        assert_eq!(rank(&[without_failback, healthy_candidate(&b, 150, 2)]), (2, 1, Some("b".to_owned())));
    }

    #[test]
    fn any_interruption_restarts_the_delay() {
        let a = candidate("a");
        let mut ranking = Ranking::default();
        let healthy = healthy_candidate(&a, 200, 2);
        let due = |seconds| Some(("a".to_owned(), seconds));
        assert_eq!(failback_after(&mut ranking, 0, &[healthy]), due(40));
        assert_eq!(failback_after(&mut ranking, 15, &[healthy]), due(40));

        // The candidate becomes unhealthy.
        assert_eq!(failback_after(&mut ranking, 16, &[]), None);
        assert_eq!(failback_after(&mut ranking, 17, &[healthy]), due(47));

        // It loses a session.
        assert_eq!(failback_after(&mut ranking, 18, &[HealthyCandidate { sessions: 1, ..healthy }]), None);
        assert_eq!(failback_after(&mut ranking, 19, &[healthy]), due(49));

        // It misses heartbeats.
        let silent = HealthyCandidate { acknowledges_heartbeats: false, lease_written_at: Some(at(19)), ..healthy };
        assert_eq!([20, 21].map(|now| failback_after(&mut ranking, now, &[silent])), [None, None]);
        assert_eq!(failback_after(&mut ranking, 22, &[healthy]), due(52));

        // It restarts.
        let restarted = Candidate { instance: "a/2".to_owned(), ..a.clone() };
        assert_eq!(failback_after(&mut ranking, 23, &[healthy_candidate(&restarted, 200, 2)]), due(53));
    }

    #[test]
    fn without_heartbeats_a_write_after_the_takeover_is_the_sign_of_life() {
        let a = candidate("a");
        let mut ranking = Ranking::default();
        let wrote = |seconds| HealthyCandidate {
            acknowledges_heartbeats: false,
            lease_written_at: Some(at(seconds)),
            ..healthy_candidate(&a, 200, 2)
        };
        assert_eq!(failback_after(&mut ranking, 5, &[wrote(4)]), None);
        assert_eq!(failback_after(&mut ranking, 30, &[wrote(4)]), None);
        assert_eq!(failback_after(&mut ranking, 31, &[wrote(31)]), Some(("a".to_owned(), 40)));
    }
}
