//! Service counters and histograms, under kube-vip's metric names. Other metrics are derived from the status.

use std::collections::{BTreeMap, BTreeSet};

use prometheus::{CounterVec, GaugeVec, HistogramOpts, HistogramVec, Opts, Registry, Result};

use crate::reconcile::{DesiredServices, ServiceVerdict};
use crate::request::watched::WatchedService;
use vipcast_base::keyed::Change;
use vipcast_base::time::Instant;
use vipcast_base::vip::Nodes;
use vipcast_integrations::kube::WatchUpdate;
use vipcast_ownership_core::placement::demand::Age;
use vipcast_runtime::clock::now;

/// Maximum number of Services with their own series, oldest first.
const MAX_SERIES: usize = 1000;
/// kube-vip's `reason` label for a misconfigured Service.
const INVALID_CONFIG: &str = "invalid_config";

/// The registered metrics, and what is needed to remove the series of deleted Services.
pub(super) struct Metrics {
    events: CounterVec,
    durations: HistogramVec,
    errors: CounterVec,
    elections: GaugeVec,
    attempts: CounterVec,
    /// The namespace and arrival time of each event that awaits reconciliation.
    unreconciled_events: Vec<(String, Instant)>,
    /// The number of managed Services in each namespace.
    namespaces: BTreeMap<String, usize>,
    /// The Services beyond [`MAX_SERIES`].
    without_series: BTreeSet<Age>,
}

impl Metrics {
    /// Registers the metrics. The names are constants, so an error is a bug.
    pub(super) fn new(registry: &Registry) -> Result<Self> {
        let help = "Number of Service watch events received, by type.";
        let events = register_counter(registry, "kube_vip_manager_all_services_events", help, &["type"])?;
        let help = "Number of configuration errors found while reconciling the Service.";
        let errors = register_counter(
            registry,
            "kube_vip_service_reconcile_errors_total",
            help,
            &["namespace", "name", "reason"],
        )?;
        let help = "Number of times this node joined the leader election for the Service.";
        let attempts =
            register_counter(registry, "kube_vip_service_election_attempts_total", help, &["namespace", "name"])?;

        let help = "Whether this node takes part in a leader election for the Service.";
        let elections = GaugeVec::new(Opts::new("kube_vip_service_election_loops", help), &["namespace", "name"])?;
        registry.register(Box::new(elections.clone()))?;

        let help = "Time from a Service change to its reconciliation.";
        let durations = HistogramOpts::new("kube_vip_service_reconcile_duration_seconds", help);
        let durations = HistogramVec::new(durations, &["namespace"])?;
        registry.register(Box::new(durations.clone()))?;

        Ok(Self {
            events,
            durations,
            errors,
            elections,
            attempts,
            unreconciled_events: Vec::new(),
            namespaces: BTreeMap::new(),
            without_series: BTreeSet::new(),
        })
    }

    /// Counts a watch event.
    pub(super) fn count_event(&mut self, update: &WatchUpdate<WatchedService>) {
        let (kind, service) = match update {
            WatchUpdate::Listed { .. } => return,
            WatchUpdate::Added(service) => ("ADDED", service),
            WatchUpdate::Modified(service) => ("MODIFIED", service),
            WatchUpdate::Deleted(service) => ("DELETED", service),
        };
        self.events.with_label_values(&[kind]).inc();
        self.unreconciled_events.push((service.object.namespace.clone(), now()));
    }

    /// Records a reconciliation that changed the desired state from `before` to `desired`.
    pub(super) fn record_reconciliation(&mut self, before: &DesiredServices, desired: &DesiredServices) {
        for Change { old, new, .. } in desired.verdicts.changes_since(&before.verdicts) {
            match (old, new) {
                (Some(old), Some(new)) if old.age() == new.age() => {
                    if !self.without_series.contains(&new.age()) {
                        self.update_series(Some(old), new);
                    }
                }
                // Created, deleted or recreated. Adding first keeps the histogram of a recreated Service's namespace.
                (Some(_) | None, Some(_) | None) => {
                    if let Some(new) = new {
                        self.add_service(new);
                    }
                    if let Some(old) = old {
                        self.remove_service(old);
                    }
                }
            }
        }

        // The oldest Services without series get them, while fewer than `MAX_SERIES` have any.
        while desired.verdicts.len() < MAX_SERIES + self.without_series.len()
            && let Some(oldest) = self.without_series.pop_first()
        {
            if let Some(verdict) = desired.verdicts.get(&oldest.service) {
                self.update_series(None, verdict);
            }
        }

        let now = now();
        for (namespace, at) in self.unreconciled_events.drain(..) {
            // Skip namespaces without load balancers to bound the cardinality.
            if self.namespaces.contains_key(&namespace) {
                self.durations.with_label_values(&[namespace]).observe((now - at).as_secs_f64());
            }
        }
    }

    /// A new Service has no series until [`Self::record_reconciliation`] finds room for it.
    fn add_service(&mut self, verdict: &ServiceVerdict) {
        let (namespace, _) = verdict.name.parts();
        *self.namespaces.entry(namespace.to_owned()).or_default() += 1;
        self.without_series.insert(verdict.age());
    }

    fn remove_service(&mut self, verdict: &ServiceVerdict) {
        self.without_series.remove(&verdict.age());
        let (namespace, name) = verdict.name.parts();
        // The series may not exist.
        let _ = self.errors.remove_label_values(&[namespace, name, INVALID_CONFIG]);
        let _ = self.elections.remove_label_values(&[namespace, name]);
        let _ = self.attempts.remove_label_values(&[namespace, name]);

        let Some(count) = self.namespaces.get_mut(namespace) else { return };
        *count -= 1;
        if *count == 0 {
            self.namespaces.remove(namespace);
            let _ = self.durations.remove_label_values(&[namespace]);
        }
    }

    /// Counts the errors and the election that are new since `before`, and sets the gauge.
    fn update_series(&self, before: Option<&ServiceVerdict>, verdict: &ServiceVerdict) {
        let (namespace, name) = verdict.name.parts();
        if !verdict.refusals.is_empty() && before.is_none_or(|before| before.refusals != verdict.refusals) {
            self.errors.with_label_values(&[namespace, name, INVALID_CONFIG]).inc();
        }
        let has_election = matches!(verdict.nodes, Nodes::Holder(_));
        if has_election && before.is_none_or(|before| before.nodes != verdict.nodes) {
            self.attempts.with_label_values(&[namespace, name]).inc();
        }
        self.elections.with_label_values(&[namespace, name]).set(f64::from(has_election));
    }
}

fn register_counter(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> Result<CounterVec> {
    let counter = CounterVec::new(Opts::new(name, help), labels)?;
    registry.register(Box::new(counter.clone()))?;
    Ok(counter)
}

#[cfg(test)]
mod tests {
    use prometheus::TextEncoder;

    use super::*;
    use crate::reconcile::tests::{host, name, object, services};
    use vipcast_settings::Election;

    #[test]
    fn each_error_and_each_election_counts_once() {
        let registry = Registry::new();
        let mut metrics = Metrics::new(&registry).unwrap();
        let mut desired = DesiredServices::default();
        let gone = WatchedService { object: object("gone", 0, 1, 80, "Cluster"), labels: BTreeMap::new() };
        metrics.count_event(&WatchUpdate::Deleted(gone));
        // The address of the second is a router's.
        let objects = [object("good", 1, 1, 80, "Cluster"), object("wrong", 2, 99, 80, "Cluster")];
        let mut services = services(Election::One, &objects, &[("good", &["n1"]), ("wrong", &["n1"])]);
        for _ in 0..2 {
            let now = services.reconcile(&host()).desired;
            metrics.record_reconciliation(&desired, &now);
            desired = now;
        }
        let samples = || {
            let text = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();
            let lines = text.lines().filter(|line| !["#", "_sum{", "_bucket{"].iter().any(|part| line.contains(part)));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        let [attempts, loops] = ["attempts_total", "loops"].map(|what| format!("kube_vip_service_election_{what}"));
        let good = r#"{name="good",namespace="a"}"#;
        let expected = [
            r#"kube_vip_manager_all_services_events{type="DELETED"} 1"#.to_owned(),
            format!("{attempts}{good} 1"),
            format!("{loops}{good} 1"),
            format!("{loops}{} 0", good.replace("good", "wrong")),
            r#"kube_vip_service_reconcile_duration_seconds_count{namespace="a"} 1"#.to_owned(),
            r#"kube_vip_service_reconcile_errors_total{name="wrong",namespace="a",reason="invalid_config"} 1"#
                .to_owned(),
        ];
        assert_eq!(samples(), expected);
        services.remove(&name("good"));
        metrics.record_reconciliation(&desired, &services.reconcile(&host()).desired);
        assert_eq!(samples(), expected.into_iter().filter(|line| !line.contains(good)).collect::<Vec<_>>());
        let documents = include_str!("../../../docs/reference/metrics.md");
        for family in registry.gather() {
            let row = format!("| `{}` | {} |\n", family.name(), family.help());
            assert!(documents.contains(&row), "docs/reference/metrics.md lacks {row}");
        }
    }
}
