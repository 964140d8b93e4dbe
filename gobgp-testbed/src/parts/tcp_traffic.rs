//! TCP traffic through the VIP: a server on every node, with short-lived and long-lived clients.
//!
//! The helpers run inside the namespaces. The server sends its node's name to each client, and the clients print
//! their results, which [`TcpProbe`] and [`PersistentClient`] parse.

mod client;
mod server;

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::probe::longest_gap;
use super::records::Records;
use crate::host::Host;
use crate::process::Process;
use crate::{clock, paths, wait};

pub use client::{run_persistent_client, run_probe};
pub use server::run_server;

/// The servers' port.
pub const PORT: u16 = 7000;
/// The connect and read timeout. Lost SYNs are retransmitted after 1 and 3 s.
const TIMEOUT: Duration = Duration::from_secs(5);

// The first byte that a client sends selects what the server does after it has sent its name.
const CLOSE: u8 = b'o';
const IDLE: u8 = b's';
const STREAM: u8 = b't';
const ECHO: u8 = b'e';

/// Starts a server that identifies itself as `name`. Like an API server, it listens on all of the host's addresses.
///
/// # Errors
/// If the helper cannot be started.
pub fn serve(host: &Host, name: &str) -> Result<Process> {
    host.spawn("tcp-server", &paths::current_exe()?, |command| {
        command.args(["serve", name]);
    })
}

/// One short-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TcpAttempt {
    /// When it started, since boot.
    pub started: Duration,
    /// The time to connect, or `None` if connecting failed.
    pub connected: Option<Duration>,
    /// The server's name, or the error.
    pub server: Result<String, String>,
}

/// Opens connections at a fixed rate, regardless of how long each takes.
#[derive(Debug)]
pub struct TcpProbe {
    process: Process,
    /// When each connection started, including those that have not finished.
    starts: Records<Duration>,
    /// The connections that have finished, in order of completion.
    attempts: Records<TcpAttempt>,
}

impl TcpProbe {
    /// Starts opening a connection to `target` at this interval.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, interval: Duration) -> Result<Self> {
        // Separate logs allow probes of several targets at once.
        let process = host.spawn(&format!("tcp-probe-{target}"), &paths::current_exe()?, |command| {
            command.args(["tcp-probe", &target.to_string(), &interval.as_micros().to_string()]);
        })?;
        let starts = Records::of(&process, |line| parse_time(line.strip_prefix("started ")?));
        let attempts = Records::of(&process, parse_attempt);
        Ok(Self { process, starts, attempts })
    }

    /// Enables real-time scheduling; see [`Process::set_realtime`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn set_realtime(&self) -> Result<()> {
        self.process.set_realtime()
    }

    /// All finished connections, in order of completion.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn attempts(&self) -> Result<Vec<TcpAttempt>> {
        self.process.alive()?;
        Ok(self.attempts.all())
    }

    /// Waits for all connections that started in this interval to finish, and returns their results.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn between(&self, from: Duration, to: Duration) -> Result<Vec<TcpAttempt>> {
        // By then every connection has passed both its connect timeout and its read timeout.
        let deadline = to + 2 * TIMEOUT;
        wait::until("the connections to finish", 3 * TIMEOUT, || {
            let has_later_attempt = self.attempts()?.iter().any(|attempt| attempt.started > to);
            ensure!(has_later_attempt, "no later connection has finished");

            let mut attempts = self.attempts()?;
            attempts.retain(|attempt| (from..=to).contains(&attempt.started));
            // The helper logs each start, which gives the number of results to wait for.
            let is_complete = attempts.len() == self.count_started(from, to);
            ensure!(is_complete || clock::now() > deadline, "some connections are still open");
            Ok(attempts)
        })
    }

    /// The number of failed connections that started in this interval, and the longest outage.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn failures_and_outage(&self, from: Duration, to: Duration) -> Result<(usize, Duration)> {
        let (served, failed): (Vec<TcpAttempt>, Vec<TcpAttempt>) =
            self.between(from, to)?.into_iter().partition(|attempt| attempt.server.is_ok());
        // A connection that started during the outage may succeed after later ones.
        let mut connect_times: Vec<Duration> =
            served.iter().filter_map(|attempt| Some(attempt.started + attempt.connected?)).collect();
        connect_times.sort_unstable();
        Ok((failed.len(), longest_gap(connect_times.into_iter(), from, to)))
    }

    fn count_started(&self, from: Duration, to: Duration) -> usize {
        self.starts.all().into_iter().filter(|started| (from..=to).contains(started)).count()
    }

    /// Waits until a connection reaches the server `name`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_server(&self, name: &str, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("a connection to reach {name}"), within, || {
            let attempts = self.attempts()?;
            let first_attempt =
                attempts.iter().find(|attempt| attempt.started >= from && attempt.server.as_deref() == Ok(name));
            first_attempt
                .map(|attempt| attempt.started)
                .with_context(|| format!("the last attempt was {:?}", attempts.last()))
        })
    }
}

fn parse_time(text: &str) -> Option<Duration> {
    text.parse().ok().map(Duration::from_nanos)
}

/// Parses `finished <start> <connect time or -> <server name or !error>`.
fn parse_attempt(line: &str) -> Option<TcpAttempt> {
    let mut fields = line.strip_prefix("finished ")?.splitn(3, ' ');
    let started = parse_time(fields.next()?)?;
    let connected = parse_time(fields.next()?).map(|at| at.saturating_sub(started));
    let server = fields.next()?;
    let server = match server.strip_prefix('!') {
        Some(error) => Err(error.to_owned()),
        None => Ok(server.to_owned()),
    };
    Some(TcpAttempt { started, connected, server })
}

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
        let name = format!("tcp-client-{selector}{}", if target.is_ipv4() { 4 } else { 6 });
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
        let attempt = |connected, server| Some(TcpAttempt { started: nanos(5), connected, server });
        assert_eq!(parse_attempt("finished 5 9 n1"), attempt(Some(nanos(4)), Ok("n1".to_owned())));
        assert_eq!(parse_attempt("finished 5 - !connect: refused"), attempt(None, Err("connect: refused".to_owned())));
        assert_eq!(parse_attempt("finished 5 9 !reset"), attempt(Some(nanos(4)), Err("reset".to_owned())));
        assert_eq!(parse_attempt("started 5"), None);
        assert_eq!(parse_change("connected 5 n1"), Some(ConnectionChange::Connected(nanos(5), "n1".to_owned())));
        assert_eq!(
            parse_change("lost 6 connect: refused"),
            Some(ConnectionChange::Lost(nanos(6), "connect: refused".to_owned()))
        );
    }
}
