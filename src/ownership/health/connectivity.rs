//! Tracks whether the node has a working BGP session. Performs no I/O.
//!
//! A session works if it is Established and its link has carrier. Carrier loss counts immediately, the loss of all
//! sessions after [`BLIP`], and a starting node has [`GRACE`] to establish one.

use std::time::Duration;

use crate::base::time::Instant;

/// How long after start-up a node may have no session.
pub const GRACE: Duration = Duration::from_secs(10);

/// How long the loss of all sessions is tolerated. A session that a router resets is back within this time.
pub const BLIP: Duration = Duration::from_secs(1);

/// The combined state of the BGP sessions and their links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Sessions {
    /// One at least is Established, over a link that has its carrier.
    Some,
    /// None is Established.
    None,
    /// A required link has no carrier; the text names it.
    Dark(String),
}

/// Whether the node's advertisements reach a router.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hearing {
    /// They do, or did within the last [`BLIP`].
    Heard,
    /// No session yet, within the start-up grace period.
    NotYet,
    /// They do not, for this reason.
    Unheard(String),
}

/// Debounces the session state.
#[derive(Clone, Debug)]
pub struct Heard {
    state: State,
    /// Whether there ever was a session.
    was_heard: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Heard,
    /// Disconnected, which is reported from `counts_from`.
    Silent {
        counts_from: Instant,
        why: String,
    },
}

const NO_SESSION: &str = "no BGP session is established";

impl Heard {
    /// Starts the grace period.
    #[must_use]
    pub fn new(now: Instant) -> Self {
        let state = State::Silent { counts_from: now + GRACE, why: NO_SESSION.to_owned() };
        Self { state, was_heard: false }
    }

    /// Records the current session state.
    pub fn see(&mut self, now: Instant, sessions: &Sessions) {
        self.was_heard |= *sessions == Sessions::Some;
        self.state = match (&self.state, sessions) {
            (_, Sessions::Some) => State::Heard,
            (State::Heard, Sessions::None) => State::Silent { counts_from: now + BLIP, why: NO_SESSION.to_owned() },
            // Keep the original reason when the session over a dead link times out.
            (State::Silent { .. }, Sessions::None) => return,
            (State::Heard, Sessions::Dark(why)) => State::Silent { counts_from: now, why: why.clone() },
            (State::Silent { counts_from, .. }, Sessions::Dark(why)) => {
                State::Silent { counts_from: now.min(*counts_from), why: why.clone() }
            }
        };
    }

    /// The connectivity at `now`.
    #[must_use]
    pub fn hearing(&self, now: Instant) -> Hearing {
        match &self.state {
            State::Silent { counts_from, why } if now >= *counts_from => Hearing::Unheard(why.clone()),
            State::Silent { .. } if !self.was_heard => Hearing::NotYet,
            State::Silent { .. } | State::Heard => Hearing::Heard,
        }
    }

    /// When the result next changes without new input.
    #[must_use]
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.state {
            State::Silent { counts_from, .. } if now < counts_from => Some(counts_from),
            State::Silent { .. } | State::Heard => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    /// What is known and what comes next.
    fn says(heard: &Heard, millis: u64) -> (Hearing, Option<Instant>) {
        (heard.hearing(at(millis)), heard.next_deadline(at(millis)))
    }

    fn no_session() -> Hearing {
        Hearing::Unheard("no BGP session is established".to_owned())
    }

    fn no_carrier() -> Hearing {
        Hearing::Unheard("no carrier on eth0, used by the BGP sessions".to_owned())
    }

    fn dark() -> Sessions {
        Sessions::Dark("no carrier on eth0, used by the BGP sessions".to_owned())
    }

    #[test]
    fn after_the_start_there_is_a_grace() {
        let mut heard = Heard::new(at(0));
        heard.see(at(100), &Sessions::None);
        assert_eq!(says(&heard, 9_999), (Hearing::NotYet, Some(at(10_000))));
        assert_eq!(says(&heard, 10_000), (no_session(), None));
        heard.see(at(12_000), &Sessions::Some);
        assert_eq!(says(&heard, 12_000), (Hearing::Heard, None));
    }

    #[test]
    fn a_blip_does_not_count_and_ends_the_grace() {
        let mut heard = Heard::new(at(0));
        heard.see(at(100), &Sessions::Some);
        heard.see(at(200), &Sessions::None);
        assert_eq!(says(&heard, 1_199), (Hearing::Heard, Some(at(1_200))));
        heard.see(at(1_199), &Sessions::Some);
        assert_eq!(says(&heard, 5_000), (Hearing::Heard, None));
        heard.see(at(5_000), &Sessions::None);
        heard.see(at(5_500), &Sessions::None);
        assert_eq!(says(&heard, 6_000), (no_session(), None));
    }

    #[test]
    fn lost_carrier_counts_at_once_and_for_as_long_as_there_is_no_session() {
        let mut heard = Heard::new(at(0));
        heard.see(at(100), &Sessions::Some);
        heard.see(at(200), &dark());
        assert_eq!(says(&heard, 200), (no_carrier(), None));
        heard.see(at(300), &Sessions::None);
        assert_eq!(says(&heard, 300), (no_carrier(), None));
        heard.see(at(400), &Sessions::Some);
        assert_eq!(says(&heard, 400), (Hearing::Heard, None));
    }

    #[test]
    fn lost_carrier_ends_a_blip() {
        let mut heard = Heard::new(at(0));
        heard.see(at(0), &Sessions::Some);
        heard.see(at(100), &Sessions::None);
        heard.see(at(500), &dark());
        assert_eq!(says(&heard, 500), (no_carrier(), None));
    }
}
