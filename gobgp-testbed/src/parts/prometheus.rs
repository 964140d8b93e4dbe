//! Runs Prometheus, scraping all nodes every second and evaluating the alert rules.

mod replay;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::vipcast::METRICS_PORT;
use crate::host::{Host, capture};
use crate::json::Lookup as _;
use crate::process::Process;
use crate::{paths, wait};

pub use replay::wait_alert;

/// The shipped alert rules.
pub const RULES: &str = include_str!("../../../docs/alerts.yaml");
/// The test cases of the alert rules, for `promtool test rules`.
const RULE_TEST_CASES: &str = include_str!("alerts.yaml");
const PORT: u16 = 9090;

/// Writes the alert rules with a `for` duration of one second, and tests them with promtool. Returns their path.
fn write_fast_rules(host: &Host) -> Result<PathBuf> {
    let mut text = String::new();
    for line in RULES.lines() {
        let is_for_clause = line.trim_start().starts_with("for:");
        text.push_str(if is_for_clause { "        for: 1s" } else { line });
        text.push('\n');
    }
    let rules = host.file("alerts.yaml");
    std::fs::write(&rules, text)?;
    capture(host.command("promtool").args(["check", "rules"]).arg(&rules))?;

    let cases = host.file("alerts-cases.yaml");
    std::fs::write(&cases, format!("rule_files: [{rules:?}]\n{RULE_TEST_CASES}"))?;
    capture(host.command("promtool").args(["test", "rules"]).arg(&cases))?;
    Ok(rules)
}

/// A configuration that scrapes `nodes` and evaluates `rules` every second.
fn server_config(rules: &Path, nodes: &[IpAddr]) -> String {
    let targets: Vec<String> = nodes.iter().map(|address| format!("\"{address}:{METRICS_PORT}\"")).collect();
    let targets = targets.join(", ");
    format!(
        "\
global: {{scrape_interval: 1s, evaluation_interval: 1s}}
rule_files: [{rules:?}]
scrape_configs:
  - job_name: vipcast
    static_configs:
      - targets: [{targets}]
"
    )
}

/// A running Prometheus server.
#[derive(Debug)]
pub struct Prometheus {
    host: Host,
    _process: Process,
}

impl Prometheus {
    /// Starts Prometheus with the alert rules, each with its `for` duration reduced to one second.
    ///
    /// # Errors
    /// If Prometheus is missing or rejects the rules.
    pub fn start(host: &Host, nodes: &[IpAddr]) -> Result<Self> {
        let program = paths::debian("/usr/bin/prometheus", "prometheus")?;
        let conf = host.file("prometheus.yaml");
        let data = host.file("prometheus");
        // Samples from an earlier scenario would count as recent.
        if data.exists() {
            std::fs::remove_dir_all(&data)?;
        }

        let rules = write_fast_rules(host)?;
        std::fs::write(&conf, server_config(&rules, nodes))?;
        let process = host.spawn("prometheus", &program, |command| {
            command.arg(format!("--config.file={}", conf.display()));
            command.arg(format!("--storage.tsdb.path={}", data.display()));
            command.arg(format!("--web.listen-address=127.0.0.1:{PORT}"));
        })?;
        Ok(Self { host: host.clone(), _process: process })
    }

    /// Evaluates an expression and returns the labels and value of each series.
    ///
    /// # Errors
    /// If the request fails or the expression is invalid.
    pub fn query(&self, expression: &str) -> Result<Vec<Value>> {
        let url = format!("http://127.0.0.1:{PORT}/api/v1/query");
        let query = format!("query={expression}");
        let output = self.host.exec("curl", &["--silent", "--show-error", "--data-urlencode", &query, &url])?;
        let response: Value = serde_json::from_str(&output).with_context(|| output.clone())?;
        ensure!(response.text_at("/status") == "success", "{expression}: {output}");
        Ok(response.items_at("/data/result").to_vec())
    }

    /// The firing alerts.
    ///
    /// # Errors
    /// If the request fails.
    pub fn firing(&self) -> Result<BTreeSet<String>> {
        let series = self.query("ALERTS{alertstate=\"firing\"}")?;
        let names = series.iter().filter_map(|alert| alert.pointer("/metric/alertname")?.as_str());
        Ok(names.map(str::to_owned).collect())
    }

    /// Waits until this alert fires.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_firing(&self, alert: &str, within: Duration) -> Result<()> {
        wait::until(&format!("{alert} to fire"), within, || {
            let firing = self.firing()?;
            ensure!(firing.contains(alert), "the firing alerts are {firing:?}");
            Ok(())
        })
    }
}
