//! Preflight checks of the lease store: a Lease in Kubernetes, etcd, or the member election.

use std::io::{self, ErrorKind};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, PostParams};
use tokio::time::timeout;

use super::{Check, LeaseState, Verdict};
use crate::daemon::checks::state::check_lease_duration;
use vipcast_base::call::{CallError, Rejection};
use vipcast_integrations::kube::{Endpoint, Vips, call_error};
use vipcast_ownership::election::store::etcd::{EtcdError, EtcdStore};
use vipcast_ownership::election::store::kubernetes;
use vipcast_ownership::election::store::members::local_member;
use vipcast_settings::{Config, EtcdConfig, LeaseConfig, MembersConfig};

/// The timeout of a read.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the dry run is tried. One that conflicts with a renewal ends before validating admission, and so shows
/// nothing.
const DRY_RUN_ATTEMPTS: usize = 3;

/// Checks that the other members respond.
pub(super) async fn check_members(config: &MembersConfig) -> Check {
    let name = "members";
    let count = config.others.len() + 1; // including this node
    // This member is only used for probing. Its task never runs.
    let is_clean = false;
    let failures = match local_member(config, READ_TIMEOUT, is_clean) {
        Ok((member, _)) => member.probe_members().await,
        Err(error) => return Check::fail(name, format!("failed to {error}")),
    };
    if failures.is_empty() {
        return Check::pass(name, format!("all {count} members are reachable"));
    }

    // A member that may just not be running yet is only a warning.
    let are_all_transient = failures.iter().all(|(_, error)| is_transient(error));
    let verdict = if are_all_transient { Verdict::Warning } else { Verdict::Error };
    let messages: Vec<String> = failures.iter().map(|(member, error)| format!("{member}: {error}")).collect();
    let quorum = count / 2 + 1;
    Check::new(name, verdict, messages.join("; ")).remedy(format!(
        "a quorum needs {quorum} of {count} members that run vipcast, list each other's addresses, and have \
         synchronised clocks and the same --memberKeyFile (member_key_file)"
    ))
}

/// Whether the member may just not be running or configured yet. Clock skew is reported as `ErrorKind::Other`.
fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::TimedOut
            | ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::UnexpectedEof
            | ErrorKind::Other
    )
}

/// Checks etcd's quorum and permissions, and reports the holder of the control-plane lease.
pub(super) async fn check_etcd(config: &Config, etcd: &EtcdConfig, vips: &Vips) -> Vec<Check> {
    let name = "etcd";
    let store = match EtcdStore::new(etcd, config.election.as_ref(), vips) {
        Ok(store) => store,
        Err(error) => return vec![Check::fail(name, format!("failed to {error}"))],
    };

    let results = store.probe(READ_TIMEOUT).await;
    // An endpoint that serves only HTTP and no gRPC can never work, so it is reported even if another one does.
    let http_only = results.iter().find(|(_, result)| matches!(result, Err(EtcdError::HttpOnly)));
    if let Some((url, Err(error))) = http_only {
        let is_any_usable = results.iter().any(|(_, result)| result.is_ok());
        let verdict = if is_any_usable { Verdict::Warning } else { Verdict::Error };
        return vec![Check::new(name, verdict, format!("{url}: {error}"))];
    }

    // The first endpoint that succeeds or denies access decides the result.
    let mut errors = Vec::new();
    for (url, result) in results {
        match result {
            Ok(probe) => {
                let mut checks = vec![Check::pass(name, format!("{url} is healthy"))];
                if let Some(lease) = &config.election {
                    checks.push(match probe.kube_vip_leader {
                        Some(node) => Check::pass(lease_subject(lease), format!("is held by kube-vip on {node}")),
                        None => check_holder(lease, probe.lease.as_ref()),
                    });
                }
                return checks;
            }
            Err(EtcdError::Call(CallError::Forbidden(error))) => {
                return vec![Check::fail(name, format!("{url}: {error}")).remedy(format!(
                    "run `etcdctl role grant-permission ROLE --prefix readwrite PREFIX` for each of {}",
                    store.prefixes().join(", ")
                ))];
            }
            Err(error) => errors.push(format!("{url}: {error}")),
        }
    }
    vec![
        Check::warning(name, errors.join("; "))
            .remedy("vipcast keeps retrying; this node cannot lead until etcd responds"),
    ]
}

/// Reads a Lease in Kubernetes and writes it as a dry run, which passes through admission control but stores nothing.
/// Also returns whether the Lease has a holder.
pub(super) async fn check_lease(config: &LeaseConfig, node: &str, endpoint: &Endpoint) -> (Check, LeaseState) {
    let api = Api::<Lease>::namespaced(endpoint.client.clone(), &config.namespace);
    let mut state = LeaseState::Unknown;
    for _ in 0..DRY_RUN_ATTEMPTS {
        let stored_lease = match with_timeout(READ_TIMEOUT, api.get_opt(&config.name)).await {
            Ok(stored_lease) => stored_lease,
            Err(error) => {
                let check = Check::unknown(lease_subject(config), format!("failed to read the lease: {error}"));
                return (check, LeaseState::Unknown);
            }
        };
        state = if holder_of(stored_lease.as_ref()).is_empty() { LeaseState::Vacant } else { LeaseState::Held };

        let claim = claimed_by(node, config, stored_lease.clone().unwrap_or_default());
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        let write = kubernetes::write(endpoint.client.clone(), claim, dry_run);
        let check = match with_timeout(config.renew_deadline, write).await {
            Ok(_) => check_holder(config, stored_lease.as_ref()),
            // The leader has written the Lease since it was read.
            Err(CallError::Rejected(Rejection::Conflict | Rejection::AlreadyExists)) => continue,
            Err(error) => failed_dry_run(config, &error),
        };
        return (check, state);
    }
    (Check::unknown(lease_subject(config), "every dry-run write conflicted with a renewal"), state)
}

/// The Lease as `node` would write it to take over.
fn claimed_by(node: &str, config: &LeaseConfig, mut lease: Lease) -> Lease {
    lease.metadata.namespace = Some(config.namespace.clone());
    lease.metadata.name = Some(config.name.clone());
    lease.spec.get_or_insert_default().holder_identity = Some(node.to_lowercase());
    lease
}

fn failed_dry_run(config: &LeaseConfig, error: &CallError) -> Check {
    let check = Check::fail(lease_subject(config), format!("dry-run write failed: {error}"));
    // A missing Lease would have been created, so it is the namespace that was not found.
    if matches!(error, CallError::Rejected(Rejection::NotFound(_))) {
        return check.remedy(format!("create the namespace {}", config.namespace));
    }
    check.remedy(
        "if the permissions are correct, exempt this Lease from admission webhooks and policies; list the webhooks \
         with `kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations`",
    )
}

async fn with_timeout<T>(limit: Duration, request: impl Future<Output = kube::Result<T>>) -> Result<T, CallError> {
    match timeout(limit, request).await {
        Ok(response) => response.map_err(call_error),
        Err(_) => Err(CallError::unavailable(format!("timed out after {limit:?}"))),
    }
}

fn lease_subject(config: &LeaseConfig) -> String {
    format!("lease {}", config.lease())
}

/// Empty if the Lease is missing or has no holder.
fn holder_of(lease: Option<&Lease>) -> &str {
    lease.and_then(|lease| lease.spec.as_ref()?.holder_identity.as_deref()).unwrap_or_default()
}

/// Reports the holder, and warns if its lease duration differs from this node's.
fn check_holder(config: &LeaseConfig, lease: Option<&Lease>) -> Check {
    let stored_seconds = lease.and_then(|lease| lease.spec.as_ref()?.lease_duration_seconds).unwrap_or_default();
    let stored = Duration::from_secs(stored_seconds.try_into().unwrap_or_default());
    let name = lease_subject(config);

    match holder_of(lease) {
        "" => Check::pass(name, "has no holder"),
        holder => {
            Check::pass(name, format!("is held by {holder}")).unless(check_lease_duration(config, holder, stored))
        }
    }
}

#[cfg(test)]
mod tests;
