//! Node health: whether the API server responds, the routers are reachable and the VIPs can be served.
//!
//! ```text
//!   probe ─► Gate ─► Health ─────────────────────────────────┐
//!   sessions, links ─► PathTracker ─► ConnectivityTracker ───┼─► ConditionTracker ─► Condition
//!   VIPs bound, sent ─► CoverageTracker ─► ServingTracker ───┤
//!   drained ─────────────────────────────────────────────────┘
//! ```
//!
//! `Gate`, the trackers and [`condition`] perform no I/O; [`probe`] runs the checks.

mod connectivity;
#[cfg(feature = "daemon")]
mod coverage;
mod gate;
#[cfg(feature = "daemon")]
pub(crate) mod monitor;
#[cfg(feature = "daemon")]
mod path;
#[cfg(feature = "daemon")]
mod probe;
mod serving;
#[cfg(feature = "daemon")]
mod tracker;
#[cfg(feature = "daemon")]
pub(crate) mod vip_port;

pub(crate) use connectivity::{Connectivity, Sessions};
pub use connectivity::{ConnectivityTracker, SESSION_LOSS_GRACE, STARTUP_GRACE};
pub use gate::{CheckPolicy, CheckResult, Failure, Gate, Health, HealthState};
#[cfg(feature = "daemon")]
pub(crate) use probe::{HealthCheck, probe};
pub(crate) use serving::{Coverage, ServingStatus};
pub use serving::{FAILURE_GRACE, INITIAL_PENALTY, ServingTracker};
#[cfg(feature = "daemon")]
pub(crate) use tracker::{ConditionTracker, Observation, PathState};

use crate::base::vip::{Condition, NodeHealth};

/// Combines the inputs. In order of precedence: the health check, draining, the ability to serve VIPs, connectivity.
#[must_use]
pub(crate) fn condition(
    health: &Health,
    serving: ServingStatus,
    connectivity: Connectivity,
    drained: bool,
) -> Condition {
    let error = health.last_error.as_ref().map(|error| error.text.clone());
    let (state, reason) = match (health.state, serving, connectivity) {
        (HealthState::Unknown, _, _) => {
            (NodeHealth::Unknown, error.unwrap_or_else(|| "waiting for the first health check".to_owned()))
        }
        (HealthState::Bad, _, _) => (NodeHealth::Unhealthy, error.unwrap_or_default()),
        (HealthState::Off | HealthState::Good, _, _) if drained => {
            (NodeHealth::Drained, "drained by the operator".to_owned())
        }
        (HealthState::Off | HealthState::Good, ServingStatus::Failed(reason), _) => {
            (NodeHealth::Unhealthy, format!("failed to {reason}"))
        }
        (HealthState::Off | HealthState::Good, _, Connectivity::Disconnected(reason)) => {
            (NodeHealth::Disconnected, reason)
        }
        // A node that serves some VIPs ranks like one without a router: behind healthy nodes, before unhealthy ones.
        (HealthState::Off | HealthState::Good, ServingStatus::Degraded(reason), _) => {
            (NodeHealth::Disconnected, format!("failed to {reason}"))
        }
        (HealthState::Off | HealthState::Good, ServingStatus::Healthy, Connectivity::Starting) => {
            (NodeHealth::Starting, "waiting for the first BGP session".to_owned())
        }
        (HealthState::Off | HealthState::Good, ServingStatus::Healthy, Connectivity::Connected) => {
            (NodeHealth::Healthy, String::new())
        }
    };
    Condition { health: state, reason, ..Condition::default() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::time::Instant;

    #[test]
    fn precedence_is_health_check_then_drain_then_ability_then_connectivity() {
        let at = Instant::from_boot(Duration::from_secs(1));
        let health = |state| Health {
            state,
            was_good: true,
            last_error: Some(Failure { at, text: "500".to_owned(), is_refused: false }),
        };
        let disconnected = || Connectivity::Disconnected("no session".to_owned());
        let expected = |health, reason: &str| Condition { health, reason: reason.to_owned(), ..Condition::default() };
        let combine =
            |state, connectivity, drained| condition(&health(state), ServingStatus::Healthy, connectivity, drained);
        assert_eq!(combine(HealthState::Bad, disconnected(), true), expected(NodeHealth::Unhealthy, "500"));
        assert_eq!(combine(HealthState::Unknown, disconnected(), true), expected(NodeHealth::Unknown, "500"));
        let first = condition(&Health::UNKNOWN, ServingStatus::Healthy, disconnected(), false);
        assert_eq!(first, expected(NodeHealth::Unknown, "waiting for the first health check"));
        assert_eq!(
            combine(HealthState::Good, disconnected(), true),
            expected(NodeHealth::Drained, "drained by the operator")
        );
        assert_eq!(combine(HealthState::Bad, disconnected(), false), expected(NodeHealth::Unhealthy, "500"));
        assert_eq!(combine(HealthState::Unknown, disconnected(), false), expected(NodeHealth::Unknown, "500"));
        assert_eq!(combine(HealthState::Good, disconnected(), false), expected(NodeHealth::Disconnected, "no session"));
        assert_eq!(combine(HealthState::Off, disconnected(), false), expected(NodeHealth::Disconnected, "no session"));
        assert_eq!(
            combine(HealthState::Good, Connectivity::Starting, false),
            expected(NodeHealth::Starting, "waiting for the first BGP session")
        );
        assert_eq!(combine(HealthState::Bad, Connectivity::Starting, false), expected(NodeHealth::Unhealthy, "500"));
        assert_eq!(combine(HealthState::Good, Connectivity::Connected, false), expected(NodeHealth::Healthy, ""));
        assert_eq!(combine(HealthState::Off, Connectivity::Connected, false), expected(NodeHealth::Healthy, ""));
        let serves = |serving, connectivity| condition(&health(HealthState::Good), serving, connectivity, false);
        let serves_none = ServingStatus::Failed("all".to_owned());
        let degraded = ServingStatus::Degraded("some".to_owned());
        assert_eq!(serves(serves_none, disconnected()), expected(NodeHealth::Unhealthy, "failed to all"));
        assert_eq!(serves(degraded.clone(), disconnected()), expected(NodeHealth::Disconnected, "no session"));
        assert_eq!(serves(degraded, Connectivity::Starting), expected(NodeHealth::Disconnected, "failed to some"));
    }
}
