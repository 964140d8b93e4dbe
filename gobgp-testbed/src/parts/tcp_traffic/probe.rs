//! Measures outages with short-lived connections. [`super::run_probe`] opens them, and this module reads its output.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{TIMEOUT, parse_time};
use crate::host::Host;
use crate::parts::probe::longest_gap;
use crate::parts::records::Records;
use crate::process::Process;
use crate::{clock, paths, wait};

/// One short-lived connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TcpAttempt {
    /// When it started, since boot.
    pub started: Duration,
    /// How long the TCP handshake took, or `None` if connecting failed.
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
        let starts = Records::of(&process, parse_start);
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
            // Until the probe has passed the end of the interval, more connections can start in it.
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
        let mut failure_count = 0;
        let mut connect_times = Vec::new();
        for attempt in self.between(from, to)? {
            if attempt.server.is_err() {
                failure_count += 1;
            } else if let Some(handshake_time) = attempt.connected {
                connect_times.push(attempt.started + handshake_time);
            }
        }

        // A connection that started during the outage may succeed after later ones.
        connect_times.sort_unstable();
        Ok((failure_count, longest_gap(connect_times.into_iter(), from, to)))
    }

    fn count_started(&self, from: Duration, to: Duration) -> usize {
        self.starts.all().into_iter().filter(|started| (from..=to).contains(started)).count()
    }

    /// Waits until a connection that started at or after `from` reaches the server `name`, and returns its start.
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

/// Parses `started <start>`.
fn parse_start(line: &str) -> Option<Duration> {
    parse_time(line.strip_prefix("started ")?)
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
    }
}
