//! Removes the names from the labels of a scrape. It edits the text, so it covers every source of metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::AnonymousView;
use vipcast_settings::Election;

/// The prefix of the metrics that kube-vip exports for each Service with `--servicesElection`.
const SERVICE_ELECTION: &str = "kube_vip_service_election_";
/// The keys of the pools for all namespaces. Any other key contains a namespace.
const GLOBAL_POOLS: [&str; 2] = ["cidr-global", "range-global"];

impl AnonymousView {
    /// Series that differ only in a removed label are added up. Pools are numbered, because each has its own alert.
    pub(crate) fn metrics(&self, text: &str) -> String {
        let labels = text.lines().filter_map(Series::parse).flat_map(|series| series.labels);
        let pools = labels.filter(|(name, _)| *name == "pool").map(|(_, pool)| pool).collect();

        let mut output = String::with_capacity(text.len());
        let mut family = Family::default();
        for line in text.lines() {
            match Series::parse(line) {
                Some(series) if self.is_public(&series) => family.add(series.anonymous_name(&pools), series.value),
                Some(_) => {}
                None if line.starts_with('#') => {
                    std::mem::take(&mut family).write(&mut output);
                    output.push_str(line);
                    output.push('\n');
                }
                // An unknown line could contain anything.
                None => {}
            }
        }
        family.write(&mut output);
        output
    }

    /// As in kube-vip, the elections of Services have series only with `--servicesElection`.
    fn is_public(&self, series: &Series<'_>) -> bool {
        if self.election == Some(Election::Each) {
            return true;
        }
        let leases = &self.configured_leases;
        let has_own_lease = series.labels.iter().any(|(name, value)| match *name {
            "lease" => !leases.iter().any(|lease| lease.lease().to_string() == *value),
            "lease_name" => !leases.iter().any(|lease| lease.name == *value),
            _ => false,
        });
        !has_own_lease && !series.metric.starts_with(SERVICE_ELECTION)
    }
}

/// One line with a sample. The values of its labels stay escaped.
struct Series<'a> {
    metric: &'a str,
    labels: Vec<(&'a str, &'a str)>,
    value: f64,
}

impl<'a> Series<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        if line.starts_with('#') {
            return None;
        }
        let (name, value) = line.rsplit_once(' ')?;
        let (metric, mut rest) = name.split_once('{').unwrap_or((name, ""));
        let mut labels = Vec::new();
        while let Some((label, after)) = rest.split_once("=\"") {
            let (text, after) = after.split_at(closing_quote(after)?);
            labels.push((label, text));
            rest = after.trim_start_matches(['"', ',']);
        }
        Some(Self { metric, labels, value: value.parse().ok()? })
    }

    /// The metric's name, with the labels that remain.
    fn anonymous_name(&self, pools: &BTreeSet<&str>) -> String {
        let Self { metric, labels, .. } = self;
        let mut remaining = Vec::new();
        for (name, value) in labels {
            match *name {
                "name" | "namespace" | "service" if !metric.starts_with(SERVICE_ELECTION) => {}
                "pool" if !GLOBAL_POOLS.contains(value) => {
                    let number = pools.range::<&str, _>(..=value).count();
                    remaining.push(format!("pool=\"hidden-{number}\""));
                }
                _ => remaining.push(format!("{name}=\"{value}\"")),
            }
        }
        if remaining.is_empty() { (*metric).to_owned() } else { format!("{metric}{{{}}}", remaining.join(",")) }
    }
}

/// The position of the first quote that is not escaped.
fn closing_quote(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    for (position, character) in text.char_indices() {
        if character == '"' && !is_escaped {
            return Some(position);
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    None
}

/// The series of one metric. They keep their order, which matters for the buckets of a histogram.
#[derive(Default)]
struct Family {
    names: Vec<String>,
    sums: BTreeMap<String, f64>,
}

impl Family {
    fn add(&mut self, name: String, value: f64) {
        if !self.sums.contains_key(&name) {
            self.names.push(name.clone());
        }
        *self.sums.entry(name).or_default() += value;
    }

    fn write(self, output: &mut String) {
        for name in &self.names {
            let sum = self.sums.get(name).copied().unwrap_or_default();
            // Writing to a string cannot fail.
            let _ = writeln!(output, "{name} {sum}");
        }
    }
}
