//! Node health: whether the API server responds, the routers are reachable and the VIPs can be served.
//!
//! ```text
//!   probe ─► Gate ─► Health ─────────────────────────────────┐
//!   sessions, links ─► PathTracker ─► ConnectivityTracker ───┼─► ConditionTracker ─► Condition
//!   VIPs bound, sent ─► CoverageTracker ─► ServingTracker ───┤
//!   drained ─────────────────────────────────────────────────┘
//! ```

mod connectivity;
pub(super) mod gate;
mod serving;
pub mod timeout;
mod tracker;

pub(crate) use connectivity::Connectivity;
pub(crate) use connectivity::ConnectivityTracker;
pub use connectivity::Sessions;
pub use gate::{CheckPolicy, CheckResult, Failure, Health, HealthState};
pub use serving::Coverage;
pub(crate) use serving::ServingStatus;
pub(crate) use serving::{FAILURE_GRACE, ServingTracker};
pub use timeout::{SHARED_SILENCE_LIMIT, TimedGate, Timeout};
pub use tracker::{ConditionTracker, Observation, PathState};

use vipcast_base::vip::{Condition, HealthCause, NodeHealth};

/// Combines the inputs. In order of precedence: the health check, draining, the ability to serve VIPs, connectivity.
#[must_use]
pub(crate) fn condition(
    health: &Health,
    serving: ServingStatus,
    connectivity: Connectivity,
    drained: bool,
) -> Condition {
    let error = health.last_error.as_ref().map(|error| error.text.clone());
    match health.state {
        HealthState::Unknown => {
            faultless(NodeHealth::Unknown, error.as_deref().unwrap_or("waiting for the first health check"))
        }
        HealthState::Bad => {
            let is_refused = health.last_error.as_ref().is_some_and(|error| error.is_refused);
            let cause = if is_refused { HealthCause::CheckRefused } else { HealthCause::CheckFailed };
            let auth_failure = health.last_error.as_ref().and_then(|error| error.auth_failure);
            Condition { auth_failure, ..faulty(NodeHealth::Unhealthy, cause, error.unwrap_or_default()) }
        }
        // Without a configured health check, the other inputs decide as if it had passed.
        HealthState::Off | HealthState::Good if drained => faultless(NodeHealth::Drained, "drained by the operator"),
        HealthState::Off | HealthState::Good => data_path_condition(serving, connectivity),
    }
}

/// The condition of a node that passes its health check and is not drained.
fn data_path_condition(serving: ServingStatus, connectivity: Connectivity) -> Condition {
    match (serving, connectivity) {
        (ServingStatus::Failed(reason), _) => {
            faulty(NodeHealth::Unhealthy, HealthCause::Addresses, format!("failed to {reason}"))
        }
        (_, Connectivity::Disconnected(reason)) => faulty(NodeHealth::Disconnected, HealthCause::Path, reason),
        // A node that serves some VIPs ranks like one without a router: behind healthy nodes, before unhealthy ones.
        (ServingStatus::Degraded(reason), _) => {
            faulty(NodeHealth::Disconnected, HealthCause::Addresses, format!("failed to {reason}"))
        }
        (ServingStatus::Healthy, Connectivity::Starting) => {
            faultless(NodeHealth::Starting, "waiting for the first BGP session")
        }
        (ServingStatus::Healthy, Connectivity::Connected) => faultless(NodeHealth::Healthy, ""),
    }
}

fn faultless(health: NodeHealth, reason: &str) -> Condition {
    Condition { health, reason: reason.to_owned(), ..Condition::default() }
}

fn faulty(health: NodeHealth, cause: HealthCause, reason: String) -> Condition {
    Condition { health, reason, cause: Some(cause), ..Condition::default() }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_base::time::Instant;

    const CHECK_ERROR: &str = "500";
    const DRAINED: bool = true;
    const IN_SERVICE: bool = false;

    /// A health check in this state that has once failed with [`CHECK_ERROR`].
    fn health(state: HealthState) -> Health {
        let at = Instant::from_boot(Duration::from_secs(1));
        let last_error = Some(Failure { at, text: CHECK_ERROR.to_owned(), is_refused: false, auth_failure: None });
        Health { state, was_good: true, last_error }
    }

    fn disconnected() -> Connectivity {
        Connectivity::Disconnected("no session".to_owned())
    }

    #[test]
    fn a_failed_check_passes_its_auth_failure_on() {
        let auth_failure = Some(vipcast_base::findings::AuthFailure::HealthCheck);
        let mut health = health(HealthState::Bad);
        health.last_error.as_mut().unwrap().auth_failure = auth_failure;
        assert_eq!(condition(&health, ServingStatus::Healthy, disconnected(), IN_SERVICE).auth_failure, auth_failure);
    }

    #[test]
    fn the_health_check_takes_precedence() {
        for (state, connectivity, drained, node_health) in [
            (HealthState::Bad, disconnected(), DRAINED, NodeHealth::Unhealthy),
            (HealthState::Bad, disconnected(), IN_SERVICE, NodeHealth::Unhealthy),
            (HealthState::Bad, Connectivity::Starting, IN_SERVICE, NodeHealth::Unhealthy),
            (HealthState::Unknown, disconnected(), DRAINED, NodeHealth::Unknown),
            (HealthState::Unknown, disconnected(), IN_SERVICE, NodeHealth::Unknown),
        ] {
            let actual = condition(&health(state), ServingStatus::Healthy, connectivity, drained);
            let cause = (state == HealthState::Bad).then_some(HealthCause::CheckFailed);
            assert_eq!(actual, Condition { cause, ..faultless(node_health, CHECK_ERROR) });
        }
        let at_startup = condition(&Health::UNKNOWN, ServingStatus::Healthy, disconnected(), IN_SERVICE);
        assert_eq!(at_startup, faultless(NodeHealth::Unknown, "waiting for the first health check"));
    }

    #[test]
    fn a_drain_takes_precedence_over_connectivity() {
        let actual = condition(&health(HealthState::Good), ServingStatus::Healthy, disconnected(), DRAINED);
        assert_eq!(actual, faultless(NodeHealth::Drained, "drained by the operator"));
    }

    #[test]
    fn connectivity_decides_if_the_check_passes_or_is_off() {
        for state in [HealthState::Good, HealthState::Off] {
            for (connectivity, expected_condition) in [
                (disconnected(), faulty(NodeHealth::Disconnected, HealthCause::Path, "no session".to_owned())),
                (Connectivity::Starting, faultless(NodeHealth::Starting, "waiting for the first BGP session")),
                (Connectivity::Connected, faultless(NodeHealth::Healthy, "")),
            ] {
                let actual = condition(&health(state), ServingStatus::Healthy, connectivity, IN_SERVICE);
                assert_eq!(actual, expected_condition);
            }
        }
    }

    #[test]
    fn only_a_failure_of_all_vips_takes_precedence_over_a_lost_connection() {
        let serves_none = ServingStatus::Failed("all".to_owned());
        let serves_some = ServingStatus::Degraded("some".to_owned());
        for (serving, connectivity, expected_condition) in [
            (
                serves_none,
                disconnected(),
                faulty(NodeHealth::Unhealthy, HealthCause::Addresses, "failed to all".to_owned()),
            ),
            (
                serves_some.clone(),
                disconnected(),
                faulty(NodeHealth::Disconnected, HealthCause::Path, "no session".to_owned()),
            ),
            (
                serves_some,
                Connectivity::Starting,
                faulty(NodeHealth::Disconnected, HealthCause::Addresses, "failed to some".to_owned()),
            ),
        ] {
            assert_eq!(condition(&health(HealthState::Good), serving, connectivity, IN_SERVICE), expected_condition);
        }
    }
}
