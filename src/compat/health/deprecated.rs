//! The health constructors that only release `c922dc6` exported.
//!
//! Preserves them in `vipcast::health` by forwarding to the later release's items.

#![allow(deprecated, reason = "the tests call the deprecated methods")]

use super::{Ability, Fitness, Health, Hearing, condition};
use crate::base::time::Instant;

impl Health {
    /// The state before the first check completes. The time is no longer recorded.
    #[doc(hidden)]
    #[deprecated(note = "use `Health::UNKNOWN`")]
    #[must_use]
    pub const fn unknown(_now: Instant) -> Self {
        Self::UNKNOWN
    }

    /// The state if the check is disabled. The time is no longer recorded.
    #[doc(hidden)]
    #[deprecated(note = "use `Health::OFF`")]
    #[must_use]
    pub const fn off(_now: Instant) -> Self {
        Self::OFF
    }
}

impl Fitness {
    /// Combines the inputs. In order of precedence: draining, the health check, connectivity.
    #[doc(hidden)]
    #[deprecated(note = "use `health::condition`")]
    #[must_use]
    pub fn join(health: &Health, hearing: Hearing, drained: bool) -> Self {
        // `condition` ranks the health check above draining, which the release did not.
        if drained {
            return Self::Drained;
        }
        condition(health, Ability::Able, hearing, false).fitness
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn draining_precedes_the_health_check_which_precedes_connectivity() {
        let now = Instant::from_boot(Duration::ZERO);
        let unheard = || Hearing::Unheard("no session".to_owned());
        assert_eq!(Fitness::join(&Health::unknown(now), unheard(), true), Fitness::Drained);
        assert_eq!(Fitness::join(&Health::unknown(now), unheard(), false), Fitness::Unknown);
        assert_eq!(Fitness::join(&Health::off(now), unheard(), false), Fitness::Unheard);
        assert_eq!(Fitness::join(&Health::off(now), Hearing::Heard, false), Fitness::Fit);
    }
}
