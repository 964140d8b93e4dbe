//! `vipcast check`: preflight checks of the configuration against the host, the routers and the API.
//!
//! The checks modify no address, lease or session, and do not connect to a peer that already has a session with this
//! host. Those that the running daemon repeats are in `daemon::checks`.

mod api;
mod document;
mod endpoint;
mod health;
mod host;
mod lan;
mod metal;
mod metallb;
mod nftables;
mod peers;
mod placeholder;
mod pool;
mod priority_and_hooks;
mod service_features;
mod store;
mod vips;

pub(crate) use self::document::Layout;
use std::fmt;

use serde::Serialize;

use crate::daemon::app::WORKER_THREADS;
use crate::daemon::checks::permissions;
use vipcast_base::findings::{self, Severity};
use vipcast_host::net::LinkWatch;
use vipcast_settings::{Config, ConfigErrors, Diagnostic};

/// The outcome of a check. The variants are ordered by severity, so that the maximum of several
/// verdicts is the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    /// The check passed.
    #[serde(rename = "good")]
    Pass,
    /// The check could not be performed.
    Unknown,
    /// vipcast would run with limitations.
    Warning,
    /// vipcast would not work.
    #[serde(rename = "wrong")]
    Error,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pass => "ok",
            Self::Unknown => "unknown",
            Self::Warning => "WARNING",
            Self::Error => "ERROR",
        })
    }
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Check {
    /// The subject, such as "peer 10.0.0.1:179".
    pub(crate) check: String,
    /// The outcome.
    pub(crate) verdict: Verdict,
    /// What was found, one sentence.
    pub(crate) finding: String,
    /// The suggested fix.
    pub(crate) remedy: Option<String>,
    /// A command that applies the fix.
    pub(crate) command: Option<String>,
}

impl Check {
    fn new(check: impl Into<String>, verdict: Verdict, finding: impl Into<String>) -> Self {
        Self { check: check.into(), verdict, finding: finding.into(), remedy: None, command: None }
    }

    fn pass(check: impl Into<String>, finding: impl Into<String>) -> Self {
        Self::new(check, Verdict::Pass, finding)
    }

    fn unknown(check: impl Into<String>, finding: impl Into<String>) -> Self {
        Self::new(check, Verdict::Unknown, finding)
    }

    fn warning(check: impl Into<String>, finding: impl Into<String>) -> Self {
        Self::new(check, Verdict::Warning, finding)
    }

    fn fail(check: impl Into<String>, finding: impl Into<String>) -> Self {
        Self::new(check, Verdict::Error, finding)
    }

    fn from_finding(findings::Finding { severity, object, cause, remedy, command, .. }: findings::Finding) -> Self {
        let verdict = match severity {
            Severity::Error => Verdict::Error,
            Severity::Warning => Verdict::Warning,
            Severity::Advice => Verdict::Pass,
        };
        Self { check: object.to_string(), verdict, finding: cause, remedy: Some(remedy), command }
    }

    /// This result, unless there is a finding.
    fn unless(self, finding: Option<findings::Finding>) -> Self {
        finding.map_or(self, Self::from_finding)
    }

    fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }

    fn command(mut self, command: impl Into<String>) -> Self {
        self.command = Some(command.into());
        self
    }
}

/// The results of all checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PreflightReport {
    checks: Vec<Check>,
}

impl PreflightReport {
    /// The results for an invalid configuration, for which no other checks run.
    pub(crate) fn from_errors(ConfigErrors(errors): &ConfigErrors) -> Self {
        Self { checks: errors.iter().map(|error| setting_check(Verdict::Error, error)).collect() }
    }

    /// The initial results for a valid configuration. `notes` describe options that have no effect.
    pub(crate) fn from_findings(warnings: &[Diagnostic], notes: &[Diagnostic]) -> Self {
        let mut checks: Vec<Check> = warnings.iter().map(|warning| setting_check(Verdict::Warning, warning)).collect();
        // Warnings replace the line that calls the configuration valid.
        if checks.is_empty() {
            checks.push(Check::pass("configuration", "valid"));
        }
        checks.extend(notes.iter().map(|note| setting_check(Verdict::Pass, note)));
        Self { checks }
    }

    /// Runs all checks that apply to `config`.
    pub(crate) fn run_checks(self, config: &Config) -> Self {
        let Self { mut checks } = self;
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(WORKER_THREADS).enable_all().build();
        match runtime {
            Ok(runtime) => {
                runtime.block_on(run_all_checks(config, &mut checks));
                // A hung DNS query must not block exit.
                runtime.shutdown_background();
            }
            Err(error) => checks.push(Check::fail("this host", format!("failed to start: {error}"))),
        }
        Self { checks }
    }

    /// The exit code: 0 if all checks passed, 1 for errors, 2 for warnings or unknown results.
    pub(crate) fn exit_code(&self) -> u8 {
        match self.worst_verdict() {
            Verdict::Pass => 0,
            Verdict::Unknown | Verdict::Warning => 2,
            Verdict::Error => 1,
        }
    }

    fn worst_verdict(&self) -> Verdict {
        self.checks.iter().map(|check| check.verdict).max().unwrap_or(Verdict::Pass)
    }
}

/// Whether a lease has a holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseState {
    Held,
    Vacant,
    /// The lease was not read.
    Unknown,
}

fn setting_check(verdict: Verdict, Diagnostic { subject, text }: &Diagnostic) -> Check {
    Check::new(subject.clone(), verdict, text.to_string())
}

async fn run_all_checks(config: &Config, checks: &mut Vec<Check>) {
    let links = match LinkWatch::new().await {
        Ok((_, links)) => links.get(),
        Err(error) => {
            checks.push(Check::fail("this host", format!("failed to {error}")));
            return;
        }
    };
    // The addresses, ports and sessions of a running instance are no conflict.
    let running = host::running_instance(config);
    let running = running.as_ref();
    checks.extend(host::run_checks(config, &links, running));
    let end_of_host_checks = checks.len();
    checks.extend(nftables::run_checks(config, &links));
    checks.extend(vips::run_checks(config, &links, running).await);
    checks.extend(endpoint::run_checks(config, running).await);
    // The LAN check needs the state of the lease, but the API results are listed last.
    let api = api::run_checks(config, running).await;
    checks.extend(lan::run_checks(config, &links, api.lease_state).await);
    checks.extend(metal::run_checks(config).await);
    checks.extend(peers::run_checks(config, running).await);
    checks.extend(api.checks);
    if let Some(path) = &config.control_socket {
        let daemon = host::check_daemon(path, running, checks);
        checks.insert(end_of_host_checks, daemon);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit_code_of(verdicts: &[Verdict]) -> u8 {
        let checks = verdicts.iter().map(|&verdict| Check::new("subject", verdict, "finding")).collect();
        PreflightReport { checks }.exit_code()
    }

    #[test]
    fn the_worst_verdict_decides_the_exit_code() {
        use Verdict::{Error, Pass, Unknown, Warning};
        assert_eq!(exit_code_of(&[]), 0);
        assert_eq!(exit_code_of(&[Pass]), 0);
        assert_eq!(exit_code_of(&[Pass, Unknown]), 2);
        assert_eq!(exit_code_of(&[Warning, Pass]), 2);
        assert_eq!(exit_code_of(&[Warning, Error, Unknown]), 1);
    }
}
