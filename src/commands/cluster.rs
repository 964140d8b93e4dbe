//! `vipcast status --cluster`: one view of all VIPs, nodes and address pools. See docs/cluster-status.md.
//!
//! ```text
//! API: Leases, pods ─► discovery ─► each node's /status, directly or through the API server ─┐
//! API: Services, pool ConfigMaps ────────────────────────────────────────────────────────────┴─► overview ─► table, JSON
//! ```
//!
//! It only reads, and only while the command runs. The daemons publish nothing for it that costs an API request.

mod api;
mod discovery;
mod overview;
mod pools;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;

use crate::base::clock::wall;
use crate::daemon::status::failover::Document;
use crate::integrations::kube::web::Web;
use crate::integrations::kube::workstation::Selection;
use api::{Api, Error, get};
pub(crate) use discovery::Address;
use discovery::{Instance, Pod};
use overview::{ClusterData, NodeResponse, Overview, Service};
pub(crate) use table::render;

/// The number of nodes that are queried at a time.
const CONCURRENCY: usize = 32;
/// How long a direct request may take before the API server's proxy is tried as well.
const PROXY_DELAY: Duration = Duration::from_millis(500);
/// Bounds how far the nodes' references to other nodes are followed.
const ROUNDS: usize = 3;
/// The pools of kube-vip-cloud-provider, shown if no node allocates addresses itself.
const DEFAULT_POOL: &str = "kube-system/kubevip";

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) source: Source,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

/// Where the list of nodes comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Api { selection: Selection, namespace: String },
    Nodes(Vec<Address>),
}

/// Queries the cluster. Anything that cannot be read becomes a warning in the result, unless no node can be found.
pub(crate) fn gather(query: &Query) -> Result<Overview, String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("failed to start: {error}"))?;
    let cluster = runtime.block_on(async {
        match &query.source {
            Source::Api { selection, namespace } => {
                let (web, server) = selection.connect().await?;
                through_api(&Api { web, server, timeout: query.timeout }, namespace).await
            }
            Source::Nodes(addresses) => {
                let responses =
                    query_all(addresses.iter().cloned().map(Instance::at).collect(), None, query.timeout).await;
                Ok(ClusterData { responses, ..ClusterData::default() })
            }
        }
    });
    // A hung DNS query must not block exit.
    runtime.shutdown_background();
    cluster.map(|cluster| Overview::new(&cluster, wall()))
}

async fn through_api(api: &Api, namespace: &str) -> Result<ClusterData, String> {
    let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let (leases, pods, services) =
        tokio::join!(api.list::<Lease>(&leases), api.list::<Pod>(&pods), api.list::<Service>("/api/v1/services"));
    if let (Err(error), Err(_)) = (&leases, &pods) {
        let remedy = match error {
            Error::Failed(_) => "; if the VIP is down, use --server https://NODE:6443, or --node NODE without the API",
            Error::Forbidden | Error::NotFound => "",
        };
        return Err(format!("failed to list leases and pods in {namespace} at {}: {error}{remedy}", api.server));
    }
    let mut warnings = Vec::new();
    let (leases, pods) = (or_warn(leases, "leases", &mut warnings), or_warn(pods, "pods", &mut warnings));
    let (leases, services) = (leases.unwrap_or_default(), or_warn(services, "Services", &mut warnings));
    let instances = discovery::instances(&leases, &pods.unwrap_or_default(), namespace);
    if instances.is_empty() {
        let none = format!(
            "found no vipcast Lease or pod in namespace {namespace} at {}; set --namespace or --node",
            api.server
        );
        return Err(warnings.into_iter().fold(none, |text, warning| format!("{text}; {warning}")));
    }
    let responses = query_all(instances, Some(api), api.timeout).await;
    let services = services.map(|all| all.into_iter().filter(Service::is_load_balancer).collect::<Vec<_>>());
    let pools = match &services {
        Some(services) => read_pools(api, &responses, !services.is_empty(), &mut warnings).await,
        // The usage would be wrong.
        None => BTreeMap::new(),
    };
    Ok(ClusterData { responses, leases, services: services.unwrap_or_default(), pools, warnings })
}

fn or_warn<T>(list: Result<Vec<T>, Error>, what: &str, warnings: &mut Vec<String>) -> Option<Vec<T>> {
    list.map_err(|error| warnings.push(format!("failed to list {what}: {error}"))).ok()
}

/// The data of the pool ConfigMaps, by `NAMESPACE/NAME`.
async fn read_pools(
    api: &Api,
    responses: &[NodeResponse],
    has_services: bool,
    warnings: &mut Vec<String>,
) -> BTreeMap<String, BTreeMap<String, String>> {
    let named: BTreeSet<&str> =
        responses.iter().filter_map(|it| it.status.as_ref().ok()?.extras.pool.as_deref()).collect();
    let mut pools = BTreeMap::new();
    for pool in named.iter().copied().chain((named.is_empty() && has_services).then_some(DEFAULT_POOL)) {
        let (namespace, name) = pool.split_once('/').unwrap_or_default();
        let path = format!("/api/v1/namespaces/{}/configmaps/{}", api::encoded(namespace), api::encoded(name));
        match api.get::<ConfigMap>(&path).await {
            Ok(map) => drop(pools.insert(pool.to_owned(), map.data.unwrap_or_default())),
            Err(Error::NotFound) if named.is_empty() => {}
            Err(error) => warnings.push(format!("failed to read the pool ConfigMap {pool}: {error}")),
        }
    }
    pools
}

/// Queries the instances, and then the candidates that only they know, as with an election outside Kubernetes.
async fn query_all(mut instances: Vec<Instance>, api: Option<&Api>, timeout: Duration) -> Vec<NodeResponse> {
    let mut responses: Vec<NodeResponse> = Vec::new();
    for _ in 0..ROUNDS {
        let queries = stream::iter(instances).map(|instance| query_node(instance, api, timeout));
        responses.extend(queries.buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await);
        instances = discovery::referred(&responses);
    }
    // Two addresses may lead to one process.
    let mut seen = BTreeSet::new();
    responses.retain(|response| {
        response.status.is_err() || seen.insert((response.node().to_owned(), response.instance.port()))
    });
    responses
}

async fn query_node(instance: Instance, api: Option<&Api>, timeout: Duration) -> NodeResponse {
    let direct = async {
        let address = instance.address.as_ref().ok_or("no status address is known; see --prometheusHTTPServer")?;
        let web = Web::new(&format!("http://{address}"), None)?;
        let found: Document = get(&web, "/status", timeout)
            .await
            .map_err(|error| format!("{address}: {}", error.for_direct_request()))?;
        // The address may have passed to another host. A pod alone does not tell which name its vipcast uses.
        match instance.node.as_ref().filter(|_| instance.pod.is_none() || instance.note.is_some()) {
            Some(node) if *node != found.status.node => Err(format!("{address} belongs to {}", found.status.node)),
            Some(_) | None => Ok(found),
        }
    };
    let status = match api.zip(instance.proxy_path()) {
        None => direct.await,
        Some((api, path)) => {
            let proxied = async { api.get(&path).await.map_err(|error| format!("through the API server: {error}")) };
            hedged(direct, proxied).await
        }
    };
    NodeResponse { instance, status }
}

/// The first success. `second` starts when `first` has failed or is slow.
async fn hedged<T>(
    first: impl Future<Output = Result<T, String>>,
    second: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let (mut first, mut second) = (std::pin::pin!(first), std::pin::pin!(second));
    let early = match tokio::time::timeout(PROXY_DELAY, &mut first).await {
        Ok(result) => result,
        Err(_) => tokio::select! {
            result = &mut first => result,
            result = &mut second => return match result {
                Ok(value) => Ok(value),
                Err(other) => first.await.map_err(|error| format!("{error}; {other}")),
            },
        },
    };
    match early {
        Ok(value) => Ok(value),
        Err(error) => second.await.map_err(|other| format!("{error}; {other}")),
    }
}
