//! Drives `ExaBGP` 4, which talks to other programs through two child processes.
//!
//! One child is [`helper`], which records `ExaBGP`'s JSON events in a file, for [`events`] to replay. The other is `tail`,
//! which follows the command file and so passes each appended line to `ExaBGP`.

mod config;
mod events;

use std::fs::{File, OpenOptions};
use std::io::{BufRead, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};

use super::router::RouterConfig;
use crate::host::Host;
use crate::paths::debian;
use crate::process::Process;
use crate::wait;

pub(super) use events::{paths, sessions};

/// How long `ExaBGP` may take to start its helper.
const START_TIMEOUT: Duration = Duration::from_secs(20);

/// `ExaBGP` takes its process settings from the environment.
const SETTINGS: [(&str, &str); 5] = [
    ("exabgp.daemon.user", "root"),
    ("exabgp.daemon.drop", "false"),
    ("exabgp.api.cli", "false"),
    ("exabgp.api.ack", "false"),
    ("exabgp.log.level", "DEBUG"),
];

fn event_log(host: &Host) -> PathBuf {
    host.file("exabgp.json")
}

fn command_file(host: &Host) -> PathBuf {
    host.file("exabgp.commands")
}

pub(super) fn start(host: &Host, conf: &RouterConfig) -> Result<Process> {
    let program = debian("/usr/sbin/exabgp", "exabgp")?;
    let file = host.file("exabgp.conf");
    std::fs::write(&file, config::render(host, conf)?)?;
    std::fs::write(command_file(host), "")?;

    // The helper recreates the file, which shows that ExaBGP is listening.
    let _ = std::fs::remove_file(event_log(host));
    let process = host.spawn("exabgp", &program, |command| {
        command.envs(SETTINGS).arg(file);
    })?;

    wait::until("exabgp's helper", START_TIMEOUT, || {
        process.alive()?;
        ensure!(event_log(host).exists(), "{} does not exist", event_log(host).display());
        Ok(())
    })?;
    Ok(process)
}

/// Sends an API command, such as `announce route ...`.
pub(super) fn send_command(host: &Host, command: &str) -> Result<()> {
    let mut file = OpenOptions::new().append(true).open(command_file(host))?;
    Ok(writeln!(file, "{command}")?)
}

/// The main function of the helper process that `ExaBGP` runs. Writes each input line to `file` without buffering.
///
/// # Errors
/// If the file cannot be written.
pub fn helper(file: &str) -> Result<()> {
    let input = std::io::stdin().lock();
    // ExaBGP passes a non-blocking pipe.
    fcntl_setfl(&input, fcntl_getfl(&input)?.difference(OFlags::NONBLOCK))?;
    let mut output = File::create(file).with_context(|| format!("failed to create {file}"))?;
    for line in input.lines() {
        output.write_all(format!("{}\n", line?).as_bytes())?;
    }
    Ok(())
}
