//! How long each scenario took when it last passed. The runner keeps this in the cache, to start slow scenarios first.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::Result;

use crate::paths;

/// The durations by scenario name.
#[derive(Debug, Default)]
pub(super) struct Durations(BTreeMap<String, Duration>);

impl Durations {
    /// Reads the file of an earlier run. It only affects the order, so a missing file or an invalid line is ignored.
    pub(super) fn load() -> Self {
        let Ok(path) = paths::durations() else { return Self::default() };
        let text = fs::read_to_string(path).unwrap_or_default();
        Self(text.lines().filter_map(parse_line).collect())
    }

    pub(super) fn of(&self, name: &str) -> Option<Duration> {
        self.0.get(name).copied()
    }

    pub(super) fn record(&mut self, name: &str, duration: Duration) {
        self.0.insert(name.to_owned(), duration);
    }

    pub(super) fn save(&self) -> Result<()> {
        let lines = self.0.iter().map(|(name, duration)| format!("{name} {:.1}\n", duration.as_secs_f64()));
        fs::write(paths::durations()?, lines.collect::<String>())?;
        Ok(())
    }
}

/// Parses `NAME SECONDS`.
fn parse_line(line: &str) -> Option<(String, Duration)> {
    let (name, seconds) = line.split_once(' ')?;
    let duration = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
    Some((name.to_owned(), duration))
}
