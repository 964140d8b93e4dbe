//! Runs a client-go leader election candidate (`programs/contend/main.go`), as used by kube-vip.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::host::Host;
use crate::paths::cached;
use crate::process::Process;
use crate::wait;

/// The client-go version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// v0.36.3.
    Current,
    /// v0.20.15, which waits for its own lease duration instead of the record's.
    Old,
}

/// The timers of a leader election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How long other candidates wait for a renewal before they take the lease.
    pub lease_duration_secs: u64,
    /// How long the leader tries to renew before it steps down.
    pub renew_deadline_secs: u64,
    /// The pause between attempts to acquire or renew the lease.
    pub retry_period_secs: u64,
}

impl Timing {
    /// kube-vip's defaults.
    pub const FAST: Self = Self { lease_duration_secs: 5, renew_deadline_secs: 3, retry_period_secs: 1 };
    /// client-go's defaults.
    pub const SLOW: Self = Self { lease_duration_secs: 15, renew_deadline_secs: 10, retry_period_secs: 2 };

    /// The lease duration.
    #[must_use]
    pub fn lease(self) -> Duration {
        Duration::from_secs(self.lease_duration_secs)
    }

    /// The longest polling interval of a client-go candidate, whose jitter adds up to 1.2 retry periods.
    #[must_use]
    pub fn max_poll_interval(self) -> Duration {
        Duration::from_secs(self.retry_period_secs).mul_f64(2.2)
    }
}

/// A candidate's settings.
#[derive(Debug, Clone, Copy)]
pub struct CandidateConfig<'a> {
    /// The Lease's name.
    pub lease: &'a str,
    /// The holder identity.
    pub identity: &'a str,
    /// The client-go version.
    pub version: Version,
    /// The lease timers.
    pub timing: Timing,
}

/// A running candidate.
#[derive(Debug)]
pub struct Candidate {
    process: Process,
}

impl Candidate {
    /// Starts a candidate. Its log is `<host>-contend-<lease>.log`.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start(host: &Host, kubeconfig: &Path, config: CandidateConfig<'_>) -> Result<Self> {
        let CandidateConfig { lease, identity, version, timing } = config;
        let name = format!("contend-{lease}");
        let program = match version {
            Version::Current => "contend",
            Version::Old => "contend-old",
        };
        let process = host.spawn(&name, &cached(program)?, |command| {
            command.arg("--kubeconfig").arg(kubeconfig).args(["--lease", lease, "--identity", identity]);
            command.args([
                format!("--lease-duration={}s", timing.lease_duration_secs),
                format!("--renew-deadline={}s", timing.renew_deadline_secs),
                format!("--retry-period={}s", timing.retry_period_secs),
            ]);
        })?;
        Ok(Self { process })
    }

    /// The candidate's process.
    #[must_use]
    pub fn process(&self) -> &Process {
        &self.process
    }

    /// The events logged so far, with their Unix time in whole milliseconds.
    #[must_use]
    pub fn events(&self) -> Vec<(Duration, String)> {
        self.process.output().lines().filter_map(parse_event).collect()
    }

    /// Waits until the candidate logs `message`, and returns the time of that line.
    ///
    /// # Errors
    /// If the wait times out. The error includes the log.
    pub fn wait_event(&self, message: &str, within: Duration) -> Result<Duration> {
        wait::until(&format!("client-go to log {message:?}"), within, || {
            self.process.alive()?;
            let events = self.events();
            let event = events.iter().find(|(_, text)| text == message);
            event.map(|(time, _)| *time).with_context(|| format!("{events:?}"))
        })
    }
}

/// Parses a line of the form `<Unix time in milliseconds> <message>`.
fn parse_event(line: &str) -> Option<(Duration, String)> {
    let (time, message) = line.split_once(' ')?;
    let time = Duration::from_millis(time.parse().ok()?);
    Some((time, message.to_owned()))
}
