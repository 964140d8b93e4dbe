//! Decides how long a session stays down for another speaker that has disconnected and may return. Pure.

use std::time::Duration;

use crate::base::time::Instant;

/// The bounds of the hold-off, which otherwise equals the time since the speaker was first seen. The longest covers the
/// usual Graceful Restart time and connect retry time, both 120 s.
const MIN_HOLD_OFF: Duration = Duration::from_secs(10);
const MAX_HOLD_OFF: Duration = Duration::from_secs(150);

/// The result of a search for another speaker's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SearchResult {
    None,
    /// A speaker that may be vipcast's predecessor. It causes no hold-off, which would delay the takeover.
    Speaker,
    /// A routing daemon, which reconnects after a restart.
    RoutingDaemon,
}

/// Tracks other speakers on a session's addresses. The *hold-off* is the time after such a speaker has disconnected in
/// which the session stays down, so that the speaker can reconnect.
#[derive(Debug, Default)]
pub(super) struct HoldOff {
    /// When a speaker that is expected to return was first seen.
    first_seen: Option<Instant>,
    /// Whether the last search found a connection.
    is_present: bool,
    /// When the hold-off ends.
    until: Option<Instant>,
    /// Since when the router has rejected every attempt with Cease, Connection Collision Resolution.
    colliding_since: Option<Instant>,
}

impl HoldOff {
    /// Records the result of a search.
    pub(super) fn observe(&mut self, now: Instant, result: SearchResult) {
        if result == SearchResult::RoutingDaemon {
            self.first_seen.get_or_insert(now);
        }
        let has_left = self.is_present && result == SearchResult::None;
        // Without `first_seen`, the speaker was never seen as a routing daemon, and is not expected to return.
        if has_left && self.first_seen.is_some() {
            self.start(now);
        }
        self.is_present = result != SearchResult::None;
    }

    /// Starts the hold-off for a speaker that has no connection at the moment. It grows with the time since the speaker
    /// was first seen, until it covers the interval between that speaker's connection attempts.
    pub(super) fn start(&mut self, now: Instant) {
        let first_seen = *self.first_seen.get_or_insert(now);
        let hold_off = (now - first_seen).clamp(MIN_HOLD_OFF, MAX_HOLD_OFF);
        self.until = Some(now + hold_off);
    }

    /// Records a Cease, Connection Collision Resolution. For up to `stale_session_time`, the router's other session may
    /// be an earlier one of this node that has not timed out.
    pub(super) fn record_collision(&mut self, now: Instant, stale_session_time: Duration) {
        let since = *self.colliding_since.get_or_insert(now);
        if now - since >= stale_session_time {
            self.start(now);
        }
    }

    /// Records that the router has accepted an attempt, or rejected it for another reason.
    pub(super) const fn end_collisions(&mut self) {
        self.colliding_since = None;
    }

    pub(super) fn is_running(&self, now: Instant) -> bool {
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    /// The first second from `from` on at which the session may connect.
    fn end(hold_off: &HoldOff, from: u64) -> u64 {
        (from..1000).find(|second| !hold_off.is_running(at(*second))).unwrap()
    }

    #[test]
    fn a_routing_daemon_is_awaited_for_as_long_as_it_was_seen_and_a_predecessor_is_not() {
        use SearchResult::{RoutingDaemon, Speaker};
        // The length of the hold-off after a speaker that was connected from second 0 until `left_at`.
        let length = |result, left_at| {
            let mut hold_off = HoldOff::default();
            hold_off.observe(at(0), result);
            // A daemon that shuts down may close its listener first.
            hold_off.observe(at(left_at), Speaker);
            hold_off.observe(at(left_at), SearchResult::None);
            hold_off.observe(at(left_at + 1), SearchResult::None);
            end(&hold_off, left_at) - left_at
        };
        assert_eq!(length(Speaker, 500), 0);
        assert_eq!(length(RoutingDaemon, 1), 10, "the minimum");
        assert_eq!(length(RoutingDaemon, 40), 40);
        assert_eq!(length(RoutingDaemon, 500), 150, "the maximum");
    }

    #[test]
    fn the_hold_off_grows_until_it_covers_a_speakers_connect_retry_time() {
        let mut hold_off = HoldOff::default();
        let ends = [0, 120, 240].map(|attempt| {
            hold_off.start(at(attempt));
            end(&hold_off, attempt)
        });
        assert_eq!(ends, [10, 240, 390]);
    }

    #[test]
    fn collisions_count_only_if_they_outlast_a_stale_session() {
        let mut hold_off = HoldOff::default();
        let collide = |hold_off: &mut HoldOff, second| {
            hold_off.record_collision(at(second), Duration::from_secs(30));
            end(hold_off, second)
        };
        assert_eq!([0, 29, 30, 70].map(|second| collide(&mut hold_off, second)), [0, 29, 40, 110]);
        hold_off.end_collisions();
        assert_eq!(collide(&mut hold_off, 200), 200);
    }
}
