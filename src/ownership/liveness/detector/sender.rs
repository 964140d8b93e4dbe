//! The leader's side of a session: when to send heartbeats, and which promise is in force.

use std::time::Duration;

use super::{PROMISED, Paths, RELIED_ON, SUSPECTED};
use crate::base::time::Instant;
use crate::ownership::liveness::evidence::{Promise, Quality};
use crate::ownership::liveness::message::Message;

/// After this long without an acknowledgement, heartbeats are sent only every [`SLOW_INTERVAL`].
const PATIENCE: Duration = Duration::from_secs(5);
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// The number of heartbeats per interval while an acknowledgement is missing. It makes false suspicions rare.
const BURST: u32 = 5;

#[derive(Debug)]
pub(super) struct Sender {
    interval: Duration,
    created: Instant,
    sent: Option<Instant>,
    /// When the last acknowledged heartbeat was sent, and the promise.
    acknowledged: Option<(Instant, Promise)>,
    /// When the promise counts as steady, unless it becomes overdue.
    steady_at: Instant,
}

impl Sender {
    pub(super) const fn new(now: Instant, interval: Duration) -> Self {
        Self { interval, created: now, sent: None, acknowledged: None, steady_at: now }
    }

    /// The time that is `halves` half intervals after the last acknowledged heartbeat.
    fn after(&self, halves: u32) -> Option<Instant> {
        self.acknowledged.map(|(sent, _)| sent + self.interval * halves / 2)
    }

    fn overdue_at(&self) -> Option<Instant> {
        self.after(2 * SUSPECTED + 1)
    }

    fn expires_at(&self) -> Option<Instant> {
        self.after(2 * RELIED_ON)
    }

    fn send_at(&self) -> Instant {
        let Some(sent) = self.sent else { return self.created };
        let is_absent = sent >= self.expires_at().unwrap_or(self.created) + PATIENCE;
        let period = if is_absent { SLOW_INTERVAL.max(self.interval) } else { self.interval };
        // All sessions use the same ticks, so that one wakeup serves them.
        let phase = sent.since_boot().as_nanos() % period.as_nanos().max(1);
        let tick = (sent + period).saturating_sub(Duration::from_nanos(u64::try_from(phase).unwrap_or_default()));
        let retry = self.after(3).map(|at| at.max(sent + self.interval / BURST));
        retry.filter(|at| Some(*at) < self.expires_at()).map_or(tick, |at| at.min(tick))
    }

    /// The paths on which to send a heartbeat now, if one is due.
    pub(super) fn send(&mut self, now: Instant) -> Option<Paths> {
        if now < self.send_at() {
            return None;
        }
        // Timestamps in messages are rounded down.
        let acknowledged = self.acknowledged.map(|(sent, _)| sent + Duration::from_micros(1));
        let was_acknowledged = acknowledged > self.sent;
        self.sent = Some(now);
        Some(if was_acknowledged { Paths::Working } else { Paths::All })
    }

    pub(super) fn acknowledge(&mut self, now: Instant, message: &Message, is_replaced: bool) {
        if self.acknowledged.is_some_and(|(sent, _)| message.stamp <= sent) {
            return;
        }
        let before = self.promise(now);
        if before.is_none_or(|promise| promise.quality == Quality::Overdue) {
            self.steady_at = now + self.interval * PROMISED;
        }
        let since = before.map_or(now, |promise| promise.since);
        let promise = Promise { since, quality: Quality::New, is_store_failing: message.is_store_failing, is_replaced };
        self.acknowledged = Some((message.stamp, promise));
    }

    pub(super) fn is_recent(&self, now: Instant) -> bool {
        self.after(2 * SUSPECTED).is_some_and(|at| now < at)
    }

    pub(super) fn promise(&self, now: Instant) -> Option<Promise> {
        let (_, promise) = self.acknowledged.filter(|_| Some(now) < self.expires_at())?;
        let quality = match now >= self.steady_at {
            _ if Some(now) >= self.overdue_at() => Quality::Overdue,
            true => Quality::Steady,
            false => Quality::New,
        };
        Some(Promise { quality, ..promise })
    }

    pub(super) fn deadlines(&self) -> [Option<Instant>; 4] {
        [Some(self.send_at()), self.after(2 * SUSPECTED), self.overdue_at(), self.expires_at()]
    }
}
