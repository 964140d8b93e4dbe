//! Preflight checks of the RBAC permissions that the configuration needs.

use std::time::Duration;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, ListParams};

use super::Check;
use crate::config::{Config, LeaseConfig, PoolName, ProviderConfig, ServicesConfig};
use crate::kube::Endpoint;
use crate::kube::rights::{self, Right};

/// Timeout of one API request.
const LIMIT: Duration = Duration::from_secs(2);

/// What the account must be able to do, and where.
fn needed(config: &Config) -> Vec<(Right, Option<&str>)> {
    let right = |group, resource, verb| Right { group, resource, verb };
    let mut needed = config.services.as_ref().map(of_services).unwrap_or_default();
    if let Some(lease) = config.lease_in_kubernetes() {
        let verbs = ["get", "list", "watch", "create", "update"];
        let leases = verbs.map(|verb| (right("coordination.k8s.io", "leases", verb), Some(lease.namespace.as_str())));
        // Those of Services may be there too.
        needed.retain(|known| !leases.contains(known));
        needed.extend(leases);
        needed.push((right("discovery.k8s.io", "endpointslices", "list"), Some("default")));
    }
    let is_followed = config.depends_on_labels || matches!(config.provider, Some(ProviderConfig::Annotations { .. }));
    let nodes: &[&str] = match (is_followed, config.drain_on_cordon) {
        (true, _) => &["get", "list", "watch"],
        (false, true) => &["list", "watch"],
        (false, false) => &[],
    };
    let nodes = nodes.iter().chain(if config.labels_node { &["get", "patch"][..] } else { &[] });
    needed.extend(nodes.map(|verb| (right("", "nodes", verb), None)));
    needed
}

/// What Services take, but for the pool: see [`pool`]. Without Events people read the same in the log.
fn of_services(services: &ServicesConfig) -> Vec<(Right, Option<&str>)> {
    let right = |group, resource, verb| Right { group, resource, verb };
    let (core, place) = ("", services.namespace.as_deref());
    let (group, endpoints) =
        if services.reads_endpoints { (core, "endpoints") } else { ("discovery.k8s.io", "endpointslices") };
    // Which node has the addresses is written to the Service itself, and so is what a pool or a DHCP server gives.
    let of_services = ["get", "list", "watch", "update"].map(|verb| (right(core, "services", verb), place));
    let of_endpoints = ["list", "watch"].map(|verb| (right(group, endpoints, verb), place));
    let mut needed = [&of_services[..], &of_endpoints].concat();
    if services.writes_status {
        needed.push((right(core, "services/status", "update"), place));
    }
    // A lease of a Service's own is beside it.
    let beside = |lease| if services.has_own_leases() { place } else { Some(lease) };
    if let Some(LeaseConfig { namespace, .. }) = &services.lease {
        let verbs = ["get", "list", "watch", "create", "update"];
        needed.extend(verbs.map(|verb| (right("coordination.k8s.io", "leases", verb), beside(namespace.as_str()))));
    }
    needed
}

/// Whether there is one, and whether the account may see it.
pub(super) async fn pool(config: &Config, PoolName { namespace, name }: &PoolName, endpoint: &Endpoint) -> Check {
    let check = format!("pool {namespace}/{name}");
    let api = Api::<ConfigMap>::namespaced(endpoint.client.clone(), namespace);
    // As it is followed later: a role for this ConfigMap alone is enough for it, and is none to list ConfigMaps.
    let list = ListParams::default().fields(&format!("metadata.name={name}"));
    match tokio::time::timeout(LIMIT, api.list(&list)).await {
        Ok(Ok(found)) if !found.items.is_empty() => Check::good(check, "is there"),
        Ok(Ok(_)) => Check::warning(check, "there is no such ConfigMap")
            .remedy("create it; until then no Service gets an address")
            .command(format!("kubectl -n {namespace} create configmap {name} --from-literal range-global=FIRST-LAST")),
        Ok(Err(kube::Error::Api(status))) if status.code == 403 => Check::wrong(check, "the account may not read it")
            .remedy("grant it what vipcast prints for it")
            .command(grant(config)),
        Ok(Err(_)) | Err(_) => Check::unknown(check, "the API does not show it"),
    }
}

pub(super) async fn account(config: &Config, endpoint: &Endpoint) -> Vec<Check> {
    let name = "permissions";
    let mut missing = Vec::new();
    for (right, namespace) in needed(config) {
        match rights::may(endpoint.client.clone(), right, namespace, LIMIT).await {
            Ok(true) => {}
            Ok(false) => missing.push(match namespace {
                Some(namespace) => format!("{} {} in {namespace}", right.verb, right.resource),
                None => format!("{} {}", right.verb, right.resource),
            }),
            Err(error) => return vec![Check::unknown(name, format!("the API does not say: {error}"))],
        }
    }
    if missing.is_empty() {
        return vec![Check::good(name, "the account may do all that is needed")];
    }
    vec![
        Check::wrong(name, format!("the account may not {}", missing.join(", ")))
            .remedy("grant it kube-vip's ClusterRole, or what vipcast prints for it")
            .command(grant(config)),
    ]
}

/// The command that grants all that is needed: what it makes takes the place of an earlier role.
fn grant(config: &Config) -> String {
    let services = config.services.as_ref();
    let switch = services.map_or("", |_| " --services");
    let pool = services.and_then(|services| services.pool.as_ref());
    let pool =
        pool.map(|PoolName { namespace, name }| format!(" --servicesPool {namespace}/{name}")).unwrap_or_default();
    let endpoints = if services.is_some_and(|services| services.reads_endpoints) { " --enableEndpoints" } else { "" };
    let labels = if config.labels_node { " --enableNodeLabeling" } else { "" };
    format!("vipcast manifest rbac{switch}{pool}{endpoints}{labels} | kubectl apply -f -")
}
