//! `vipcast status --cluster`: one view of all VIPs, nodes and address pools. See docs/operate/operations.md.
//!
//! ```text
//! API: Leases, pods ─► discovery ─► each node's /status, directly or through the API server ─┐
//! API: Services, pool ConfigMaps ────────────────────────────────────────────────────────────┴─► overview ─► output
//! ```
//!
//! It only reads, and only while the command runs. The daemons publish nothing for it that costs an API request.

mod address;
mod api;
mod data;
mod discovery;
mod keys;
mod nodes;
mod overview;
mod pod;
mod pools;
mod report;
mod statuses;
mod table;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;

pub(crate) use address::Address;
use api::Api;
use data::{ClusterData, NodeResponse, Service, statuses};
use discovery::Instance;
use keys::Keys;
use nodes::query_all;
pub(crate) use overview::Overview;
use pod::Pod;
pub(crate) use table::render;
use vipcast_base::findings::summarize;
use vipcast_controller::metallb::Object;
use vipcast_integrations::kube::workstation::Selection;
use vipcast_runtime::clock::wall;

/// The pools of kube-vip-cloud-provider, shown if no node allocates addresses itself.
const DEFAULT_POOL: &str = "kube-system/kubevip";

/// Which cluster to read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Query {
    pub(crate) source: Source,
    /// The timeout of each request.
    pub(crate) timeout: Duration,
}

/// Where the list of nodes comes from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// The Leases and pods in `namespace` of the cluster that a kubeconfig selects.
    Api { selection: Selection, namespace: String },
    /// The addresses in `--node`.
    Nodes(Vec<Address>),
}

/// Whose credentials read the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Account {
    User,
    /// Those of the daemon in this container. It is not meant to have all permissions of a viewer.
    Daemon,
}

/// A request without which the view can be built.
#[derive(Debug, thiserror::Error)]
#[error("failed to {action}: {error}")]
struct Failure {
    action: String,
    error: api::Error,
}

/// Why no node could be found.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Connect(api::Error),
    #[error("failed to list leases and pods in {namespace} at {server}: {source}{}", list_remedy(.source))]
    List { namespace: String, server: String, source: api::Error },
    #[error(
        "found no vipcast Lease or pod in namespace {namespace} at {server}; run `kubectl get daemonsets -A` to see \
         whether a pod is due, or set --namespace or --node{}",
        .warnings.iter().map(|warning| format!("; {warning}")).collect::<String>()
    )]
    NoInstances { namespace: String, server: String, warnings: Vec<String> },
}

/// Advice for an API server that cannot be reached, which may be because it is behind the VIP.
fn list_remedy(error: &api::Error) -> &'static str {
    if error.is_rejection() {
        return "";
    }
    "; if the VIP is down, use --server https://NODE:6443, or --node NODE without the API"
}

/// Reads the state of a cluster. It logs in once, however often it reads.
pub(crate) struct ClusterReader {
    target: Target,
    account: Account,
    timeout: Duration,
}

/// A [`Source`] that is ready to be read.
enum Target {
    Api { api: Api, namespace: String },
    Nodes(Vec<Address>),
}

/// What is read from the API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    Processes,
    /// Also the Services and the pools.
    Everything,
}

impl ClusterReader {
    pub(crate) async fn connect(Query { source, timeout }: Query, account: Account) -> Result<Self, Error> {
        let target = match source {
            Source::Api { selection, namespace } => {
                let connection = selection.connect().await.map_err(api::Error::transport);
                let (client, server) = connection.map_err(Error::Connect)?;
                Target::Api { api: Api { client, server, timeout }, namespace }
            }
            Source::Nodes(addresses) => Target::Nodes(addresses),
        };
        Ok(Self { target, account, timeout })
    }

    /// Anything that cannot be read becomes a warning in the result, unless no node can be found.
    pub(crate) async fn read(&self) -> Result<Overview, Error> {
        Ok(Overview::new(&self.collect(Scope::Everything).await?, wall()))
    }

    async fn collect(&self, scope: Scope) -> Result<ClusterData, Error> {
        let cluster = match &self.target {
            Target::Api { api, namespace } => read_through_api(api, namespace, self.account, scope).await?,
            Target::Nodes(addresses) => {
                let instances = addresses.iter().cloned().map(Instance::at).collect();
                let responses = query_all(instances, &Keys::default(), None, self.timeout).await;
                let remedy = "--node reads no keys; omit it, or run `sudo vipcast status` on the node";
                let warnings = Vec::from_iter(hidden_names_warning(&responses, remedy));
                ClusterData { responses, warnings, ..ClusterData::default() }
            }
        };
        Ok(cluster)
    }
}

/// Discovers the processes in `namespace`, queries them, and reads the pools that they use.
async fn read_through_api(api: &Api, namespace: &str, account: Account, scope: Scope) -> Result<ClusterData, Error> {
    let leases_path = leases_path(namespace);
    let pods_path = format!("/api/v1/namespaces/{namespace}/pods");
    let (leases, pods, services) =
        tokio::join!(api.list::<Lease>(&leases_path), api.list::<Pod>(&pods_path), list_services(api, scope));
    // Either the Leases or the pods are enough to find the nodes, so only the failure of both is fatal.
    let leases = match leases {
        Err(source) if pods.is_err() => {
            return Err(Error::List { namespace: namespace.to_owned(), server: api.server.clone(), source });
        }
        leases => leases,
    };

    let mut failures = Vec::new();
    let leases = items_or_record(leases, "leases", &mut failures).unwrap_or_default();
    let pods = items_or_record(pods, "pods", &mut failures).unwrap_or_default();
    let services = items_or_record(services, "Services", &mut failures);
    let instances = discovery::instances(&leases, &pods, namespace);
    if instances.is_empty() {
        let warnings = failures.iter().map(Failure::to_string).collect();
        return Err(Error::NoInstances { namespace: namespace.to_owned(), server: api.server.clone(), warnings });
    }

    let responses = query_with_keys(api, instances, namespace, &leases, &mut failures).await;
    let services = services.map(|services| services.into_iter().filter(Service::is_load_balancer).collect::<Vec<_>>());

    // The nodes' statuses name the pools that are in use.
    let pool_users = if scope == Scope::Everything { responses.as_slice() } else { &[] };
    let metallb_namespaces: BTreeSet<&str> =
        statuses(pool_users).filter_map(|status| status.metallb_namespace.as_deref()).collect();
    let pool_objects = list_pool_objects(api, &metallb_namespaces, &mut failures).await;

    let pools = match &services {
        Some(services) => {
            // Services that MetalLB's objects do not serve may get their addresses from the cloud provider.
            let may_use_cloud_provider = !services.is_empty() && metallb_namespaces.is_empty();
            let default_pool = if may_use_cloud_provider { Some(DEFAULT_POOL) } else { None };
            read_pools(api, pool_users, default_pool, &mut failures).await
        }
        // Usage is counted from the Services, so without them every pool would appear unused.
        None => BTreeMap::new(),
    };

    let is_expected = |failure: &Failure| account == Account::Daemon && matches!(failure.error, api::Error::Forbidden);
    let mut warnings: Vec<_> =
        failures.iter().filter(|failure| !is_expected(failure)).map(Failure::to_string).collect();
    let remedy = "no Lease has the current key; unless the process has just started, check that it may write Leases \
         and restart it";
    warnings.extend(hidden_names_warning(&responses, remedy));
    let is_limited = failures.iter().any(is_expected);
    let services = services.unwrap_or_default();
    Ok(ClusterData { responses, leases, services, pools, pool_objects, warnings, is_limited })
}

async fn list_services(api: &Api, scope: Scope) -> Result<Vec<Service>, api::Error> {
    match scope {
        Scope::Processes => Ok(Vec::new()),
        Scope::Everything => api.list("/api/v1/services").await,
    }
}

fn leases_path(namespace: &str) -> String {
    format!("/apis/coordination.k8s.io/v1/namespaces/{}/leases", api::percent_encode(namespace))
}

/// Queries the processes with the keys in `leases`, which are those of `namespace`. If a process has its key in another
/// namespace, reads that one too and queries again.
async fn query_with_keys(
    api: &Api,
    instances: Vec<Instance>,
    namespace: &str,
    leases: &[Lease],
    failures: &mut Vec<Failure>,
) -> Vec<NodeResponse> {
    let mut keys = Keys::default();
    keys.add(leases);
    let responses = query_all(instances.clone(), &keys, Some(api), api.timeout).await;

    let hidden = statuses(&responses).filter_map(|status| status.names_hidden.as_ref());
    let mut other_namespaces: BTreeSet<&str> = hidden.map(|hidden| hidden.lease_namespace.as_str()).collect();
    other_namespaces.remove(namespace);
    if other_namespaces.is_empty() {
        return responses;
    }
    for namespace in other_namespaces {
        let list = api.list(&leases_path(namespace)).await;
        let leases = items_or_record(list, &format!("leases in {namespace}"), failures).unwrap_or_default();
        keys.add(&leases);
    }
    query_all(instances, &keys, Some(api), api.timeout).await
}

/// Names the nodes that have answered as to a client without a key.
fn hidden_names_warning(responses: &[NodeResponse], remedy: &str) -> Option<String> {
    let hidden = statuses(responses).filter(|status| status.names_hidden.is_some());
    let nodes: BTreeSet<&str> = hidden.map(|status| status.node.as_str()).collect();
    if nodes.is_empty() {
        return None;
    }
    Some(format!("names and details from {} are hidden: {remedy}", summarize(nodes)))
}

/// The IPAddressPools in `namespaces`.
async fn list_pool_objects(api: &Api, namespaces: &BTreeSet<&str>, failures: &mut Vec<Failure>) -> Vec<Object> {
    let mut pools = Vec::new();
    for namespace in namespaces {
        let path = format!("/apis/metallb.io/v1beta1/namespaces/{}/ipaddresspools", api::percent_encode(namespace));
        let list = api.list(&path).await;
        let objects = items_or_record(list, "IPAddressPools", failures).unwrap_or_default();
        pools.extend(objects);
    }
    pools
}

/// The items of a list, or `None` after adding a failure that names their `kind`.
fn items_or_record<T>(list: Result<Vec<T>, api::Error>, kind: &str, failures: &mut Vec<Failure>) -> Option<Vec<T>> {
    match list {
        Ok(items) => Some(items),
        Err(error) => {
            failures.push(Failure { action: format!("list {kind}"), error });
            None
        }
    }
}

/// The data of the pool ConfigMaps, by `NAMESPACE/NAME`.
/// `default_pool` is read if no node names a pool.
async fn read_pools(
    api: &Api,
    responses: &[NodeResponse],
    default_pool: Option<&str>,
    failures: &mut Vec<Failure>,
) -> BTreeMap<String, BTreeMap<String, String>> {
    let configured_pools: BTreeSet<&str> = statuses(responses).filter_map(|status| status.pool.as_deref()).collect();

    let mut pools = BTreeMap::new();
    let uses_default = configured_pools.is_empty();
    let names = if uses_default { BTreeSet::from_iter(default_pool) } else { configured_pools };
    for pool in names {
        let (namespace, name) = pool.split_once('/').unwrap_or_default();
        let path =
            format!("/api/v1/namespaces/{}/configmaps/{}", api::percent_encode(namespace), api::percent_encode(name));
        match api.get::<ConfigMap>(&path).await {
            Ok(map) => {
                pools.insert(pool.to_owned(), map.data.unwrap_or_default());
            }
            // The cluster may not use the cloud provider.
            Err(api::Error::NotFound) if uses_default => {}
            Err(error) => failures.push(Failure { action: format!("read the pool ConfigMap {pool}"), error }),
        }
    }
    pools
}
