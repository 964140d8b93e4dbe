//! Runs a credential plugin as a child process, with limits on its time and output.

use std::io::{self, Read as _};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use super::{Mode, PluginError};
use crate::base::clock;
use crate::base::time::Instant;

/// How long a plugin may run if nobody can interrupt it.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// Runs a plugin to its end, and returns its standard output.
pub(super) fn run(command: &mut Command, mode: Mode) -> Result<String, PluginError> {
    let (stdin, deadline) = match mode {
        // A person may take any time to log in, and can interrupt the command.
        Mode::Interactive => (Stdio::inherit(), None),
        Mode::Unattended => (Stdio::null(), Some(clock::now() + TIMEOUT)),
    };
    let output = command.stdin(stdin).stdout(Stdio::piped()).spawn().and_then(|mut child| {
        let output = collect_output(&mut child, deadline);
        // Neither has an effect if the plugin has exited.
        let _ = child.kill();
        let _ = child.wait();
        output
    });
    output.map_err(|reason| PluginError::Failed { program: command.get_program().to_owned(), reason })
}

/// Polls the child until it exits, its output is too long, or `deadline` passes.
fn collect_output(child: &mut Child, deadline: Option<Instant>) -> io::Result<String> {
    let stdout = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
    // Reads must not block, so that the deadline applies to a plugin that prints nothing.
    rustix::io::ioctl_fionbio(&stdout, true)?;
    let mut stdout = stdout.take(MAX_OUTPUT_BYTES + 1);
    let mut output = Vec::new();
    loop {
        // The status is taken before the read, so that the output is complete if the plugin has exited.
        let status = child.try_wait()?;
        if let Err(error) = stdout.read_to_end(&mut output)
            && error.kind() != io::ErrorKind::WouldBlock
        {
            return Err(error);
        }

        if stdout.limit() == 0 {
            return Err(io::Error::other(format!("its output exceeds the size limit of {MAX_OUTPUT_BYTES} bytes")));
        }
        if let Some(status) = status {
            if !status.success() {
                return Err(io::Error::other(status.to_string()));
            }
            return Ok(String::from_utf8_lossy(&output).into_owned());
        }
        if deadline.is_some_and(|deadline| clock::now() >= deadline) {
            return Err(io::Error::other(format!("timed out after {TIMEOUT:?}")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
