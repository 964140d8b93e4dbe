//! When a watcher lists again after a failure, and which failures it logs.

use std::time::Duration;

use super::ListError;
use crate::base::clock::{now, sleep_until};
use crate::base::time::Instant;
use crate::integrations::kube::fault::{CallError, Rejection};

/// The first retry delay.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// The longest delay after a denial, which only an administrator can fix.
const MAX_DENIED_BACKOFF: Duration = Duration::from_secs(16);
/// Retries at [`MIN_BACKOFF`] before the delay grows: each one goes to another API server.
const FAILOVER_RETRIES: u32 = 3;

/// The backoff of one watcher.
#[derive(Debug)]
pub(super) struct Retries {
    /// The longest delay after a transient failure.
    max_backoff: Duration,
    /// Failures since the last stable watch.
    failures: u32,
    /// Earliest time of the next list. It is stored, so that cancelling a wait does not skip the backoff.
    retry_at: Option<Instant>,
    /// The last error that was logged.
    last_logged_error: Option<ListError>,
}

impl Retries {
    /// The delays scale with the request timeout, so that a Lease watch recovers from an outage within its renew
    /// deadline.
    pub(super) fn new(request_timeout: Duration) -> Self {
        Self {
            max_backoff: (request_timeout / 2).max(MIN_BACKOFF),
            failures: 0,
            retry_at: None,
            last_logged_error: None,
        }
    }

    /// Waits until the next list is due. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if let Some(retry_at) = self.retry_at {
            sleep_until(retry_at).await;
            self.retry_at = None;
        }
    }

    /// Schedules the retry, and returns whether the error still has to be logged. The route logs endpoint failures.
    pub(super) fn record_failure(&mut self, error: &ListError) -> bool {
        let is_permanent = match error {
            ListError::Denied(_) => true,
            // A new list fixes an expired version. Any other rejection would recur.
            ListError::Transient(CallError::Answer(rejection)) => *rejection != Rejection::Expired,
            ListError::Transient(CallError::Failed(_) | CallError::Denied(_)) => false,
        };
        if matches!(error, ListError::Transient(error) if error.is_server_down()) {
            // Keep the delay short, so that the watch returns with the server.
            self.failures = self.failures.min(FAILOVER_RETRIES);
        }
        let max_delay = if is_permanent { MAX_DENIED_BACKOFF } else { self.max_backoff };
        self.back_off_up_to(max_delay);

        let is_repeated = self.last_logged_error.as_ref() == Some(error);
        if !is_permanent || is_repeated {
            return false;
        }
        self.last_logged_error = Some(error.clone());
        true
    }

    /// Schedules the retry after a watch has ended early.
    pub(super) fn back_off(&mut self) {
        self.back_off_up_to(self.max_backoff);
    }

    fn back_off_up_to(&mut self, max: Duration) {
        self.failures = self.failures.saturating_add(1);
        self.schedule_after(backoff(self.failures, max));
    }

    /// Schedules the next list without counting a failure. A longer wait that is already scheduled stays.
    pub(super) fn schedule_after(&mut self, delay: Duration) {
        self.retry_at = self.retry_at.max(Some(now() + delay));
    }

    /// Adds a delay that the server has requested to the scheduled retry.
    pub(super) fn postpone(&mut self, delay: Duration) {
        self.retry_at = self.retry_at.map(|retry_at| retry_at + delay);
    }

    /// The permissions work, so an error that recurs is logged again.
    pub(super) fn record_watch_opened(&mut self) {
        self.last_logged_error = None;
    }

    /// Restarts the backoff.
    pub(super) const fn record_stable_watch(&mut self) {
        self.failures = 0;
    }
}

/// The jittered delay after this many consecutive failures.
pub(super) fn backoff(failures: u32, max: Duration) -> Duration {
    let factor = 2_u32.saturating_pow(failures.saturating_sub(FAILOVER_RETRIES));
    let delay = (MIN_BACKOFF * factor).min(max);
    // All nodes lose their watches together, and must not list at the same moment.
    let jitter = rand::random_range(0.5..=1.0);
    delay.mul_f64(jitter)
}
