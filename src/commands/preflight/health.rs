//! Preflight check of the server behind the VIP: runs the daemon's health check once.

use super::api::vips;
use super::host::is_root;
use super::{Check, Verdict};
use crate::daemon::checks::api_server::UNLESS_API_VIP;
use crate::daemon::checks::host::api_port_closed;
use crate::daemon::status::document::{NodeStatus, health_state};
use vipcast_integrations::command;
use vipcast_integrations::kube::validity;
use vipcast_ownership::health::HealthCheck as _;
use vipcast_ownership::health::checker::Checker;
use vipcast_ownership::health::vip_port::{Reachability, VipPort, loopback_only};
use vipcast_ownership_core::health::{CheckResult, SHARED_SILENCE_LIMIT};
use vipcast_settings::{Config, HealthTarget};

const NAME: &str = "health check";

/// Runs the check once. `None` if it is off.
pub(super) async fn run_check(config: &Config, running: Option<&NodeStatus>) -> Option<Check> {
    let health = config.health.as_ref()?;
    let target = &health.target;
    if let HealthTarget::Command(program) = target
        && let Err(error) = command::inspect(program)
    {
        return Some(Check::fail(NAME, error.to_string()));
    }

    let mut checker = Checker::new(health, config, vips(config));
    let limit = if health.compares_servers { SHARED_SILENCE_LIMIT } else { health.timeout };
    let result = tokio::time::timeout(limit, checker.run()).await;
    let result = result.unwrap_or_else(|_| CheckResult::Failed(format!("timed out after {limit:?}").into()));
    let describe = |reason: &dyn std::fmt::Display| format!("{target}: {reason}");
    let check = match result {
        CheckResult::Good => check_vip_port(config, target, running).await,
        // The probe itself is misconfigured, which no change in the server can fix.
        CheckResult::Fault(reason) => Check::new(NAME, misconfiguration_verdict(config, target), describe(&reason)),
        // A failure is only a warning, because the daemon keeps probing and the server may not have started yet.
        CheckResult::Failed(reason) => failure(target, describe(&reason)),
        CheckResult::Refused(reason) => unless_worker(failure(target, describe(&reason)), running),
    };
    Some(check)
}

fn failure(target: &HealthTarget, finding: String) -> Check {
    let (subject, success) = passing_result(target);
    let mut remedy = format!("this node is unhealthy until {subject} {success}");
    if matches!(target, HealthTarget::Own { .. }) {
        remedy = format!("{remedy}; {UNLESS_API_VIP}");
    }
    Check::warning(NAME, finding).remedy(remedy)
}

/// A missing API server is no fault on a node that the running daemon treats as a worker.
fn unless_worker(warning: Check, running: Option<&NodeStatus>) -> Check {
    if running.is_some_and(|status| status.health.state == health_state::SERVICES_ONLY) {
        return Check::pass(NAME, format!("this node serves only Services, as a worker does: {}", warning.finding));
    }
    warning
}

/// What the target is called, and what it does when the check passes.
const fn passing_result(target: &HealthTarget) -> (&'static str, &'static str) {
    match target {
        HealthTarget::Own { .. } | HealthTarget::Url(_) => ("the URL", "returns 200"),
        HealthTarget::Tcp(_) => ("the port", "accepts connections"),
        HealthTarget::Command(_) => ("the command", "exits with status 0"),
    }
}

/// How severe it is that the health check cannot be set up.
fn misconfiguration_verdict(config: &Config, target: &HealthTarget) -> Verdict {
    // A TCP check needs no credentials.
    if matches!(target, HealthTarget::Tcp(_)) {
        return Verdict::Error;
    }
    // Missing credentials may still appear, but invalid ones must be fixed.
    let awaits_credentials = config.election.is_some() && validity(&config.kubeconfig).is_err();
    if !is_root() {
        // This user may just be unable to read the credentials.
        Verdict::Unknown
    } else if awaits_credentials {
        Verdict::Warning
    } else {
        Verdict::Error
    }
}

/// The result of a health check that has passed, which also depends on whether clients could connect to the VIPs.
async fn check_vip_port(config: &Config, target: &HealthTarget, running: Option<&NodeStatus>) -> Check {
    let reachability = match VipPort::new(config, vips(config)) {
        Some(vip_port) => vip_port.reachability().await,
        // The configuration has no port to test.
        None => Reachability::Reachable,
    };
    let (_, success) = passing_result(target);
    match reachability {
        Reachability::Reachable => Check::pass(NAME, format!("{target} {success}")),
        Reachability::NeedsForwarding(vip) => Check::from_finding(api_port_closed(&target.to_string(), vip)),
        Reachability::LoopbackOnly(vip) => {
            let warning = Check::warning(NAME, loopback_only(vip))
                .remedy("this node is unhealthy for the control-plane VIP, as a worker should be");
            unless_worker(warning, running)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::options::HEALTH_COMMAND;

    #[test]
    fn only_a_running_worker_may_lack_an_api_server() {
        let warning = Check::warning(NAME, "refused");
        assert_eq!(unless_worker(warning.clone(), None), warning);
        for (state, expected) in
            [(health_state::SERVICES_ONLY, Verdict::Pass), (health_state::UNHEALTHY, Verdict::Warning)]
        {
            let mut status = NodeStatus::default();
            status.health.state = state.to_owned();
            assert_eq!(unless_worker(warning.clone(), Some(&status)).verdict, expected);
        }
    }

    #[tokio::test]
    async fn a_failing_check_is_a_warning_and_one_that_cannot_run_is_an_error() {
        for (command, expected) in
            [("/bin/true", Verdict::Pass), ("/bin/false", Verdict::Warning), ("/no/such/program", Verdict::Error)]
        {
            let mut config = vipcast_settings::testing::config(&[(HEALTH_COMMAND.flag, command)], &[]);
            config.health.as_mut().unwrap().timeout = vipcast_host::namespace::TIMEOUT;
            let check = run_check(&config, None).await.unwrap();
            assert_eq!(check.verdict, expected, "{check:?}");
        }
    }
}
