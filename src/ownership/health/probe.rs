//! Runs a health check periodically, and logs and publishes the resulting state.
//!
//! A [`TimedGate`] applies the rise and fall thresholds, and decides when the next check is due.

use std::future::Future;
use std::io;
use std::pin::pin;

use vipcast_base::time::{Instant, LogThrottle};
use vipcast_ownership_core::health::{CheckPolicy, CheckResult, Health, HealthState, TimedGate, Timeout};
use vipcast_runtime::clock::{Timer, now};

/// A health check.
pub trait HealthCheck: Send + 'static {
    /// Runs the check once.
    fn run(&mut self) -> impl Future<Output = CheckResult> + Send;
}

/// Runs the check forever, and calls `publish` after each verdict. `subject` names a backend in log lines, and is
/// `None` for the node's own check.
///
/// Unless the timeout is [fixed](Timeout::Fixed), `other_answer` is called for a check that is late, and gets the check's start. Its
/// future completes when another server has answered a later request.
///
/// # Errors
/// If a timer cannot be created.
pub async fn probe<Answer: Future<Output = ()>>(
    policy: CheckPolicy,
    timeout: Timeout,
    mut check: impl HealthCheck,
    mut other_answer: impl FnMut(Instant) -> Answer,
    mut publish: impl FnMut(&TimedGate),
    subject: Option<String>,
) -> io::Result<()> {
    let mut gate = TimedGate::new(policy, timeout, now());
    // One timer serves all waits, so that the timeout of a finished check cannot cause a wakeup.
    let mut timer = Timer::new()?;
    let target = subject.clone().unwrap_or_else(|| "this node".to_owned());
    let mut state_log = StateLog::new(subject);
    let mut reported = gate.health().clone();
    let mut report = |gate: &TimedGate, failure_kind| {
        if *gate.health() != reported {
            state_log.record(now(), reported.state, gate.health(), failure_kind);
            reported = gate.health().clone();
            publish(gate);
        }
    };
    loop {
        timer.until(Some(gate.next_check())).await;
        let started = now();
        let mut pending = gate.start(started);
        let mut answer = pin!(check.run());
        let mut comparison = pin!(async { other_answer(started).await });
        let outcome = loop {
            let is_comparing = pending.compare_at().is_some_and(|at| now() >= at);
            let wake_at = match pending.compare_at() {
                Some(at) if !is_comparing => at.min(pending.deadline()),
                Some(_) | None => pending.deadline(),
            };
            tokio::select! {
                // A result that is ready counts, even if the timeout has passed too.
                biased;
                outcome = &mut answer => break outcome,
                () = &mut comparison, if is_comparing => pending.record_other_answer(now()),
                () = timer.until(Some(wake_at)) => {}
            }
            if let Some(outcome) = gate.handle_timeout(now(), &mut pending) {
                break outcome;
            }
            report(&gate, FailureKind::Other);
        };
        tracing::debug!(
            seconds = (now() - started).as_secs_f64(),
            event = "health_probe",
            "health check of {target}: {outcome:?}"
        );

        let failure_kind = FailureKind::of(&outcome);
        gate.finish(now(), pending, outcome, rand::random());
        report(&gate, failure_kind);
    }
}

/// How the last check is logged if it leaves the target unhealthy.
#[derive(Clone, Copy, Debug)]
enum FailureKind {
    /// The check cannot pass until the operator changes something, such as a certificate.
    Configuration,
    /// Any other failure, or a success that has not reached the rise threshold.
    Other,
}

impl FailureKind {
    const fn of(outcome: &CheckResult) -> Self {
        match outcome {
            CheckResult::Fault(_) => Self::Configuration,
            CheckResult::Good | CheckResult::Failed(_) | CheckResult::Refused(_) => Self::Other,
        }
    }
}

/// Logs when the target becomes healthy or unhealthy, and suppresses repeated lines while it stays unhealthy. The
/// target is this node's API server, or a backend of the load balancer.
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
    fn new(subject: Option<String>) -> Self {
        Self { subject, ..Self::default() }
    }

    /// Logs each change of state or kind of failure, and rate-limits other changes of reason.
    fn record(&mut self, now: Instant, before: HealthState, after: &Health, failure_kind: FailureKind) {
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
    use std::collections::VecDeque;
    use std::time::Duration;

    use super::*;
    use vipcast_ownership_core::health::HealthState;
    use vipcast_runtime::publish;

    const TIMEOUT: Duration = Duration::from_millis(10);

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

    #[tokio::test]
    async fn a_timeout_is_a_failure_and_states_are_published() {
        let policy = CheckPolicy { period: Duration::from_millis(20), fall: 2, rise: 2 };
        let hanging_check = None;
        let failing_check = Some(CheckResult::Failed("500".into()));
        let script = Script([Some(CheckResult::Good), failing_check, hanging_check, Some(CheckResult::Good)].into());
        let (health_tx, mut health_rx) = publish::channel(Health::OFF);
        let subject = None;
        let publish = move |gate: &TimedGate| health_tx.send(gate.health().clone());
        let _task = tokio::spawn(probe(policy, Timeout::Fixed(TIMEOUT), script, |_| async {}, publish, subject));

        // The timeout is the second failure in a row, which reaches the threshold.
        for (state, expected_error) in [(HealthState::Good, None), (HealthState::Bad, Some("timed out after 10ms"))] {
            let health = health_rx.wait_for(|health| health.state == state).await.unwrap();
            assert_eq!(health.last_error.as_ref().map(|failure| failure.text.as_str()), expected_error);
        }
    }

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
