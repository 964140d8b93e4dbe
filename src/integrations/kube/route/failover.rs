//! Moves a [`Route`] to another endpoint, and logs why.
//!
//! | Cause | Method | Log level |
//! |---|---|---|
//! | A call or a watch has failed. | `switch_after_error` | warning, rate-limited |
//! | The server is slow, or its watch is idle. | `switch_without_error` | info |
//! | Another route has found the server down. | `follow_failover` | info |
//!
//! In the first two cases this route is the first to notice, so it also has the endpoint list refreshed and the server
//! probed.

use super::Route;
use crate::base::clock;
use crate::base::time::{Instant, LogThrottle};
use crate::integrations::kube::endpoints::Endpoint;
use crate::integrations::kube::fault::CallError;
use crate::integrations::kube::staleness::Failover;

/// Rate-limits the two kinds of error separately, so that an outage does not delay the report of a missing permission.
#[derive(Debug, Default)]
pub(super) struct ErrorLog {
    /// Limits the messages about rejected credentials and missing permissions (401 and 403).
    account: LogThrottle,
    /// Limits the messages about all other failures.
    server: LogThrottle,
}

impl ErrorLog {
    pub(super) fn should_log(&mut self, now: Instant, error: &CallError) -> bool {
        let throttle = if error.is_account_error() { &mut self.account } else { &mut self.server };
        throttle.should_log(now, &error.to_string())
    }
}

/// The endpoints that a route has left and moved to. They are the same if there is no other, or if it has stayed.
struct Switch {
    previous: Endpoint,
    next: Endpoint,
}

impl Route {
    /// Fails over to the next endpoint and logs `reason`.
    pub fn leave(&mut self, reason: &str) {
        self.switch_after_error(&CallError::Failed(reason.to_owned()), None);
    }

    /// Like [`Self::leave`], but without a warning, because the endpoint has not failed and may only be stale.
    pub(crate) fn leave_stale(&mut self, reason: &str) {
        self.switch_without_error(reason, None);
    }

    /// Moves to the server that another route has found ready. That route has already requested the refresh and the
    /// probe, of which the failover is the result, so neither is repeated.
    pub(in crate::integrations::kube) fn follow_failover(&mut self, Failover { from, to }: Failover) {
        self.log_switch(&from, &to.name, "another request found the server unavailable");
        self.use_endpoint(to.name);
    }

    /// Calls [`Self::switch_and_probe`], and logs `error` unless the endpoint's errors are being rate-limited.
    pub(super) fn switch_after_error(&mut self, error: &CallError, target: Option<Endpoint>) {
        let Some(Switch { previous, next }) = self.switch_and_probe(target) else { return };
        let errors = self.errors.entry(previous.name.clone()).or_default();
        let should_log = errors.should_log(clock::now(), error);
        if should_log {
            let reason = error.to_string();
            tracing::warn!(
                purpose = self.purpose,
                endpoint = %previous.name,
                next = %next.name,
                reason,
                event = "api_call_failed",
                "API call failed"
            );
        }
    }

    /// Calls [`Self::switch_and_probe`], and logs `reason` if the endpoint has changed.
    pub(super) fn switch_without_error(&mut self, reason: &str, target: Option<Endpoint>) {
        let Some(Switch { previous, next }) = self.switch_and_probe(target) else { return };
        if previous.name != next.name {
            self.log_switch(&previous.name, &next.name, reason);
        }
    }

    /// Moves to `target`, or else to the next endpoint. It also requests a new endpoint list, and has the previous
    /// server probed, so that the watches of all routes leave it if it is down. `None` if the list is empty.
    fn switch_and_probe(&mut self, target: Option<Endpoint>) -> Option<Switch> {
        self.trigger.fire();
        let list = self.list.get();
        let position = self.current_index(&list);
        let previous = list.get(position)?;
        // The last endpoint is followed by the first.
        let following = list.get(position.saturating_add(1)).or(list.first()).unwrap_or(previous);
        let next = target.unwrap_or_else(|| following.clone());
        self.use_endpoint(next.name.clone());

        // A server that throttles is alive, and has asked for no further requests.
        if self.throttle.remaining(clock::now(), &previous.name).is_zero() {
            self.staleness.suspect(previous.clone(), list.clone());
        }
        Some(Switch { previous: previous.clone(), next })
    }

    /// Sends later calls to this endpoint, and starts the wait for a failback.
    fn use_endpoint(&mut self, name: String) {
        self.current = Some(name);
        self.failback.start_period();
    }

    fn log_switch(&self, previous: &str, next: &str, reason: &str) {
        tracing::info!(
            purpose = self.purpose,
            endpoint = %previous,
            next = %next,
            reason,
            event = "api_failover",
            "switching to another API server"
        );
    }

    /// Logs the recovery of an endpoint that had failed.
    pub(super) fn record_success(&mut self, name: &str) {
        let had_failed = self.errors.remove(name).is_some();
        if had_failed {
            tracing::info!(purpose = self.purpose, endpoint = name, event = "api_recovered", "API endpoint recovered");
        }
    }
}
