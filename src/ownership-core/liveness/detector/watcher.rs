//! A successor's side of the heartbeats from one leader.
//!
//! Acknowledging a heartbeat is a *promise* not to take over for [`PROMISE_INTERVALS`]. When heartbeats stop, the
//! leader is first *suspected*, which starts neighbor probes. Once the promise has expired it is *silent*, and the
//! other successor is queried whether its promise has expired too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{PROMISE_INTERVALS, SUSPICION_INTERVALS};
use crate::liveness::contact::Key;
use crate::liveness::evidence::{Opinion, Silence};
use crate::liveness::message::{Message, STAMP_RESOLUTION};
use vipcast_base::time::Instant;

/// The number of queries per interval just after this process's promise has expired, when those of the other successors
/// are about to expire too.
const BURST_QUERIES: u32 = 5;
/// The length of that burst in intervals.
const BURST_INTERVALS: u32 = SUSPICION_INTERVALS;
/// Another successor counts as absent after this many intervals without an answer: as long as a leader may be silent.
const ABSENCE_INTERVALS: u32 = PROMISE_INTERVALS;

/// Tracks this process's promise to one leader, and collects the other successors' views once the leader is silent.
#[derive(Clone, Debug)]
pub(super) struct Watcher {
    /// The leader's interval.
    interval: Duration,
    /// When the last promise was given, or when monitoring began.
    promised_at: Instant,
    /// The last heartbeat. Older ones are replays.
    last_heartbeat: Option<Message>,
    /// The leader's other successors. `None` unless a Lease of the leader names this process as a successor.
    other_successors: Option<BTreeSet<Key>>,
    suspicion: Option<Suspicion>,
}

/// The state of a leader whose heartbeats are overdue. Its next heartbeat ends the suspicion.
#[derive(Clone, Debug)]
struct Suspicion {
    /// Since when heartbeats could have arrived and did not.
    since: Instant,
    /// When the leader counts as silent.
    silent_from: Instant,
    /// When the last query was sent.
    queried_at: Option<Instant>,
    /// The last answer of each successor.
    answers: BTreeMap<Key, Answer>,
}

impl Suspicion {
    const fn new(since: Instant, silent_from: Instant) -> Self {
        Self { since, silent_from, queried_at: None, answers: BTreeMap::new() }
    }
}

/// Another successor's answer to the query that was sent at `queried_at`.
#[derive(Clone, Copy, Debug)]
struct Answer {
    queried_at: Instant,
    opinion: Opinion,
}

impl Watcher {
    pub(super) const fn new(now: Instant, interval: Duration) -> Self {
        Self { interval, promised_at: now, last_heartbeat: None, other_successors: None, suspicion: None }
    }

    /// Applies the other successors. `others` is `None` if no Lease of the leader names this process, which then only
    /// acknowledges heartbeats.
    pub(super) fn set_other_successors(&mut self, others: Option<BTreeSet<Key>>) {
        if others.is_none() {
            self.suspicion = None;
        }
        self.other_successors = others;
    }

    /// Whether a Lease of the leader names this process as a successor.
    pub(super) const fn is_monitoring(&self) -> bool {
        self.other_successors.is_some()
    }

    /// Whether a promise is in force.
    pub(super) fn has_promised(&self, now: Instant) -> bool {
        now < self.promise_ends_at()
    }

    fn promise_ends_at(&self) -> Instant {
        self.promised_at + self.interval * PROMISE_INTERVALS
    }

    /// Renews the promise, and returns whether the heartbeat is to be acknowledged.
    pub(super) fn handle_heartbeat(&mut self, now: Instant, heartbeat: &Message, interval: Duration) -> bool {
        // A copy arrives on another path, whose way back may be the only one that works. It extends nothing.
        if self.last_heartbeat == Some(*heartbeat) {
            return self.has_promised(now);
        }
        // A replayed or reordered heartbeat must not make a failed leader look alive.
        if self.last_heartbeat.is_some_and(|last| heartbeat.stamp <= last.stamp) {
            return false;
        }

        self.interval = interval;
        self.promised_at = now;
        self.last_heartbeat = Some(*heartbeat);
        self.suspicion = None;
        true
    }

    /// When the leader becomes suspected, unless a heartbeat arrives.
    fn suspect_at(&self) -> Option<Instant> {
        if !self.is_monitoring() || self.is_suspected() {
            return None;
        }
        Some(self.promised_at + self.interval * SUSPICION_INTERVALS)
    }

    /// Begins a suspicion if heartbeats are overdue. Returns whether it has.
    pub(super) fn poll_suspicion(&mut self, now: Instant) -> bool {
        if self.suspect_at().is_none_or(|at| now < at) {
            return false;
        }

        // If this node was paused, the leader may have been too, and gets time to send again.
        let silent_from = self.promise_ends_at().max(now + self.interval * SUSPICION_INTERVALS);
        self.suspicion = Some(Suspicion::new(self.promised_at, silent_from));
        true
    }

    /// Restarts the current suspicion, if any. The leader counts as silent no earlier than `from`.
    pub(super) fn postpone(&mut self, now: Instant, from: Instant) {
        if let Some(suspicion) = &mut self.suspicion {
            *suspicion = Suspicion::new(now, from.max(suspicion.silent_from));
        }
    }

    pub(super) const fn is_suspected(&self) -> bool {
        self.suspicion.is_some()
    }

    /// When the next query is due.
    fn query_at(&self) -> Option<Instant> {
        let suspicion = self.suspicion.as_ref()?;
        let Some(last) = suspicion.queried_at else { return Some(suspicion.silent_from) };
        let is_in_burst = last < suspicion.silent_from + self.interval * BURST_INTERVALS;
        let pause = if is_in_burst { self.interval / BURST_QUERIES } else { self.interval };
        Some(last + pause)
    }

    /// If a query is due, records it as sent and returns the successors to send it to.
    pub(super) fn poll_queries(&mut self, now: Instant) -> BTreeSet<Key> {
        if self.query_at().is_none_or(|at| now < at) {
            return BTreeSet::new();
        }
        if let Some(suspicion) = &mut self.suspicion {
            suspicion.queried_at = Some(now);
        }
        self.other_successors.clone().unwrap_or_default()
    }

    /// Records another successor's answer to a query. `is_silent` is whether its promise had expired.
    pub(super) fn handle_answer(&mut self, from: Key, message: &Message, is_silent: bool) {
        let Some(suspicion) = &mut self.suspicion else { return };
        let queried_at = message.stamp;

        // An answer counts only if this process has had no promise in force since the query.
        if queried_at + STAMP_RESOLUTION <= suspicion.silent_from {
            return;
        }
        // Answers can be reordered.
        if suspicion.answers.get(&from).is_some_and(|last| queried_at <= last.queried_at) {
            return;
        }

        let opinion = if is_silent {
            Opinion::Agrees { at: queried_at, is_store_failing: message.is_store_failing }
        } else {
            Opinion::Disagrees
        };
        suspicion.answers.insert(from, Answer { queried_at, opinion });
    }

    /// What is known about the leader's silence. `None` until the first query, which is sent only after this process's
    /// own promise has expired.
    pub(super) fn silence(&self, now: Instant, is_host_silent: bool) -> Option<Silence> {
        let suspicion = self.suspicion.as_ref()?;
        let checked_at = suspicion.queried_at?;

        let mut opinions = BTreeMap::new();
        for other in self.other_successors.iter().flatten() {
            // A successor has no opinion until it has answered, and loses it if it stops answering.
            let answer = suspicion.answers.get(other);
            let unanswered_since = answer.map_or(suspicion.silent_from, |answer| answer.queried_at);
            if now >= unanswered_since + self.interval * ABSENCE_INTERVALS {
                opinions.insert(*other, Opinion::Absent);
            } else if let Some(answer) = answer {
                opinions.insert(*other, answer.opinion);
            }
        }
        Some(Silence { since: suspicion.since, checked_at, opinions, is_host_silent })
    }

    /// Whether the leader reports that it cannot reach the lease store.
    pub(super) fn reports_store_failure(&self, now: Instant) -> bool {
        self.has_promised(now) && self.last_heartbeat.is_some_and(|heartbeat| heartbeat.is_store_failing)
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 3] {
        [self.suspect_at(), self.query_at(), Some(self.promise_ends_at())]
    }
}
