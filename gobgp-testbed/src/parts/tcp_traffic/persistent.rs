//! Follows a long-lived connection. [`super::run_persistent_client`] keeps it open, and this module reads its output.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, bail};

use super::{IDLE, STREAM, parse_time};
use crate::host::Host;
use crate::process::Process;
use crate::{paths, wait};

/// The traffic on a long-lived connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrafficPattern {
    /// The connection is idle.
    Idle,
    /// The server sends continuously.
    Streaming,
}

/// A timestamped change of a long-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConnectionChange {
    /// Connected to this server.
    Connected(Duration, String),
    /// Disconnected or failed to connect, with the error.
    Lost(Duration, String),
}

/// A client that keeps its connection open and reconnects immediately if it fails.
#[derive(Debug)]
pub struct PersistentClient {
    process: Process,
}

impl PersistentClient {
    /// Starts a long-lived client for `target`.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, pattern: TrafficPattern) -> Result<Self> {
        let selector = match pattern {
            TrafficPattern::Idle => char::from(IDLE),
            TrafficPattern::Streaming => char::from(STREAM),
        };
        // Each pattern and family has its own log, so that these clients can run at the same time.
        let ip_version = if target.is_ipv4() { 4 } else { 6 };
        let name = format!("tcp-client-{selector}{ip_version}");
        let process = host.spawn(&name, &paths::current_exe()?, |command| {
            command.args(["tcp-client", &target.to_string(), &selector.to_string()]);
        })?;
        Ok(Self { process })
    }

    /// Enables real-time scheduling; see [`Process::set_realtime`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn set_realtime(&self) -> Result<()> {
        self.process.set_realtime()
    }

    /// All connection changes so far.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn changes(&self) -> Result<Vec<ConnectionChange>> {
        self.process.alive()?;
        Ok(self.process.output().lines().filter_map(parse_change).collect())
    }

    /// Waits for a connection to `name` that was established at or after `from`, and returns that time.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_connected(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("the persistent client to connect to {name}"), within, || {
            let changes = self.changes()?;
            match changes.last() {
                Some(ConnectionChange::Connected(at, server)) if server == name && *at >= from => Ok(*at),
                last => bail!("{last:?}"),
            }
        })
    }
}

/// Parses `connected <time> <server name>` or `lost <time> <error>`.
fn parse_change(line: &str) -> Option<ConnectionChange> {
    let mut fields = line.splitn(3, ' ');
    let kind = fields.next()?;
    let at = parse_time(fields.next()?)?;
    let detail = fields.next()?.to_owned();
    match kind {
        "connected" => Some(ConnectionChange::Connected(at, detail)),
        "lost" => Some(ConnectionChange::Lost(at, detail)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_helper_output() {
        let nanos = Duration::from_nanos;
        assert_eq!(parse_change("connected 5 n1"), Some(ConnectionChange::Connected(nanos(5), "n1".to_owned())));
        assert_eq!(
            parse_change("lost 6 connect: refused"),
            Some(ConnectionChange::Lost(nanos(6), "connect: refused".to_owned()))
        );
    }
}
