//! Requests the status of each process.
//!
//! A workstation may not be able to reach the nodes, so a process has several paths: each of its addresses, and then
//! the API server's pod proxy. They are tried in that order, and the first status wins.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::time::Sleep;

use super::address::Address;
use super::api::{self, Api, get};
use super::data::NodeResponse;
use super::discovery::{self, Instance};
use super::keys::Keys;
use crate::daemon::status::document::NodeStatus;
use vipcast_base::call::CallError;
use vipcast_integrations::hedge::{self, Next, Policy};
use vipcast_integrations::http::Client;
use vipcast_ownership::status_page::StatusKey;

/// The number of nodes that are queried at a time.
const CONCURRENCY: usize = 32;
/// Bounds how far the nodes' references to other nodes are followed.
const MAX_DISCOVERY_ROUNDS: usize = 3;
/// How long the first request may take before the other paths are tried as well.
const FALLBACK_DELAY: Duration = Duration::from_millis(500);

/// Why the status of one process could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum NodeError {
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
    /// The error of each path, in the order of the paths.
    #[error("{}", .errors.join("; "))]
    AllPaths { errors: Vec<String>, is_refused: bool },
}

impl NodeError {
    /// Whether the host is up, and nothing listens on the port.
    pub(super) fn is_refused(&self) -> bool {
        match self {
            Self::Direct { source, .. } => source.is_connection_refused(),
            Self::AllPaths { is_refused, .. } => *is_refused,
            Self::NoAddress | Self::Client(_) | Self::OtherNode { .. } | Self::Proxy(_) => false,
        }
    }
}

/// A status, and the address that served it unless it came through the API server.
struct StatusReply {
    status: NodeStatus,
    address: Option<Address>,
}

/// Queries the instances, and then the candidates that only they know, as with an election outside Kubernetes.
pub(super) async fn query_all(
    mut instances: Vec<Instance>,
    keys: &Keys,
    api: Option<&Api>,
    timeout: Duration,
) -> Vec<NodeResponse> {
    let mut responses: Vec<NodeResponse> = Vec::new();
    for _ in 0..MAX_DISCOVERY_ROUNDS {
        for instance in &mut instances {
            instance.status_key = keys.of(instance);
        }
        let queries = stream::iter(instances).map(|instance| query_node(instance, api, timeout));
        let round: Vec<NodeResponse> = queries.buffer_unordered(CONCURRENCY).collect().await;
        responses.extend(round);
        instances = discovery::unqueried_candidates(&responses);
    }

    without_duplicates(responses)
}

/// Keeps the first status of each process, because two addresses may lead to the same one. All errors are kept.
fn without_duplicates(responses: Vec<NodeResponse>) -> Vec<NodeResponse> {
    let mut seen_processes = BTreeSet::new();
    let mut unique = Vec::new();
    for response in responses {
        if response.status.is_ok() {
            let is_new = seen_processes.insert(response.process());
            if !is_new {
                continue;
            }
        }
        unique.push(response);
    }
    unique
}

/// Queries one process over all of its paths.
async fn query_node(mut instance: Instance, api: Option<&Api>, timeout: Duration) -> NodeResponse {
    let mut attempts: Vec<Attempt<StatusReply>> = Vec::new();
    let key = instance.status_key;
    for address in instance.addresses() {
        let node = instance.reliable_name().map(str::to_owned);
        attempts.push(Box::new(move || query_directly(address.clone(), node.clone(), key, timeout).boxed()));
    }
    if let Some(api) = api.cloned()
        && let Some(path) = instance.proxy_path()
    {
        attempts.push(Box::new(move || query_through_proxy(api.clone(), path.clone(), key).boxed()));
    }

    match first_success(&attempts, timeout).await {
        Ok(StatusReply { status, address }) => {
            // The output shows the address that has worked, which may be the pod's instead of the Lease's.
            if address.is_some() {
                instance.address = address;
            }
            NodeResponse { instance, status: Ok(status) }
        }
        Err(error) => NodeResponse { instance, status: Err(error) },
    }
}

/// `node` is the name that the process must have, if it is known.
async fn query_directly(
    address: Address,
    node: Option<String>,
    key: Option<StatusKey>,
    timeout: Duration,
) -> Result<StatusReply, NodeError> {
    let client = Client::for_origin(&format!("http://{address}"), None)
        .map_err(api::Error::transport)
        .map_err(NodeError::Client)?;
    let status: NodeStatus = match get(&client, "/status", key, timeout).await {
        Ok(status) => status,
        Err(error) => return Err(NodeError::Direct { address, source: error.for_direct_request() }),
    };

    // The address may have passed to another host.
    if node.is_some_and(|node| node != status.node) {
        return Err(NodeError::OtherNode { address, node: status.node });
    }
    Ok(StatusReply { status, address: Some(address) })
}

async fn query_through_proxy(api: Api, path: String, key: Option<StatusKey>) -> Result<StatusReply, NodeError> {
    let status = get(&api.client, &path, key, api.timeout).await.map_err(NodeError::Proxy)?;
    Ok(StatusReply { status, address: None })
}

/// One way to get a `T`. Each call starts a new request.
pub(super) type Attempt<T> = Box<dyn Fn() -> BoxFuture<'static, Result<T, NodeError>>>;

/// The first success, or all errors. Each attempt must end within `timeout`.
///
/// Tries several paths to one process in order of preference, without waiting for a slow one to time out.
pub(super) async fn first_success<T: Send + 'static>(
    attempts: &[Attempt<T>],
    timeout: Duration,
) -> Result<T, NodeError> {
    if attempts.is_empty() {
        return Err(NodeError::NoAddress);
    }

    // The last attempt starts after one delay at most. With a second one as a margin, the attempts time out first, with
    // errors that name their paths.
    let limit = timeout + 2 * FALLBACK_DELAY;
    // The first attempt starts at once, and the policy schedules the others.
    let first_index = 0;
    let mut policy = InOrder::new(first_index + 1..attempts.len());
    let is_refused = Arc::new(AtomicBool::new(false));
    let start = |index: usize| start_attempt(attempts.get(index), is_refused.clone());
    let response = hedge::call(&mut policy, first_index, limit, start).await;
    match response.map(|response| response.result) {
        Some(Ok(value)) => Ok(value),
        // The response has only one error, but the policy has collected them all.
        Some(Err(_)) => Err(NodeError::AllPaths {
            errors: policy.errors.into_values().collect(),
            is_refused: is_refused.load(Ordering::Relaxed),
        }),
        None => Err(NodeError::Client(api::Error::Timeout(timeout))),
    }
}

/// Starts an attempt, with the error type that [`hedge::call`] expects. The policy yields only valid indexes, so
/// `attempt` is never `None`. A refused connection sets `is_refused`.
fn start_attempt<T>(
    attempt: Option<&Attempt<T>>,
    is_refused: Arc<AtomicBool>,
) -> impl Future<Output = Result<T, CallError>> + use<T> {
    let request = attempt.map(|attempt| attempt());
    async move {
        let result = match request {
            Some(request) => request.await,
            None => Err(NodeError::NoAddress),
        };
        if result.as_ref().is_err_and(NodeError::is_refused) {
            is_refused.store(true, Ordering::Relaxed);
        }
        result.map_err(|error| CallError::unavailable(error.to_string()))
    }
}

/// Starts the next attempt after a failure, and all remaining ones after [`FALLBACK_DELAY`].
///
/// This is a policy for [`hedge::call`], whose "servers" are the indexes of the attempts here.
struct InOrder {
    /// The indexes of the attempts that have not started.
    untried: Range<usize>,
    delay: Pin<Box<Sleep>>,
    /// By index, so that they are reported in the order of the paths.
    errors: BTreeMap<usize, String>,
}

impl InOrder {
    fn new(untried: Range<usize>) -> Self {
        Self { untried, delay: Box::pin(tokio::time::sleep(FALLBACK_DELAY)), errors: BTreeMap::new() }
    }
}

impl Policy<usize> for InOrder {
    fn poll_next_server(&mut self, cx: &mut Context<'_>) -> Poll<usize> {
        ready!(self.delay.poll_unpin(cx));
        self.untried.next().map_or(Poll::Pending, Poll::Ready)
    }

    fn on_failure(&mut self, index: &usize, error: &CallError, has_pending: bool) -> Next<usize> {
        self.errors.insert(*index, error.to_string());
        match self.untried.next() {
            Some(next) => Next::Send(next),
            None if has_pending => Next::Wait,
            None => Next::GiveUp,
        }
    }
}
