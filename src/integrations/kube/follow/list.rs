//! Paginated list requests, and the classification of their failures.

use std::convert::identity;
use std::fmt::Debug;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use kube::Client;
use kube::api::{Api, ListParams};
use kube::client::Body;
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::integrations::kube::startup::READYZ;
use crate::integrations::kube::{CallError, Route};

/// Objects per page, as in client-go.
const PAGE_SIZE: u32 = 500;
/// Upper bound for a slow page: just above kube-apiserver's default `--request-timeout`.
const SLOW_TIMEOUT: Duration = Duration::from_secs(65);

/// Why a list or watch request failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum ListError {
    /// The account lacks the permission (403) or the cluster lacks the resource (404), on every API server.
    #[error(transparent)]
    Denied(CallError),
    /// A failure that a retry or another API server may fix.
    #[error(transparent)]
    Transient(#[from] CallError),
}

/// How list and watch requests are sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestPolicy {
    /// Time after which an unresponsive API server is given up.
    pub(super) timeout: Duration,
    /// Wait beyond `timeout` for a server that still responds to other requests.
    pub(super) allows_slow: bool,
}

/// The result of a request. The outer error goes to the route, which may fail over. The inner one is a denial, which
/// must not count against the endpoint.
type Classified<T> = kube::Result<Result<T, ListError>>;

/// The state of a request when endpoint failover has settled on a server.
enum Reply<T> {
    Complete(Result<T, ListError>),
    Slow(Client, BoxFuture<'static, Classified<T>>),
}

/// Lists all objects once, page by page, waiting for slow pages.
pub(crate) async fn list_all<K>(
    route: &mut Route,
    timeout: Duration,
    api: impl Fn(Client) -> Api<K>,
) -> Result<Vec<K>, CallError>
where
    K: Clone + Debug + DeserializeOwned + Send + 'static,
{
    let policy = RequestPolicy { timeout, allows_slow: true };
    match policy.list(route, ListParams::default(), api, identity).await {
        Ok((_, items)) => Ok(items),
        Err(ListError::Denied(error) | ListError::Transient(error)) => Err(error),
    }
}

impl RequestPolicy {
    /// Returns the `resourceVersion` and the objects of all pages. A partial list is never returned.
    ///
    /// Each page is converted before the next is requested, so only one page of API objects is in memory.
    pub(super) async fn list<K, T>(
        self,
        route: &mut Route,
        params: ListParams,
        api: impl Fn(Client) -> Api<K>,
        convert: impl Fn(K) -> T,
    ) -> Result<(String, Vec<T>), ListError>
    where
        K: Clone + Debug + DeserializeOwned + Send + 'static,
    {
        let mut params = params.limit(PAGE_SIZE);
        let mut items = Vec::new();
        loop {
            let page = self.send(route, |client| {
                let api = api(client);
                let params = params.clone();
                async move { api.list(&params).await }.boxed()
            });
            let page = page.await?;
            items.extend(page.items.into_iter().map(&convert));

            params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if params.continue_token.is_none() {
                return Ok((page.metadata.resource_version.unwrap_or_default(), items));
            }
        }
    }

    /// Sends one read-only request. Neither a denial nor a slow reply counts as a failure of the endpoint.
    pub(super) async fn send<T: Send + 'static>(
        self,
        route: &mut Route,
        request: impl Fn(Client) -> BoxFuture<'static, kube::Result<T>>,
    ) -> Result<T, ListError> {
        let reply = route.call(self.timeout, |client| {
            let mut pending = classify(client.clone(), request(client.clone())).boxed();
            async move {
                let is_alive = async {
                    // By now the route has given the other servers a chance to reply first.
                    sleep(self.timeout * 2 / 3).await;
                    readyz(&client).await.is_some()
                };
                tokio::select! {
                    result = &mut pending => result.map(Reply::Complete),
                    true = is_alive, if self.allows_slow => Ok(Reply::Slow(client.clone(), pending)),
                }
            }
        });
        let reply = reply.await?;
        match reply {
            Reply::Complete(result) => result,
            Reply::Slow(client, pending) => self.await_slow(route, &client, pending).await,
        }
    }

    /// Waits for a request that has outlasted the route's call, for as long as its server responds to others.
    async fn await_slow<T>(
        self,
        route: &mut Route,
        client: &Client,
        pending: BoxFuture<'static, Classified<T>>,
    ) -> Result<T, ListError> {
        let error = tokio::select! {
            result = pending => match result {
                Ok(result) => return result,
                Err(error) => {
                    // A request can be throttled after it has queued, when the route no longer sees the response.
                    if let kube::Error::Api(status) = &error && let Some(details) = &status.details {
                        sleep(Duration::from_secs(details.retry_after_seconds.into()).min(SLOW_TIMEOUT)).await;
                    }
                    CallError::from(error)
                }
            },
            () = sleep(SLOW_TIMEOUT) => CallError::timeout(SLOW_TIMEOUT),
            () = self.until_unresponsive(client) => CallError::timeout(self.timeout),
        };
        route.leave(&error.to_string());
        Err(error.into())
    }

    async fn until_unresponsive(self, client: &Client) {
        loop {
            sleep(self.timeout / 2).await;
            if !matches!(timeout(self.timeout, readyz(client)).await, Ok(Some(_))) {
                return;
            }
        }
    }
}

/// Separates a denial from other failures. The client has confirmed a 403. A 404 counts only if the server is ready,
/// because a proxy without a backend may return it too.
async fn classify<T>(client: Client, request: BoxFuture<'static, kube::Result<T>>) -> Classified<T> {
    let error = match request.await {
        Err(error) if is_denial(&error) => error,
        result => return result.map(Ok),
    };
    let is_forbidden = matches!(&error, kube::Error::Api(status) if status.code == 403);
    if is_forbidden || readyz(&client).await == Some(http::StatusCode::OK) {
        return Ok(Err(ListError::Denied(error.into())));
    }
    Err(error)
}

/// Whether a request for a collection was forbidden, or its API is not served.
pub(in crate::integrations::kube) fn is_denial(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 403 | 404))
}

/// The status of `/readyz`, or `None` if the server is unreachable.
async fn readyz(client: &Client) -> Option<http::StatusCode> {
    let request = http::Request::get(READYZ).body(Body::empty()).ok()?;
    client.send(request).await.ok().map(|response| response.status())
}
