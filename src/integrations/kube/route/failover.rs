//! Moves a [`Route`] to another endpoint, and logs why.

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

impl Route {
    /// Fails over to the next endpoint and logs `reason`.
    pub fn leave(&mut self, reason: &str) {
        self.switch_after_error(&CallError::Failed(reason.to_owned()), None);
    }

    /// Switches to the next endpoint without a warning, because this one may be stale.
    pub(crate) fn leave_stale(&mut self, reason: &str) {
        self.switch(reason, None);
    }

    /// Switches to the server that another route has found ready.
    pub(in crate::integrations::kube) fn fail_over(&mut self, Failover { from, to }: Failover) {
        let reason = "another request found the server unavailable";
        tracing::info!(
            purpose = self.purpose,
            endpoint = from,
            next = %to.name,
            reason,
            event = "api_failover",
            "switching to another API server"
        );
        self.current = Some(to.name);
        self.failback.start_period();
    }

    /// Fails over to `target`, or else to the next endpoint, and logs `error`.
    pub(super) fn switch_after_error(&mut self, error: &CallError, target: Option<Endpoint>) {
        let Some((previous, next)) = self.change_endpoint(target) else { return };
        let errors = self.errors.entry(previous.name.clone()).or_default();
        if errors.should_log(clock::now(), error) {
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

    /// Switches to `target`, or else to the next endpoint, without recording an error.
    pub(super) fn switch(&mut self, reason: &str, target: Option<Endpoint>) {
        let Some((previous, next)) = self.change_endpoint(target) else { return };
        if previous.name == next.name {
            return;
        }
        tracing::info!(
            purpose = self.purpose,
            endpoint = %previous.name,
            next = %next.name,
            reason,
            event = "api_failover",
            "switching to another API server"
        );
    }

    /// Switches to `target` or the next endpoint. Returns the previous and the new one.
    fn change_endpoint(&mut self, target: Option<Endpoint>) -> Option<(Endpoint, Endpoint)> {
        self.trigger.fire();
        let list = self.list.get();
        let position = self.current_index(&list);
        let previous = list.get(position)?;
        // The last endpoint is followed by the first.
        let following = list.get(position.saturating_add(1)).or(list.first()).unwrap_or(previous);
        let next = target.unwrap_or_else(|| following.clone());

        self.current = Some(next.name.clone());
        self.failback.start_period();
        // A server that throttles is alive, and has asked for no further requests.
        if self.throttle.remaining(clock::now(), &previous.name).is_zero() {
            self.staleness.suspect(previous.clone(), list.clone());
        }
        Some((previous.clone(), next))
    }

    /// Logs the recovery of an endpoint that had failed.
    pub(super) fn record_success(&mut self, name: &str) {
        if self.errors.remove(name).is_some() {
            tracing::info!(purpose = self.purpose, endpoint = name, event = "api_recovered", "API endpoint recovered");
        }
    }
}
