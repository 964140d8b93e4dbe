//! Keeps a peer that fails in the same way on every attempt out of the log. Pure.

use crate::protocols::bgp::fsm::StateName;

/// How many consecutive attempts with the same failure are logged.
const LOGGED_REPEATS: u8 = 3;

/// The failure of the latest attempts.
#[derive(Debug, Default)]
pub(super) struct RepeatedFailure {
    reason: String,
    /// How many consecutive attempts have failed with `reason`.
    count: u8,
}

impl RepeatedFailure {
    /// Records a transition to `to`, with the reason if it is a failure. Returns whether to log it.
    pub(super) fn should_log(&mut self, to: StateName, failure: Option<&str>) -> bool {
        if to == StateName::Established {
            *self = Self::default();
        }

        // The transitions that lead up to a failure are suppressed along with it.
        let Some(reason) = failure else { return self.count < LOGGED_REPEATS };
        if reason != self.reason {
            *self = Self { reason: reason.to_owned(), count: 0 };
        }
        self.count = self.count.saturating_add(1);
        self.count <= LOGGED_REPEATS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_are_logged_three_times_per_reason_and_again_after_a_session() {
        let mut repeated_failure = RepeatedFailure::default();
        let attempt = |repeated_failure: &mut RepeatedFailure, reason| {
            [
                repeated_failure.should_log(StateName::Connect, None),
                repeated_failure.should_log(StateName::Idle, Some(reason)),
            ]
        };
        let logged = ["refused"; 5].map(|reason| attempt(&mut repeated_failure, reason));
        assert_eq!(logged, [[true; 2], [true; 2], [true; 2], [false; 2], [false; 2]]);
        let logged = ["timed out"; 4].map(|reason| attempt(&mut repeated_failure, reason));
        assert_eq!(logged, [[false, true], [true; 2], [true; 2], [false; 2]]);
        assert!(repeated_failure.should_log(StateName::Established, None));
        assert_eq!(attempt(&mut repeated_failure, "timed out"), [true; 2]);
    }
}
