//! Runs a health check periodically, and logs and publishes the resulting state.

use std::future::Future;
use std::io;
use std::time::Duration;

use super::gate::{CheckPolicy, CheckResult, Gate, Health, HealthState};
use crate::base::clock::{Timer, now};
use crate::base::publish;
use crate::base::time::{Instant, LogThrottle};

/// A health check.
pub(crate) trait HealthCheck: Send + 'static {
    /// Runs the check once.
    fn run(&mut self) -> impl Future<Output = CheckResult> + Send;
}

/// Runs the check forever; exceeding `timeout` is a failure. `subject` names a backend in log lines, and is `None` for
/// the node's own check.
///
/// # Errors
/// If a timer cannot be created.
pub(crate) async fn probe(
    policy: CheckPolicy,
    timeout: Duration,
    mut check: impl HealthCheck,
    health_tx: publish::Sender<Health>,
    subject: Option<String>,
) -> io::Result<()> {
    let mut gate = Gate::new(policy, now());
    // One timer serves both waits, so that the timeout of a finished check cannot cause a wakeup.
    let mut timer = Timer::new()?;
    let mut state_log = StateLog { subject, ..StateLog::default() };
    loop {
        timer.until(Some(gate.next_check())).await;
        let started = now();
        let outcome = tokio::select! {
            biased;
            outcome = check.run() => outcome,
            () = timer.until(Some(started + timeout)) => CheckResult::Failed(format!("timed out after {timeout:?}")),
        };
        let target = state_log.subject.as_deref().unwrap_or("this node's API server");
        tracing::debug!(
            seconds = (now() - started).as_secs_f64(),
            event = "health_probe",
            "health check of {target}: {outcome:?}"
        );

        let is_misconfigured = matches!(outcome, CheckResult::Fault(_));
        let before = gate.health().state;
        gate.record(started, now(), outcome, rand::random());
        state_log.record(now(), before, gate.health(), is_misconfigured);
        health_tx.set(gate.health().clone());
    }
}

/// Suppresses repeated log lines while the target stays unhealthy.
#[derive(Debug, Default)]
struct StateLog {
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
    /// Logs each change of state or kind of failure, and rate-limits other changes of reason.
    fn record(&mut self, now: Instant, before: HealthState, after: &Health, is_misconfigured: bool) {
        let reason = after.last_error.as_ref().map(|failure| failure.text.as_str()).unwrap_or_default();
        let Some(line) = self.select_event(now, before, after.state, is_misconfigured, reason) else { return };
        match (&self.subject, line) {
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
        is_misconfigured: bool,
        reason: &str,
    ) -> Option<LogEvent> {
        if before != after {
            self.config_errors = LogThrottle::default();
            self.failures = LogThrottle::default();
        }

        match (before, after) {
            (HealthState::Good, HealthState::Good) | (_, HealthState::Off | HealthState::Unknown) => None,
            (_, HealthState::Good) => Some(LogEvent::Good),
            (_, HealthState::Bad) => {
                let (throttle, event) = if is_misconfigured {
                    (&mut self.config_errors, LogEvent::Misconfigured)
                } else {
                    (&mut self.failures, LogEvent::Failed)
                };
                let should_log = throttle.should_log(now, reason);
                if should_log { Some(event) } else { None }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Returns these results in order. `None` never completes.
    struct Script(VecDeque<Option<CheckResult>>);

    impl HealthCheck for Script {
        async fn run(&mut self) -> CheckResult {
            match self.0.pop_front().flatten() {
                Some(outcome) => outcome,
                None => std::future::pending().await,
            }
        }
    }

    #[test]
    fn each_kind_of_persistent_failure_is_logged_once() {
        use HealthState::{Bad, Good, Unknown};
        let mut state_log = StateLog::default();
        let mut line = |seconds, before, after, is_misconfigured, reason: &str| {
            let now = Instant::from_boot(Duration::from_secs(seconds));
            state_log.select_event(now, before, after, is_misconfigured, reason)
        };
        assert_eq!(line(1, Unknown, Bad, true, "expired 1 seconds ago"), Some(LogEvent::Misconfigured));
        assert_eq!(line(2, Bad, Bad, true, "expired 2 seconds ago"), None);
        assert_eq!(line(3, Bad, Bad, false, "500"), Some(LogEvent::Failed));
        assert_eq!(line(4, Bad, Bad, false, "no answer"), None);
        assert_eq!(line(5, Bad, Good, false, "no answer"), Some(LogEvent::Good));
        assert_eq!(line(6, Good, Good, false, "no answer"), None);
        assert_eq!(line(7, Good, Bad, false, "no answer"), Some(LogEvent::Failed));
    }

    #[tokio::test]
    async fn a_timeout_is_a_failure_and_states_are_published() {
        let policy = CheckPolicy { period: Duration::from_millis(20), fall: 2, rise: 2 };
        let script =
            [Some(CheckResult::Good), Some(CheckResult::Failed("500".to_owned())), None, Some(CheckResult::Good)];
        let (health_tx, mut rx) = publish::channel(Health::OFF);
        let _task = tokio::spawn(probe(policy, Duration::from_millis(10), Script(script.into()), health_tx, None));
        let mut states = Vec::new();
        for wanted in [HealthState::Good, HealthState::Bad] {
            let health = rx.wait_for(|health| health.state == wanted).await.unwrap();
            states.push(health.last_error.clone().map(|failure| failure.text));
        }
        assert_eq!(states, [None, Some("timed out after 10ms".to_owned())]);
    }
}
