//! When a watcher tries again after a failure, and which failures it logs.

use std::time::Duration;

use super::ListError;
use crate::kube::policy::{Retry, Table};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::time::Instant;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;

/// The longest delay while all servers are down, so that the watch returns with the first one.
const MAX_OUTAGE_BACKOFF: Duration = Duration::from_secs(1);

/// A backoff that the recovery of any server ends.
#[derive(Clone, Copy, Debug)]
struct Pause {
    until: Instant,
    /// [`Table::recoveries`] at its start.
    recoveries: u64,
}

/// The backoff of one watcher.
#[derive(Debug)]
pub(super) struct Retries {
    /// The longest delay after a transient failure.
    max_backoff: Duration,
    retry: Retry,
    table: publish::Receiver<Table>,
    /// It is stored, so that cancelling a wait does not skip the backoff.
    pause: Option<Pause>,
    /// The end of a `Retry-After` or of a polling interval.
    not_before: Option<Instant>,
    /// The last error that was logged.
    last_logged_error: Option<ListError>,
}

impl Retries {
    /// The delays scale with the request timeout, so that a Lease watch recovers from an outage within its renew
    /// deadline.
    pub(super) fn new(request_timeout: Duration, table: publish::Receiver<Table>) -> Self {
        Self {
            max_backoff: request_timeout / 2,
            retry: Retry::new(rand::random()),
            table,
            pause: None,
            not_before: None,
            last_logged_error: None,
        }
    }

    /// Waits until the next request is due. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if let Some(not_before) = self.not_before {
            sleep_until(not_before).await;
            self.not_before = None;
        }
        if let Some(Pause { until, recoveries }) = self.pause {
            tokio::select! {
                () = sleep_until(until) => {}
                Ok(_) = self.table.wait_for(|table| table.recoveries() != recoveries) => {}
            }
            self.pause = None;
        }
    }

    /// Schedules the retry, and returns whether the error still has to be logged. The route logs endpoint failures.
    pub(super) fn record_failure(&mut self, error: &ListError) -> bool {
        let is_permanent = match error {
            ListError::Denied(_) => true,
            // A new list fixes an expired version. Any other rejection would recur.
            ListError::Transient(CallError::Rejected(rejection)) => *rejection != Rejection::Expired,
            ListError::Transient(CallError::Unavailable(_) | CallError::Forbidden(_)) => false,
        };
        if is_permanent {
            self.not_before = self.not_before.max(Some(self.retry.after_failure(now())));
        } else {
            self.back_off();
        }

        let is_repeated = self.last_logged_error.as_ref() == Some(error);
        if !is_permanent || is_repeated {
            return false;
        }
        self.last_logged_error = Some(error.clone());
        true
    }

    /// Schedules the retry after a transient failure.
    pub(super) fn back_off(&mut self) {
        let table = self.table.get();
        let max = if table.is_api_down() { self.max_backoff.min(MAX_OUTAGE_BACKOFF) } else { self.max_backoff };
        let until = self.retry.after_failure_within(now(), max);
        self.pause = Some(Pause { until, recoveries: table.recoveries() });
    }

    /// Schedules the next list without counting a failure. A longer wait that is already scheduled stays.
    pub(super) fn schedule_after(&mut self, delay: Duration) {
        self.not_before = self.not_before.max(Some(now() + delay));
    }

    /// The permissions work, so an error that recurs is logged again.
    pub(super) fn record_watch_opened(&mut self) {
        self.last_logged_error = None;
    }

    /// Restarts the backoff.
    pub(super) const fn record_stable_watch(&mut self) {
        self.retry.reset();
    }
}
