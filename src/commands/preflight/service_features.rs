//! Preflight checks of what existing Services request: egress, conntrack flushes, VLANs and DNS names.

use std::time::Duration;

use futures::future::join_all;
use http::StatusCode;

use super::Check;
use super::host::is_root;
use crate::controller::usage::Usage;
use crate::host::net::egress::Egress;
use crate::host::net::{Link, LinkWatch, StepError, conntrack};
use crate::integrations::kube::Endpoint;
use crate::protocols::dns;
use crate::settings::ServicesConfig;

/// The timeout for listing the Services.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Checks that this node supports each feature that some Service uses.
pub(super) async fn run_checks(config: &ServicesConfig, endpoint: &Endpoint) -> Vec<Check> {
    let name = "Service annotations";
    let usage = match tokio::time::timeout(LIST_TIMEOUT, Usage::list(config, endpoint.client.clone())).await {
        Ok(Ok(usage)) => usage,
        // The permissions check reports this.
        Ok(Err(kube::Error::Api(status))) if status.code == StatusCode::FORBIDDEN.as_u16() => return Vec::new(),
        Ok(Err(error)) => return vec![Check::unknown(name, format!("failed to list the Services: {error}"))],
        Err(_) => return vec![Check::unknown(name, "timed out listing the Services")],
    };

    let mut checks: Vec<Check> = usage.warnings.iter().map(|warning| Check::warning(name, warning)).collect();
    if usage.has_egress {
        let tunnel = if usage.forwards { "; forwarding also needs the vxlan module and its UDP port" } else { "" };
        let finding = format!("nftables NAT and conntrack work{tunnel}");
        checks.push(check_kernel_support("egress", &finding, check_egress));
    }
    if usage.has_flush {
        checks.push(check_kernel_support("flush-conntrack", "the conntrack table is accessible", check_conntrack));
    }
    checks.extend(check_vlans(&usage.vlans).await);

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

/// Checks that the VLAN interfaces exist or can be created. `vlans` has the name and the parent of each interface.
async fn check_vlans(vlans: &[(String, String)]) -> Vec<Check> {
    if vlans.is_empty() {
        return Vec::new();
    }
    let links: Vec<Link> = match LinkWatch::new().await {
        Ok((_, links)) => links.get().values().cloned().collect(),
        Err(error) => return vec![Check::unknown("VLANs", format!("failed to {error}"))],
    };
    vlans.iter().map(|(name, parent)| check_vlan(name, parent, &links)).collect()
}

fn check_vlan(name: &str, parent: &str, links: &[Link]) -> Check {
    let subject = format!("VLAN {name}");
    if links.iter().any(|link| link.is_named(name)) {
        return Check::pass(subject, "the interface exists");
    }
    if links.iter().any(|link| link.is_named(parent)) {
        return Check::pass(subject, "vipcast will create the interface, which needs the 8021q module");
    }
    Check::warning(subject, format!("this node has no interface {parent}"))
        .remedy("correct kube-vip.io/serviceVLAN, unless other nodes are to serve it")
}
