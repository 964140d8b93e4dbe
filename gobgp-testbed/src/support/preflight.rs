//! Runs `vipcast check --json` and parses its findings.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::vipcast::{self, VipcastSpec};
use crate::paths;

// The exit codes of `vipcast check`.
pub(crate) const EXIT_PASSED: i32 = 0;
pub(crate) const EXIT_ERRORS: i32 = 1;
pub(crate) const EXIT_WARNINGS: i32 = 2;

/// The result of `vipcast check`.
#[derive(Debug)]
pub(crate) struct Findings {
    pub(crate) exit_code: i32,
    /// The finding of each check by name.
    pub(crate) checks: BTreeMap<String, Finding>,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) verdict: Verdict,
    pub(crate) text: String,
}

impl Finding {
    pub(crate) fn new(verdict: Verdict, text: impl Into<String>) -> Self {
        Self { verdict, text: text.into() }
    }
}

/// The outcome of a check, under its name in the JSON document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The check passed.
    Good,
    /// The check could not be performed.
    Unknown,
    /// vipcast would run with limitations.
    Warning,
    /// vipcast would not work.
    Wrong,
}

impl Verdict {
    fn parse(name: &str) -> Result<Self> {
        match name {
            "good" => Ok(Self::Good),
            "unknown" => Ok(Self::Unknown),
            "warning" => Ok(Self::Warning),
            "wrong" => Ok(Self::Wrong),
            _ => bail!("unknown verdict {name:?}"),
        }
    }
}

/// Runs `vipcast check` on `node` with the testbed's privileges.
pub(crate) fn inspect(node: &Host, spec: &VipcastSpec) -> Result<Findings> {
    run_check(node, node.command(paths::vipcast()?), spec)
}

/// Runs `vipcast check` on `node` as the user nobody, without capabilities.
pub(crate) fn inspect_unprivileged(node: &Host, spec: &VipcastSpec) -> Result<Findings> {
    let program = paths::vipcast()?;
    let mut command = node.command("/usr/bin/setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=-all", "--bounding-set=-all"]);
    command.arg(&program);
    run_check(node, command, spec)
}

/// Runs `vipcast check` through `command`, which names the program on `node`.
pub(crate) fn run_check(node: &Host, mut command: Command, spec: &VipcastSpec) -> Result<Findings> {
    // All workers share a file system, so the process of another scenario could answer at the default socket.
    if !spec.has_flag("controlSocket") {
        command.env("control_socket", vipcast::socket("check", node));
    }
    let output = command.args(spec.clone().check().switch("json").args()).output()?;
    let text = String::from_utf8(output.stdout)?;
    let code = output.status.code().context("vipcast check was killed by a signal")?;
    let document: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
    ensure!(document.get("exit_code").and_then(Value::as_i64) == Some(code.into()), "exit code {code}: {text}");

    let mut checks = BTreeMap::new();
    for check in document.get("checks").and_then(Value::as_array).context("no checks")? {
        let finding = Finding::new(Verdict::parse(check.text_at("/verdict"))?, check.text_at("/finding"));
        checks.insert(check.text_at("/check").to_owned(), finding);
    }
    Ok(Findings { exit_code: code, checks })
}
