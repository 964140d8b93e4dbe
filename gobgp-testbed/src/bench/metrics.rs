//! Benchmark metrics, their samples and their output formats.

use std::fmt::Write as _;

/// A measured quantity.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Metric {
    pub name: &'static str,
    pub unit: &'static str,
    /// The upper limit for the median.
    pub target: Option<u32>,
    /// The value for kube-vip v1.2.3, measured separately in a similar testbed. Empty if it was not measured.
    pub kube_vip: &'static str,
}

/// The program that a sample was measured for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Vipcast,
    /// gobgpd on the node, in place of vipcast.
    Gobgpd,
}

impl Metric {
    const fn new(name: &'static str, unit: &'static str) -> Self {
        Self { name, unit, target: None, kube_vip: "" }
    }

    const fn with_target(self, limit: u32) -> Self {
        Self { target: Some(limit), ..self }
    }

    const fn with_kube_vip(self, value: &'static str) -> Self {
        Self { kube_vip: value, ..self }
    }
}

pub(super) const ESTABLISHED: Metric = Metric::new("start to Established", "ms").with_target(50);
pub(super) const FIRST_UPDATE: Metric =
    Metric::new("Established to the first announcement on the wire", "ms").with_target(5);
pub(super) const ROUTE_ALONE: Metric = Metric::new("start to route in the router, without a lease", "ms");
pub(super) const ROUTE_LEASE: Metric =
    Metric::new("start to route in the router, with the lease", "ms").with_kube_vip("1800");
pub(super) const LEASE_WIRE: Metric = Metric::new("lease acquired to announcement on the wire", "ms");
pub(super) const LEASE_ROUTE: Metric = Metric::new("lease acquired to route in the router", "ms");
pub(super) const TERM_WIRE: Metric = Metric::new("SIGTERM to withdrawal on the wire", "ms").with_target(10);
pub(super) const TERM_GONE: Metric = Metric::new("SIGTERM to route gone from the router", "ms");
pub(super) const LEADER_MEMORY: Metric =
    Metric::new("resident memory, leader with one peer", "KiB").with_target(19_531).with_kube_vip("58000");
pub(super) const FOLLOWER_MEMORY: Metric =
    Metric::new("resident memory, follower with one peer", "KiB").with_target(19_531);
pub(super) const LEADER_CPU: Metric = Metric::new("idle CPU, leader with one peer", "%").with_kube_vip("0.13");
pub(super) const FOLLOWER_CPU: Metric = Metric::new("idle CPU, follower with one peer", "%");
pub(super) const API_CALLS: Metric = Metric::new("API calls of three idle nodes", "1/s").with_kube_vip("3.1");
pub(super) const BIND: Metric = Metric::new("10,000 VIPs, start to all bound", "ms");
pub(super) const TABLE_ONE: Metric =
    Metric::new("10,000 VIPs, SYN to the router's table, one peer", "ms").with_target(1000);
pub(super) const TABLE_FOUR: Metric = Metric::new("10,000 VIPs, SYN to all tables, four peers", "ms").with_target(1000);
pub(super) const GONE_ONE: Metric =
    Metric::new("10,000 VIPs, SIGTERM to none in the table, one peer", "ms").with_target(1000);
pub(super) const GONE_FOUR: Metric =
    Metric::new("10,000 VIPs, SIGTERM to none in any table, four peers", "ms").with_target(1000);
pub(super) const UNBIND: Metric = Metric::new("10,000 VIPs, SIGTERM to exit", "ms");
// The target is 30 MB, rounded down to whole KiB.
pub(super) const MEMORY_ONE: Metric =
    Metric::new("10,000 VIPs, resident memory (target 30 * 10^6 B), one peer", "KiB").with_target(29_296);
pub(super) const MEMORY_FOUR: Metric =
    Metric::new("10,000 VIPs, resident memory (target 30 * 10^6 B), four peers", "KiB").with_target(29_296);
pub(super) const SERVICES_ROUTES: Metric =
    Metric::new("1,000 Services, last creation to all routes in four tables", "ms").with_target(2000);
pub(super) const SERVICE_ROUTE: Metric =
    Metric::new("one more Service, creation to routes in four tables", "ms").with_target(50).with_kube_vip("30-50");
pub(super) const SERVICES_RESTART: Metric =
    Metric::new("1,000 Services, start to all routes in four tables", "ms").with_target(1000);
// The target is 25 MB.
pub(super) const SERVICES_MEMORY: Metric = Metric::new("1,000 Services, resident memory (target 25 * 10^6 B)", "KiB")
    .with_target(24_414)
    .with_kube_vip("106000 (500)");
pub(super) const SERVICES_CPU: Metric = Metric::new("1,000 Services, idle CPU", "%");
pub(super) const SERVICES_CALLS: Metric =
    Metric::new("1,000 Services, API calls of three idle nodes", "1/s").with_target(1);
pub(super) const LEASES_CALLS: Metric =
    Metric::new("100 elected Services, API calls of three idle nodes", "1/s").with_target(10).with_kube_vip("224");
pub(super) const EGRESS_MASQUERADED: Metric = Metric::new("egress, throughput of plain masquerading", "Mbit/s");
pub(super) const EGRESS_OWNER: Metric = Metric::new("egress, throughput on the owner", "Mbit/s");
pub(super) const EGRESS_RATIO: Metric =
    Metric::new("egress, on the owner to plain masquerading (target 90 or more)", "%");
pub(super) const EGRESS_FORWARDED: Metric = Metric::new("egress, throughput from another node", "Mbit/s");
pub(super) const EGRESS_RULE: Metric = Metric::new("egress, new endpoint to its first translated connection", "ms");
pub(super) const EGRESS_FAILOVER_ARP: Metric =
    Metric::new("egress, owner's power loss to a new connection, ARP", "ms").with_target(1500);
pub(super) const EGRESS_FAILOVER_BGP: Metric =
    Metric::new("egress, owner's power loss to a new connection, BGP", "ms").with_target(1500);
pub(super) const SIZE: Metric = Metric::new("size of the binary", "kB").with_target(20_000).with_kube_vip("61000");

/// All metrics, in the order in which they are printed.
const METRICS: [&Metric; 36] = [
    &ESTABLISHED,
    &FIRST_UPDATE,
    &ROUTE_ALONE,
    &ROUTE_LEASE,
    &LEASE_WIRE,
    &LEASE_ROUTE,
    &TERM_WIRE,
    &TERM_GONE,
    &LEADER_MEMORY,
    &FOLLOWER_MEMORY,
    &LEADER_CPU,
    &FOLLOWER_CPU,
    &API_CALLS,
    &BIND,
    &TABLE_ONE,
    &TABLE_FOUR,
    &GONE_ONE,
    &GONE_FOUR,
    &UNBIND,
    &MEMORY_ONE,
    &MEMORY_FOUR,
    &SERVICES_ROUTES,
    &SERVICE_ROUTE,
    &SERVICES_RESTART,
    &SERVICES_MEMORY,
    &SERVICES_CPU,
    &SERVICES_CALLS,
    &LEASES_CALLS,
    &EGRESS_MASQUERADED,
    &EGRESS_OWNER,
    &EGRESS_RATIO,
    &EGRESS_FORWARDED,
    &EGRESS_RULE,
    &EGRESS_FAILOVER_ARP,
    &EGRESS_FAILOVER_BGP,
    &SIZE,
];

/// One measured value, in the unit of its metric.
#[derive(Debug)]
struct Sample {
    metric: &'static Metric,
    program: Program,
    value: f64,
}

/// All samples of a benchmark run.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    samples: Vec<Sample>,
}

impl Measurements {
    pub(super) fn add(&mut self, metric: &'static Metric, program: Program, value: f64) {
        self.samples.push(Sample { metric, program, value });
    }

    fn summarize(&self, metric: &Metric, program: Program) -> Option<Summary> {
        let samples = self.samples.iter().filter(|sample| sample.metric == metric && sample.program == program);
        summarize_values(samples.map(|sample| sample.value).collect())
    }

    /// One row per metric: median (worst) for both programs, the target, and kube-vip's value.
    pub(super) fn table(&self) -> String {
        let mut text = format!(
            "{:58} {:4} {:>20} {:>20} {:>14} {:>10}\n",
            "median (worst)", "", "vipcast", "gobgpd as client", "target", "kube-vip"
        );
        for metric in METRICS {
            let vipcast = self.summarize(metric, Program::Vipcast);
            let gobgpd = self.summarize(metric, Program::Gobgpd);
            if vipcast.is_none() && gobgpd.is_none() {
                continue;
            }

            let target = metric.target.map_or_else(String::new, |target| {
                let is_missed = vipcast.is_some_and(|vipcast| vipcast.median > f64::from(target));
                format!("<= {target}{}", if is_missed { " MISSED" } else { "" })
            });
            let Metric { name, unit, kube_vip, .. } = metric;
            let _ = writeln!(
                text,
                "{name:58} {unit:4} {:>20} {:>20} {target:>14} {kube_vip:>10}",
                format_cell(vipcast),
                format_cell(gobgpd)
            );
        }
        text
    }

    /// The ratio of vipcast's median to gobgpd's, per metric.
    pub(super) fn ratios(&self) -> String {
        let mut text = String::new();
        for metric in METRICS {
            if let Some(vipcast) = self.summarize(metric, Program::Vipcast)
                && let Some(gobgpd) = self.summarize(metric, Program::Gobgpd)
            {
                let _ = writeln!(text, "{:58} {:.2}", metric.name, vipcast.median / gobgpd.median);
            }
        }
        text
    }

    /// One line per metric and program.
    pub(super) fn csv(&self) -> String {
        let mut text = "figure,unit,program,runs,median,best,worst\n".to_owned();
        for metric in METRICS {
            for (program, program_name) in [(Program::Vipcast, "vipcast"), (Program::Gobgpd, "gobgpd")] {
                let Some(Summary { runs, median, best, worst }) = self.summarize(metric, program) else { continue };
                let Metric { name, unit, .. } = metric;
                let _ = writeln!(text, "\"{name}\",{unit},{program_name},{runs},{median:.3},{best:.3},{worst:.3}");
            }
        }
        text
    }
}

/// "median (worst)", or nothing if there are no samples.
fn format_cell(summary: Option<Summary>) -> String {
    match summary {
        Some(Summary { median, worst, .. }) => {
            format!("{} ({})", format_significant(median), format_significant(worst))
        }
        None => String::new(),
    }
}

/// Formats a value with three significant digits.
fn format_significant(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value if value >= 1.0 => format!("{value:.2}"),
        value if value >= 0.0005 => format!("{value:.3}"),
        _ => "0".to_owned(),
    }
}

/// The statistics of one metric for one program. `best` is the smallest value and `worst` the largest.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Summary {
    runs: usize,
    median: f64,
    best: f64,
    worst: f64,
}

/// Summarizes the samples, using the upper median.
fn summarize_values(mut samples: Vec<f64>) -> Option<Summary> {
    samples.sort_by(f64::total_cmp);
    let median = *samples.get(samples.len() / 2)?;
    Some(Summary { runs: samples.len(), median, best: *samples.first()?, worst: *samples.last()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measurements() -> Measurements {
        let mut results = Measurements::default();
        for value in [3.0, 70.25, 51.5, 200.0, 60.0] {
            results.add(&ESTABLISHED, Program::Vipcast, value);
        }
        results.add(&ESTABLISHED, Program::Gobgpd, 5000.4);
        results.add(&API_CALLS, Program::Vipcast, 0.987);
        results
    }

    #[test]
    fn table_lists_measurements_and_flags_missed_target() {
        let expected = "\
median (worst)                                                               vipcast     gobgpd as client         target   kube-vip
start to Established                                       ms             60.0 (200)          5000 (5000)   <= 50 MISSED           
API calls of three idle nodes                              1/s         0.987 (0.987)                                            3.1
";
        assert_eq!(measurements().table(), expected);
    }

    #[test]
    fn csv_keeps_full_precision() {
        let expected = "\
figure,unit,program,runs,median,best,worst
\"start to Established\",ms,vipcast,5,60.000,3.000,200.000
\"start to Established\",ms,gobgpd,1,5000.400,5000.400,5000.400
\"API calls of three idle nodes\",1/s,vipcast,1,0.987,0.987,0.987
";
        assert_eq!(measurements().csv(), expected);
    }

    #[test]
    fn even_count_median_is_upper_value() {
        let summary = summarize_values(vec![4.0, 1.0, 3.0, 2.0]);
        assert_eq!(summary, Some(Summary { runs: 4, median: 3.0, best: 1.0, worst: 4.0 }));
    }
}
