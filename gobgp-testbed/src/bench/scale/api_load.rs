//! Reads the load on the API servers from their Prometheus metrics, and counts a node's connections.

use std::collections::BTreeMap;
use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::clock;
use crate::cluster::Cluster;
use crate::lab::node_numbers;

/// The window for idle rates: one period of the slowest heartbeat.
const IDLE_WINDOW: Duration = Duration::from_secs(12);

/// The sum of a metric over all API servers, for the series that contain all `fragments`.
fn sum_metric(cluster: &Cluster, fragments: &[&str]) -> Result<f64> {
    node_numbers().map(|number| cluster.api(number)?.metric::<f64>(fragments)).sum()
}

/// Requests per second or open watches, by verb and resource.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Operations(BTreeMap<String, f64>);

impl Operations {
    /// Reads a metric from all API servers.
    fn read(cluster: &Cluster, metric: &str) -> Result<Self> {
        let mut all = Self::default();
        for number in node_numbers() {
            for (operation, value) in cluster.api(number)?.by_operation(metric)? {
                *all.0.entry(operation).or_default() += value;
            }
        }
        Ok(all)
    }

    /// The part in addition to `baseline`.
    pub(super) fn above(mut self, baseline: &Self) -> Self {
        for (operation, value) in &baseline.0 {
            *self.0.entry(operation.clone()).or_default() -= value;
        }
        self
    }

    fn per_second(mut self, elapsed: Duration) -> Self {
        self.0.values_mut().for_each(|value| *value /= elapsed.as_secs_f64());
        self
    }
}

/// The total, and the operations that account for it.
impl fmt::Display for Operations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Smaller values are within the variation of the API servers' own requests.
        const MIN_SHOWN: f64 = 0.15;
        let shown = self.0.iter().filter(|(_, value)| **value >= MIN_SHOWN);
        let parts = Vec::from_iter(shown.map(|(operation, value)| format!("{operation} {value:.1}")));
        write!(f, "{:.1} ({})", self.0.values().sum::<f64>(), parts.join(", "))
    }
}

/// The load on the API servers, per second.
pub(super) struct ApiLoad {
    /// Requests, apart from health checks.
    pub calls: Operations,
    /// Delivered Lease watch events.
    pub events: f64,
}

impl ApiLoad {
    /// The load in addition to `baseline`.
    pub(super) fn above(self, baseline: &Self) -> Self {
        Self { calls: self.calls.above(&baseline.calls), events: self.events - baseline.events }
    }
}

/// Measures the load during the next [`IDLE_WINDOW`].
pub(super) fn measure_idle(cluster: &Cluster) -> Result<ApiLoad> {
    measure_load(cluster, IDLE_WINDOW)
}

pub(super) fn measure_load(cluster: &Cluster, window: Duration) -> Result<ApiLoad> {
    const REQUESTS: &str = "apiserver_request_total";
    let events_before = lease_watch_events(cluster)?;
    // Reading the metrics takes a while, so both times are taken before it.
    let from = clock::now();
    let requests_before = Operations::read(cluster, REQUESTS)?;

    sleep(window);
    let event_count = lease_watch_events(cluster)? - events_before;
    let elapsed = clock::since(from);
    let mut requests = Operations::read(cluster, REQUESTS)?.above(&requests_before);
    requests.0.remove("GET /readyz");
    Ok(ApiLoad { calls: requests.per_second(elapsed), events: event_count / elapsed.as_secs_f64() })
}

/// The number of Lease watch events delivered so far.
pub(super) fn lease_watch_events(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_watch_events_total{", "\"leases\""])
}

/// The number of writes to the status of Services so far.
pub(super) fn service_status_writes(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_request_total{", "\"services\"", "subresource=\"status\"", "\"PUT\""])
}

/// The number of access reviews so far.
pub(super) fn access_reviews(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_request_total{", "\"selfsubjectaccessreviews\""])
}

/// The number of requests so far that have created an Event, or tried to.
pub(super) fn event_writes(cluster: &Cluster) -> Result<f64> {
    sum_metric(cluster, &["apiserver_request_total{", "resource=\"events\"", "\"POST\""])
}

/// The watches that are open now.
pub(super) fn open_watches(cluster: &Cluster) -> Result<Operations> {
    Operations::read(cluster, "apiserver_longrunning_requests")
}

/// The number of TCP connections that vipcast has on a node.
pub(super) fn count_connections(cluster: &Cluster, number: u8) -> Result<usize> {
    let sockets = cluster.site.node(number)?.exec("ss", &["-Htnp", "state", "established"])?;
    Ok(sockets.lines().filter(|line| line.contains("\"vipcast\"")).count())
}
