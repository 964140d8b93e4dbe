//! Sends commands directly to an FRR daemon's vty socket, avoiding the slow start-up of vtysh.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::frr;
use crate::host::Host;

/// The read timeout.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The status of a command that succeeded.
const CMD_SUCCESS: u8 = 0;

/// Runs commands in order, in enable mode, and returns their output.
pub(super) fn execute(host: &Host, daemon: &str, commands: &[&str]) -> Result<String> {
    let socket = frr::directory(host).join(format!("{daemon}.vty"));
    let mut stream = UnixStream::connect(&socket)
        .with_context(|| format!("failed to connect to {daemon} at {}", socket.display()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;

    let mut output = String::new();
    for command in ["enable"].iter().chain(commands) {
        // A zero byte ends the command.
        stream.write_all(format!("{command}\0").as_bytes())?;
        let (text, status) =
            read_response(&mut stream).with_context(|| format!("{daemon} did not respond to {command:?}"))?;
        ensure!(status == CMD_SUCCESS, "{daemon} rejected {command:?} ({status}): {text}");
        output += &text;
    }
    Ok(output)
}

/// Runs a command and parses its JSON output.
pub(super) fn query(host: &Host, daemon: &str, command: &str) -> Result<Value> {
    let text = execute(host, daemon, &[command])?;
    serde_json::from_str(&text).with_context(|| format!("{daemon} printed {text:?}"))
}

/// Reads a response, which ends with three zero bytes and the command's status.
fn read_response(stream: &mut UnixStream) -> Result<(String, u8)> {
    let mut output = Vec::new();
    let mut chunk = [0; 16384];
    loop {
        let length = stream.read(&mut chunk)?;
        ensure!(length > 0, "the daemon closed the connection");
        output.extend(chunk.get(..length).unwrap_or_default());
        if let [text @ .., 0, 0, 0, status] = output.as_slice() {
            return Ok((String::from_utf8_lossy(text).into_owned(), *status));
        }
    }
}
