//! Matches vipcast's log lines by their stable `event` key and other structured fields, in text or JSON format.
//!
//! Messages are prose and may change between releases, so scenarios do not match on them. A unit test checks that every
//! event name and field key used with this module exists, because a misspelled negative assertion would always pass.

mod fields;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::process::Process;
use crate::{clock, wait};

pub use fields::field;

/// Selects the log lines with this `event` value. Pass a string literal, so that the unit test can check it.
#[must_use]
pub const fn event(name: &'static str) -> Pattern {
    Pattern { name, conditions: Vec::new() }
}

/// Parses the timestamp of a log line in text format.
///
/// # Errors
/// If the line does not start with a timestamp.
pub fn log_time(line: &str) -> Result<Duration> {
    clock::from_text(line.split_whitespace().next().unwrap_or_default())
}

/// An event name and further conditions that a log line must meet.
#[derive(Debug, Clone)]
pub struct Pattern {
    name: &'static str,
    conditions: Vec<Condition>,
}

/// A condition of a [`Pattern`]. Where a variant has two values, the first is the key of a field.
#[derive(Debug, Clone)]
enum Condition {
    /// The field has exactly this value.
    Equals(&'static str, String),
    /// The field's value contains this text.
    Contains(&'static str, String),
    /// The line contains this text anywhere.
    Mentions(String),
    /// The `vip` field is this address, with or without a prefix length.
    Vip(String),
}

impl Condition {
    fn matches(&self, line: &str) -> bool {
        match self {
            Self::Equals(key, value) => field(line, key).as_ref() == Some(value),
            Self::Contains(key, text) => field(line, key).is_some_and(|value| value.contains(text)),
            Self::Mentions(text) => line.contains(text),
            Self::Vip(address) => field(line, "vip").is_some_and(|vip| vip.split('/').next() == Some(address.as_str())),
        }
    }
}

impl Pattern {
    /// Requires a field to have exactly this value.
    #[must_use]
    pub fn field(self, key: &'static str, value: impl ToString) -> Self {
        self.and(Condition::Equals(key, value.to_string()))
    }

    /// Requires a field to contain this text.
    #[must_use]
    pub fn field_has(self, key: &'static str, text: impl ToString) -> Self {
        self.and(Condition::Contains(key, text.to_string()))
    }

    /// Requires the `vip` field to be this address. Some events log it with a prefix length.
    #[must_use]
    pub fn vip(self, address: impl ToString) -> Self {
        self.and(Condition::Vip(address.to_string()))
    }

    /// Requires a log level, such as `WARN`.
    #[must_use]
    pub fn level(self, level: &str) -> Self {
        self.field("level", level)
    }

    /// Requires this text anywhere in the line. Use it for flag names and values that have no field of their own.
    #[must_use]
    pub fn mentions(self, text: impl ToString) -> Self {
        self.and(Condition::Mentions(text.to_string()))
    }

    fn and(mut self, condition: Condition) -> Self {
        self.conditions.push(condition);
        self
    }

    /// Whether a log line matches.
    #[must_use]
    pub fn matches(&self, line: &str) -> bool {
        // The substring test avoids parsing most lines.
        line.contains(self.name)
            && field(line, "event").as_deref() == Some(self.name)
            && self.conditions.iter().all(|condition| condition.matches(line))
    }

    /// Returns the index of the first matching line of `log`, to compare the order of events.
    ///
    /// # Errors
    /// If no line matches.
    pub fn position(&self, log: &str) -> Result<usize> {
        log.lines().position(|line| self.matches(line)).with_context(|| format!("{self} was not logged"))
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "event {}", self.name)?;
        for condition in &self.conditions {
            match condition {
                Condition::Equals(key, value) => write!(f, ", {key}={value:?}")?,
                Condition::Contains(key, text) => write!(f, ", {key} containing {text:?}")?,
                Condition::Mentions(text) => write!(f, ", mentioning {text:?}")?,
                Condition::Vip(address) => write!(f, ", vip={address}")?,
            }
        }
        Ok(())
    }
}

impl Process {
    /// Returns the matching lines that this process has logged.
    #[must_use]
    pub fn logged(&self, pattern: &Pattern) -> Vec<String> {
        self.logged_since(self.start_offset(), pattern)
    }

    /// Returns the matching lines after `mark`, a value of [`Log::mark`](crate::process::Log::mark).
    #[must_use]
    pub fn logged_since(&self, mark: u64, pattern: &Pattern) -> Vec<String> {
        let text = self.log().since(mark);
        // The last line may still be being written.
        let complete_lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
        complete_lines.filter(|line| pattern.matches(line)).map(str::to_owned).collect()
    }

    /// Waits for the first matching line of this process and returns it.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_log(&self, pattern: &Pattern, timeout: Duration) -> Result<String> {
        self.wait_log_since(self.start_offset(), pattern, timeout)
    }

    /// Waits for the first matching line after `mark` and returns it.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_log_since(&self, mark: u64, pattern: &Pattern, timeout: Duration) -> Result<String> {
        wait::until(&format!("{pattern} in {}", self.log().path().display()), timeout, || {
            if let Some(first) = self.logged_since(mark, pattern).into_iter().next() {
                return Ok(first);
            }
            // The latest line with the same event shows which field differs.
            let latest_same_event = self.logged_since(mark, &event(pattern.name)).pop();
            anyhow::bail!("{}", latest_same_event.as_deref().unwrap_or("no such event"))
        })
    }

    /// Asserts that this process has logged no matching line.
    ///
    /// # Errors
    /// If it has.
    pub fn never_logged(&self, pattern: &Pattern) -> Result<()> {
        self.never_logged_since(self.start_offset(), pattern)
    }

    /// Asserts that no matching line follows `mark`.
    ///
    /// # Errors
    /// If one does.
    pub fn never_logged_since(&self, mark: u64, pattern: &Pattern) -> Result<()> {
        let lines = self.logged_since(mark, pattern);
        ensure!(lines.is_empty(), "unexpected {pattern}:\n{}", lines.join("\n"));
        Ok(())
    }

    /// Returns the healthy candidates that this process logged most recently, best first.
    #[must_use]
    pub fn candidates(&self) -> Vec<String> {
        let reports = self.logged(&event("candidates_changed"));
        let nodes = reports.last().and_then(|line| field(line, "nodes"));
        nodes.unwrap_or_default().split_terminator(',').map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    const TEXT: &str = r#"2026-01-01T00:00:00Z  WARN vipcast::bgp: down: retrying to=Idle description="a \"b\" to=Up" count=3 reason="x" is wrong event="session_state""#;
    const JSON: &str = r#"{"level":"WARN","message":"down: retrying","to":"Idle","description":"a \"b\" to=Up","count":3,"reason":"\"x\" is wrong","event":"session_state"}"#;

    #[test]
    fn both_formats_yield_the_same_fields() {
        for line in [TEXT, JSON] {
            let values =
                ["level", "message", "to", "description", "count", "reason"].map(|key| field(line, key).unwrap());
            assert_eq!(values, ["WARN", "down: retrying", "Idle", "a \"b\" to=Up", "3", "\"x\" is wrong"]);
            assert_eq!(field(line, "peer"), None);
        }
    }

    #[test]
    fn every_condition_must_match() {
        let state = || event("session_state");
        for line in [TEXT, JSON] {
            assert!(
                state().level("WARN").field("count", 3).field_has("reason", "wrong").mentions("down").matches(line)
            );
            let mismatching_patterns = [
                state().level("INFO"),
                state().field("to", "Id"),
                state().field_has("peer", ""),
                state().mentions("?"),
            ];
            assert_eq!(mismatching_patterns.map(|pattern| pattern.matches(line)), [false; 4]);
        }
        assert!(!event("healthy").matches(&TEXT.replace("session_state", "unhealthy")));
    }

    #[test]
    fn a_vip_matches_with_or_without_a_prefix_length() {
        let matches = |vip| event("session_state").vip("10.0.0.4").matches(&format!("{TEXT} vip={vip}"));
        assert_eq!(["10.0.0.4", "10.0.0.4/32", "10.0.0.40/32"].map(matches), [true, true, false]);
    }

    /// The text of all Rust files under `path`.
    fn sources(path: &Path) -> String {
        if path.is_dir() {
            return path.read_dir().unwrap().map(|entry| sources(&entry.unwrap().path())).collect();
        }
        let is_rust = path.extension().is_some_and(|extension| extension == "rs");
        if is_rust { std::fs::read_to_string(path).unwrap() } else { String::new() }
    }

    /// The string literals that are the first argument of `function` and are followed by `end`.
    fn literals<'a>(source: &'a str, function: &str, end: char) -> BTreeSet<&'a str> {
        let opening = format!("{function}(\"");
        // An underscore before the name belongs to another function, such as `wait_event`.
        let calls = source.match_indices(&opening).filter(|(index, _)| !source[..*index].ends_with('_'));
        let arguments = calls.filter_map(|(index, _)| source[index + opening.len()..].split_once('"'));
        arguments.filter(|(_, rest)| rest.starts_with(end)).map(|(literal, _)| literal).collect()
    }

    #[test]
    fn every_event_and_key_in_the_testbed_exists_in_vipcast() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let testbed = sources(&root.join("src"));
        let vipcast = sources(&root.join("../src"));
        let manual = include_str!("../../docs/reference/metrics.md");

        let mut events = literals(&testbed, "event", ')');
        let mut keys = &literals(&testbed, ".field", ',') | &literals(&testbed, ".field_has", ',');
        assert!(events.contains("lease_lost") && keys.contains("holder"), "the scan misses known uses");

        // What remains is unknown: events that vipcast never logs, and keys that the manual does not list.
        events.retain(|name| !vipcast.contains(&format!("event = \"{name}\"")));
        keys.retain(|key| !manual.contains(&format!("`{key}`")));
        assert_eq!((events, keys), Default::default());
    }
}
