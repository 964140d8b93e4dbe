//! How long each scenario takes, so that the runner can start slow scenarios first. The figures are committed in
//! `gobgp-testbed/durations.txt`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The durations by scenario name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Durations(BTreeMap<String, Duration>);

impl Durations {
    /// The committed durations. They only affect the order, so an invalid line is ignored.
    pub(super) fn committed() -> Self {
        Self(include_str!("../../durations.txt").lines().filter_map(parse_line).collect())
    }

    pub(super) fn of(&self, name: &str) -> Option<Duration> {
        self.0.get(name).copied()
    }

    pub(super) fn record(&mut self, name: &str, duration: Duration) {
        self.0.insert(name.to_owned(), duration);
    }
}

/// The format of the committed file.
impl fmt::Display for Durations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(name, duration)| writeln!(f, "{name} {:.0}", duration.as_secs_f64()))
    }
}

/// Parses `NAME SECONDS`.
fn parse_line(line: &str) -> Option<(String, Duration)> {
    let (name, seconds) = line.split_once(' ')?;
    Some((name.to_owned(), Duration::from_secs(seconds.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenarios::all;

    #[test]
    fn the_committed_file_is_read_whole_and_names_only_scenarios() {
        let durations = Durations::committed();
        assert_eq!(durations.to_string(), include_str!("../../durations.txt"));
        for name in durations.0.keys() {
            assert!(all().any(|scenario| scenario.name == name), "{name}");
        }
    }
}
