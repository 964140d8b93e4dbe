//! Writes the series of one scrape in Prometheus' text format.
//!
//! A series is kept only as its text. The `prometheus` crate's registry needs some fifty times as much memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use prometheus::TextEncoder;

use vipcast_base::text::{MAX_MESSAGE, elide};

/// The label values of one series, in the order of the label names, and its value.
pub(super) type Sample = (Vec<String>, f64);

/// The text of each metric, by name.
#[derive(Default)]
pub(in crate::daemon::status) struct Scrape(RefCell<BTreeMap<String, String>>);

impl Scrape {
    /// Adds a gauge with these label names.
    pub(super) fn gauge(&self, name: &str, help: &str, labels: &[&str], samples: impl IntoIterator<Item = Sample>) {
        self.add(name, help, Metric::gauge(labels).with(samples));
    }

    /// Adds a counter with these label names.
    pub(super) fn counter(&self, name: &str, help: &str, labels: &[&str], samples: impl IntoIterator<Item = Sample>) {
        self.add(name, help, Metric::new(Kind::Counter, labels).with(samples));
    }

    /// Adds a counter without labels.
    pub(in crate::daemon::status) fn scalar_counter(&self, name: &str, help: &str, value: f64) {
        self.counter(name, help, &[], [(vec![], value)]);
    }

    /// Adds a gauge without labels.
    pub(in crate::daemon::status) fn scalar_gauge(&self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, &[], [(vec![], value)]);
    }

    /// Adds a metric, unless it has no series.
    pub(super) fn add(&self, name: &str, help: &str, metric: Metric<'_>) {
        if metric.series.is_empty() {
            return;
        }
        let kind = match metric.kind {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
        };
        let mut text = format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        for (labels, value) in metric.series {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "{name}{labels} {value}");
        }
        text.shrink_to_fit();
        self.0.borrow_mut().insert(name.to_owned(), text);
    }

    /// The metrics in the order of their names, and then those that are recorded in the global registry.
    pub(super) fn finish(self) -> String {
        let mut registered = String::new();
        if let Err(error) = TextEncoder::new().encode_utf8(&prometheus::gather(), &mut registered) {
            tracing::error!(
                purpose = "registry",
                reason = %error,
                event = "metric_failed",
                "failed to encode a metric; please report this bug"
            );
        }
        let mut parts: Vec<String> = self.0.into_inner().into_values().collect();
        parts.push(registered);
        // This allocates once. A growing string would leave its earlier copies in the heap.
        parts.concat()
    }
}

#[derive(Clone, Copy)]
enum Kind {
    Gauge,
    Counter,
}

/// The series of one metric.
pub(super) struct Metric<'a> {
    kind: Kind,
    label_names: &'a [&'a str],
    /// The value of each series, by its labels as they are written.
    series: BTreeMap<Box<str>, f64>,
}

impl<'a> Metric<'a> {
    pub(super) const fn gauge(label_names: &'a [&'a str]) -> Self {
        Self::new(Kind::Gauge, label_names)
    }

    const fn new(kind: Kind, label_names: &'a [&'a str]) -> Self {
        Self { kind, label_names, series: BTreeMap::new() }
    }

    fn with(mut self, samples: impl IntoIterator<Item = Sample>) -> Self {
        for (label_values, value) in samples {
            self.add(&label_values, value);
        }
        self
    }

    /// kube-vip's label sets are not always unique. A gauge then has the highest value, and a counter the sum.
    pub(super) fn add(&mut self, label_values: &[impl AsRef<str>], value: f64) {
        let mut pairs: Vec<(&str, &str)> = Vec::new();
        for (name, label_value) in self.label_names.iter().zip(label_values) {
            pairs.push((name, label_value.as_ref()));
        }
        let total = self.series.entry(write_labels(pairs)).or_default();
        match self.kind {
            Kind::Gauge => *total = total.max(value),
            Kind::Counter => *total += value,
        }
    }
}

/// `{name="value",..}` in the order of the names, or nothing if there is no label.
fn write_labels(mut pairs: Vec<(&str, &str)>) -> Box<str> {
    if pairs.is_empty() {
        return Box::default();
    }
    pairs.sort_unstable();
    let written: Vec<String> = pairs.into_iter().map(|(name, value)| format!("{name}=\"{}\"", escape(value))).collect();
    // A copy has no spare capacity.
    format!("{{{}}}", written.join(",")).as_str().into()
}

fn escape(label_value: &str) -> String {
    elide(label_value, MAX_MESSAGE).replace('\\', r"\\").replace('"', r#"\""#).replace('\n', r"\n")
}

#[cfg(test)]
mod tests {
    use prometheus::{GaugeVec, Opts, Registry};

    use super::*;

    #[test]
    fn foreign_text_is_written_as_the_prometheus_crate_writes_it() {
        let names = ["to", "address"];
        for text in ["", "plain", "a \"b\"} 1\nevil 2", r"back\slash\n", "tab\t, é and \u{1b}[0m"] {
            for value in [0.0, 0.25, 1e21, f64::INFINITY] {
                let gauge = GaugeVec::new(Opts::new("test", "Help."), &names).unwrap();
                gauge.with_label_values(&[text, "10.0.0.1"]).set(value);
                let registry = Registry::new();
                registry.register(Box::new(gauge)).unwrap();
                let expected = TextEncoder::new().encode_to_string(&registry.gather()).unwrap();

                let scrape = Scrape::default();
                scrape.gauge("test", "Help.", &names, [(vec![text.to_owned(), "10.0.0.1".to_owned()], value)]);
                assert_eq!(scrape.0.borrow()["test"], expected);
            }
        }
    }

    #[test]
    fn equal_labels_make_one_series_and_a_metric_without_any_is_left_out() {
        let samples = || [2.0, 3.0, 1.0].map(|value| (vec!["a".to_owned()], value));
        let scrape = Scrape::default();
        scrape.gauge("highest", "Help.", &["name"], samples());
        scrape.counter("sum", "Help.", &["name"], samples());
        scrape.gauge("empty", "Help.", &["name"], []);
        let text = scrape.finish();
        let series: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert_eq!(series, [r#"highest{name="a"} 3"#, r#"sum{name="a"} 6"#]);
        assert!(!text.contains("empty"), "{text}");
    }
}
