//! Tests the alert rules without waiting for their `for` durations: promtool replays one scrape over simulated time.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::RULES;
use crate::host::{Host, capture};
use crate::parts::vipcast::METRICS_PORT;
use crate::wait;

/// How long the scrape is repeated. It exceeds the `for` duration of every rule.
const FAULT_MINUTES: usize = 12;

/// Waits until the nodes' metrics would raise `alert` for exactly these values of `label`, if they stayed as they are.
/// The rules are the shipped ones, with their real durations.
///
/// # Errors
/// If the wait times out.
pub fn wait_alert(nodes: &[Host], alert: &str, label: &str, values: &[&str], within: Duration) -> Result<()> {
    let host = nodes.first().context("no node to scrape")?;
    let rules = host.file("shipped-alerts.yaml");
    let cases = host.file("scraped-case.json");
    std::fs::write(&rules, RULES)?;

    let expected_samples: Vec<Value> =
        values.iter().map(|value| json!({"labels": format!("{{{label}=\"{value}\"}}"), "value": 1})).collect();
    let expectation = json!({
        "expr": format!("group by ({label}) (ALERTS{{alertname=\"{alert}\", alertstate=\"firing\"}})"),
        "eval_time": format!("{FAULT_MINUTES}m"),
        "exp_samples": expected_samples,
    });
    wait::until(&format!("{alert} to fire for {values:?}"), within, || {
        let mut series = Vec::new();
        for node in nodes {
            series.extend(scrape(node)?);
        }
        let case = json!({"interval": "1m", "input_series": series, "promql_expr_test": [expectation]});
        let suite = json!({"rule_files": [rules], "tests": [case]});
        std::fs::write(&cases, suite.to_string())?;
        capture(host.command("promtool").args(["test", "rules"]).arg(&cases)).map(drop)
    })
}

/// A node's metrics as constant series for promtool, with the instance `NAME:2112`.
fn scrape(node: &Host) -> Result<Vec<Value>> {
    let url = format!("http://127.0.0.1:{METRICS_PORT}/metrics");
    let page = node.exec("curl", &["-sSf", "--max-time", "10", &url])?;
    let target_labels = format!("job=\"vipcast\",instance=\"{}:{METRICS_PORT}\"", node.name());
    let mut input_series = Vec::new();
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    // Prometheus itself adds the `up` series and the target labels to a scrape.
    for line in samples.chain(["up 1"]) {
        let (series, value) = line.rsplit_once(' ').with_context(|| format!("{line:?} is not a sample"))?;
        let series = match series.split_once('{') {
            Some((name, labels)) => format!("{name}{{{target_labels},{labels}"),
            None => format!("{series}{{{target_labels}}}"),
        };
        // One value per simulated minute, including minute 0.
        let values = [value; FAULT_MINUTES + 1].join(" ");
        input_series.push(json!({"series": series, "values": values}));
    }
    Ok(input_series)
}
