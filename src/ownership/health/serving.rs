//! Tracks whether the node can bind and advertise its VIPs. Performs no I/O.
//!
//! Only the leader can detect such a failure. A node therefore stays degraded after handing over, twice as long each
//! time, so that the lease does not keep rotating if every node fails.

use std::time::Duration;

use crate::base::time::Instant;

/// How long a failure is tolerated. Within this time a binding is retried and a session re-established.
pub const MOMENT: Duration = Duration::from_secs(2);
/// How long a first failure is remembered.
pub const REMEMBERED: Duration = Duration::from_secs(60);
/// The longest time a failure is remembered.
const MAX_PENALTY: Duration = Duration::from_secs(24 * 3600);

/// How many of its assigned VIPs this node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Served {
    /// It has no VIPs assigned.
    Nothing,
    /// All of them, as far as the node can tell.
    All,
    /// Some are missing; why.
    Part(String),
    /// None is served; why.
    None(String),
}

/// Whether this node can serve its VIPs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ability {
    /// It can.
    Able,
    /// Degraded, for this reason: a healthy node should take over.
    Hampered(String),
    /// It serves none, for this reason: any other node should take over.
    Unable(String),
}

/// Debounces and remembers failures to serve.
#[derive(Clone, Debug)]
pub struct Serving {
    state: State,
    /// How long the next failure is remembered.
    penalty: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Able,
    /// Failing, which is reported from `counts_from`.
    Failing {
        counts_from: Instant,
        ability: Ability,
    },
    /// It failed, and serves nothing now.
    Failed {
        until: Instant,
        why: String,
    },
}

impl Default for Serving {
    fn default() -> Self {
        Self { state: State::Able, penalty: REMEMBERED }
    }
}

impl Serving {
    /// Records what is currently served.
    pub fn see(&mut self, now: Instant, served: Served) {
        let ability = match served {
            Served::All => return *self = Self::default(),
            Served::Nothing => return self.become_idle(now),
            Served::Part(why) => Ability::Hampered(why),
            Served::None(why) => Ability::Unable(why),
        };
        let counts_from = match &self.state {
            State::Able => now + MOMENT,
            State::Failing { counts_from, .. } => *counts_from,
            State::Failed { .. } => now,
        };
        self.state = State::Failing { counts_from, ability };
    }

    fn become_idle(&mut self, now: Instant) {
        match &self.state {
            State::Failing { counts_from, ability: Ability::Hampered(why) | Ability::Unable(why) }
                if now >= *counts_from =>
            {
                self.state = State::Failed { until: now + self.penalty, why: why.clone() };
                self.penalty = (self.penalty * 2).min(MAX_PENALTY);
            }
            State::Failed { until, .. } if now < *until => {}
            State::Able | State::Failing { .. } | State::Failed { .. } => self.state = State::Able,
        }
    }

    /// The node's ability at `now`.
    #[must_use]
    pub fn ability(&self, now: Instant) -> Ability {
        match &self.state {
            State::Failing { counts_from, ability } if now >= *counts_from => ability.clone(),
            State::Failed { until, why } if now < *until => Ability::Hampered(format!("{why} (recent failure)")),
            State::Able | State::Failing { .. } | State::Failed { .. } => Ability::Able,
        }
    }

    /// When the result next changes without new input.
    #[must_use]
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.state {
            State::Failing { counts_from: at, .. } | State::Failed { until: at, .. } => Some(at).filter(|at| now < *at),
            State::Able => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn none() -> Served {
        Served::None("bind it".to_owned())
    }

    #[test]
    fn what_is_missing_counts_after_a_moment() {
        let mut serving = Serving::default();
        serving.see(at(10), none());
        assert_eq!((serving.ability(at(11)), serving.next_deadline(at(11))), (Ability::Able, Some(at(12))));
        serving.see(at(11), Served::Part("bind one".to_owned()));
        assert_eq!(serving.ability(at(12)), Ability::Hampered("bind one".to_owned()));
        serving.see(at(12), none());
        assert_eq!(
            (serving.ability(at(12)), serving.next_deadline(at(12))),
            (Ability::Unable("bind it".to_owned()), None)
        );
        serving.see(at(13), Served::All);
        assert_eq!((serving.ability(at(13)), serving.next_deadline(at(13))), (Ability::Able, None));
    }

    #[test]
    fn who_failed_is_hampered_for_a_while_each_time_longer_until_it_succeeds() {
        let mut serving = Serving::default();
        let mut lasts = |from: u64, after: Served| {
            serving.see(at(from), none());
            serving.see(at(from + 2), Served::Nothing);
            let end = serving.next_deadline(at(from + 2)).unwrap();
            assert_eq!(serving.ability(at(from + 2)), Ability::Hampered("bind it (recent failure)".to_owned()));
            assert_eq!(serving.ability(end), Ability::Able);
            serving.see(end, after);
            (end - at(from + 2)).as_secs()
        };
        let all = [lasts(0, Served::Nothing), lasts(1000, Served::All), lasts(2000, Served::Nothing)];
        assert_eq!(all, [60, 120, 60]);
    }

    #[test]
    fn what_was_missing_for_less_than_a_moment_is_forgotten() {
        let mut serving = Serving::default();
        serving.see(at(10), none());
        serving.see(at(11), Served::Nothing);
        assert_eq!((serving.ability(at(12)), serving.next_deadline(at(12))), (Ability::Able, None));
    }
}
