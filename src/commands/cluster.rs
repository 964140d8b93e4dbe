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
use crate::daemon::status::document::NodeStatus;
use crate::integrations::http::Client;
use crate::integrations::kube::workstation::Selection;
use api::{Api, get};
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

/// Why no node could be found.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("failed to start: {0}")]
    Runtime(#[from] std::io::Error),
    #[error(transparent)]
    Connect(api::Error),
    #[error("failed to list leases and pods in {namespace} at {server}: {source}{}", list_remedy(.source))]
    List { namespace: String, server: String, source: api::Error },
    #[error(
        "found no vipcast Lease or pod in namespace {namespace} at {server}; set --namespace or --node{}",
        .warnings.iter().map(|warning| format!("; {warning}")).collect::<String>()
    )]
    NoInstances { namespace: String, server: String, warnings: Vec<String> },
}

fn list_remedy(error: &api::Error) -> &'static str {
    if error.is_rejection() {
        return "";
    }
    "; if the VIP is down, use --server https://NODE:6443, or --node NODE without the API"
}

/// Why the status of one process could not be read.
#[derive(Debug, thiserror::Error)]
enum NodeError {
    #[error("no status address is known; see --prometheusHTTPServer")]
    NoAddress,
    #[error(transparent)]
    Client(api::Error),
    #[error("{address}: {source}")]
    Direct { address: Address, source: api::Error },
    #[error("{address} belongs to {node}")]
    OtherNode { address: Address, node: String },
    #[error("through the API server: {0}")]
    Proxy(api::Error),
    #[error("{direct}; {proxied}")]
    Both { direct: Box<Self>, proxied: Box<Self> },
}

/// Queries the cluster. Anything that cannot be read becomes a warning in the result, unless no node can be found.
pub(crate) fn gather(query: &Query) -> Result<Overview, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let cluster = runtime.block_on(read(query));
    // A hung DNS query must not block exit.
    runtime.shutdown_background();
    Ok(Overview::new(&cluster?, wall()))
}

async fn read(query: &Query) -> Result<ClusterData, Error> {
    match &query.source {
        Source::Api { selection, namespace } => {
            let (client, server) = selection.connect().await.map_err(api::Error::transport).map_err(Error::Connect)?;
            through_api(&Api { client, server, timeout: query.timeout }, namespace).await
        }
        Source::Nodes(addresses) => {
            let instances = addresses.iter().cloned().map(Instance::at).collect();
            let responses = query_all(instances, None, query.timeout).await;
            Ok(ClusterData { responses, ..ClusterData::default() })
        }
    }
}

async fn through_api(api: &Api, namespace: &str) -> Result<ClusterData, Error> {
    let leases = format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases");
    let pods = format!("/api/v1/namespaces/{namespace}/pods");
    let (leases, pods, services) =
        tokio::join!(api.list::<Lease>(&leases), api.list::<Pod>(&pods), api.list::<Service>("/api/v1/services"));
    // Either list is enough to find the nodes.
    let leases = match leases {
        Err(source) if pods.is_err() => {
            return Err(Error::List { namespace: namespace.to_owned(), server: api.server.clone(), source });
        }
        leases => leases,
    };

    let mut warnings = Vec::new();
    let leases = or_warn(leases, "leases", &mut warnings).unwrap_or_default();
    let pods = or_warn(pods, "pods", &mut warnings).unwrap_or_default();
    let services = or_warn(services, "Services", &mut warnings);
    let instances = discovery::instances(&leases, &pods, namespace);
    if instances.is_empty() {
        return Err(Error::NoInstances { namespace: namespace.to_owned(), server: api.server.clone(), warnings });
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

fn or_warn<T>(list: Result<Vec<T>, api::Error>, what: &str, warnings: &mut Vec<String>) -> Option<Vec<T>> {
    list.map_err(|error| warnings.push(format!("failed to list {what}: {error}"))).ok()
}

/// The data of the pool ConfigMaps, by `NAMESPACE/NAME`.
async fn read_pools(
    api: &Api,
    responses: &[NodeResponse],
    has_services: bool,
    warnings: &mut Vec<String>,
) -> BTreeMap<String, BTreeMap<String, String>> {
    let named: BTreeSet<&str> = responses.iter().filter_map(|it| it.status.as_ref().ok()?.pool.as_deref()).collect();
    let mut pools = BTreeMap::new();
    let uses_default = named.is_empty() && has_services;
    let names = if uses_default { BTreeSet::from([DEFAULT_POOL]) } else { named };
    for pool in names {
        let (namespace, name) = pool.split_once('/').unwrap_or_default();
        let path = format!("/api/v1/namespaces/{}/configmaps/{}", api::encoded(namespace), api::encoded(name));
        match api.get::<ConfigMap>(&path).await {
            Ok(map) => {
                pools.insert(pool.to_owned(), map.data.unwrap_or_default());
            }
            // The cluster may not use the cloud provider.
            Err(api::Error::NotFound) if uses_default => {}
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
    let direct = query_directly(&instance, timeout);
    let status = match api.zip(instance.proxy_path()) {
        None => direct.await,
        Some((api, path)) => {
            let proxied = async { api.get(&path).await.map_err(NodeError::Proxy) };
            let status = hedged(direct, proxied).await;
            status.map_err(|(direct, proxied)| NodeError::Both { direct: Box::new(direct), proxied: Box::new(proxied) })
        }
    };
    NodeResponse { instance, status }
}

async fn query_directly(instance: &Instance, timeout: Duration) -> Result<NodeStatus, NodeError> {
    let address = instance.address.clone().ok_or(NodeError::NoAddress)?;
    let client = Client::for_origin(&format!("http://{address}"), None)
        .map_err(api::Error::transport)
        .map_err(NodeError::Client)?;
    let status: NodeStatus = match get(&client, "/status", timeout).await {
        Ok(status) => status,
        Err(error) => return Err(NodeError::Direct { address, source: error.for_direct_request() }),
    };

    // The address may have passed to another host. A pod alone does not show which name its vipcast uses.
    let is_name_reliable = instance.pod.is_none() || instance.report.is_some();
    if is_name_reliable && instance.node.as_ref().is_some_and(|node| *node != status.node) {
        return Err(NodeError::OtherNode { address, node: status.node });
    }
    Ok(status)
}

/// The first success, or both errors. `second` starts when `first` has failed or is slow.
async fn hedged<T, E>(
    first: impl Future<Output = Result<T, E>>,
    second: impl Future<Output = Result<T, E>>,
) -> Result<T, (E, E)> {
    let mut first = std::pin::pin!(first);
    let mut second = std::pin::pin!(second);
    let early = match tokio::time::timeout(PROXY_DELAY, &mut first).await {
        Ok(result) => result,
        Err(_) => tokio::select! {
            result = &mut first => result,
            result = &mut second => return match result {
                Ok(value) => Ok(value),
                Err(other) => first.await.map_err(|error| (error, other)),
            },
        },
    };
    match early {
        Ok(value) => Ok(value),
        Err(error) => second.await.map_err(|other| (error, other)),
    }
}
