//! Holds the kernel's RTNL lock, which blocks changes to links, addresses and routes.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::host::Host;
use crate::process::Process;
use crate::{paths, wait};

/// How long the helper may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Acquires the lock for this duration and returns once it is held. The lock is shared by all network namespaces.
/// Returns `None` if userfaultfd is unavailable, as in some containers.
///
/// # Errors
/// If Python is missing.
pub fn hold(host: &Host, duration: Duration) -> Result<Option<Process>> {
    let python = paths::debian("/usr/bin/python3", "python3")?;
    let helper = host.file("rtnl.py");
    std::fs::write(&helper, include_str!("rtnl.py"))?;
    let process = host.spawn("rtnl", &python, |command| {
        command.arg(helper).arg(duration.as_secs().to_string());
    })?;

    let is_held = wait::until("the RTNL lock", START_TIMEOUT, || {
        // `rtnl.py` prints one of these two messages.
        let output = process.output();
        let is_unsupported = output.contains("no userfaultfd");
        ensure!(is_unsupported || output.contains("held"), "the helper does not hold it yet: {output}");
        Ok(!is_unsupported)
    })?;
    if !is_held {
        return Ok(None);
    }
    Ok(Some(process))
}
