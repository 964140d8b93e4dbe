//! The published state of this node's elections.

use crate::election::history::History;
use crate::election::priority::Failback;
use crate::election::response::FailedCall;
use crate::election::{Candidate, Leadership};
use crate::kube_vip::Holder;
use vipcast_base::keyed::Map;
use vipcast_base::time::Instant;
use vipcast_base::vip::ObjectName;

/// The state of the election for one lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ElectionState {
    pub leadership: Leadership,
    /// Previous holders and renewals.
    pub history: History,
    /// The other healthy candidates, most preferred first.
    pub candidates: Vec<Candidate>,
    /// The last failed request, until the election recovers from it.
    pub failure: Option<FailedCall>,
    /// What kind of program holds the lease.
    pub holder: Holder,
    /// The pending handover to a node with a higher priority.
    pub failback: Option<Failback>,
    /// A candidate whose MED routers cannot compare with this node's.
    pub incomparable_node: Option<String>,
    /// When a slow lease store has last cost this node its leadership.
    pub slow_lapse_at: Option<Instant>,
}

impl ElectionState {
    /// Whether the lease names another holder that has stopped renewing it.
    pub fn is_old(&self, now: Instant) -> bool {
        matches!(self.leadership, Leadership::Follower { holder: Some(_), .. }) && self.history.is_abandoned(now)
    }

    /// Describes missing renewals and a failed request, for `vipcast status`.
    fn problem(&self, now: Instant) -> Option<String> {
        // A vacant lease is normal if no node is eligible, so it counts only while this node fails to acquire it.
        let is_stale = self.is_old(now) || (self.failure.is_some() && self.history.is_abandoned(now));

        let mut problems = Vec::new();
        if is_stale && let Some(renewal) = &self.history.renewed {
            problems.push(format!("no renewal seen for {} s", now.saturating_since(renewal.at).as_secs()));
        }
        if let Some(failure) = &self.failure {
            problems.push(failure.describe(now));
        }
        if problems.is_empty() { None } else { Some(problems.join("; ")) }
    }
}

impl Default for ElectionState {
    /// Before anything is known.
    fn default() -> Self {
        Self {
            leadership: Leadership::UNKNOWN,
            history: History::default(),
            candidates: Vec::new(),
            failure: None,
            holder: Holder::Unknown,
            failback: None,
            incomparable_node: None,
            slow_lapse_at: None,
        }
    }
}

/// The state of all elections that this node takes part in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Elections {
    /// Whether elections are enabled, even if no lease is currently required.
    pub is_enabled: bool,
    /// The control plane's lease or, without one, the lease that decides about all Services. `None` if there is
    /// neither.
    pub main: Option<ObjectName>,
    /// Every running election, including the main one.
    pub all: Map<ObjectName, ElectionState>,
}

impl Elections {
    /// Describes a lease that is not being renewed or whose last request failed, preferring the main lease.
    pub fn problem(&self, now: Instant) -> Option<String> {
        let other_elections = self.all.iter().filter(|(lease, _)| self.main.as_ref() != Some(lease));
        let elections = self.main().into_iter().chain(other_elections);
        let mut problems = elections.filter_map(|(lease, state)| {
            let problem = state.problem(now)?;
            Some(format!("lease {lease}: {problem}"))
        });

        let first_problem = problems.next()?;
        let affected_leases = 1 + problems.count();
        if affected_leases == 1 {
            return Some(first_problem);
        }
        Some(format!("{first_problem} ({affected_leases} leases are affected)"))
    }

    /// The election for the main lease.
    pub fn main(&self) -> Option<(&ObjectName, &ElectionState)> {
        self.main.as_ref().and_then(|lease| self.all.get_key_value(lease))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::election::record::{Record, Spec};

    #[test]
    fn a_lease_is_flagged_after_two_durations_without_a_renewal() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let state = |holder: Option<&str>| {
            let spec = Spec { holder: Some("n2".to_owned()), duration_seconds: Some(5), ..Spec::default() };
            let leadership = Leadership::Follower { holder: holder.map(str::to_owned), standby_until: None };
            let mut state = ElectionState { leadership, ..ElectionState::default() };
            state.history.observe(at(0), &Record { spec, ..Record::default() });
            state
        };
        let all = [("a", Some("n2")), ("main", Some("n2")), ("released", None)];
        let all = all.map(|(name, holder)| (ObjectName::new("ns", name), state(holder))).into();
        let elections = Elections { is_enabled: true, main: Some(ObjectName::new("ns", "main")), all };
        assert_eq!(elections.problem(at(9)), None);
        assert_eq!(
            elections.problem(at(10)).unwrap(),
            "lease ns/main: no renewal seen for 10 s (2 leases are affected)"
        );
    }
}
