//! Renders the status as Prometheus metrics. The `kube_vip` metrics keep existing dashboards working.
//!
//! Nothing is kept between scrapes: each one fills a new registry from the status document. docs/monitoring.md lists
//! the metrics.

mod balancers;
mod features;
mod leases;
mod node;
mod peers;
mod vips;

use prometheus::{CounterVec, GaugeVec, Opts, Registry, Result, TextEncoder};

use super::document::NodeStatus;
use super::process;
use balancers::add_balancers;
use features::{add_failover, add_features};
use leases::{add_leases, reported_leases};
use node::{add_dropped_lines, add_findings, add_node};
use peers::add_peers;
use vips::{add_active_services, add_served, add_vips};

/// The maximum number of VIPs, and of leases, with their own series. Control-plane VIPs come first; totals include all.
const MAX_SERIES: usize = 1000;

/// The value of a series whose information is in its labels.
const INFO: f64 = 1.0;

/// Renders the Prometheus text format.
pub(crate) fn render(status: &NodeStatus) -> String {
    let scrape = Scrape(Registry::new());
    if let Some(failover) = &status.failover {
        add_failover(&scrape, failover);
    }
    add_features(&scrape, status);
    process::add(&scrape);
    add_dropped_lines(&scrape);
    add_node(&scrape, status);
    add_findings(&scrape, status);
    add_leases(&scrape, &reported_leases(status), &status.node);
    add_vips(&scrape, &status.vips);
    add_served(&scrape, status);
    add_active_services(&scrape, &status.vips);
    add_balancers(&scrape, &status.balancers);
    add_peers(&scrape, &status.peers);

    // Include the metrics that are recorded directly in the global registry.
    let families = [scrape.0.gather(), prometheus::gather()].concat();
    TextEncoder::new().encode_to_string(&families).unwrap_or_default()
}

/// The label values of one series, in the order of the label names, and its value.
type Sample = (Vec<String>, f64);

/// The metrics of one scrape.
pub(super) struct Scrape(Registry);

impl Scrape {
    /// Adds a gauge with these label names.
    pub(super) fn gauge(&self, name: &str, help: &str, labels: &[&str], samples: impl IntoIterator<Item = Sample>) {
        let result = GaugeVec::new(Opts::new(name, help), labels).and_then(|gauge| {
            for (labels, value) in samples {
                // kube-vip's label sets are not always unique, so keep the highest value.
                let series = gauge.with_label_values(&labels);
                series.set(series.get().max(value));
            }
            self.0.register(Box::new(gauge))
        });
        log_failure(name, result);
    }

    /// Adds a counter with these label names. Samples with the same label values are added up.
    pub(super) fn counter(&self, name: &str, help: &str, labels: &[&str], samples: impl IntoIterator<Item = Sample>) {
        let result = CounterVec::new(Opts::new(name, help), labels).and_then(|counter| {
            for (labels, value) in samples {
                counter.with_label_values(&labels).inc_by(value);
            }
            self.0.register(Box::new(counter))
        });
        log_failure(name, result);
    }

    /// Adds a counter without labels.
    pub(super) fn scalar_counter(&self, name: &str, help: &str, value: f64) {
        self.counter(name, help, &[], [(vec![], value)]);
    }

    /// Adds a gauge without labels.
    pub(super) fn scalar_gauge(&self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, &[], [(vec![], value)]);
    }
}

/// Logs a registration error. Metric names are static, so it indicates a bug.
fn log_failure(name: &str, result: Result<()>) {
    if let Err(error) = result {
        tracing::error!(
            purpose = name,
            reason = %error,
            event = "metric_failed",
            "failed to register a metric; please report this bug"
        );
    }
}

/// The sample value of a boolean.
fn from_bool(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

/// The sample value of a length.
pub(super) fn from_usize(number: usize) -> f64 {
    from_u64(u64::try_from(number).unwrap_or(u64::MAX))
}

/// The sample value of a counter or another integer.
#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are floats")]
pub(super) fn from_u64(number: u64) -> f64 {
    number as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::findings::{Code, Finding, Kind};
    use crate::daemon::status::document::tests::example;
    use crate::daemon::status::document::{Leadership, Service, Vip};
    use crate::daemon::status::failover::Failover;

    #[test]
    fn the_failover_and_feature_metrics_are_documented_and_show_the_state() {
        let address = Some("10.0.0.1:7470".to_owned());
        let counts = [("self_fenced".to_owned(), 2)].into();
        let failover = Failover { leases: 1, holdover: true, heartbeats: true, address, counts, ..Failover::default() };
        let status = crate::daemon::status::features::tests::example();
        let text = render(&NodeStatus { failover: Some(failover), ..status });
        let samples = [
            "vipcast_failover_degraded 1",
            "vipcast_holdover 1",
            r#"events_total{kind="self_fenced"} 2"#,
            "vipcast_node_priority 150",
            "vipcast_failback_pending 1",
            r#"vipcast_hook_attempts_total{event="gain",result="failure"} 2"#,
            "vipcast_hooks_failing 1",
            r#"vipcast_egress_pods{address="10.0.0.80",service="a/web",state="forwarded"} 1"#,
        ];
        assert!(samples.iter().all(|sample| text.contains(sample)), "{text}");
        for (name, help) in text.lines().filter_map(|line| line.strip_prefix("# HELP vipcast_")?.split_once(' ')) {
            assert!(include_str!("../../../docs/monitoring.md").contains(&format!("{name}` | {help} |")), "{name}");
        }
    }

    #[test]
    fn a_leader_without_a_heartbeat_address_is_degraded_unless_heartbeats_are_off() {
        let degraded = |failover: &Failover| {
            let scrape = Scrape(Registry::new());
            add_failover(&scrape, failover);
            let text = TextEncoder::new().encode_to_string(&scrape.0.gather()).unwrap();
            text.lines().find_map(|line| line.strip_prefix("vipcast_failover_degraded ")).unwrap().to_owned()
        };
        let leader = Failover { leases: 1, heartbeats: true, address: None, ..Failover::default() };
        assert_eq!(degraded(&leader), "1");
        assert_eq!(degraded(&Failover { heartbeats: false, ..leader.clone() }), "0");
        assert_eq!(degraded(&Failover { leases: 0, ..leader }), "0");
    }

    /// Dashboards and alerts depend on the names and labels.
    #[test]
    fn the_example_as_metrics() {
        let text = render(&example());
        // The values of the process metrics vary, so the golden file leaves them out.
        let (process, own): (Vec<&str>, _) = text.lines().partition(|line| line.contains("process_"));
        assert_eq!(own.join("\n") + "\n", include_str!("example.prom"));

        // Each metric has a row with its help text in the documentation.
        let documentation = include_str!("../../../docs/monitoring.md");
        let rows = own.iter().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
        let missing =
            rows.map(|(name, help)| format!("| `{name}` | {help} |\n")).filter(|row| !documentation.contains(row));
        assert_eq!(missing.collect::<String>(), "", "in docs/monitoring.md");
        assert!(process.iter().any(|line| line.starts_with("process_resident_memory_bytes ")), "{process:#?}");
    }

    #[test]
    fn findings_are_counted_by_code() {
        let finding = |name| Finding::error(Code::new("test"), Kind::Service.named(name), "cause", "remedy");
        let text = render(&NodeStatus { findings: vec![finding("a/b"), finding("a/c")], ..NodeStatus::default() });
        let series: Vec<&str> = text.lines().filter(|line| line.starts_with("vipcast_findings")).collect();
        assert_eq!(series, [r#"vipcast_findings{code="test",severity="error"} 2"#]);
    }

    fn served_series(status: &NodeStatus) -> Vec<String> {
        let text = render(status);
        text.lines().filter_map(|line| line.strip_prefix("vipcast_virtual_ip_served")).map(str::to_owned).collect()
    }

    fn served_vip(address: String) -> Vip {
        Vip { address, services: vec!["a/web".to_owned()], wanted: true, ..Vip::default() }
    }

    fn unserved_service(address: String) -> Service {
        let why_not = Some("no ready IPv4 endpoints".to_owned());
        Service { name: "a/web".to_owned(), addresses: vec![address], why_not, refused: Vec::new() }
    }

    #[test]
    fn an_address_that_is_not_served_has_a_zero() {
        let address = || "10.0.0.9".to_owned();
        let serving = NodeStatus { vips: vec![served_vip(address())], ..NodeStatus::default() };
        assert_eq!(served_series(&serving), [r#"{address="10.0.0.9"} 1"#]);
        let follower =
            NodeStatus { vips: vec![Vip { wanted: false, ..served_vip(address()) }], ..NodeStatus::default() };
        assert_eq!(served_series(&follower), [r#"{address="10.0.0.9"} 0"#]);
        let without_endpoints = NodeStatus { services: vec![unserved_service(address())], ..NodeStatus::default() };
        assert_eq!(served_series(&without_endpoints), [r#"{address="10.0.0.9"} 0"#]);
        // Another Service shares the address, and has endpoints.
        assert_eq!(
            served_series(&NodeStatus { vips: serving.vips, ..without_endpoints }),
            [r#"{address="10.0.0.9"} 1"#]
        );
    }

    #[test]
    fn all_nodes_omit_the_same_addresses() {
        // Two nodes serve alternate addresses, and there are more addresses than series.
        let addresses = |owner: usize| {
            let mut status = NodeStatus::default();
            for number in 0..MAX_SERIES + 100 {
                if number % 2 == owner {
                    status.vips.push(served_vip(number.to_string()));
                } else {
                    status.services.push(unserved_service(number.to_string()));
                }
            }
            let series = served_series(&status);
            series.iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(addresses(0).len(), MAX_SERIES);
        assert_eq!(addresses(0), addresses(1));
    }

    #[test]
    fn the_number_of_series_is_bounded() {
        let mut status = example();
        let vip = status.vips[0].clone();
        let lease = status.leadership.clone().unwrap();
        let many = 0..2 * MAX_SERIES;
        status.vips = many.clone().map(|number| Vip { address: number.to_string(), ..vip.clone() }).collect();
        status.other_leases = many.map(|number| Leadership { lease: number.to_string(), ..lease.clone() }).collect();
        let text = render(&status);
        let series = |name: &str| text.lines().filter(|line| line.starts_with(name)).count();
        assert_eq!((series("vipcast_virtual_ip_served{"), series("vipcast_lease_term{")), (MAX_SERIES, MAX_SERIES));
    }
}
