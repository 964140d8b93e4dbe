//! Tracks whether the node has a working BGP session. Performs no I/O.
//!
//! A session works if it is Established and its link has carrier. Carrier loss counts immediately, the loss of all
//! sessions after [`SESSION_LOSS_GRACE`], and a starting node has [`STARTUP_GRACE`] to establish one.

use std::time::Duration;

use vipcast_base::time::{Instant, SESSION_LOSS_GRACE};

/// How long after start-up a node may have no session.
pub(crate) const STARTUP_GRACE: Duration = Duration::from_secs(10);

/// The combined state of the BGP sessions and their links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sessions {
    /// At least one is Established, over a link that has carrier.
    Established,
    /// None is Established.
    None,
    /// A required link has no carrier; the text names it.
    LinkDown(String),
}

/// Whether the node's advertisements reach a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Connectivity {
    /// They do, or did within the last [`SESSION_LOSS_GRACE`].
    Connected,
    /// No session yet, within the start-up grace period.
    Starting,
    /// They do not, for this reason.
    Disconnected(String),
}

/// Debounces the session state.
#[derive(Clone, Debug)]
pub(crate) struct ConnectivityTracker {
    phase: Phase,
    /// Whether there ever was a session.
    was_connected: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Up,
    /// Disconnected, which is reported from `grace_until`.
    Down {
        grace_until: Instant,
        reason: String,
    },
}

const NO_SESSION: &str = "no BGP session is established";

impl ConnectivityTracker {
    /// Starts the grace period.
    #[must_use]
    pub(crate) fn new(now: Instant) -> Self {
        let phase = Phase::Down { grace_until: now + STARTUP_GRACE, reason: NO_SESSION.to_owned() };
        Self { phase, was_connected: false }
    }

    /// Records the current session state.
    pub(crate) fn update(&mut self, now: Instant, sessions: &Sessions) {
        if *sessions == Sessions::Established {
            self.was_connected = true;
        }
        self.phase = match (&self.phase, sessions) {
            (_, Sessions::Established) => Phase::Up,
            (Phase::Up, Sessions::None) => {
                Phase::Down { grace_until: now + SESSION_LOSS_GRACE, reason: NO_SESSION.to_owned() }
            }
            // Keep the original reason when the session over a dead link times out.
            (Phase::Down { .. }, Sessions::None) => return,
            // Carrier loss leaves no doubt, so it gets no grace period, and ends one that is running.
            (Phase::Up, Sessions::LinkDown(reason)) => Phase::Down { grace_until: now, reason: reason.clone() },
            (Phase::Down { grace_until, .. }, Sessions::LinkDown(reason)) => {
                Phase::Down { grace_until: now.min(*grace_until), reason: reason.clone() }
            }
        };
    }

    /// The connectivity at `now`.
    #[must_use]
    pub(crate) fn connectivity(&self, now: Instant) -> Connectivity {
        match &self.phase {
            Phase::Down { grace_until, reason } if now >= *grace_until => Connectivity::Disconnected(reason.clone()),
            Phase::Down { .. } if !self.was_connected => Connectivity::Starting,
            Phase::Down { .. } | Phase::Up => Connectivity::Connected,
        }
    }

    /// When the result next changes without new input.
    #[must_use]
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.phase {
            Phase::Down { grace_until, .. } if now < grace_until => Some(grace_until),
            Phase::Down { .. } | Phase::Up => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    /// The connectivity and the next deadline.
    fn status(tracker: &ConnectivityTracker, millis: u64) -> (Connectivity, Option<Instant>) {
        (tracker.connectivity(at(millis)), tracker.next_deadline(at(millis)))
    }

    fn no_session() -> Connectivity {
        Connectivity::Disconnected("no BGP session is established".to_owned())
    }

    fn no_carrier() -> Connectivity {
        Connectivity::Disconnected("no carrier on eth0, used by the BGP sessions".to_owned())
    }

    fn link_down() -> Sessions {
        Sessions::LinkDown("no carrier on eth0, used by the BGP sessions".to_owned())
    }

    #[test]
    fn a_starting_node_has_a_grace_period() {
        let mut tracker = ConnectivityTracker::new(at(0));
        tracker.update(at(100), &Sessions::None);
        assert_eq!(status(&tracker, 9_999), (Connectivity::Starting, Some(at(10_000))));
        assert_eq!(status(&tracker, 10_000), (no_session(), None));
        tracker.update(at(12_000), &Sessions::Established);
        assert_eq!(status(&tracker, 12_000), (Connectivity::Connected, None));
    }

    #[test]
    fn a_brief_session_loss_is_tolerated() {
        let mut tracker = ConnectivityTracker::new(at(0));
        tracker.update(at(100), &Sessions::Established);
        tracker.update(at(200), &Sessions::None);
        assert_eq!(status(&tracker, 1_199), (Connectivity::Connected, Some(at(1_200))));
        tracker.update(at(1_199), &Sessions::Established);
        assert_eq!(status(&tracker, 5_000), (Connectivity::Connected, None));
        tracker.update(at(5_000), &Sessions::None);
        tracker.update(at(5_500), &Sessions::None);
        assert_eq!(status(&tracker, 6_000), (no_session(), None));
    }

    #[test]
    fn lost_carrier_counts_at_once_and_for_as_long_as_there_is_no_session() {
        let mut tracker = ConnectivityTracker::new(at(0));
        tracker.update(at(100), &Sessions::Established);
        tracker.update(at(200), &link_down());
        assert_eq!(status(&tracker, 200), (no_carrier(), None));
        tracker.update(at(300), &Sessions::None);
        assert_eq!(status(&tracker, 300), (no_carrier(), None));
        tracker.update(at(400), &Sessions::Established);
        assert_eq!(status(&tracker, 400), (Connectivity::Connected, None));
    }

    #[test]
    fn lost_carrier_ends_the_tolerance_of_a_session_loss() {
        let mut tracker = ConnectivityTracker::new(at(0));
        tracker.update(at(0), &Sessions::Established);
        tracker.update(at(100), &Sessions::None);
        tracker.update(at(500), &link_down());
        assert_eq!(status(&tracker, 500), (no_carrier(), None));
    }
}
