//! Renders preflight results as text and as JSON.

use serde::Serialize;

use super::host::CONTROL_SOCKET_CHECK;
use super::{Check, PreflightReport, Verdict};
use crate::daemon::status::table::Text;
use vipcast_base::text::{MAX_CELL, elide, escape, escape_json};

/// The version of the JSON document.
const VERSION: u32 = 1;
const ESTIMATES_TITLE: &str = "OUTAGE ESTIMATES";

/// The document of `vipcast check --json`.
#[derive(Serialize)]
struct Document<'a> {
    version: u32,
    exit_code: u8,
    checks: &'a [Check],
}

/// Who reads the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Layout {
    /// A program, such as `grep`: each result is one line.
    Lines,
    /// A person at a terminal: long lines are wrapped.
    Wrapped,
}

impl PreflightReport {
    /// Renders a table, with each remedy below its finding.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn table(&self) -> String {
        self.text(Layout::Lines, "", false)
    }

    /// Renders the results, the suggested commands if wanted, the outage estimates, and last the verdict.
    pub(crate) fn text(&self, layout: Layout, estimates: &str, has_hints: bool) -> String {
        let mut text = match layout {
            Layout::Lines => self.rows(),
            Layout::Wrapped => self.wrapped_rows(),
        };
        if has_hints {
            text.push_str(&self.hints());
        }
        let estimates = match layout {
            // The estimates assume a setup that works.
            _ if estimates.is_empty() || self.worst_verdict() == Verdict::Error => String::new(),
            Layout::Lines => format!("{ESTIMATES_TITLE}\n{estimates}\n"),
            Layout::Wrapped => format!("{ESTIMATES_TITLE}\n{}", wrap_estimates(estimates)),
        };
        format!("{text}\n{estimates}{}\n", self.summary())
    }

    fn wrapped_rows(&self) -> String {
        let mut text = Text::default();
        for Check { check, verdict, finding, remedy, .. } in &self.checks {
            text.field(&verdict.to_string(), &format!("{}: {finding}", label(check)));
            if let Some(remedy) = remedy {
                text.field("", &format!("→ {remedy}"));
            }
        }
        text.0
    }

    fn rows(&self) -> String {
        let widths = self.checks.iter().map(|check| elide(&escape(label(&check.check)), MAX_CELL).chars().count());
        let check_width = widths.fold("CHECK".len(), usize::max);

        let mut text = format!("{:<8} {:<check_width$}  FINDING\n", "VERDICT", "CHECK");
        for Check { check, verdict, finding, remedy, .. } in &self.checks {
            let check = elide(&escape(label(check)), MAX_CELL).into_owned();
            let finding = escape(finding);
            text.push_str(&format!("{verdict:<8} {check:<check_width$}  {finding}\n"));
            if let Some(remedy) = remedy.as_deref().map(escape) {
                text.push_str(&format!("{:<8} {:<check_width$}  → {remedy}\n", "", ""));
            }
        }
        text
    }

    /// Renders the suggested commands, one per line.
    #[must_use]
    pub(crate) fn hints(&self) -> String {
        let commands: Vec<String> =
            self.checks.iter().filter_map(|check| check.command.as_deref()).map(escape).collect();
        match commands.as_slice() {
            [] => "\nno commands to suggest\n".to_owned(),
            commands => format!("\n{}\n", commands.join("\n")),
        }
    }

    /// Renders all results as JSON.
    #[must_use]
    pub(crate) fn json(&self) -> String {
        let document = Document { version: VERSION, exit_code: self.exit_code(), checks: &self.checks };
        match serde_json::to_string_pretty(&document) {
            Ok(text) => escape_json(&text) + "\n",
            Err(error) => error.to_string(),
        }
    }

    fn summary(&self) -> String {
        let errors = self.count(Verdict::Error);
        let warnings = self.count(Verdict::Warning);
        let unknown = self.count(Verdict::Unknown);
        let outcome = match self.worst_verdict() {
            Verdict::Pass => "preflight passed",
            Verdict::Unknown | Verdict::Warning => "preflight passed with warnings",
            Verdict::Error => "preflight failed",
        };
        format!("{outcome}: errors {errors}, warnings {warnings}, unknown {unknown}; nothing was changed or started")
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.checks.iter().filter(|check| check.verdict == verdict).count()
    }
}

/// The name of a check in the text.
fn label(check: &str) -> &str {
    if check == CONTROL_SOCKET_CHECK { "daemon" } else { check }
}

/// Wraps the last column of the table, and the paragraphs after it. A blank line follows each.
fn wrap_estimates(estimates: &str) -> String {
    const COLUMN_GAP: &str = "  ";
    let mut text = Text::default();
    let mut blocks = estimates.split("\n\n");
    for row in blocks.next().unwrap_or_default().lines() {
        let (columns, last) = row.rsplit_once(COLUMN_GAP).unwrap_or(("", row));
        text.wrap_hanging(&format!("{columns}{COLUMN_GAP}"), last);
    }
    text.blank();
    for paragraph in blocks {
        text.wrap_hanging("", &paragraph.split_whitespace().collect::<Vec<_>>().join(" "));
        text.blank();
    }
    text.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report() -> PreflightReport {
        PreflightReport {
            checks: vec![
                Check::pass("kernel", "6.1"),
                Check::fail("peer 10.0.0.1:179", "it refuses").remedy("configure it").command("vtysh"),
            ],
        }
    }

    #[test]
    fn each_remedy_follows_its_finding() {
        let expected = "\
VERDICT  CHECK              FINDING
ok       kernel             6.1
ERROR    peer 10.0.0.1:179  it refuses
                            → configure it

preflight failed: errors 1, warnings 0, unknown 0; nothing was changed or started
";
        assert_eq!(report().table(), expected);
        assert_eq!(report().hints(), "\nvtysh\n");
        assert_eq!(PreflightReport::default().hints(), "\nno commands to suggest\n");
    }

    #[test]
    fn the_verdict_is_last_and_an_error_has_no_estimates() {
        let long = "word ".repeat(30);
        let estimates =
            format!("failure  max outage  recovery\nkilled        0.5 s  {}\n\n{long}\n{long}\n", long.trim());
        let passed = PreflightReport { checks: vec![Check::pass("kernel", &long)] };
        for layout in [Layout::Lines, Layout::Wrapped] {
            let text = passed.text(layout, &estimates, true);
            let (checks, table) = text.split_once("\n\nOUTAGE ESTIMATES\n").unwrap();
            assert!(checks.contains("kernel"), "{text}");
            assert!(table.starts_with("failure  max outage  recovery\nkilled        0.5 s  word"), "{text}");
            assert!(text.lines().last().unwrap().starts_with("preflight passed:"), "{text}");
            assert_eq!(text.matches("word").count(), 120);
            assert_eq!(text.lines().all(|line| line.len() <= 100), layout == Layout::Wrapped, "{text}");

            let text = report().text(layout, &estimates, true);
            assert!(!text.contains("max outage") && text.contains("\nvtysh\n\npreflight failed:"), "{text}");
        }
    }

    #[test]
    fn the_row_of_the_daemon_keeps_its_name_in_json() {
        let report = PreflightReport { checks: vec![Check::pass(CONTROL_SOCKET_CHECK, "runs")] };
        assert!(report.rows().contains(" daemon  runs") && report.wrapped_rows().contains(" daemon: runs"));
        assert!(report.json().contains(r#""check": "control socket""#));
    }

    #[test]
    fn foreign_text_is_escaped_in_every_form() {
        let foreign = "n1\x1b[2J\u{9b}\nforged";
        let report = PreflightReport { checks: vec![Check::fail(foreign, foreign).remedy(foreign).command(foreign)] };
        for output in [report.table(), report.wrapped_rows(), report.hints(), report.json()] {
            assert!(!output.contains(['\x1b', '\u{9b}']) && !output.contains("\nforged"), "{output:?}");
        }
    }

    #[test]
    fn the_json_has_every_field() {
        let document: serde_json::Value = serde_json::from_str(&report().json()).unwrap();
        let good = serde_json::json!(
            {"check": "kernel", "verdict": "good", "finding": "6.1", "remedy": null, "command": null}
        );
        let wrong = serde_json::json!({
            "check": "peer 10.0.0.1:179", "verdict": "wrong", "finding": "it refuses", "remedy": "configure it",
            "command": "vtysh",
        });
        assert_eq!(document, serde_json::json!({"version": 1, "exit_code": 1, "checks": [good, wrong]}));
    }
}
