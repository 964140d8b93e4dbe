//! Derives the condition that the node publishes from what it observes. Performs no I/O.
//!
//! A [`Condition`] is the node's health, with a reason for the operator. Other nodes read it to decide who serves.

use std::time::Duration;

use super::{
    ConnectivityTracker, Coverage, Health, HealthState, ServingTracker, Sessions, condition, faultless, faulty,
};
use vipcast_base::findings::AuthFailure;
use vipcast_base::provider::{AssignmentProgress, ProviderAccess, ProviderStatus};
use vipcast_base::time::{Instant, LogThrottle};
use vipcast_base::vip::{Condition, HealthCause, HealthImpairment, NodeHealth};

/// How long a rate-limited change of reason is delayed.
const REPUBLISH_INTERVAL: Duration = Duration::from_secs(60);

/// The state of the paths on which the node advertises its VIPs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PathState {
    /// Why the interface for ARP and NDP cannot send.
    pub lan_error: Option<String>,
    /// The BGP sessions and their links. `None` without BGP.
    pub sessions: Option<Sessions>,
    pub established_sessions: usize,
}

/// What the node currently observes.
pub struct Observation<'a> {
    /// The state of the health check.
    pub health: &'a Health,
    /// Whether the last failure was a timeout of the local API server. That of a custom check does not count.
    pub has_timed_out: bool,
    /// The cause of that failure, of which `health` knows only a refusal.
    pub check_cause: HealthCause,
    pub path: &'a PathState,
    /// Whether the provider of Elastic IPs lets the node serve.
    pub provider: &'a ProviderStatus,
    /// Why the failure detector considers the data path dead.
    pub outage: Option<&'a str>,
    pub is_drained: bool,
    /// How many of its VIPs the node serves. `None` leaves the last value in effect.
    pub coverage: Option<Coverage>,
    /// See [`HealthImpairment::MissingFamily`].
    pub lacks_family: bool,
}

impl Observation<'_> {
    /// A known fault of the path takes precedence over the sessions, which outlast it until their hold timers expire.
    fn sessions(&self) -> Sessions {
        if let Some(error) = &self.path.lan_error {
            return Sessions::LinkDown(format!("{error}; cannot advertise the virtual IPs by ARP or NDP"));
        }
        if let Some(reason) = self.outage {
            return Sessions::LinkDown(reason.to_owned());
        }
        // A node without BGP needs no session.
        self.path.sessions.clone().unwrap_or(Sessions::Established)
    }

    fn has_link(&self) -> bool {
        !matches!(self.sessions(), Sessions::LinkDown(_))
    }

    /// A bound Elastic IP is served only once it is assigned to this node.
    fn assigned_coverage(&self) -> Option<Coverage> {
        match (self.coverage.clone()?, &self.provider.assignments) {
            // It is too early to report a success, which would end the penalty for an earlier failure.
            (Coverage::Complete, AssignmentProgress::Incomplete) => None,
            (Coverage::Complete, AssignmentProgress::SomeRefused(reason)) => {
                Some(Coverage::Partial(reason.to_string()))
            }
            (Coverage::Complete, AssignmentProgress::AllRefused(reason)) => Some(Coverage::Failed(reason.to_string())),
            (Coverage::Complete, AssignmentProgress::Complete) => Some(Coverage::Complete),
            (other @ (Coverage::Idle | Coverage::Partial(_) | Coverage::Failed(_)), _) => Some(other),
        }
    }
}

/// Debounces the observations into one condition of the node: that for the control plane, or that for Services.
#[derive(Clone)]
pub struct ConditionTracker {
    /// Whether another node may take over.
    is_elected: bool,
    connectivity: ConnectivityTracker,
    /// Whether the link of the last BGP sessions has lost its carrier. Without a session, that link is unknown.
    has_lost_session_link: bool,
    serving: ServingTracker,
    /// The cause of the last failure that `serving` has recorded.
    serving_cause: HealthCause,
    /// The credentials that this failure shows to be wrong.
    serving_auth_failure: Option<AuthFailure>,
    /// Rate-limits changes of the reason alone.
    reason_throttle: LogThrottle,
    /// The condition as last published. It lags while a change of the reason is rate-limited.
    published: Condition,
    /// When to retry a change that was rate-limited.
    republish_at: Option<Instant>,
}

impl ConditionTracker {
    pub fn new(now: Instant, is_elected: bool) -> Self {
        Self {
            is_elected,
            connectivity: ConnectivityTracker::new(now),
            has_lost_session_link: false,
            serving: ServingTracker::default(),
            reason_throttle: LogThrottle::default(),
            serving_cause: HealthCause::Addresses,
            serving_auth_failure: None,
            published: Condition::default(),
            republish_at: None,
        }
    }

    /// The condition to publish.
    pub const fn condition(&self) -> &Condition {
        &self.published
    }

    /// Applies an observation. Returns whether [`Self::condition`] has changed.
    pub fn update(&mut self, now: Instant, observation: Observation<'_>) -> bool {
        self.connectivity.update(now, &observation.sessions());
        match observation.path.sessions {
            Some(Sessions::LinkDown(_)) => self.has_lost_session_link = true,
            Some(Sessions::Established) => self.has_lost_session_link = false,
            Some(Sessions::None) | None => {}
        }
        if let Some(coverage) = observation.assigned_coverage() {
            if matches!(coverage, Coverage::Partial(_) | Coverage::Failed(_)) {
                let is_all_bound = observation.coverage == Some(Coverage::Complete);
                self.serving_cause = if is_all_bound { HealthCause::ElasticIp } else { HealthCause::Addresses };
                self.serving_auth_failure =
                    if is_all_bound { observation.provider.assignments.auth_failure() } else { None };
            }
            self.serving.update(now, coverage);
        }

        // Without an election, draining takes precedence over the health check, because an unhealthy node may still
        // advertise a last-resort route, and a drained one must not.
        let disabled_check = Health::OFF;
        let health = if observation.is_drained && !self.is_elected { &disabled_check } else { observation.health };
        let serving = self.serving.status_at(now);
        let connectivity = self.connectivity.connectivity(now);
        let without_provider = condition(health, serving, connectivity, observation.is_drained);
        let mut current = with_provider_access(without_provider, &observation.provider.access);
        if current.cause == Some(HealthCause::Addresses) {
            current.cause = Some(self.serving_cause);
            current.auth_failure = self.serving_auth_failure;
        } else if current.cause == Some(HealthCause::CheckFailed) {
            current.cause = Some(observation.check_cause);
        }
        current.established_sessions = observation.path.established_sessions;
        current.impairment = self.impairment(now, current.health, &observation);

        let is_published = should_publish(&mut self.reason_throttle, now, &self.published, &current);
        let is_delayed = !is_published && current != self.published;
        self.republish_at = if is_delayed { Some(now + REPUBLISH_INTERVAL) } else { None };
        if is_published {
            self.published = current;
        }
        is_published
    }

    fn impairment(&self, now: Instant, health: NodeHealth, observation: &Observation<'_>) -> Option<HealthImpairment> {
        match health {
            NodeHealth::Unhealthy if observation.health.state != HealthState::Bad => None,
            // A node that could not serve anyway must not claim the lease early.
            NodeHealth::Unhealthy if observation.has_timed_out && observation.has_link() && !observation.is_drained => {
                Some(HealthImpairment::CheckTimedOut)
            }
            NodeHealth::Unhealthy => Some(HealthImpairment::CheckFailed),
            NodeHealth::Disconnected if self.could_serve(now, observation) => Some(HealthImpairment::Degraded),
            NodeHealth::Healthy if observation.lacks_family => Some(HealthImpairment::MissingFamily),
            NodeHealth::Healthy if observation.sessions() == Sessions::None => Some(HealthImpairment::LostSession),
            NodeHealth::Healthy
            | NodeHealth::Disconnected
            | NodeHealth::Unknown
            | NodeHealth::Starting
            | NodeHealth::Drained => None,
        }
    }

    fn could_serve(&self, now: Instant, observation: &Observation<'_>) -> bool {
        let has_link = observation.has_link() && !self.has_lost_session_link;
        let has_provider = matches!(observation.provider.access, ProviderAccess::Available);
        has_link && has_provider && !self.serving.has_served_none(now)
    }

    /// When the condition may next change without a new observation.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let deadlines = [self.connectivity.next_deadline(now), self.serving.next_deadline(now), self.republish_at];
        deadlines.into_iter().flatten().min()
    }
}

/// The provider's API takes the place of BGP, so a node without access to it ranks like one without a session.
fn with_provider_access(condition: Condition, access: &ProviderAccess) -> Condition {
    if condition.health != NodeHealth::Healthy {
        return condition;
    }
    match access {
        ProviderAccess::Available => condition,
        ProviderAccess::Pending => faultless(NodeHealth::Starting, "waiting for the API of the Elastic IPs"),
        ProviderAccess::Unavailable(reason) => {
            let condition = faulty(NodeHealth::Disconnected, HealthCause::ElasticIp, format!("failed to {reason}"));
            Condition { auth_failure: reason.auth_failure, ..condition }
        }
    }
}

/// Whether to publish `condition`. Each change causes an API write, so changes of the reason alone are rate-limited.
/// A change is recorded in `throttle`.
fn should_publish(throttle: &mut LogThrottle, now: Instant, before: &Condition, condition: &Condition) -> bool {
    if before == condition {
        return false;
    }
    // The elections act on these fields, so a change in them is never delayed.
    let is_urgent = before.health != condition.health
        || before.established_sessions != condition.established_sessions
        || before.impairment != condition.impairment;
    if is_urgent {
        *throttle = LogThrottle::default();
    }
    // An urgent change is recorded too, so that the rate limit starts with it.
    let is_reason_due = throttle.should_log(now, &condition.reason);
    is_urgent || is_reason_due
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_base::message::Message;

    #[test]
    fn a_node_without_its_elastic_ip_yields_and_stays_penalized() {
        let mut tracker = ConditionTracker::new(Instant::from_boot(Duration::ZERO), true);
        let mut health_at = |seconds, access, assignments, coverage| {
            let observation = Observation {
                health: &Health::OFF,
                has_timed_out: false,
                check_cause: HealthCause::CheckFailed,
                path: &PathState::default(),
                provider: &ProviderStatus { access, assignments },
                outage: None,
                is_drained: false,
                coverage: Some(coverage),
                lacks_family: false,
            };
            tracker.update(Instant::from_boot(Duration::from_secs(seconds)), observation);
            let Condition { health, cause, .. } = *tracker.condition();
            let has_fault = matches!(health, NodeHealth::Unhealthy | NodeHealth::Disconnected);
            assert_eq!(cause, has_fault.then_some(HealthCause::ElasticIp));
            health
        };
        use AssignmentProgress::{AllRefused, Complete, Incomplete};
        use ProviderAccess::{Available, Pending, Unavailable};

        assert_eq!(health_at(0, Pending, Incomplete, Coverage::Idle), NodeHealth::Starting);
        assert_eq!(health_at(1, Unavailable("".into()), Incomplete, Coverage::Idle), NodeHealth::Disconnected);
        assert_eq!(health_at(2, Available, Incomplete, Coverage::Complete), NodeHealth::Healthy);
        assert_eq!(health_at(3, Available, AllRefused("".into()), Coverage::Complete), NodeHealth::Healthy);
        assert_eq!(health_at(5, Available, AllRefused("".into()), Coverage::Complete), NodeHealth::Unhealthy);
        // The node hands over, and later leads again. Only an assignment ends its penalty.
        assert_eq!(health_at(6, Available, Incomplete, Coverage::Idle), NodeHealth::Disconnected);
        assert_eq!(health_at(7, Available, Incomplete, Coverage::Complete), NodeHealth::Disconnected);
        assert_eq!(health_at(8, Available, Complete, Coverage::Complete), NodeHealth::Healthy);
    }

    #[test]
    fn the_condition_has_the_auth_failure_of_the_provider() {
        let reason = Message::plain("").with_auth_failure(Some(AuthFailure::UnknownCa));
        for provider in [
            ProviderStatus { access: ProviderAccess::Unavailable(reason.clone()), ..ProviderStatus::default() },
            ProviderStatus { assignments: AssignmentProgress::AllRefused(reason), ..ProviderStatus::default() },
        ] {
            let mut tracker = ConditionTracker::new(Instant::from_boot(Duration::ZERO), true);
            for seconds in [0, 2] {
                let observation = Observation {
                    health: &Health::OFF,
                    has_timed_out: false,
                    check_cause: HealthCause::CheckFailed,
                    path: &PathState::default(),
                    provider: &provider,
                    outage: None,
                    is_drained: false,
                    coverage: Some(Coverage::Complete),
                    lacks_family: false,
                };
                tracker.update(Instant::from_boot(Duration::from_secs(seconds)), observation);
            }
            assert_eq!(tracker.condition().auth_failure, Some(AuthFailure::UnknownCa), "{provider:?}");
        }
    }

    #[test]
    fn a_reason_that_changes_with_every_check_is_published_once_a_minute() {
        let mut throttle = LogThrottle::default();
        let mut published = Condition::default();
        let mut publish = |seconds, health, reason: &str| {
            let condition = Condition { health, reason: reason.to_owned(), ..Condition::default() };
            let is_published =
                should_publish(&mut throttle, Instant::from_boot(Duration::from_secs(seconds)), &published, &condition);
            if is_published {
                published = condition;
            }
            is_published
        };
        assert!(!publish(0, NodeHealth::Unknown, ""));
        assert!(publish(1, NodeHealth::Unhealthy, "expired 1 seconds ago"));
        assert!(!publish(2, NodeHealth::Unhealthy, "expired 2 seconds ago"));
        assert!(!publish(3, NodeHealth::Unhealthy, "no answer"));
        assert!(publish(61, NodeHealth::Unhealthy, "no answer"));
        assert!(!publish(62, NodeHealth::Unhealthy, "500"));
        assert!(publish(63, NodeHealth::Healthy, ""));
        assert!(publish(64, NodeHealth::Unhealthy, "500"));
    }

    /// The observation of an idle node whose check passes.
    fn idle_observation<'a>(path: &'a PathState, provider: &'a ProviderStatus) -> Observation<'a> {
        Observation {
            health: &Health::OFF,
            has_timed_out: false,
            check_cause: HealthCause::CheckFailed,
            path,
            provider,
            outage: None,
            is_drained: false,
            coverage: Some(Coverage::Idle),
            lacks_family: false,
        }
    }

    #[test]
    fn a_lost_session_is_an_impairment_at_once_if_the_node_needs_one() {
        let mut tracker = ConditionTracker::new(Instant::from_boot(Duration::ZERO), true);
        for (millis, sessions, expected) in [
            (0, Some(Sessions::None), (NodeHealth::Starting, None)),
            (100, None, (NodeHealth::Healthy, None)),
            (200, Some(Sessions::Established), (NodeHealth::Healthy, None)),
            (300, Some(Sessions::None), (NodeHealth::Healthy, Some(HealthImpairment::LostSession))),
            (400, Some(Sessions::Established), (NodeHealth::Healthy, None)),
            (500, Some(Sessions::None), (NodeHealth::Healthy, Some(HealthImpairment::LostSession))),
            (1500, Some(Sessions::None), (NodeHealth::Disconnected, Some(HealthImpairment::Degraded))),
        ] {
            let path = PathState { sessions, ..PathState::default() };
            let now = Instant::from_boot(Duration::from_millis(millis));
            tracker.update(now, idle_observation(&path, &ProviderStatus::default()));
            let Condition { health, impairment, .. } = *tracker.condition();
            assert_eq!((health, impairment), expected, "at {millis} ms");
        }
    }

    /// The impairment of a node whose check passes, after these steps of 3 s.
    fn impairment_after(
        steps: &[(Sessions, Coverage)],
        outage: Option<&str>,
        is_drained: bool,
    ) -> Option<HealthImpairment> {
        let mut now = Instant::from_boot(Duration::ZERO);
        let mut tracker = ConditionTracker::new(now, true);
        for (sessions, coverage) in steps.iter().flat_map(|step| [step; 3]).cloned() {
            let path = PathState { sessions: Some(sessions), ..PathState::default() };
            let provider = ProviderStatus::default();
            let idle = idle_observation(&path, &provider);
            let observation = Observation { outage, is_drained, coverage: Some(coverage), ..idle };
            tracker.update(now, observation);
            now = now + Duration::from_secs(1);
        }
        tracker.condition().impairment
    }

    #[test]
    fn only_a_node_that_could_serve_is_merely_degraded() {
        let idle = |sessions| (sessions, Coverage::Idle);
        let no_session = [idle(Sessions::Established), idle(Sessions::None)];
        assert_eq!(impairment_after(&no_session, None, false), Some(HealthImpairment::Degraded));
        assert_eq!(impairment_after(&no_session, Some("dead path"), false), None);
        assert_eq!(impairment_after(&no_session, None, true), None);

        let no_carrier = [idle(Sessions::LinkDown(String::new())), idle(Sessions::None)];
        assert_eq!(impairment_after(&no_carrier, None, false), None);

        let penalized = |coverage| [(Sessions::Established, coverage), idle(Sessions::Established)];
        assert_eq!(
            impairment_after(&penalized(Coverage::Partial(String::new())), None, false),
            Some(HealthImpairment::Degraded)
        );
        assert_eq!(impairment_after(&penalized(Coverage::Failed(String::new())), None, false), None);
    }
}
