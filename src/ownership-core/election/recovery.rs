//! Gives the leader time to recover from a fault that the other candidates had too. Pure.
//!
//! When a router restarts, for example, the nodes reconnect in any order. The first one back is no better than the
//! leader, and a handover would only reset connections.

use std::collections::BTreeMap;
use std::time::Duration;

use vipcast_base::backoff;
use vipcast_base::time::Instant;
use vipcast_base::vip::{HealthImpairment, NodeHealth};

/// How long the leader may need after another node to reconnect to a router. It covers the longest backoff.
const RECONNECT_TIME: Duration = backoff::LONGEST.saturating_add(RECONNECT_MARGIN);
/// The time after the backoff in which the session is established and the health follows.
const RECONNECT_MARGIN: Duration = Duration::from_secs(2);
/// How long the leader may need after another node to pass its health check again.
const HEALTH_CHECK_TIME: Duration = Duration::from_secs(5);

/// A process that waits this long for its first BGP session has tried to connect, and failed.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// What a node reports about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HealthReport {
    pub(crate) health: NodeHealth,
    /// The number of its BGP sessions.
    pub(crate) sessions: usize,
}

impl HealthReport {
    /// The report of a node, as if being degraded were no fault.
    pub(crate) fn apart_from_degradation(health: NodeHealth, impairment: Option<HealthImpairment>) -> Self {
        let is_degraded = impairment == Some(HealthImpairment::Degraded) || health == NodeHealth::Starting;
        Self { health: if is_degraded { NodeHealth::Healthy } else { health }, sessions: 0 }
    }
}

/// What has been observed of one process's faults.
#[derive(Clone, Copy, Debug, Default)]
struct FaultHistory {
    /// Whether it ever had a BGP session. Otherwise having none is no fault.
    had_sessions: bool,
    /// When the process was first seen to be healthy.
    first_healthy_at: Option<Instant>,
    /// When it was first seen to wait for its first BGP session.
    starting_since: Option<Instant>,
    state: FaultState,
    /// Whether it has kept its connection throughout its last fault.
    has_failed_check_only: bool,
}

/// A process fails while it is unhealthy or has lost all its BGP sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FaultState {
    #[default]
    NeverFailed,
    FailingSince(Instant),
    RecoveredAt(Instant),
}

impl FaultHistory {
    fn update(&mut self, now: Instant, report: HealthReport) {
        if report.sessions > 0 {
            self.had_sessions = true;
        }
        let has_lost_sessions = self.had_sessions && report.sessions == 0;
        let is_failing = match report.health {
            NodeHealth::Disconnected | NodeHealth::Unhealthy => true,
            // A node still counts as healthy for a second after its last session has ended.
            NodeHealth::Healthy => has_lost_sessions,
            // Startup and a drain are not faults.
            NodeHealth::Unknown | NodeHealth::Starting | NodeHealth::Drained => false,
        };

        if report.health == NodeHealth::Starting {
            self.starting_since.get_or_insert(now);
        }
        if report.health == NodeHealth::Healthy {
            self.first_healthy_at.get_or_insert(now);
        }

        let was_failing = matches!(self.state, FaultState::FailingSince(_));
        if is_failing && !was_failing {
            self.state = FaultState::FailingSince(now);
            self.has_failed_check_only = true;
        } else if was_failing && !is_failing {
            self.state = FaultState::RecoveredAt(now);
        }
        if has_lost_sessions || report.health == NodeHealth::Disconnected {
            self.has_failed_check_only = false;
        }
    }

    /// When the process got its first session, if it could not connect at first.
    fn connected_late_at(&self) -> Option<Instant> {
        let expected_by = self.starting_since? + CONNECT_TIME;
        self.first_healthy_at.filter(|at| *at >= expected_by)
    }
}

/// Tracks when this node and the other candidates fail and recover.
#[derive(Clone, Debug, Default)]
pub(crate) struct Recovery {
    /// This process's faults.
    own: FaultHistory,
    /// Whether this node's fault is a failed health check.
    is_unhealthy: bool,
    /// Whether this node has no BGP session.
    is_disconnected: bool,
    /// The other candidates' faults, by instance ID, because a restarted process may have another configuration.
    others: BTreeMap<String, FaultHistory>,
}

impl Recovery {
    /// Applies this node's report, and those of the other candidates by instance ID.
    pub(crate) fn update<'a>(
        &mut self,
        now: Instant,
        own: HealthReport,
        others: impl Iterator<Item = (&'a String, HealthReport)>,
    ) {
        self.own.update(now, own);
        self.is_disconnected = own.sessions == 0;
        self.is_unhealthy = own.health == NodeHealth::Unhealthy;

        // Rebuilding the map forgets the processes that are no longer candidates.
        let mut previous = std::mem::take(&mut self.others);
        for (instance, report) in others {
            let mut history = previous.remove(instance).unwrap_or_default();
            history.update(now, report);
            self.others.insert(instance.clone(), history);
        }
    }

    fn state_of(&self, instance: &str) -> FaultState {
        self.others.get(instance).map(|history| history.state).unwrap_or_default()
    }

    /// Whether a candidate cannot serve, even if it still reports that it is healthy.
    pub(crate) fn is_failing(&self, instance: &str) -> bool {
        matches!(self.state_of(instance), FaultState::FailingSince(_))
    }

    /// Whether the candidates that were healthy before `failed_at` have all failed too, and there is at least one.
    fn have_all_failed(&self, failed_at: Instant) -> bool {
        let mut has_any_failed = false;
        for other in self.others.values() {
            let was_healthy = other.first_healthy_at.is_some_and(|at| at < failed_at);
            // A candidate that became healthy only later says nothing about the extent of the fault.
            if !was_healthy {
                continue;
            }
            match other.state {
                FaultState::FailingSince(_) => has_any_failed = true,
                FaultState::RecoveredAt(at) if at >= failed_at => has_any_failed = true,
                FaultState::RecoveredAt(_) | FaultState::NeverFailed => return false,
            }
        }
        has_any_failed
    }

    /// Until when this node keeps the lease despite its fault. `None` if one of `successors` did not share the fault.
    pub(crate) fn grace_until<'a>(&self, successors: impl Iterator<Item = &'a str>) -> Option<Instant> {
        let FaultState::FailingSince(failed_at) = self.own.state else { return None };
        let mut recoveries = Vec::new();
        let mut is_loss_shared = false;
        for instance in successors {
            is_loss_shared |= self.others.get(instance).is_some_and(|other| !other.has_failed_check_only);
            // A process that started during the fault and could not connect either has shared it.
            let connected_late_at = self.others.get(instance).and_then(FaultHistory::connected_late_at);
            if let Some(at) = connected_late_at
                && at > failed_at
                && self.is_disconnected
                && self.state_of(instance) == FaultState::NeverFailed
            {
                recoveries.push(at);
                continue;
            }
            match self.state_of(instance) {
                // A process that started during the fault never reported it. If all older candidates failed, it
                // counts as having recovered when it became healthy.
                FaultState::NeverFailed if self.have_all_failed(failed_at) => {
                    // Nothing shows that a process without any report has shared the fault.
                    let history = self.others.get(instance)?;
                    if let Some(at) = history.first_healthy_at {
                        recoveries.push(at);
                    }
                }
                FaultState::RecoveredAt(at) if at >= failed_at => recoveries.push(at),
                // It shares the fault, and gets no offer yet.
                FaultState::FailingSince(_) => {}
                // It has stayed healthy, so the fault is this node's own.
                FaultState::RecoveredAt(_) | FaultState::NeverFailed => return None,
            }
        }
        let first_recovery = recoveries.into_iter().min()?;
        // If the others have only failed their health check, this node's lost connection is its own fault.
        let is_reconnecting = !self.is_unhealthy && is_loss_shared;
        Some(first_recovery + if is_reconnecting { RECONNECT_TIME } else { HEALTH_CHECK_TIME })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UP: HealthReport = HealthReport { health: NodeHealth::Healthy, sessions: 1 };
    const UNKNOWN: HealthReport = HealthReport { health: NodeHealth::Unknown, sessions: 0 };
    const STARTING: HealthReport = HealthReport { health: NodeHealth::Starting, sessions: 0 };
    const JUST_LOST: HealthReport = HealthReport { health: NodeHealth::Healthy, sessions: 0 };
    const DOWN: HealthReport = HealthReport { health: NodeHealth::Disconnected, sessions: 0 };
    const UNHEALTHY: HealthReport = HealthReport { health: NodeHealth::Unhealthy, sessions: 1 };

    /// Applies the health of the leader and of two candidates, one step per second. Returns the end of the grace.
    /// It comes 12 s after the first recovery from a lost session, and 5 s after one from a failed health check.
    fn grace_after(steps: &[[HealthReport; 3]]) -> Option<u64> {
        let names = ["a".to_owned(), "b".to_owned()];
        let mut recovery = Recovery::default();
        for (second, [own, a, b]) in (0..).zip(steps) {
            recovery.update(Instant::from_boot(Duration::from_secs(second)), *own, names.iter().zip([*a, *b]));
        }
        recovery.grace_until(names.iter().map(String::as_str)).map(|at| at.since_boot().as_secs())
    }

    #[test]
    fn after_a_shared_fault_the_grace_starts_when_the_first_candidate_recovers() {
        assert_eq!(grace_after(&[[UP; 3], [DOWN; 3], [DOWN, UP, DOWN], [DOWN, UP, UP]]), Some(14));
        assert_eq!(grace_after(&[[UP; 3], [JUST_LOST; 3], [DOWN, UP, UP]]), Some(14));
        assert_eq!(grace_after(&[[UP; 3], [UNHEALTHY; 3], [UNHEALTHY, UP, UP]]), Some(7));
    }

    #[test]
    fn a_connection_that_only_the_leader_loses_does_not_prolong_the_grace() {
        assert_eq!(grace_after(&[[UP; 3], [UNHEALTHY; 3], [UNHEALTHY, UP, UP], [DOWN, UP, UP]]), Some(7));
        assert_eq!(grace_after(&[[UP; 3], [DOWN, UNHEALTHY, UNHEALTHY], [DOWN, UP, UP]]), Some(7));
    }

    #[test]
    fn a_fault_that_some_candidate_did_not_share_gets_no_grace() {
        assert_eq!(grace_after(&[[UP; 3], [DOWN, UP, UP]]), None);
        assert_eq!(grace_after(&[[UP; 3], [DOWN, DOWN, UP], [DOWN, UP, UP]]), None);
        assert_eq!(grace_after(&[[UP, DOWN, DOWN], [UP; 3], [DOWN, UP, UP]]), None);
    }

    #[test]
    fn a_candidate_that_starts_during_a_fault_shares_it_if_all_others_do() {
        assert_eq!(grace_after(&[[UP, UP, STARTING], [DOWN, DOWN, STARTING], [DOWN, DOWN, UP]]), Some(14));
        assert_eq!(grace_after(&[[UP, UP, STARTING], [DOWN, UP, STARTING], [DOWN, UP, UP]]), None);
        assert_eq!(grace_after(&[[UP, UNKNOWN, UNKNOWN], [DOWN, STARTING, STARTING], [DOWN, UP, UP]]), None);
    }

    #[test]
    fn a_candidate_that_starts_during_a_fault_shares_it_if_it_cannot_connect_either() {
        let waiting = [DOWN, STARTING, STARTING];
        assert_eq!(
            grace_after(&[[UP, UNKNOWN, UNKNOWN], waiting, waiting, [DOWN, UP, STARTING], [DOWN, UP, UP]]),
            Some(15)
        );
    }

    #[test]
    fn a_candidate_fails_as_soon_as_it_loses_its_last_session() {
        let node = "a".to_owned();
        let now = Instant::from_boot(Duration::ZERO);
        let mut recovery = Recovery::default();
        let is_failing = [JUST_LOST, UP, JUST_LOST].map(|health| {
            recovery.update(now, UP, [(&node, health)].into_iter());
            recovery.is_failing("a")
        });
        // In ARP mode a healthy node never has a session.
        assert_eq!(is_failing, [false, false, true]);

        let restarted = "a/2".to_owned();
        recovery.update(now, UP, [(&restarted, JUST_LOST)].into_iter());
        assert!(!recovery.is_failing(&restarted));
    }

    #[test]
    fn degraded_nodes_share_a_fault_only_if_their_checks_fail_too() {
        let degraded = HealthReport::apart_from_degradation(NodeHealth::Disconnected, Some(HealthImpairment::Degraded));
        let failing = HealthReport::apart_from_degradation(NodeHealth::Unhealthy, None);
        assert_eq!(grace_after(&[[degraded; 3], [failing, degraded, degraded]]), None);
        assert_eq!(grace_after(&[[degraded; 3], [failing; 3], [failing, degraded, degraded]]), Some(7));
    }
}
