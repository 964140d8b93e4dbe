//! Reads the load on the API servers from their Prometheus metrics, and counts a node's connections.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::bench::usage::RequestCounts;
use crate::clock;
use crate::cluster::Cluster;
use crate::lab::node_numbers;

/// The window for idle rates: one period of the slowest heartbeat.
const IDLE_WINDOW: Duration = Duration::from_secs(12);

/// The sum of a metric over all API servers, for the series that contain all `fragments`.
fn sum_metric(cluster: &Cluster, fragments: &[&str]) -> Result<f64> {
    node_numbers().map(|number| cluster.api(number)?.metric::<f64>(fragments)).sum()
}

/// The load on the API servers, per second.
#[derive(Clone, Copy)]
pub(super) struct ApiLoad {
    /// Requests of all kinds.
    pub calls: f64,
    /// Delivered Lease watch events.
    pub events: f64,
}

impl ApiLoad {
    /// The load in addition to `baseline`.
    pub(super) fn above(self, baseline: Self) -> Self {
        Self { calls: self.calls - baseline.calls, events: self.events - baseline.events }
    }
}

/// Measures the load during the next [`IDLE_WINDOW`].
pub(super) fn measure_idle(cluster: &Cluster) -> Result<ApiLoad> {
    let requests_before = RequestCounts::now(cluster)?;
    let events_before = lease_watch_events(cluster)?;
    let from = clock::now();

    sleep(IDLE_WINDOW);
    let event_count = lease_watch_events(cluster)? - events_before;
    let events = event_count / clock::since(from).as_secs_f64();
    let calls = requests_before.per_second(cluster)?;
    Ok(ApiLoad { calls, events })
}

/// The number of Lease watch events delivered so far.
fn lease_watch_events(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_watch_events_total{", "\"leases\""])
}

/// The number of writes to the status of Services so far.
pub(super) fn service_status_writes(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_request_total{", "\"services\"", "subresource=\"status\"", "\"PUT\""])
}

/// The number of watches that are open now.
pub(super) fn open_watches(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_longrunning_requests{", "verb=\"WATCH\""])
}

/// The number of TCP connections that vipcast has on a node.
pub(super) fn count_connections(cluster: &Cluster, number: u8) -> Result<usize> {
    let sockets = cluster.site.node(number)?.exec("ss", &["-Htnp", "state", "established"])?;
    Ok(sockets.lines().filter(|line| line.contains("\"vipcast\"")).count())
}
