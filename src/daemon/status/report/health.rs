//! The node's health and its drain, for the status document.

use super::{Report, join_reasons};
use crate::daemon::balance::setup::Balancer;
use crate::daemon::status::document::{self, Since, health_state};
use crate::daemon::status::snapshot::has_no_api_server;
use vipcast_base::vip::NodeHealth;
use vipcast_ownership_core::election::candidates;
use vipcast_ownership_core::health::HealthState;

/// Why a member of the election is not ready.
const NOT_VOTING: &str = "this election member is not voting yet";

impl Report<'_> {
    pub(crate) fn health(&self) -> document::HealthReport {
        let reasons = self.health_reasons();
        let error = self.snapshot.health.last_error.as_ref();
        document::HealthReport {
            state: self.state_name(),
            since: Since::new(self.log.health_since, &self.moment),
            reason: join_reasons(&reasons),
            last_error: error.map(|error| document::TimedMessage {
                at: Since::new(error.at, &self.moment),
                text: error.text.clone(),
            }),
        }
    }

    /// The value of [`document::HealthReport::state`].
    fn state_name(&self) -> String {
        // Without Kubernetes or etcd, the nodes vote among themselves as *members*. One that does not vote yet is not
        // ready, because restarting another member now could break the quorum.
        if self.snapshot.is_not_voting {
            return health_state::WAITING.to_owned();
        }

        let checks = &self.snapshot.health;
        let is_worker = has_no_api_server(checks);
        let serves_services = self.snapshot.for_services.health == NodeHealth::Healthy;

        let state = match (self.snapshot.condition.health, checks.state) {
            // Without a health check, the node is only assumed to be healthy.
            (NodeHealth::Healthy, HealthState::Off) => health_state::UNCHECKED,
            // A worker always fails the API server check, which must not make it unready.
            (NodeHealth::Unhealthy, _) if is_worker && serves_services => health_state::SERVICES_ONLY,
            (health, _) => candidates::encode_health(health),
        };
        state.to_owned()
    }

    /// The main reason for the state, followed by the problems that do not affect it.
    fn health_reasons(&self) -> Vec<String> {
        let reason = &self.snapshot.condition.reason;
        let mut reasons = Vec::new();
        if self.snapshot.is_not_voting {
            reasons.push(NOT_VOTING.to_owned());
        } else if !reason.is_empty() {
            reasons.push(reason.clone());
        } else if let Some(problem) = &self.snapshot.quorum_problem {
            reasons.push(problem.clone());
        }

        // Lease failures do not change the state: they usually affect all nodes, and must not fail readiness probes.
        reasons.extend(self.snapshot.elections.problem(self.moment.now));
        reasons.extend(self.snapshot.placements.problem.as_ref().map(ToString::to_string));
        reasons.extend(self.snapshot.balancers.iter().filter_map(Balancer::problem).map(|problem| problem.to_string()));
        reasons
    }

    /// A drain is done once it is in effect, no VIP is bound, and every peer has received the withdrawals.
    pub(super) fn drain(&self) -> document::Drain {
        let drains = &self.snapshot.drains;
        let is_withdrawn = self.snapshot.peers.values().all(|peer| peer.outstanding.is_empty());
        let is_done = drains.is_effective && self.snapshot.announcer.bound_or_retained().is_empty() && is_withdrawn;
        document::Drain::new(drains, is_done, &self.moment)
    }
}
