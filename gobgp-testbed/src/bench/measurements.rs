//! Collects the samples of a benchmark run, and prints their statistics as a table and as CSV.

use std::fmt::Write as _;

use super::metrics::{METRICS, Metric};
use super::statistics::Summary;

/// The program that a sample was measured for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Program {
    Vipcast,
    /// gobgpd on the node, in place of vipcast.
    Gobgpd,
}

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
        Summary::of(samples.map(|sample| sample.value).collect())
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

            let target = format_target(metric, vipcast);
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

/// The metric's target, with a marker if vipcast's median misses it. Empty if there is no target.
fn format_target(metric: &Metric, vipcast: Option<Summary>) -> String {
    let Some(target) = metric.target else { return String::new() };
    let is_missed = vipcast.is_some_and(|vipcast| vipcast.median > f64::from(target));
    if is_missed { format!("<= {target} MISSED") } else { format!("<= {target}") }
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

/// Formats a value with three significant digits, but at most three decimals. One that would round to 0.000 is "0".
fn format_significant(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value if value >= 1.0 => format!("{value:.2}"),
        value if value >= 0.0005 => format!("{value:.3}"),
        _ => "0".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::metrics::{API_CALLS, START_TO_ESTABLISHED};

    fn measurements() -> Measurements {
        let mut results = Measurements::default();
        for value in [3.0, 70.25, 51.5, 200.0, 60.0] {
            results.add(&START_TO_ESTABLISHED, Program::Vipcast, value);
        }
        results.add(&START_TO_ESTABLISHED, Program::Gobgpd, 5000.4);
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
}
