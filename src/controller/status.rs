//! The task that writes the load balancer status and the `vipHost` annotation of Services.
//!
//! [`queue`] decides which Service is written when, and [`update`] performs a write. This file runs a few writes at
//! once. Each needs its own [`Route`], which tracks the API server that its requests go to.

pub(super) mod ingress;
mod queue;
mod update;

use std::io;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;

use self::queue::{Outcome, ServiceUpdate, WriteQueue};
use self::update::update_service;
use super::reporting::Reporting;
use super::service_api::REQUEST_TIMEOUT;
use super::writer::ServiceWriter;
use crate::base::clock::{Timer, now};
use crate::base::time::LogThrottle;
use crate::base::vip::ObjectName;
use crate::integrations::kube::{CallError, Rejection, Route};

/// Maximum number of concurrent writes.
const CONCURRENCY: usize = 8;

/// A write that has finished.
struct Completion {
    route: Route,
    service: ObjectName,
    result: Result<(), CallError>,
}

impl ServiceWriter {
    /// Updates Service statuses until the process exits.
    pub(crate) async fn write_statuses(self, reporting: Reporting) -> io::Result<()> {
        let mut idle_routes: Vec<Route> = (0..CONCURRENCY).map(|_| self.api.route("status of Services")).collect();
        let mut in_flight = FuturesUnordered::new();
        let mut timer = Timer::new()?;
        let mut inputs = self.watch_view(&reporting);
        let mut queue = WriteQueue::default();
        let mut log_throttle = LogThrottle::default();
        loop {
            for service in inputs.update() {
                queue.update(now(), &inputs.view, &service);
            }
            while let Some(route) = idle_routes.pop() {
                let Some(update) = queue.start(now(), &inputs.view) else {
                    idle_routes.push(route);
                    break;
                };
                in_flight.push(perform_write(route, update));
            }

            // An overdue write waits for an idle route.
            let next = if idle_routes.is_empty() { None } else { queue.next() };
            tokio::select! {
                () = inputs.changed() => {}
                Some(Completion { route, service, result }) = in_flight.next() => {
                    idle_routes.push(route);
                    queue.finish(now(), &inputs.view, &service, outcome_of(&result));
                    match result {
                        Ok(()) => reporting.note_write(),
                        Err(error) => log_failure(&service, &error, &mut log_throttle),
                    }
                }
                () = timer.until(next) => {}
            }
        }
    }
}

const fn outcome_of(result: &Result<(), CallError>) -> Outcome {
    match result {
        Ok(()) | Err(CallError::Answer(_)) => Outcome::Answered,
        Err(CallError::Denied(_)) => Outcome::Denied,
        Err(CallError::Failed(_)) => Outcome::Failed,
    }
}

fn log_failure(service: &ObjectName, error: &CallError, log_throttle: &mut LogThrottle) {
    // A conflict means only that another writer was faster.
    let is_conflict = matches!(error, CallError::Answer(Rejection::Conflict));
    let reason = error.to_string();
    if !is_conflict && log_throttle.should_log(now(), &reason) {
        tracing::warn!(%service, reason, event = "service_status_failed", "failed to update the Service; retrying");
    }
}

/// Performs a write, and hands back its route.
async fn perform_write(mut route: Route, write: ServiceUpdate) -> Completion {
    let written = route.call(REQUEST_TIMEOUT, |client| update_service(client, write.clone()));
    let result = match written.await {
        // The Service was updated or deleted.
        Ok(()) | Err(CallError::Answer(Rejection::Doubled | Rejection::NotFound(_))) => Ok(()),
        Err(error) => Err(error),
    };
    Completion { route, service: write.verdict.name.clone(), result }
}
