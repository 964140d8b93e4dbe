//! Sends commands directly to an FRR daemon's vty socket, avoiding the slow start-up of vtysh.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::host::Host;

/// How long a daemon may be silent.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Commands one after the other, as typed by an administrator; what they printed.
pub(super) fn execute(host: &Host, daemon: &str, commands: &[&str]) -> Result<String> {
    let socket = host.file("frr").join(format!("{daemon}.vty"));
    let mut stream = UnixStream::connect(&socket).with_context(|| format!("no {daemon} at {}", socket.display()))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut output = String::new();
    for command in ["enable"].iter().chain(commands) {
        stream.write_all(format!("{command}\0").as_bytes())?;
        let (text, status) =
            read_response(&mut stream).with_context(|| format!("{daemon} did not answer {command:?}"))?;
        ensure!(status == 0, "{daemon} refused {command:?} ({status}): {text}");
        output += &text;
    }
    Ok(output)
}

/// What a command that prints JSON says.
pub(super) fn query(host: &Host, daemon: &str, command: &str) -> Result<Value> {
    let text = execute(host, daemon, &[command])?;
    serde_json::from_str(&text).with_context(|| format!("{daemon} printed {text:?}"))
}

/// An answer ends with three zeros and whether the command was taken.
fn read_response(stream: &mut UnixStream) -> Result<(String, u8)> {
    let (mut output, mut part) = (Vec::new(), [0; 16384]);
    loop {
        let length = stream.read(&mut part)?;
        ensure!(length > 0, "it hung up");
        output.extend(part.get(..length).unwrap_or_default());
        if let [text @ .., 0, 0, 0, status] = output.as_slice() {
            return Ok((String::from_utf8_lossy(text).into_owned(), *status));
        }
    }
}
