//! Preflight checks of the Kubernetes API: credentials, certificate expiry, reachability and the health check.

use std::time::Duration;

use super::host::is_root;
use super::{Check, LeaseState, Verdict, metallb, permissions, service_features, store};
use crate::base::publish;
use crate::integrations::kube::{
    Endpoint, EndpointSettings, HttpProber, ProbeError, Validity, Vips, initial_endpoints, validity,
};
use crate::ownership::health::monitor;
use crate::ownership::health::vip_port::{Reachability, VipPort, loopback_only};
use crate::settings::{Config, Election, LeaseStoreKind};

/// The timeout of an API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A certificate that expires within this time causes a warning.
const EXPIRY_WARNING: Duration = Duration::from_secs(30 * SECONDS_PER_DAY);
const SECONDS_PER_HOUR: u64 = 3600;
const SECONDS_PER_DAY: u64 = 24 * SECONDS_PER_HOUR;

pub(super) struct ApiChecks {
    pub(super) checks: Vec<Check>,
    /// The state of the control-plane lease.
    pub(super) lease_state: LeaseState,
}

pub(super) async fn run_checks(config: &Config) -> ApiChecks {
    let mut checks: Vec<Check> = check_health(config).await.into_iter().collect();
    match &config.lease_store {
        LeaseStoreKind::Kubernetes => {}
        LeaseStoreKind::Etcd(members) => checks.extend(store::check_etcd(config, members, &vips(config)).await),
        LeaseStoreKind::Members(members) => checks.push(store::check_members(members).await),
    }
    let mut lease_state = LeaseState::Unknown;
    if config.needs_kubernetes() || config.provider.is_some() || config.depends_on_labels {
        lease_state = check_kubernetes(config, &mut checks).await;
    }
    ApiChecks { checks, lease_state }
}

/// Adds the checks that use the Kubernetes API, and returns the state of the control-plane lease.
async fn check_kubernetes(config: &Config, checks: &mut Vec<Check>) -> LeaseState {
    let namespace = config.lease_in_kubernetes().map(|lease| lease.namespace.clone());
    let settings =
        EndpointSettings { leases_in: namespace, ..EndpointSettings::new(config, vips(config), REQUEST_TIMEOUT) };
    checks.push(check_credentials(config));

    // The credentials check has already reported an error.
    let Ok(endpoints) = initial_endpoints(settings).await else { return LeaseState::Unknown };
    let Some(endpoint) = first_ready(&endpoints).await else {
        let names: Vec<&str> = endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
        let text = format!("none of {} is reachable", names.join(", "));
        checks.push(
            Check::warning("API servers", text)
                .remedy("vipcast will wait for an API server; permissions were not checked"),
        );
        return LeaseState::Unknown;
    };

    checks.push(Check::pass("API servers", format!("{} is reachable", endpoint.name)));
    checks.extend(permissions::check_account(config, endpoint).await);
    let lease_state = check_leases(config, endpoint, checks).await;
    check_services(config, endpoint, checks).await;
    lease_state
}

/// Adds a check for each Lease in Kubernetes, and returns the state of the control plane's.
async fn check_leases(config: &Config, endpoint: &Endpoint, checks: &mut Vec<Check>) -> LeaseState {
    let election = config.lease_in_kubernetes();
    let mut lease_state = LeaseState::Unknown;
    if let Some(lease) = election {
        let (check, state) = store::check_lease(lease, &config.node_name, endpoint).await;
        checks.push(check);
        lease_state = state;
    }

    if let Some(services) = &config.services
        && services.election != Election::Each
        && config.lease_store == LeaseStoreKind::Kubernetes
        && let Some(lease) = &services.lease
    {
        let (check, state) = store::check_lease(lease, &config.node_name, endpoint).await;
        checks.push(check);
        // Services may share the control-plane lease.
        if lease_state == LeaseState::Unknown && Some(lease) == election {
            lease_state = state;
        }
    }
    lease_state
}

/// Adds the checks of the address pools and of the features that Services use.
async fn check_services(config: &Config, endpoint: &Endpoint, checks: &mut Vec<Check>) {
    if let Some(name) = config.services.as_ref().and_then(|services| services.pool.as_ref()) {
        checks.push(permissions::check_pool(config, name, endpoint).await);
    }
    if let Some(namespace) = &config.metallb_namespace {
        checks.extend(metallb::run_checks(config, namespace, endpoint).await);
    }
    if let Some(services) = &config.services {
        checks.extend(service_features::run_checks(services, endpoint).await);
    }
}

fn vips(config: &Config) -> Vips {
    publish::constant(config.vip_addresses())
}

/// Runs the configured health check once.
async fn check_health(config: &Config) -> Option<Check> {
    let check = config.health.as_ref()?;
    let name = "health check";
    let mut prober = HttpProber::new(monitor::probe_target(check, config, vips(config)));
    let url = check.target.url();
    Some(match tokio::time::timeout(check.timeout, prober.check()).await {
        Ok(Ok(())) => check_vip_port(config, name, &url).await,
        Ok(Err(ProbeError::Fault(why))) => {
            // Missing credentials may still appear, but invalid ones must be fixed.
            let awaits_credentials = config.election.is_some() && validity(&config.kubeconfig).is_err();
            let verdict = if !is_root() {
                Verdict::Unknown
            } else if awaits_credentials {
                Verdict::Warning
            } else {
                Verdict::Wrong
            };
            Check::new(name, verdict, format!("{url}: {why}"))
        }
        Ok(Err(ProbeError::Failed(why) | ProbeError::Refused(why))) => {
            Check::warning(name, format!("{url}: {why}")).remedy("this node is unhealthy until the URL returns 200")
        }
        Err(_) => Check::warning(name, format!("{url}: timed out after {:?}", check.timeout))
            .remedy("this node is unhealthy until the URL returns 200"),
    })
}

/// The result of a health check that has passed, which also depends on whether clients could connect to the VIPs.
async fn check_vip_port(config: &Config, name: &'static str, url: &str) -> Check {
    let reachability = match VipPort::new(config, vips(config)) {
        Some(vip_port) => vip_port.reachability().await,
        None => Reachability::Reachable,
    };
    match reachability {
        Reachability::Reachable => Check::pass(name, format!("{url} returns 200")),
        Reachability::NeedsForwarding(vip) => {
            Check::warning(name, format!("{url} returns 200, but nothing would accept connections to {vip}"))
                .remedy("add --enableLoadBalancer, unless a proxy or a DNAT rule forwards the VIP to the API server")
        }
        Reachability::LoopbackOnly(vip) => Check::warning(name, loopback_only(vip))
            .remedy("this node is unhealthy for the control-plane VIP, as a worker should be"),
    }
}

/// Checks the kubeconfig and the validity period of its client certificate.
fn check_credentials(config: &Config) -> Check {
    let name = "credentials";
    let subject = format!("the client certificate of {}", config.kubeconfig.display());
    match validity(&config.kubeconfig) {
        Err(error) if !is_root() => Check::unknown(name, format!("failed to {error}")),
        Err(error) => Check::warning(name, format!("failed to {error}")).remedy(
            "vipcast will wait for credentials, because a static pod can start before kubeadm has written them",
        ),
        Ok(None) => Check::pass(name, "found, without a client certificate"),
        Ok(Some(Validity::Over { ago })) => Check::fail(name, format!("{subject} expired {} ago", format_days(ago)))
            .remedy("renew the certificate")
            .command("kubeadm certs renew admin.conf"),
        Ok(Some(Validity::NotYet { until })) => {
            Check::fail(name, format!("{subject} becomes valid in {}", format_days(until)))
                .remedy("correct this host's clock")
        }
        Ok(Some(Validity::For { left })) if left < EXPIRY_WARNING => {
            Check::warning(name, format!("{subject} expires in {}", format_days(left)))
                .remedy("renew the certificate; vipcast reloads it automatically")
                .command("kubeadm certs renew admin.conf")
        }
        Ok(Some(Validity::For { left })) => Check::pass(name, format!("{subject} is valid for {}", format_days(left))),
    }
}

fn format_days(time: Duration) -> String {
    match time.as_secs() / SECONDS_PER_DAY {
        0 => format!("{} hours", time.as_secs() / SECONDS_PER_HOUR),
        1 => "1 day".to_owned(),
        days => format!("{days} days"),
    }
}

async fn first_ready(endpoints: &[Endpoint]) -> Option<&Endpoint> {
    for endpoint in endpoints {
        if endpoint.is_ready(REQUEST_TIMEOUT).await {
            return Some(endpoint);
        }
    }
    None
}
