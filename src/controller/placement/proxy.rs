//! Checks kube-proxy's health endpoint.

use std::net::SocketAddr;
use std::time::Duration;

use crate::base::clock::now;
use crate::base::publish;
use crate::base::time::Instant;
use crate::integrations::kube::{HttpProber, ProbeError, ProbeTarget};

/// The interval and timeout of the check.
const INTERVAL: Duration = Duration::from_secs(2);
/// How long a kube-proxy that was healthy may be absent. Its rules keep working while it restarts or is upgraded.
const MAX_ABSENCE: Duration = Duration::from_secs(30);
/// The number of consecutive errors after which it counts as down. kube-proxy reports one only if its rules are long
/// outdated or its Node is being deleted, but a single one may be a connection that broke as it exited.
const MAX_ERRORS: u32 = 2;

/// The state of kube-proxy on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proxy {
    Unknown,
    Healthy,
    /// It was healthy a short time ago, so its rules probably still work.
    Suspect,
    /// It fails, or this node has none.
    Down,
}

/// The result of one check.
#[derive(Clone, Debug)]
enum CheckResult {
    Passed,
    /// Nothing listens or responds, for this reason.
    Unreachable(String),
    Error(String),
}

/// Derives the state from a series of checks.
#[derive(Clone, Copy, Debug)]
enum CheckHistory {
    Healthy,
    /// Every check has failed `since` this time. `errors` counts the latest consecutive ones that got an error
    /// response.
    Failing {
        since: Instant,
        errors: u32,
    },
    Down,
}

impl CheckHistory {
    /// The history after one more check.
    fn advance(self, now: Instant, check: &CheckResult) -> Self {
        if matches!(check, CheckResult::Passed) {
            return Self::Healthy;
        }
        let (since, earlier_errors) = match self {
            Self::Healthy => (now, 0),
            Self::Failing { since, errors } => (since, errors),
            Self::Down => return Self::Down,
        };
        let errors = if matches!(check, CheckResult::Error(_)) { earlier_errors + 1 } else { 0 };
        if errors >= MAX_ERRORS || now >= since + MAX_ABSENCE { Self::Down } else { Self::Failing { since, errors } }
    }

    const fn state(self) -> Proxy {
        match self {
            Self::Healthy => Proxy::Healthy,
            Self::Failing { .. } => Proxy::Suspect,
            Self::Down => Proxy::Down,
        }
    }
}

/// Checks kube-proxy's health endpoint until the process exits.
pub(crate) async fn monitor(address: SocketAddr, state: publish::Sender<Proxy>) {
    let url = format!("http://{address}/healthz");
    let vips = publish::constant(Vec::new());
    let mut prober = HttpProber::new(ProbeTarget {
        url,
        server_name: None,
        ca: None,
        kubeconfig: None,
        vips,
        kubernetes_addr: None,
    });
    // A kube-proxy that has never responded gets no grace period.
    let mut history = CheckHistory::Down;
    loop {
        let check = run_check(&mut prober).await;
        history = history.advance(now(), &check);
        log_change(*state.get(), history.state(), check);
        state.set(history.state());
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn run_check(prober: &mut HttpProber) -> CheckResult {
    match tokio::time::timeout(INTERVAL, prober.check()).await {
        Ok(Ok(())) => CheckResult::Passed,
        Ok(Err(ProbeError::Refused(reason))) => CheckResult::Unreachable(reason),
        Ok(Err(ProbeError::Failed(reason) | ProbeError::Fault(reason))) => CheckResult::Error(reason),
        Err(_) => CheckResult::Unreachable("timed out".to_owned()),
    }
}

/// Logs the failure of a kube-proxy that was healthy, and its recovery. A node without kube-proxy logs nothing, and
/// neither does a brief absence.
fn log_change(before: Proxy, after: Proxy, check: CheckResult) {
    match (before, after, check) {
        (Proxy::Suspect, Proxy::Down, CheckResult::Unreachable(reason) | CheckResult::Error(reason)) => tracing::warn!(
            reason,
            event = "kube_proxy_unhealthy",
            "kube-proxy is unhealthy; Services move to other nodes if any can serve them"
        ),
        (Proxy::Down, Proxy::Healthy, _) => tracing::info!(event = "kube_proxy_healthy", "kube-proxy is healthy"),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The states after checks at the regular interval: `+` passes, `-` finds nothing, and `!` gets an error.
    fn states(checks: &str) -> String {
        let mut history = CheckHistory::Down;
        let state = |(symbol, number): (char, u32)| {
            let check = match symbol {
                '+' => CheckResult::Passed,
                '-' => CheckResult::Unreachable(String::new()),
                _ => CheckResult::Error(String::new()),
            };
            history = history.advance(Instant::from_boot(INTERVAL * number), &check);
            match history.state() {
                Proxy::Healthy => 'H',
                Proxy::Suspect => 's',
                Proxy::Down | Proxy::Unknown => 'D',
            }
        };
        checks.chars().zip(0..).map(state).collect()
    }

    #[test]
    fn a_restart_is_tolerated_for_30_seconds() {
        assert_eq!(states("+!---+"), "HssssH");
        assert_eq!(states("+----------------+"), "HsssssssssssssssDH");
    }

    #[test]
    fn a_proxy_that_reports_errors_or_never_answered_is_down() {
        assert_eq!(states("+!!-+"), "HsDDH");
        assert_eq!(states("--+"), "DDH");
    }
}
