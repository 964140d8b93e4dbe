//! Logs when the target of a health check becomes healthy or unhealthy. The target is this node's API server, or a
//! backend of the load balancer.

use crate::base::time::{Instant, LogThrottle};
use crate::ownership::health::{CheckResult, Health, HealthState};

/// How the last check is logged if it leaves the target unhealthy.
#[derive(Clone, Copy, Debug)]
pub(super) enum FailureKind {
    /// The check cannot pass until the operator changes something, such as a certificate.
    Configuration,
    /// Any other failure, or a success that has not reached the rise threshold.
    Other,
}

impl FailureKind {
    pub(super) const fn of(outcome: &CheckResult) -> Self {
        match outcome {
            CheckResult::Fault(_) => Self::Configuration,
            CheckResult::Good | CheckResult::Failed(_) | CheckResult::Refused(_) => Self::Other,
        }
    }
}

/// Suppresses repeated log lines while the target stays unhealthy.
#[derive(Debug, Default)]
pub(super) struct StateLog {
    /// The backend that is checked. `None` for the node's own check.
    subject: Option<String>,
    /// Rate-limits the log lines about configuration errors.
    config_errors: LogThrottle,
    /// Rate-limits those about other failures, so that neither kind hides the other.
    failures: LogThrottle,
}

/// The kind of line to log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LogEvent {
    Good,
    Failed,
    Misconfigured,
}

impl StateLog {
    pub(super) fn new(subject: Option<String>) -> Self {
        Self { subject, ..Self::default() }
    }

    /// Logs each change of state or kind of failure, and rate-limits other changes of reason.
    pub(super) fn record(&mut self, now: Instant, before: HealthState, after: &Health, failure_kind: FailureKind) {
        let reason = after.last_error.as_ref().map(|failure| failure.text.as_str()).unwrap_or_default();
        let Some(event) = self.select_event(now, before, after.state, failure_kind, reason) else { return };
        match (&self.subject, event) {
            (Some(subject), LogEvent::Good) => tracing::info!(event = "backend_ready", "{subject}, is ready"),
            (Some(subject), LogEvent::Failed | LogEvent::Misconfigured) => {
                tracing::warn!(reason, event = "backend_not_ready", "{subject}, is not ready");
            }
            (None, LogEvent::Good) => tracing::info!(event = "healthy", "health check passed; node is healthy"),
            (None, LogEvent::Failed) => {
                tracing::warn!(reason, event = "unhealthy", "health check failed; node is unhealthy");
            }
            (None, LogEvent::Misconfigured) => {
                tracing::error!(
                    reason,
                    event = "health_check_invalid",
                    "health check is misconfigured; node is unhealthy"
                );
            }
        }
    }

    /// Updates the rate limits, and returns the line to log, if any.
    fn select_event(
        &mut self,
        now: Instant,
        before: HealthState,
        after: HealthState,
        failure_kind: FailureKind,
        reason: &str,
    ) -> Option<LogEvent> {
        // The first failure after a change of state is always logged.
        if before != after {
            self.config_errors = LogThrottle::default();
            self.failures = LogThrottle::default();
        }

        match (before, after) {
            (HealthState::Good, HealthState::Good) | (_, HealthState::Off | HealthState::Unknown) => None,
            (_, HealthState::Good) => Some(LogEvent::Good),
            (_, HealthState::Bad) => {
                let (throttle, event) = match failure_kind {
                    FailureKind::Configuration => (&mut self.config_errors, LogEvent::Misconfigured),
                    FailureKind::Other => (&mut self.failures, LogEvent::Failed),
                };
                let should_log = throttle.should_log(now, reason);
                if should_log { Some(event) } else { None }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn each_kind_of_persistent_failure_is_logged_once() {
        use FailureKind::{Configuration, Other};
        use HealthState::{Bad, Good, Unknown};
        let mut state_log = StateLog::default();
        // One check runs per second, which is within the rate limit.
        let mut now = Instant::from_boot(Duration::ZERO);
        let mut check = |before, after, failure_kind, reason: &str| {
            now = now + Duration::from_secs(1);
            state_log.select_event(now, before, after, failure_kind, reason)
        };
        assert_eq!(check(Unknown, Bad, Configuration, "expired 1 seconds ago"), Some(LogEvent::Misconfigured));
        assert_eq!(check(Bad, Bad, Configuration, "expired 2 seconds ago"), None);
        assert_eq!(check(Bad, Bad, Other, "500"), Some(LogEvent::Failed));
        assert_eq!(check(Bad, Bad, Other, "no answer"), None);
        assert_eq!(check(Bad, Good, Other, "no answer"), Some(LogEvent::Good));
        assert_eq!(check(Good, Good, Other, "no answer"), None);
        assert_eq!(check(Good, Bad, Other, "no answer"), Some(LogEvent::Failed));
    }
}
