//! Finds a control-plane VIP that cannot fail over, because vipcast runs on only one of several nodes. Performs no I/O.

use std::time::Duration;

use super::lasting::Lasting;
use crate::daemon::status::snapshot::Snapshot;
use vipcast_base::findings::{Code, Finding, Kind, Severity};
use vipcast_base::time::Instant;
use vipcast_ownership_core::election::Leadership;
use vipcast_settings::Config;

const NO_OTHER_CANDIDATE: Code = Code::new("no_other_candidate");

/// The vipcast of a joining node may start after its API server.
const DELAY: Duration = Duration::from_secs(20);

/// Gives advice once the leader has been alone for a while.
pub(super) struct RedundancyCheck {
    alone: Lasting<String>,
}

impl RedundancyCheck {
    pub(super) const fn new() -> Self {
        Self { alone: Lasting::new(DELAY) }
    }

    /// `api_servers` is the number of API servers at other nodes' addresses. A single one may be this node's, behind NAT.
    pub(super) fn check(
        &mut self,
        now: Instant,
        config: &Config,
        snapshot: &Snapshot,
        api_servers: usize,
    ) -> Option<Finding> {
        let expects_others = api_servers > 1 && config.election.is_some();
        let lease = if expects_others { uncontested_lease(snapshot) } else { None };
        let lease = self.alone.sample(now, lease).pop_first()?;
        let cause = format!(
            "has no other candidate, so no node can take over, although {api_servers} other nodes run an API server"
        );
        let remedy = "run vipcast with the same manifest on every control-plane node; ignore this while the others \
                      still run kube-vip";
        Some(Finding::new(Severity::Advice, NO_OTHER_CANDIDATE, Kind::Lease.named(lease), cause, remedy))
    }
}

/// The main lease, if this node holds it and knows no other candidate. An unhealthy candidate has its own finding.
fn uncontested_lease(snapshot: &Snapshot) -> Option<String> {
    let (lease, election) = snapshot.elections.main()?;
    let is_leader = matches!(election.leadership, Leadership::Held { .. }) && election.failure.is_none();
    if is_leader && snapshot.other_nodes.is_empty() { Some(lease.to_string()) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::vip::{Condition, FenceAttributes, ObjectName};
    use vipcast_ownership::election::groups::ElectionState;
    use vipcast_ownership_core::election::OtherNode;

    #[test]
    fn a_leader_that_stays_alone_among_several_api_servers_gets_advice() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let config = vipcast_settings::testing::config(&[("leaderElection", "true")], &[]);
        let first_advice = |leadership: &Leadership, other_nodes: Vec<OtherNode>, api_servers: usize| {
            let lease = ObjectName::new("kube-system", "lock");
            let mut snapshot = Snapshot { other_nodes, ..Snapshot::empty(at(0)) };
            let election = ElectionState { leadership: leadership.clone(), ..ElectionState::default() };
            snapshot.elections.all.insert(lease.clone(), election);
            snapshot.elections.main = Some(lease);
            let mut check = RedundancyCheck::new();
            (0..60).find(|seconds| {
                check.check(at(*seconds), &config, &snapshot, api_servers).is_some_and(|finding| finding.is_advice())
            })
        };
        let held = Leadership::Held { until: at(99), term: 1, attributes: FenceAttributes::BEST, successor: None };
        let other = OtherNode { node: "n2".to_owned(), condition: Condition::default(), page: None };
        assert_eq!(first_advice(&held, Vec::new(), 2), Some(20));
        assert_eq!(first_advice(&held, Vec::new(), 1), None);
        assert_eq!(first_advice(&held, vec![other], 2), None);
        assert_eq!(first_advice(&Leadership::UNKNOWN, Vec::new(), 2), None);
    }
}
