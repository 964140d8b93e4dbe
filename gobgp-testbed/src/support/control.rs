//! Runs vipcast's control commands on a node, and reads its status document.
//!
//! Values that differ between runs are masked or removed, so that scenarios can compare whole documents. A timestamp is
//! first checked against `started`, the time just before the process was started.

use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::vipcast;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The node whose control socket is tested. It starts first, and so leads if there is an election.
pub(crate) const NODE: u8 = 1;
/// The second node, in the scenarios that have one.
pub(crate) const OTHER_NODE: u8 = 2;

/// How far a timestamp may appear to precede the start time that it is checked against.
const AGE_MARGIN: Duration = Duration::from_secs(1);
/// A start time against which no timestamp is too old, because the clock counts from boot.
pub(crate) const BOOT: Duration = Duration::ZERO;

/// A node's control socket.
pub(crate) struct Control {
    node: Host,
    pub(crate) socket: PathBuf,
}

/// The exit code, stdout and stderr of a command.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl CommandOutput {
    pub(crate) fn parse(output: Output) -> Result<Self> {
        Ok(Self {
            code: output.status.code().context("the command was killed by a signal")?,
            out: String::from_utf8(output.stdout)?,
            err: String::from_utf8(output.stderr)?,
        })
    }

    /// The output of a command that fails with `message`.
    pub(crate) fn failure(message: &str) -> Self {
        Self { code: 1, out: String::new(), err: format!("vipcast: {message}\n") }
    }
}

impl Control {
    /// The control socket of the vipcast on `node`.
    pub(crate) fn of(node: &Host) -> Self {
        Self { node: node.clone(), socket: vipcast::socket("vipcast", node) }
    }

    /// Runs `vipcast <args>` on the node.
    pub(crate) fn run(&self, args: &[&str]) -> Result<CommandOutput> {
        let mut command = self.node.command(paths::vipcast()?);
        let output = command.args(args).arg("--controlSocket").arg(&self.socket).output()?;
        CommandOutput::parse(output)
    }

    /// Runs a command that must succeed and print a one-line confirmation.
    pub(crate) fn run_ok(&self, args: &[&str]) -> Result<()> {
        let output = self.run(args)?;
        ensure!(
            output.code == 0 && output.out.lines().count() == 1 && output.err.is_empty(),
            "vipcast {args:?}: {output:?}"
        );
        Ok(())
    }

    /// Asserts that `vipcast status --ready` succeeds.
    pub(crate) fn expect_ready(&self) -> Result<()> {
        let output = self.run(&["status", "--ready"])?;
        ensure!(output.code == 0, "{} is not ready: {output:?}", self.node.name());
        Ok(())
    }

    /// Runs `vipcast drain`, which must not return before the drain is complete.
    pub(crate) fn drain(&self) -> Result<()> {
        self.run_ok(&["drain"])?;
        let status = self.status(BOOT)?;
        ensure!(status.pointer("/drain/done") == Some(&json!(true)), "the drain is incomplete: {status:#}");
        Ok(())
    }

    /// Runs `vipcast undrain` and waits for the status to confirm it.
    pub(crate) fn undrain(&self) -> Result<()> {
        self.run_ok(&["undrain"])?;
        self.wait(BOOT, "/drain/drained", &json!(false)).map(drop)
    }

    /// Returns the status document with its timestamps masked. Fails if a timestamp is older than `started`.
    pub(crate) fn status(&self, started: Duration) -> Result<Value> {
        let output = self.run(&["status", "--json"])?;
        ensure!(output.code == 0 && output.err.is_empty(), "vipcast status: {output:?}");
        let mut document = serde_json::from_str(&output.out)?;
        let max_age = clock::since(started) + AGE_MARGIN;
        mask_varying_values(&mut document, max_age)?;
        Ok(document)
    }

    /// Waits until the node has a finding with the code `expected`, and none with the code `absent`.
    pub(crate) fn wait_finding_instead_of(&self, expected: &str, absent: &str) -> Result<()> {
        wait::until(&format!("the finding {expected} instead of {absent}"), TIMEOUT, || {
            let status: Value = serde_json::from_str(&self.run(&["status", "--json"])?.out)?;
            let codes: Vec<&str> =
                status.items_at("/findings").iter().map(|finding| finding.text_at("/code")).collect();
            ensure!(codes.contains(&expected) && !codes.contains(&absent), "the findings are {codes:?}");
            Ok(())
        })
    }

    /// Waits until the status has `expected` at `pointer`, and returns the whole document.
    pub(crate) fn wait(&self, started: Duration, pointer: &str, expected: &Value) -> Result<Value> {
        wait::until(&format!("{pointer} of the status to be {expected}"), TIMEOUT, || {
            let document = self.status(started)?;
            let actual = document.pointer(pointer);
            ensure!(actual == Some(expected), "{actual:?} in {document:#}");
            Ok(document)
        })
    }
}

/// The placeholder for timestamps, ports, terms and versions.
pub(crate) const MASKED: &str = "*";
/// Fields that can differ between two requests, such as counters. Scenarios 72 and 73 check `failover`.
const VOLATILE_FIELDS: [&str; 10] = [
    "failover",
    "heard",
    "messages",
    "notifications",
    "event_counts",
    "renewed",
    "changes",
    "handovers",
    "netlink_failures",
    "other_nodes",
];
/// Fields whose value differs between runs, but whose presence is checked.
const MASKED_FIELDS: [&str; 5] = ["time", "local", "term", "seconds_left", "vipcast"];

/// Replaces the values that differ between runs with [`MASKED`].
fn mask_varying_values(value: &mut Value, max_age: Duration) -> Result<()> {
    match value {
        Value::Object(fields) => {
            // An object with this field is a timestamp. It is checked and then masked as a whole.
            if let Some(seconds_ago) = fields.get("seconds_ago").and_then(Value::as_f64) {
                ensure!((0.0..=max_age.as_secs_f64()).contains(&seconds_ago), "{fields:?} is older than {max_age:?}");
                let time = fields.get("time").and_then(Value::as_str).context("a timestamp without a time field")?;
                clock::parse(time)?;
                *value = json!(MASKED);
                return Ok(());
            }
            fields.retain(|name, _| !VOLATILE_FIELDS.contains(&name.as_str()));
            // Null stays, because it shows that the value is absent.
            for name in MASKED_FIELDS {
                if let Some(field) = fields.get_mut(name)
                    && !field.is_null()
                {
                    *field = json!(MASKED);
                }
            }
            fields.values_mut().try_for_each(|field| mask_varying_values(field, max_age))
        }
        Value::Array(items) => items.iter_mut().try_for_each(|item| mask_varying_values(item, max_age)),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Ok(()),
    }
}
