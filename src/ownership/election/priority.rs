//! Compares this node's priority with the other candidates': whom it lets claim first, and to whom it fails back. Pure.
//!
//! Health takes precedence. Only healthy candidates are compared, and one with fewer BGP sessions never ranks higher.

use std::time::Duration;

use super::Candidate;
use crate::base::time::Instant;
use crate::settings::Priority;

/// A healthy candidate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contender<'a> {
    pub(crate) candidate: &'a Candidate,
    pub(crate) priority: Priority,
    pub(crate) sessions: usize,
    /// Whether it acknowledges this node's heartbeats.
    pub(crate) answers: bool,
    /// When it was last seen to write its candidate Lease.
    pub(crate) written: Option<Instant>,
}

/// A handover to a candidate with a higher priority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failback {
    pub(crate) to: Candidate,
    pub(crate) at: Instant,
}

/// A candidate that outranks this node and has fail-back enabled.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Challenger {
    candidate: Candidate,
    delay: Duration,
    /// When it became a challenger, or last started or stopped answering.
    since: Instant,
    /// Whether it acknowledges this node's heartbeats.
    answers: bool,
    /// The last write of its candidate Lease that counts as a sign of life. `None` while it answers.
    written: Option<Instant>,
}

/// The candidates that outrank this node. Empty if all have the same priority.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Ranking {
    /// Their node names.
    ahead: Vec<String>,
    /// Most preferred first.
    challengers: Vec<Challenger>,
}

impl Ranking {
    /// Takes this node's priority and number of sessions, and the healthy candidates, most preferred first.
    pub(crate) fn update(&mut self, now: Instant, priority: u8, sessions: usize, others: &[Contender<'_>]) {
        let has_priorities = others.iter().any(|other| other.priority.value != priority);
        let mut ahead = Vec::new();
        let mut challengers = Vec::new();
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
                challengers.push(self.challenger(now, other, delay));
            }
        }
        self.ahead = ahead;
        self.challengers = challengers;
    }

    /// The new state of a challenger. Its delay restarts whenever it starts or stops answering.
    fn challenger(&self, now: Instant, other: &Contender<'_>, delay: Duration) -> Challenger {
        let known = self.challengers.iter().find(|known| known.candidate == *other.candidate);
        let since = match known {
            Some(known) if known.answers == other.answers => known.since,
            Some(_) | None => now,
        };

        // A write from before it fell silent does not show that it is alive.
        let needs_new_write = known.is_some_and(|known| known.answers || known.written.is_none());
        let written = if other.answers {
            None
        } else if needs_new_write {
            other.written.filter(|at| *at >= since)
        } else {
            other.written
        };
        Challenger { candidate: other.candidate.clone(), delay, since, answers: other.answers, written }
    }

    /// The number of candidates that should claim a lease before this node. Its last `holder` has failed.
    pub(crate) fn ahead(&self, holder: Option<&str>) -> usize {
        self.ahead.iter().filter(|node| Some(node.as_str()) != holder).count()
    }

    /// The fail-back of a leader that acquired the lease at `taken_at`. A failed predecessor still looks healthy in its
    /// candidate Lease, so a challenger needs a sign of life, and its delay starts no earlier than the takeover.
    pub(crate) fn failback(&self, taken_at: Instant) -> Option<Failback> {
        let best = self.challengers.iter().find(|challenger| {
            let has_written = challenger.written.is_some_and(|at| at > taken_at);
            challenger.answers || has_written
        })?;
        Some(Failback { to: best.candidate.clone(), at: best.since.max(taken_at) + best.delay })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN_PRIORITY: u8 = 100;
    const OWN_SESSIONS: usize = 2;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn candidate(node: &str) -> Candidate {
        Candidate { node: node.to_owned(), instance: format!("{node}/1") }
    }

    fn contender(candidate: &Candidate, value: u8, sessions: usize) -> Contender<'_> {
        let priority = Priority { value, failback: Some(Duration::from_secs(30)) };
        Contender { candidate, priority, sessions, answers: true, written: None }
    }

    /// Applies `others`, and returns the fail-back of a leader since second 10.
    fn see(ranking: &mut Ranking, now: u64, others: &[Contender<'_>]) -> Option<(String, u64)> {
        ranking.update(at(now), OWN_PRIORITY, OWN_SESSIONS, others);
        ranking.failback(at(10)).map(|failback| (failback.to.node, failback.at.since_boot().as_secs()))
    }

    #[test]
    fn sessions_take_precedence_and_equal_priorities_change_nothing() {
        let a = candidate("a");
        let b = candidate("b");
        let rank = |others: &[Contender<'_>]| {
            let mut ranking = Ranking::default();
            let to = see(&mut ranking, 0, others).map(|(node, _)| node);
            (ranking.ahead(None), ranking.ahead(Some("a")), to)
        };
        assert_eq!(rank(&[contender(&a, 100, 3), contender(&b, 100, 2)]), (0, 0, None));
        assert_eq!(rank(&[contender(&a, 200, 2), contender(&b, 150, 2)]), (2, 1, Some("a".to_owned())));
        assert_eq!(rank(&[contender(&b, 50, 2), contender(&a, 200, 1)]), (0, 0, None));
        assert_eq!(rank(&[contender(&b, 50, 3)]), (1, 1, None));
        let content = Contender { priority: Priority { value: 200, failback: None }, ..contender(&a, 0, 2) };
        assert_eq!(rank(&[content, contender(&b, 150, 2)]), (2, 1, Some("b".to_owned())));
    }

    #[test]
    fn any_interruption_restarts_the_delay() {
        let a = candidate("a");
        let mut ranking = Ranking::default();
        let healthy = contender(&a, 200, 2);
        let due = |seconds| Some(("a".to_owned(), seconds));
        assert_eq!(see(&mut ranking, 0, &[healthy]), due(40));
        assert_eq!(see(&mut ranking, 15, &[healthy]), due(40));
        assert_eq!(see(&mut ranking, 16, &[]), None);
        assert_eq!(see(&mut ranking, 17, &[healthy]), due(47));
        assert_eq!(see(&mut ranking, 18, &[Contender { sessions: 1, ..healthy }]), None);
        assert_eq!(see(&mut ranking, 19, &[healthy]), due(49));
        let silent = Contender { answers: false, written: Some(at(19)), ..healthy };
        assert_eq!([20, 21].map(|now| see(&mut ranking, now, &[silent])), [None, None]);
        assert_eq!(see(&mut ranking, 22, &[healthy]), due(52));
        let restarted = Candidate { instance: "a/2".to_owned(), ..a.clone() };
        assert_eq!(see(&mut ranking, 23, &[contender(&restarted, 200, 2)]), due(53));
    }

    #[test]
    fn without_heartbeats_a_write_after_the_takeover_is_the_sign_of_life() {
        let a = candidate("a");
        let mut ranking = Ranking::default();
        let wrote = |seconds| Contender { answers: false, written: Some(at(seconds)), ..contender(&a, 200, 2) };
        assert_eq!(see(&mut ranking, 5, &[wrote(4)]), None);
        assert_eq!(see(&mut ranking, 30, &[wrote(4)]), None);
        assert_eq!(see(&mut ranking, 31, &[wrote(31)]), Some(("a".to_owned(), 40)));
    }
}
