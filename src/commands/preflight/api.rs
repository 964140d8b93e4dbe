//! Preflight checks of the servers that the node depends on: the one behind the VIP, the lease store and the Kubernetes
//! API. This module decides which checks apply and finds an API server for them.

use super::host::is_root;
use super::{Check, LeaseState, health, service_features, store};
use crate::daemon::checks::permissions::{self, REQUEST_TIMEOUT, first_ready};
use crate::daemon::checks::{api_server, host};
use crate::daemon::status::document::NodeStatus;
use vipcast_integrations::kube::{Endpoint, EndpointSettings, Vips, initial_endpoints, validity};
use vipcast_runtime::publish;
use vipcast_settings::{Config, Election, LeaseStoreKind};

/// The results of the checks in this module.
pub(super) struct ApiChecks {
    pub(super) checks: Vec<Check>,
    /// The state of the control-plane lease.
    pub(super) lease_state: LeaseState,
}

pub(super) async fn run_checks(config: &Config, running: Option<&NodeStatus>) -> ApiChecks {
    let mut checks = Vec::from_iter(health::run_check(config, running).await);
    checks.extend(api_server::check_port(config, [].into()).await.map(Check::from_finding));
    checks.extend(api_server::check_certificate(config).await.map(Check::from_finding));
    match &config.lease_store {
        // Its Leases are checked below, once an API server has been found.
        LeaseStoreKind::Kubernetes => {}
        LeaseStoreKind::Etcd(etcd) => checks.extend(store::check_etcd(config, etcd, &vips(config)).await),
        LeaseStoreKind::Members(members) => checks.push(store::check_members(members).await),
    }
    let mut lease_state = LeaseState::Unknown;
    if config.needs_kubernetes() || config.reads_node() {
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
    checks.push(check_permissions(config, endpoint).await);
    let lease_state = check_leases(config, endpoint, checks).await;
    checks.extend(service_features::run_checks(config, endpoint).await);
    lease_state
}

/// Adds a check for each Lease in Kubernetes, and returns the state of the control plane's.
async fn check_leases(config: &Config, endpoint: &Endpoint, checks: &mut Vec<Check>) -> LeaseState {
    let mut lease_state = LeaseState::Unknown;
    if let Some(lease) = config.lease_in_kubernetes() {
        let (check, state) = store::check_lease(lease, &config.node_name, endpoint).await;
        checks.push(check);
        lease_state = state;
    }

    // The Services lease is checked too, unless the Services are spread across the nodes by leases of their own.
    if let Some(services) = &config.services
        && services.election != Election::Each
        && config.lease_store == LeaseStoreKind::Kubernetes
        && let Some(lease) = &services.lease
    {
        // Validation ensures that this is not the control plane's Lease, so its state is of no interest.
        let (check, _) = store::check_lease(lease, &config.node_name, endpoint).await;
        checks.push(check);
    }
    lease_state
}

/// The VIPs as the API clients expect them. They do not change during the checks.
pub(super) fn vips(config: &Config) -> Vips {
    publish::constant(config.vip_addresses())
}

fn check_credentials(config: &Config) -> Check {
    let name = "credentials";
    match validity(&config.kubeconfig) {
        // A kubeconfig is usually readable only by root, so the daemon may succeed where this user fails.
        Err(error) if !is_root() => Check::unknown(name, format!("failed to {error}")),
        Err(error) => Check::from_finding(host::unreadable_credentials(&error)),
        Ok(None) => Check::pass(name, "found, without a client certificate"),
        Ok(Some(validity)) => Check::pass(name, host::describe_certificate(config, &validity))
            .unless(host::check_certificate(config, &validity)),
    }
}

async fn check_permissions(config: &Config, endpoint: &Endpoint) -> Check {
    let name = "permissions";
    match permissions::review(config, endpoint).await {
        Err(error) => Check::unknown(name, format!("access review failed: {error}")),
        Ok(missing) if missing.rules.is_empty() => Check::pass(name, "the account has all required permissions"),
        // Optional permissions are listed too.
        Ok(missing) => Check::pass(name, missing.impacts.join("; "))
            .remedy(missing.rules.join("; "))
            .command(permissions::grant_command(config))
            .unless(missing.finding(config)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::commands::preflight::Verdict;
    use crate::daemon::testing::{api_failure, api_server};
    use vipcast_settings::testing::config;

    #[tokio::test]
    async fn a_missing_permission_fails_the_check_and_a_failed_review_is_unknown() {
        let config = config(&[("leaderElection", "true")], &[]);
        let review = |allowed| (200, json!({"metadata": {}, "spec": {}, "status": {"allowed": allowed}}));
        for (response, expected) in
            [(review(true), Verdict::Pass), (review(false), Verdict::Error), (api_failure(500, ""), Verdict::Unknown)]
        {
            let (endpoint, _) = api_server(move |_| response.clone());
            assert_eq!(check_permissions(&config, &endpoint).await.verdict, expected);
        }
    }

    #[tokio::test]
    async fn both_leases_are_checked_and_only_that_of_the_control_plane_gives_the_state() {
        let config = config(&[("leaderElection", "true"), ("services", "true"), ("arp", "true")], &[]);
        let (endpoint, _) = api_server(|request| {
            let holder = if request.line.contains("plndr-cp-lock") { "n2" } else { "" };
            (200, json!({"metadata": {}, "spec": {"holderIdentity": holder}}))
        });
        let mut checks = Vec::new();
        assert_eq!(check_leases(&config, &endpoint, &mut checks).await, LeaseState::Held);
        assert_eq!(checks.len(), 2, "{checks:?}");
    }
}
