//! Preflight check of the server behind the VIP: runs the daemon's health check once.

use super::api::vips;
use super::host::is_root;
use super::{Check, Verdict};
use crate::daemon::checks::host::api_port_closed;
use crate::integrations::kube::{HttpProber, ProbeError, validity};
use crate::ownership::health::monitor;
use crate::ownership::health::vip_port::{Reachability, VipPort, loopback_only};
use crate::settings::Config;

const NAME: &str = "health check";
const UNHEALTHY_UNTIL_OK: &str = "this node is unhealthy until the URL returns 200";

/// Probes the server once. `None` if the health check is off.
pub(super) async fn run_check(config: &Config) -> Option<Check> {
    let health = config.health.as_ref()?;
    let mut prober = HttpProber::new(monitor::probe_target(health, config, vips(config)));
    let url = health.target.url();
    let result = tokio::time::timeout(health.timeout, prober.check()).await;
    let check = match result {
        Ok(Ok(())) => check_vip_port(config, &url).await,
        // The probe itself is misconfigured, which no change in the server can fix.
        Ok(Err(ProbeError::Fault(reason))) => {
            Check::new(NAME, misconfiguration_verdict(config), format!("{url}: {reason}"))
        }
        // A failure is only a warning, because the daemon keeps probing and the server may not have started yet.
        Ok(Err(ProbeError::Failed(reason) | ProbeError::Refused(reason))) => {
            Check::warning(NAME, format!("{url}: {reason}")).remedy(UNHEALTHY_UNTIL_OK)
        }
        Err(_) => {
            Check::warning(NAME, format!("{url}: timed out after {:?}", health.timeout)).remedy(UNHEALTHY_UNTIL_OK)
        }
    };
    Some(check)
}

/// How severe it is that the health check cannot be set up.
fn misconfiguration_verdict(config: &Config) -> Verdict {
    // Missing credentials may still appear, but invalid ones must be fixed.
    let awaits_credentials = config.election.is_some() && validity(&config.kubeconfig).is_err();
    if !is_root() {
        // This user may just be unable to read the credentials.
        Verdict::Unknown
    } else if awaits_credentials {
        Verdict::Warning
    } else {
        Verdict::Wrong
    }
}

/// The result of a health check that has passed, which also depends on whether clients could connect to the VIPs.
async fn check_vip_port(config: &Config, url: &str) -> Check {
    let reachability = match VipPort::new(config, vips(config)) {
        Some(vip_port) => vip_port.reachability().await,
        // The configuration has no port to test.
        None => Reachability::Reachable,
    };
    match reachability {
        Reachability::Reachable => Check::pass(NAME, format!("{url} returns 200")),
        Reachability::NeedsForwarding(vip) => Check::from_finding(api_port_closed(url, vip)),
        Reachability::LoopbackOnly(vip) => Check::warning(NAME, loopback_only(vip))
            .remedy("this node is unhealthy for the control-plane VIP, as a worker should be"),
    }
}
