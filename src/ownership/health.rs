//! Node health: whether the API server responds, the routers are reachable and the VIPs can be served.
//!
//! ```text
//!   probe ─ Outcome ─► Gate ─► Health ─┐
//!   sessions, links ─► Heard ──────────┼─► Condition
//!   VIPs bound, sent ─► Serving ───────┤
//!   drained ───────────────────────────┘
//! ```
//!
//! `Gate`, `Heard`, `Serving` and [`condition`] perform no I/O; [`probe`] runs the checks.

mod connectivity;
mod gate;
#[cfg(feature = "daemon")]
pub(crate) mod monitor;
#[cfg(feature = "daemon")]
mod probe;
#[cfg(feature = "daemon")]
mod served;
mod serving;
#[cfg(feature = "daemon")]
pub(crate) mod vip_port;

pub use connectivity::{BLIP, GRACE, Heard, Hearing, Sessions};
pub use gate::{Failure, Gate, Health, Outcome, Rules, State};
#[cfg(feature = "daemon")]
pub use probe::{Ask, probe};
pub use serving::{Ability, MOMENT, REMEMBERED, Served, Serving};

use crate::base::vip::Condition;
// The deprecated path of a type that moved to `vip`.
#[doc(hidden)]
pub use crate::base::vip::Fitness;

/// Combines the inputs. In order of precedence: the health check, draining, the ability to serve VIPs, connectivity.
#[must_use]
pub fn condition(health: &Health, ability: Ability, hearing: Hearing, drained: bool) -> Condition {
    let error = health.last_error.as_ref().map(|error| error.text.clone());
    let (fitness, reason) = match (health.state, ability, hearing) {
        (State::Unknown, _, _) => {
            (Fitness::Unknown, error.unwrap_or_else(|| "waiting for the first health check".to_owned()))
        }
        (State::Bad, _, _) => (Fitness::Unfit, error.unwrap_or_default()),
        (State::Off | State::Good, _, _) if drained => (Fitness::Drained, "drained by the operator".to_owned()),
        (State::Off | State::Good, Ability::Unable(why), _) => (Fitness::Unfit, format!("failed to {why}")),
        (State::Off | State::Good, _, Hearing::Unheard(why)) => (Fitness::Unheard, why),
        (State::Off | State::Good, Ability::Hampered(why), _) => (Fitness::Unheard, format!("failed to {why}")),
        (State::Off | State::Good, Ability::Able, Hearing::NotYet) => {
            (Fitness::Starting, "waiting for the first BGP session".to_owned())
        }
        (State::Off | State::Good, Ability::Able, Hearing::Heard) => (Fitness::Fit, String::new()),
    };
    Condition { fitness, reason, ..Condition::default() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::Instant;

    #[test]
    fn the_checks_count_first_then_the_operator_then_what_the_node_can_do_then_the_routers() {
        let at = Instant::from_boot(Duration::from_secs(1));
        let health = |state| Health {
            state,
            was_good: true,
            last_error: Some(Failure { at, text: "500".to_owned(), is_refused: false }),
        };
        let deaf = || Hearing::Unheard("no session".to_owned());
        let one = |fitness, reason: &str| Condition { fitness, reason: reason.to_owned(), ..Condition::default() };
        let join = |state, hearing, drained| condition(&health(state), Ability::Able, hearing, drained);
        assert_eq!(join(State::Bad, deaf(), true), one(Fitness::Unfit, "500"));
        assert_eq!(join(State::Unknown, deaf(), true), one(Fitness::Unknown, "500"));
        let first = condition(&Health::UNKNOWN, Ability::Able, deaf(), false);
        assert_eq!(first, one(Fitness::Unknown, "waiting for the first health check"));
        assert_eq!(join(State::Good, deaf(), true), one(Fitness::Drained, "drained by the operator"));
        assert_eq!(join(State::Bad, deaf(), false), one(Fitness::Unfit, "500"));
        assert_eq!(join(State::Unknown, deaf(), false), one(Fitness::Unknown, "500"));
        assert_eq!(join(State::Good, deaf(), false), one(Fitness::Unheard, "no session"));
        assert_eq!(join(State::Off, deaf(), false), one(Fitness::Unheard, "no session"));
        assert_eq!(
            join(State::Good, Hearing::NotYet, false),
            one(Fitness::Starting, "waiting for the first BGP session")
        );
        assert_eq!(join(State::Bad, Hearing::NotYet, false), one(Fitness::Unfit, "500"));
        assert_eq!(join(State::Good, Hearing::Heard, false), one(Fitness::Fit, ""));
        assert_eq!(join(State::Off, Hearing::Heard, false), one(Fitness::Fit, ""));
        let serves = |ability, hearing| condition(&health(State::Good), ability, hearing, false);
        let (unable, hampered) = (Ability::Unable("all".to_owned()), Ability::Hampered("some".to_owned()));
        assert_eq!(serves(unable, deaf()), one(Fitness::Unfit, "failed to all"));
        assert_eq!(serves(hampered.clone(), deaf()), one(Fitness::Unheard, "no session"));
        assert_eq!(serves(hampered, Hearing::NotYet), one(Fitness::Unheard, "failed to some"));
    }
}
