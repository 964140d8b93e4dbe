//! Runs a health check periodically, and logs and publishes the resulting state.
//!
//! A [`Gate`] applies the rise and fall thresholds, and decides when the next check is due.

mod state_log;

use std::future::Future;
use std::io;
use std::time::Duration;

use super::gate::{CheckPolicy, CheckResult, Gate, Health};
use crate::base::clock::{Timer, now};
use crate::base::publish;
use state_log::{FailureKind, StateLog};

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
    let target = subject.clone().unwrap_or_else(|| "this node's API server".to_owned());
    let mut state_log = StateLog::new(subject);
    loop {
        timer.until(Some(gate.next_check())).await;
        let started = now();
        let outcome = tokio::select! {
            // A result that is ready counts, even if the timeout has passed too.
            biased;
            outcome = check.run() => outcome,
            () = timer.until(Some(started + timeout)) => CheckResult::Failed(format!("timed out after {timeout:?}")),
        };
        tracing::debug!(
            seconds = (now() - started).as_secs_f64(),
            event = "health_probe",
            "health check of {target}: {outcome:?}"
        );

        let failure_kind = FailureKind::of(&outcome);
        let previous_state = gate.health().state;
        let jitter = rand::random();
        gate.record(started, now(), outcome, jitter);
        state_log.record(now(), previous_state, gate.health(), failure_kind);
        health_tx.set(gate.health().clone());
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::ownership::health::HealthState;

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
        let failing_check = Some(CheckResult::Failed("500".to_owned()));
        let script = Script([Some(CheckResult::Good), failing_check, hanging_check, Some(CheckResult::Good)].into());
        let (health_tx, mut health_rx) = publish::channel(Health::OFF);
        let subject = None;
        let _task = tokio::spawn(probe(policy, TIMEOUT, script, health_tx, subject));

        // The timeout is the second failure in a row, which reaches the threshold.
        for (state, expected_error) in [(HealthState::Good, None), (HealthState::Bad, Some("timed out after 10ms"))] {
            let health = health_rx.wait_for(|health| health.state == state).await.unwrap();
            assert_eq!(health.last_error.as_ref().map(|failure| failure.text.as_str()), expected_error);
        }
    }
}
