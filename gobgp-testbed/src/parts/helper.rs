//! Starts and controls the helpers that are servers. A scenario changes their behavior by replacing a control file.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::Host;
use crate::outcome::SetupFailed;
use crate::paths;
use crate::process::Process;

/// The line that a server prints once it accepts connections.
pub(super) const LISTENING: &str = "listening";
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the testbed's internal command `name` on a host, and waits until it prints [`LISTENING`].
pub(super) fn start_server(host: &Host, name: &str, add_arguments: impl FnOnce(&mut Command)) -> Result<Process> {
    let process = host.spawn(name, &paths::current_exe()?, |command| add_arguments(command.arg(name)))?;
    process.log().wait_line(process.start_offset(), &[LISTENING], START_TIMEOUT).context(SetupFailed)?;
    Ok(process)
}

/// Replaces a control file atomically, so that the server never reads a partly written one.
pub(super) fn replace_control_file(file: &Path, text: &str) -> Result<()> {
    let new = file.with_extension("new");
    fs::write(&new, text)?;
    fs::rename(new, file).context("failed to replace the control file")
}
