//! Renders preflight results as text and as JSON.

use serde::Serialize;

use super::{Check, PreflightReport, Verdict};
use crate::base::text::{MAX_CELL, elide, escape, escape_json};

/// The version of the JSON document.
const VERSION: u32 = 1;

/// The document of `vipcast check --json`.
#[derive(Serialize)]
struct Document<'a> {
    version: u32,
    exit_code: u8,
    checks: &'a [Check],
}

impl PreflightReport {
    /// Renders a table, with each remedy below its finding.
    #[must_use]
    pub fn table(&self) -> String {
        let widths = self.checks.iter().map(|check| elide(&escape(&check.check), MAX_CELL).chars().count());
        let check_width = widths.fold("CHECK".len(), usize::max);

        let mut text = format!("{:<8} {:<check_width$}  FINDING\n", "VERDICT", "CHECK");
        for Check { check, verdict, finding, remedy, .. } in &self.checks {
            let check = elide(&escape(check), MAX_CELL).into_owned();
            let finding = escape(finding);
            text.push_str(&format!("{verdict:<8} {check:<check_width$}  {finding}\n"));
            if let Some(remedy) = remedy.as_deref().map(escape) {
                text.push_str(&format!("{:<8} {:<check_width$}  → {remedy}\n", "", ""));
            }
        }
        text.push_str(&format!("\n{}\n", self.summary()));
        text
    }

    /// Renders the suggested commands, one per line.
    #[must_use]
    pub fn hints(&self) -> String {
        let commands: Vec<String> =
            self.checks.iter().filter_map(|check| check.command.as_deref()).map(escape).collect();
        match commands.as_slice() {
            [] => "\nno commands to suggest\n".to_owned(),
            commands => format!("\n{}\n", commands.join("\n")),
        }
    }

    /// Renders all results as JSON.
    #[must_use]
    pub fn json(&self) -> String {
        let document = Document { version: VERSION, exit_code: self.exit_code(), checks: &self.checks };
        match serde_json::to_string_pretty(&document) {
            Ok(text) => escape_json(&text) + "\n",
            Err(error) => error.to_string(),
        }
    }

    fn summary(&self) -> String {
        let errors = self.count(Verdict::Wrong);
        let warnings = self.count(Verdict::Warning);
        let unknown = self.count(Verdict::Unknown);
        let outcome = match self.worst_verdict() {
            Verdict::Good => "preflight passed",
            Verdict::Unknown | Verdict::Warning => "preflight passed with warnings",
            Verdict::Wrong => "preflight failed",
        };
        format!("{outcome}: errors {errors}, warnings {warnings}, unknown {unknown}; nothing was changed or started")
    }

    fn count(&self, verdict: Verdict) -> usize {
        self.checks.iter().filter(|check| check.verdict == verdict).count()
    }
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
    fn foreign_text_is_escaped_in_every_form() {
        let foreign = "n1\x1b[2J\u{9b}\nforged";
        let report = PreflightReport { checks: vec![Check::fail(foreign, foreign).remedy(foreign).command(foreign)] };
        for output in [report.table(), report.hints(), report.json()] {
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
