//! The file that `vipcast report` writes: titled sections of text, without secrets. Pure.
//!
//! A section has only what is known to be harmless, such as the status or chosen fields of an object. As any message can
//! quote a URL, the logins and queries of all URLs are removed at the end. That also removes the keys from status links.

use std::fmt::Display;

use serde::Serialize;

use super::routes::Routes;
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::table;
use vipcast_base::text::{escape, escape_json};
use vipcast_settings::options::without_url_secrets;

/// The debug events that quote what another program has printed.
const FOREIGN_OUTPUT_EVENTS: [&str; 2] = ["hook_output", "health_command_output"];

#[derive(Debug, Default)]
pub(crate) struct BugReport {
    sections: String,
    /// What could not be read.
    omissions: Vec<String>,
}

impl BugReport {
    /// Adds text that is already escaped.
    pub(crate) fn add_text(&mut self, title: &str, text: &str) {
        self.sections.push_str(&section(title, text));
    }

    /// Adds one line of JSON for each object.
    pub(crate) fn add_objects(&mut self, title: &str, objects: impl IntoIterator<Item = impl Serialize>) {
        let mut text = String::new();
        for object in objects {
            match serde_json::to_string(&object) {
                Ok(line) => text.push_str(&escape_json(&line)),
                Err(error) => self.omit(format_args!("failed to encode a part of {title}: {error}")),
            }
            text.push('\n');
        }
        self.add_text(title, &text);
    }

    /// Adds the status and the routes of a process as tables, and the whole status as JSON.
    pub(crate) fn add_status(&mut self, process: &str, status: &NodeStatus) {
        self.add_text(&format!("status of {process}"), &table::render(status));
        self.add_text(&format!("routes of {process}"), &Routes::new([status], &[]).render());
        self.add_objects(&format!("status of {process} as JSON"), [status]);
    }

    /// Adds the lines that vipcast has written, and counts the others. kube-vip and hooks can print passwords.
    pub(crate) fn add_log<'a>(&mut self, title: &str, lines: impl IntoIterator<Item = &'a str>) {
        let mut text = String::new();
        let mut omitted = 0;
        for line in lines {
            if is_own_output(line) {
                text.push_str(&escape(line));
                text.push('\n');
            } else {
                omitted += 1;
            }
        }
        if omitted > 0 {
            text.push_str(&format!("lines omitted, because another program may have written them: {omitted}\n"));
        }
        self.add_text(title, &text);
    }

    /// Records why a part is missing.
    pub(crate) fn omit(&mut self, reason: impl Display) {
        self.omissions.push(without_url_secrets(&escape(&reason.to_string())));
    }

    pub(crate) fn omissions(&self) -> &[String] {
        &self.omissions
    }

    /// The content of the file, which starts with `header`.
    pub(crate) fn render(&self, header: &str) -> String {
        let mut text = header.to_owned();
        if !self.omissions.is_empty() {
            text.push_str(&section("not included", &(self.omissions.join("\n") + "\n")));
        }
        text + &without_url_secrets(&self.sections)
    }
}

fn section(title: &str, text: &str) -> String {
    format!("\n===== {} =====\n{text}", escape(title))
}

/// Each line of vipcast's log names the module that wrote it, and each error at startup names the program.
fn is_own_output(line: &str) -> bool {
    line.contains("vipcast") && !FOREIGN_OUTPUT_EVENTS.iter().any(|event| line.contains(event))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_loses_the_output_of_other_programs_and_the_secrets_in_urls() {
        let log = [
            r#"INFO vipcast::daemon::app: starting health_check="https://db/up?token=s3" event="starting""#,
            r#"DEBUG vipcast::daemon::hooks::runner: output of the failed hook output="s3" event="hook_output""#,
            r#"{"output":"s3","event":"health_command_output","target":"vipcast_ownership::health::checker"}"#,
            r#"level=info msg="BGP peers: [{10.0.0.1 65001 s3 false}]""#,
            "vipcast: 1 error in the configuration\x1b[2J",
        ];
        let mut report = BugReport::default();
        report.add_log("log of n1\n", log);
        report.omit("no answer from http://n1:2113/?key=s3");
        let expected = r#"header

===== not included =====
no answer from http://n1:2113/?(hidden)

===== log of n1\n =====
INFO vipcast::daemon::app: starting health_check="https://db/up?(hidden)" event="starting"
vipcast: 1 error in the configuration\u{1b}[2J
lines omitted, because another program may have written them: 3
"#;
        assert_eq!(report.render("header\n"), expected);
    }
}
