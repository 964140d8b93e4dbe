//! The leader's side of the heartbeats to one process: when to send heartbeats, and which promise is in force.
//!
//! Each acknowledgement is a *promise* not to take over. The timers count from the last acknowledged heartbeat:
//!
//! | Intervals | Event |
//! |---|---|
//! | 1.5 | The next heartbeat has gone unanswered, so a burst begins. |
//! | 2 | The process no longer counts as responsive, which can start a test of this node's own path. |
//! | 2.5 | The promise is overdue, so the leader stops naming the process as a successor. |
//! | 4 | The leader stops relying on the promise. |
//!
//! A heartbeat states an interval, and every release promises five of those. A patient leader states a longer one, and
//! relies on four of them. It sends as often as before, and the burst and the overdue time keep their distance from the
//! end.

use std::time::Duration;

use super::{PROMISE_INTERVALS, Paths, SELF_FENCE_INTERVALS, SUSPICION_INTERVALS};
use crate::liveness::evidence::{Promise, Quality};
use crate::liveness::message::{Message, STAMP_RESOLUTION};
use vipcast_base::time::Instant;

/// After this long without an acknowledgement, heartbeats are sent only every [`SLOW_INTERVAL`].
const ABSENT_AFTER: Duration = Duration::from_secs(5);
/// The time between heartbeats to a process that is probably gone.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The number of heartbeats per interval while an acknowledgement is missing. It makes false suspicions rare.
const BURST_HEARTBEATS: u32 = 5;

/// The newest heartbeat that was acknowledged.
#[derive(Clone, Copy, Debug)]
struct AcknowledgedHeartbeat {
    sent: Instant,
    /// The shortest interval that this heartbeat or a later one may have stated.
    stated_interval: Duration,
    promise: Promise,
}

/// Schedules the heartbeats to one successor or candidate, and derives its promise from the acknowledgements.
#[derive(Clone, Debug)]
pub(super) struct Sender {
    /// The heartbeat interval.
    interval: Duration,
    /// The interval in the heartbeats that are sent after `stated_since`.
    stated_interval: Duration,
    stated_since: Instant,
    /// When the first heartbeat is due.
    created_at: Instant,
    /// When the last heartbeat was sent.
    last_sent: Option<Instant>,
    last_acknowledged: Option<AcknowledgedHeartbeat>,
    /// When the promise counts as steady, unless it becomes overdue.
    steady_at: Instant,
}

impl Sender {
    pub(super) const fn new(now: Instant, interval: Duration) -> Self {
        Self {
            interval,
            stated_interval: interval,
            stated_since: now,
            created_at: now,
            last_sent: None,
            last_acknowledged: None,
            steady_at: now,
        }
    }

    /// Applies the interval that heartbeats state from now on. A longer one counts once it is acknowledged. A shorter
    /// one counts at once, because it cuts the promise short even if its acknowledgement is lost.
    pub(super) fn set_stated_interval(&mut self, now: Instant, interval: Duration) {
        if interval == self.stated_interval {
            return;
        }
        self.stated_interval = interval;
        self.stated_since = now;
        if let Some(last) = &mut self.last_acknowledged {
            last.stated_interval = last.stated_interval.min(interval);
        }
    }

    /// When the last acknowledged heartbeat was sent.
    pub(super) fn acknowledged_stamp(&self) -> Option<Instant> {
        self.last_acknowledged.map(|last| last.sent)
    }

    /// The time that is `intervals` after the last acknowledged heartbeat was sent, plus what patience adds.
    fn after_intervals(&self, intervals: u32) -> Option<Instant> {
        let last = self.last_acknowledged?;
        let extension = last.stated_interval.saturating_sub(self.interval) * SELF_FENCE_INTERVALS;
        Some(last.sent + extension + self.interval * intervals)
    }

    /// Half an interval after the first heartbeat that is not acknowledged.
    fn burst_at(&self) -> Option<Instant> {
        Some(self.after_intervals(1)? + self.interval / 2)
    }

    /// When the process stops counting as responsive.
    fn suspected_at(&self) -> Option<Instant> {
        Some(self.acknowledged_stamp()? + self.interval * SUSPICION_INTERVALS)
    }

    /// When the leader stops naming the process as a successor.
    fn overdue_at(&self) -> Option<Instant> {
        Some(self.after_intervals(SUSPICION_INTERVALS)? + self.interval / 2)
    }

    /// When the leader stops relying on the promise.
    fn expires_at(&self) -> Option<Instant> {
        self.after_intervals(SELF_FENCE_INTERVALS)
    }

    /// When the next heartbeat is due, either a regular one or one of a burst.
    fn send_at(&self) -> Instant {
        let Some(sent) = self.last_sent else { return self.created_at };
        let tick = self.next_tick(sent);
        self.retry_at(sent).map_or(tick, |retry| retry.min(tick))
    }

    /// The regular heartbeat after the one at `sent`. All senders use the same ticks, so that one wakeup serves them.
    fn next_tick(&self, sent: Instant) -> Instant {
        let is_absent = sent >= self.expires_at().unwrap_or(self.created_at) + ABSENT_AFTER;
        let period = if is_absent { SLOW_INTERVAL.max(self.interval) } else { self.interval };
        // Ticks are the multiples of the period since boot.
        let nanos_past_tick = sent.since_boot().as_nanos() % period.as_nanos().max(1);
        let past_tick = Duration::from_nanos(u64::try_from(nanos_past_tick).unwrap_or_default());
        (sent + period).saturating_sub(past_tick)
    }

    /// The next heartbeat of a burst, which starts half an interval after a miss and ends with the promise.
    fn retry_at(&self, sent: Instant) -> Option<Instant> {
        let retry_at = self.burst_at()?.max(sent + self.interval / BURST_HEARTBEATS);
        let expires_at = self.expires_at()?;
        if retry_at < expires_at { Some(retry_at) } else { None }
    }

    /// Makes the next heartbeat due, without waiting for a tick.
    pub(super) const fn send_at_once(&mut self) {
        self.last_sent = None;
    }

    /// If a heartbeat is due, records it as sent and returns the paths on which to send it.
    pub(super) fn poll_heartbeat(&mut self, now: Instant) -> Option<Paths> {
        if now < self.send_at() {
            return None;
        }

        // After a miss the working path may have failed, so all are tried before the successor suspects the leader.
        let paths = if self.is_acknowledged() { Paths::Working } else { Paths::All };
        self.last_sent = Some(now);
        Some(paths)
    }

    /// Whether the last heartbeat has been acknowledged.
    pub(super) fn is_acknowledged(&self) -> bool {
        let Some(last) = self.last_acknowledged else { return false };
        // The echoed timestamp is rounded down.
        self.last_sent.is_none_or(|sent| last.sent + STAMP_RESOLUTION > sent)
    }

    pub(super) fn handle_acknowledgement(&mut self, now: Instant, message: &Message, is_replaced: bool) {
        // A duplicate or reordered acknowledgement extends nothing.
        if self.last_acknowledged.is_some_and(|last| message.stamp <= last.sent) {
            return;
        }

        // A process that has just started or resumed to respond has to prove itself before it is named as a successor.
        let previous_promise = self.promise(now);
        if previous_promise.is_none_or(|promise| promise.quality == Quality::Overdue) {
            self.steady_at = now + self.interval * PROMISE_INTERVALS;
        }

        // After a gap a new series of promises begins. It does not protect the Lease records that the leader wrote
        // before it.
        let since = previous_promise.map_or(now, |promise| promise.since);
        // The quality depends on the time, so `Self::promise` replaces it.
        let promise = Promise { since, quality: Quality::New, is_store_failing: message.is_store_failing, is_replaced };
        let stated_interval = if message.stamp > self.stated_since {
            self.stated_interval
        } else {
            self.last_acknowledged.map_or(self.interval, |last| last.stated_interval)
        };
        self.last_acknowledged = Some(AcknowledgedHeartbeat { sent: message.stamp, stated_interval, promise });
    }

    /// Whether a heartbeat of the last [`SUSPICION_INTERVALS`] was acknowledged.
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.suspected_at().is_some_and(|at| now < at)
    }

    /// The promise that the leader may rely on at `now`.
    pub(super) fn promise(&self, now: Instant) -> Option<Promise> {
        if now >= self.expires_at()? {
            return None;
        }
        let quality = if now >= self.overdue_at()? {
            Quality::Overdue
        } else if now >= self.steady_at {
            Quality::Steady
        } else {
            Quality::New
        };
        Some(Promise { quality, ..self.last_acknowledged?.promise })
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 4] {
        [Some(self.send_at()), self.suspected_at(), self.overdue_at(), self.expires_at()]
    }
}

#[cfg(test)]
mod tests;
