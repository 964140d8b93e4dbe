//! The successor's side of a session: its promise to one leader, and the poll of the other successors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{PROMISED, SUSPECTED};
use crate::base::time::Instant;
use crate::ownership::liveness::contact::Key;
use crate::ownership::liveness::evidence::{Opinion, Silence};
use crate::ownership::liveness::message::Message;

/// The number of queries per interval just after a promise has expired, when those of the others are about to.
const BURST: u32 = 5;

#[derive(Debug)]
pub(super) struct Watcher {
    /// The leader's interval.
    interval: Duration,
    /// When the last promise was given, or when monitoring began.
    heard: Instant,
    /// The last heartbeat. Older ones are replays.
    last: Option<Message>,
    /// The other successors, if a record names this process as a successor.
    others: Option<BTreeSet<Key>>,
    suspicion: Option<Suspicion>,
}

#[derive(Debug)]
struct Suspicion {
    /// Since when heartbeats could have arrived and did not.
    since: Instant,
    /// When the leader counts as silent.
    from: Instant,
    /// When the last query was sent.
    asked: Option<Instant>,
    /// The last answer of each successor, with the time of its query.
    answers: BTreeMap<Key, (Instant, Opinion)>,
}

impl Watcher {
    pub(super) const fn new(now: Instant, interval: Duration) -> Self {
        Self { interval, heard: now, last: None, others: None, suspicion: None }
    }

    pub(super) fn monitor(&mut self, others: Option<BTreeSet<Key>>) {
        self.suspicion = self.suspicion.take().filter(|_| others.is_some());
        self.others = others;
    }

    /// Whether a promise is in force.
    pub(super) fn is_bound(&self, now: Instant) -> bool {
        now < self.heard + self.interval * PROMISED
    }

    /// Returns whether the heartbeat is to be acknowledged.
    pub(super) fn promise(&mut self, now: Instant, heartbeat: &Message, interval: Duration) -> bool {
        // A copy arrives on another path, whose way back may be the only one that works. It extends nothing.
        if self.last == Some(*heartbeat) {
            return self.is_bound(now);
        }
        let is_new = self.last.is_none_or(|last| last.stamp < heartbeat.stamp);
        if is_new {
            (self.interval, self.heard, self.last, self.suspicion) = (interval, now, Some(*heartbeat), None);
        }
        is_new
    }

    fn suspect_at(&self) -> Option<Instant> {
        (self.others.is_some() && self.suspicion.is_none()).then(|| self.heard + self.interval * SUSPECTED)
    }

    /// Returns whether a suspicion begins now.
    pub(super) fn suspect(&mut self, now: Instant) -> bool {
        let begins = self.suspect_at().is_some_and(|at| now >= at);
        if begins {
            // If this node was paused, the leader may have been too, and gets time to send again.
            let from = (self.heard + self.interval * PROMISED).max(now + self.interval * SUSPECTED);
            self.suspicion = Some(Suspicion { since: self.heard, from, asked: None, answers: BTreeMap::new() });
        }
        begins
    }

    /// Restarts the current suspicion, if any. The leader counts as silent no earlier than `from`.
    pub(super) fn postpone(&mut self, now: Instant, from: Instant) {
        if let Some(suspicion) = &mut self.suspicion {
            *suspicion =
                Suspicion { since: now, from: from.max(suspicion.from), asked: None, answers: BTreeMap::new() };
        }
    }

    pub(super) const fn is_suspected(&self) -> bool {
        self.suspicion.is_some()
    }

    fn query_at(&self) -> Option<Instant> {
        let Suspicion { from, asked, .. } = self.suspicion.as_ref()?;
        let is_early = |asked: Instant| asked < *from + self.interval * SUSPECTED;
        Some(asked.map_or(*from, |asked| asked + if is_early(asked) { self.interval / BURST } else { self.interval }))
    }

    /// The successors to query now.
    pub(super) fn query(&mut self, now: Instant) -> BTreeSet<Key> {
        let is_due = self.query_at().is_some_and(|at| now >= at);
        let Some(suspicion) = self.suspicion.as_mut().filter(|_| is_due) else { return BTreeSet::new() };
        suspicion.asked = Some(now);
        self.others.clone().unwrap_or_default()
    }

    pub(super) fn answer(&mut self, from: Key, &Message { stamp, is_store_failing, .. }: &Message, is_silent: bool) {
        // An answer counts only if this process has had no promise in force since the query. Timestamps are rounded down.
        let is_current = |suspicion: &&mut Suspicion| stamp + Duration::from_micros(1) > suspicion.from;
        if let Some(suspicion) = self.suspicion.as_mut().filter(is_current)
            && suspicion.answers.get(&from).is_none_or(|(asked, _)| *asked < stamp)
        {
            let opinion = if is_silent { Opinion::Agrees { at: stamp, is_store_failing } } else { Opinion::Disagrees };
            suspicion.answers.insert(from, (stamp, opinion));
        }
    }

    pub(super) fn silence(&self, now: Instant, is_host_silent: bool) -> Option<Silence> {
        let Suspicion { since, from, asked, answers } = self.suspicion.as_ref()?;
        let opinion = |key: &Key| {
            let answer = answers.get(key);
            let is_absent = now >= answer.map_or(*from, |(asked, _)| *asked) + self.interval * PROMISED;
            Some((*key, if is_absent { Opinion::Absent } else { answer?.1 }))
        };
        let opinions = self.others.iter().flatten().filter_map(opinion).collect();
        Some(Silence { since: *since, checked_at: (*asked)?, opinions, is_host_silent })
    }

    /// Whether the leader reports that it cannot reach the lease store.
    pub(super) fn doubts_store(&self, now: Instant) -> bool {
        self.is_bound(now) && self.last.is_some_and(|heartbeat| heartbeat.is_store_failing)
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 3] {
        [self.suspect_at(), self.query_at(), Some(self.heard + self.interval * PROMISED)]
    }
}
