//! Reads an API server's own Prometheus metrics.

use std::collections::BTreeMap;
use std::iter::Sum;
use std::str::FromStr;

use anyhow::{Result, ensure};

use super::Api;
use crate::http_status::OK;

impl Api {
    /// The number of requests that this server has handled, including its own loopback requests but not readiness
    /// probes.
    ///
    /// # Errors
    /// If the metrics cannot be read.
    pub fn request_count(&self) -> Result<u64> {
        self.sum_series(|line| line.starts_with("apiserver_request_total{") && !line.contains("\"/readyz\""))
    }

    /// The number of watches on a resource that this server has open, including its own.
    pub(crate) fn open_watches(&self, resource: &str) -> Result<u64> {
        let count = |name| self.metric::<u64>(&[name, "verb=\"WATCH\"", &format!(",resource=\"{resource}\"")]);
        match count("apiserver_longrunning_requests{")? {
            // The name before Kubernetes 1.23.
            0 => count("apiserver_longrunning_gauge{"),
            watches => Ok(watches),
        }
    }

    /// The sum of the series whose line contains all `parts`.
    pub(crate) fn metric<T: FromStr + Sum>(&self, parts: &[&str]) -> Result<T> {
        self.sum_series(|line| parts.iter().all(|part| line.contains(part)))
    }

    /// The series of a metric, summed by verb and resource, such as `PUT leases`.
    pub(crate) fn by_operation(&self, metric: &str) -> Result<BTreeMap<String, f64>> {
        let mut sums = BTreeMap::new();
        for line in self.metrics()?.lines().filter(|line| line.starts_with(&format!("{metric}{{"))) {
            // A request without a resource has its path as the subresource.
            let names = ["verb", "resource", "subresource"].map(|name| label(line, name));
            let operation = Vec::from_iter(names.into_iter().filter(|name| !name.is_empty())).join(" ");
            *sums.entry(operation).or_default() += parse_value::<f64>(line).unwrap_or_default();
        }
        Ok(sums)
    }

    fn sum_series<T: FromStr + Sum>(&self, is_selected: impl Fn(&str) -> bool) -> Result<T> {
        let text = self.metrics()?;
        let series = text.lines().filter(|line| is_selected(line));
        Ok(series.filter_map(parse_value).sum())
    }

    fn metrics(&self) -> Result<String> {
        let (code, text) = self.send("GET", "/metrics", None)?;
        ensure!(code == OK, "GET /metrics: {code}");
        Ok(text)
    }
}

/// The value of a label that is not the first of its series, or the empty string.
fn label<'a>(line: &'a str, name: &str) -> &'a str {
    let rest = line.split_once(&format!(",{name}=\"")).map_or("", |(_, rest)| rest);
    rest.split_once('"').map_or("", |(value, _)| value)
}

/// The value in a line of the form `name{labels} value`.
fn parse_value<T: FromStr>(line: &str) -> Option<T> {
    let (_, value) = line.rsplit_once(' ')?;
    value.parse().ok()
}
