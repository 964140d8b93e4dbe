//! Drives BIRD 2 or 3, which installs kernel routes so that clients can reach the VIP. Its CLI has no JSON output.

mod config;
mod output;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::bfd;
use super::router::{BgpPath, Generation, RouterConfig, Session};
use crate::host::{Host, capture};
use crate::paths::{current_router, debian};
use crate::process::Process;

/// The static protocol with the routes of [`RouterConfig::flood`].
pub(super) const FLOOD_PROTOCOL: &str = "flood";
/// The static protocol with [`super::router_commands::PREFIX4`], a prefix reserved for documentation.
pub(super) const PREFIX4_PROTOCOL: &str = "documentation4";
/// The static protocol with [`super::router_commands::PREFIX6`].
pub(super) const PREFIX6_PROTOCOL: &str = "documentation6";

fn control_socket(host: &Host) -> PathBuf {
    host.file("bird.ctl")
}

pub(super) fn start(host: &Host, conf: &RouterConfig) -> Result<Process> {
    spawn(host, conf.generation, &config::render(conf), &[])
}

/// Starts BIRD in recovery mode. It waits for its peers for at most `deferral`, and keeps the kernel's routes meanwhile.
pub(super) fn recover(host: &Host, conf: &RouterConfig, deferral: Duration) -> Result<Process> {
    let text = format!("graceful restart wait {};\n{}", deferral.as_secs(), config::render(conf));
    spawn(host, conf.generation, &text, &["-R"])
}

fn spawn(host: &Host, generation: Generation, text: &str, extra_args: &[&str]) -> Result<Process> {
    let file = host.file("bird.conf");
    std::fs::write(&file, text)?;
    // A killed BIRD leaves its socket behind.
    let _ = std::fs::remove_file(control_socket(host));
    let program = match generation {
        Generation::Installed => debian("/usr/sbin/bird", "bird2")?,
        Generation::Current => current_router("bird")?,
    };
    host.spawn("bird", &program, |command| {
        command.arg("-f").arg("-c").arg(file).arg("-s").arg(control_socket(host)).args(extra_args);
    })
}

/// Runs `birdc` and returns its output. That of BIRD 2 also works with BIRD 3.
pub(crate) fn query(host: &Host, args: &[&str]) -> Result<String> {
    let mut command = Command::new(debian("/usr/sbin/birdc", "bird2")?);
    capture(command.arg("-s").arg(control_socket(host)).args(args))
}

/// Rewrites the configuration and reloads it.
pub(super) fn reload(host: &Host, conf: &RouterConfig) -> Result<()> {
    std::fs::write(host.file("bird.conf"), config::render(conf))?;
    let output = query(host, &["configure"])?;
    // This prefix matches both "Reconfigured" and "Reconfiguration in progress".
    ensure!(output.contains("Reconfigur"), "unexpected birdc output: {output:?}");
    Ok(())
}

/// Enables a protocol. A static one then originates its routes.
pub(super) fn enable_protocol(host: &Host, protocol: &str) -> Result<()> {
    run_protocol_command(host, "enable", protocol)
}

/// Disables a protocol. A static one then withdraws its routes.
pub(super) fn disable_protocol(host: &Host, protocol: &str) -> Result<()> {
    run_protocol_command(host, "disable", protocol)
}

fn run_protocol_command(host: &Host, command: &str, protocol: &str) -> Result<()> {
    let output = query(host, &[command, protocol])?;
    // BIRD confirms the command with a line such as `flood: enabled`.
    ensure!(output.contains(&format!("{protocol}: ")), "unexpected birdc output: {output:?}");
    Ok(())
}

/// The number of IPv4 routes learned through BGP.
pub(super) fn count(host: &Host) -> Result<usize> {
    let text = query(host, &["show", "route", "count", "table", "master4", "where", "source = RTS_BGP"])?;
    output::parse_count(&text)
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<BgpPath>> {
    match query(host, &["show", "route", "all", "for", prefix]) {
        // birdc treats an empty result as an error, which only its output distinguishes from other errors.
        Err(error) if error.to_string().contains("Network not found") => Ok(Vec::new()),
        result => output::parse_paths(&result?, prefix),
    }
}

pub(super) fn bfd_sessions(host: &Host) -> Result<Vec<bfd::Session>> {
    output::parse_bfd_sessions(&query(host, &["show", "bfd", "sessions"])?)
}

pub(super) fn sessions(host: &Host) -> Result<Vec<Session>> {
    output::parse_sessions(&show_sessions(host)?)
}

/// The session's heading, which includes the time of its last state change.
pub(super) fn session_marker(host: &Host, peer: IpAddr) -> Result<String> {
    output::parse_session_marker(&show_sessions(host)?, peer)
}

/// The details of all BGP sessions, which are the protocols `peer0`, `peer1` and so on.
fn show_sessions(host: &Host) -> Result<String> {
    query(host, &["show", "protocols", "all", "\"peer*\""])
}
