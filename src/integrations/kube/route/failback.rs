//! Returns a [`Route`] to the first endpoint, usually the local API server, once that is ready again.

use std::time::Duration;

use tokio::task::JoinHandle;

use super::Route;
use crate::base::clock;
use crate::base::time::Instant;
use crate::integrations::hedge;
use crate::integrations::kube::endpoints::Endpoint;

/// How often the first endpoint is tried while another one is in use.
const PROBE_PERIOD: Duration = Duration::from_secs(10);

/// Probes the first endpoint in the background while another one is in use.
#[derive(Debug, Default)]
pub(super) struct FailbackProbe {
    /// The running or finished request for `/readyz`.
    task: Option<JoinHandle<bool>>,
    /// When the last probe started, or the route left the first endpoint.
    period_start: Option<Instant>,
}

impl FailbackProbe {
    /// Delays the first probe by one period, because the endpoint has only just failed.
    pub(super) fn start_period(&mut self) {
        self.period_start.get_or_insert_with(clock::now);
    }

    fn is_due(&self, now: Instant) -> bool {
        self.task.is_none() && self.period_start.is_none_or(|start| now >= start + PROBE_PERIOD)
    }

    fn spawn(&mut self, now: Instant, endpoint: Endpoint, timeout: Duration) {
        self.period_start = Some(now);
        self.task = Some(tokio::spawn(async move { endpoint.is_ready(timeout).await }));
    }

    /// Whether the endpoint was ready. `None` unless a probe has finished; it never waits for one.
    async fn take_result(&mut self) -> Option<bool> {
        let task = self.task.take_if(|task| task.is_finished())?;
        Some(task.await.unwrap_or(false))
    }
}

impl Route {
    /// Runs before each call with the timeout `limit`. It starts a probe if one is due, or acts on the last one.
    pub(super) async fn try_failback(&mut self, list: &[Endpoint], limit: Duration) {
        let is_at_first_endpoint = self.current_index(list) == 0;
        if is_at_first_endpoint {
            self.failback = FailbackProbe::default();
            return;
        }
        let Some(first) = list.first() else { return };

        if let Some(is_ready) = self.failback.take_result().await {
            if is_ready {
                tracing::info!(
                    purpose = self.purpose,
                    endpoint = %first.name,
                    event = "api_ready",
                    "API endpoint is ready again"
                );
                self.errors.remove(&first.name);
                self.current = None;
            }
            return;
        }

        let now = clock::now();
        let is_throttled = !self.throttle.remaining(now, &first.name).is_zero();
        if self.failback.is_due(now) && !is_throttled {
            // A server that is slower than this would have each call hedged, so it does not count as ready.
            self.failback.spawn(now, first.clone(), hedge::first_delay(limit));
        }
    }
}
