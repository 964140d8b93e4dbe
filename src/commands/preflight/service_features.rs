//! Preflight checks of the pools, the Services, and what they request: egress, conntrack flushes, VLANs and DNS names.

use std::time::Duration;

use futures::future::join_all;
use http::StatusCode;

use super::host::is_root;
use super::{Check, Verdict, metallb, pool};
use vipcast_announcer::backends;
use vipcast_controller::pools::Pools;
use vipcast_controller::report::usage::Inspection;
use vipcast_host::net::egress::Egress;
use vipcast_host::net::{LinkWatch, Links, StepError, conntrack};
use vipcast_integrations::kube::Endpoint;
use vipcast_protocols::dns;
use vipcast_settings::{Config, ServicesConfig};

/// The timeout for listing the Services and all that they depend on.
const LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the pools, and the Services against them.
pub(super) async fn run_checks(config: &Config, endpoint: &Endpoint) -> Vec<Check> {
    let mut checks = Vec::new();
    let Some(services) = &config.services else { return checks };
    let pools = match (&config.metallb_namespace, &services.pool) {
        (Some(namespace), _) => metallb::run_checks(config, namespace, endpoint, &mut checks).await,
        (None, Some(name)) => pool::run_checks(config, name, endpoint, &mut checks).await,
        (None, None) => None,
    };
    checks.extend(check_services(config, services, pools, endpoint).await);
    checks
}

/// Reports the findings about Services, and checks that this node supports each feature that one of them uses.
async fn check_services(
    config: &Config,
    services: &ServicesConfig,
    pools: Option<Pools>,
    endpoint: &Endpoint,
) -> Vec<Check> {
    let name = "Service annotations";
    let links = match LinkWatch::new().await {
        Ok((_, links)) => links.get(),
        Err(error) => return vec![Check::unknown(name, format!("failed to {error}"))],
    };
    // The VIP checks report this error.
    let addresses = backends::addresses(config).await.ok();
    let interface = addresses.as_ref().map_or("", |addresses| addresses.interface());
    let inspection = Inspection { config, services, client: endpoint.client.clone(), pools, links: &links, interface };
    let usage = match tokio::time::timeout(LIST_TIMEOUT, inspection.run()).await {
        Ok(Ok(usage)) => usage,
        // The permissions check reports this.
        Ok(Err(kube::Error::Api(status))) if status.code == StatusCode::FORBIDDEN.as_u16() => return Vec::new(),
        Ok(Err(error)) => return vec![Check::unknown(name, format!("failed to list the Services: {error}"))],
        Err(_) => return vec![Check::unknown(name, "timed out listing the Services")],
    };

    // A tenant's Service must not make the check fail, because vipcast itself would work.
    let mut checks = Vec::new();
    for finding in usage.findings {
        let verdict = if finding.is_advice() { Verdict::Pass } else { Verdict::Warning };
        checks.push(Check { verdict, ..Check::from_finding(finding) });
    }
    if usage.has_egress {
        let tunnel = if usage.forwards { "; forwarding also needs the vxlan module and its UDP port" } else { "" };
        let finding = format!("nftables NAT and conntrack work{tunnel}");
        checks.push(check_kernel_support("egress", &finding, check_egress));
    }
    if usage.has_flush {
        checks.push(check_kernel_support("flush-conntrack", "the conntrack table is accessible", check_conntrack));
    }
    checks.extend(usage.vlans.iter().map(|(name, parent)| check_vlan(name, parent, &links)));

    checks.extend(join_all(usage.names.iter().map(|name| check_dns_name(name))).await);
    checks
}

async fn check_dns_name(name: &str) -> Check {
    let subject = format!("Service name {name}");
    match dns::lookup(name).await {
        Ok(addresses) => {
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            Check::pass(subject, addresses.join(", "))
        }
        Err(error) => Check::warning(subject, format!("does not resolve: {error}")).remedy("add it to DNS"),
    }
}

/// Egress needs both NAT rules and conntrack.
fn check_egress() -> Result<(), StepError> {
    Egress::check()?;
    check_conntrack()
}

/// Walks the conntrack table without deleting an entry.
fn check_conntrack() -> Result<(), StepError> {
    conntrack::delete(|_| false).map(drop)
}

/// Runs `probe`, and reports `finding` if it succeeds.
fn check_kernel_support(name: &str, finding: &str, probe: impl FnOnce() -> Result<(), StepError>) -> Check {
    match probe() {
        Ok(()) => Check::pass(name, finding),
        Err(error) if is_root() => Check::fail(name, format!("vipcast would fail to {error}")),
        Err(_) => Check::unknown(name, "the kernel's support can be checked only as root"),
    }
}

/// Checks that a VLAN interface exists or can be created.
fn check_vlan(name: &str, parent: &str, links: &Links) -> Check {
    let subject = format!("VLAN {name}");
    if links.values().any(|link| link.is_named(name)) {
        return Check::pass(subject, "the interface exists");
    }
    if links.values().any(|link| link.is_named(parent)) {
        return Check::pass(subject, "vipcast will create the interface, which needs the 8021q module");
    }
    Check::warning(subject, format!("this node has no interface {parent}"))
        .remedy("correct kube-vip.io/serviceVLAN, unless other nodes are to serve it")
}
