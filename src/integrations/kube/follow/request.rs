//! Sends the list and watch requests of a watcher through a [`Route`].
//!
//! A route moves to another server after an error or a timeout. Two cases must not cause that. A denial would be the
//! same on every server. A large list may take longer than the timeout on a server that is healthy.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::StatusCode;
use kube::Client;
use kube::client::Body;
use tokio::time::{sleep, timeout};

use super::list::{ListError, is_denial};
use crate::integrations::kube::startup::READYZ;
use crate::integrations::kube::{CallError, Route, throttle};

/// Upper bound for a slow page: just above kube-apiserver's default `--request-timeout`.
const SLOW_TIMEOUT: Duration = Duration::from_secs(65);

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
type ClassifiedResult<T> = kube::Result<Result<T, ListError>>;

/// A request that is in flight.
type PendingRequest<T> = BoxFuture<'static, ClassifiedResult<T>>;

/// The state of a request when endpoint failover has settled on a server.
enum Reply<T> {
    /// The server has responded, with a result or a denial.
    Complete(Result<T, ListError>),
    /// The server behind this client is alive, but has not finished the request yet.
    Slow(Client, PendingRequest<T>),
}

impl RequestPolicy {
    /// Sends one read-only request. Neither a denial nor a slow reply counts as a failure of the endpoint.
    pub(super) async fn send<T: Send + 'static>(
        self,
        route: &mut Route,
        request: impl Fn(Client) -> BoxFuture<'static, kube::Result<T>>,
    ) -> Result<T, ListError> {
        let reply = route.call(self.timeout, |client| {
            let pending = separate_denial(client.clone(), request(client.clone())).boxed();
            self.attempt(client, pending)
        });
        let reply = reply.await?;
        match reply {
            Reply::Complete(result) => result,
            Reply::Slow(client, pending) => self.await_slow(route, &client, pending).await,
        }
    }

    /// Waits for one server's response. If the server is slow but alive, returns the request unfinished, which ends
    /// the route's call without a failover.
    async fn attempt<T>(self, client: Client, mut pending: PendingRequest<T>) -> kube::Result<Reply<T>> {
        // The delay lets the route try other servers first, and leaves a third of the timeout for the probe.
        let probe_delay = self.timeout * 2 / 3;
        let is_alive = async {
            sleep(probe_delay).await;
            readyz_status(&client).await.is_some()
        };
        tokio::select! {
            result = &mut pending => result.map(Reply::Complete),
            true = is_alive, if self.allows_slow => Ok(Reply::Slow(client.clone(), pending)),
        }
    }

    /// Waits for a request that has outlasted the route's call, for as long as its server responds to others.
    async fn await_slow<T>(
        self,
        route: &mut Route,
        client: &Client,
        pending: PendingRequest<T>,
    ) -> Result<T, ListError> {
        let error = tokio::select! {
            result = pending => match result {
                Ok(result) => return result,
                Err(error) => {
                    await_retry_after(&error).await;
                    CallError::from(error)
                }
            },
            () = sleep(SLOW_TIMEOUT) => CallError::timeout(SLOW_TIMEOUT),
            () = self.wait_until_unresponsive(client) => CallError::timeout(self.timeout),
        };
        // The route's call has ended, so the route learns of this failure only here.
        route.leave(&error.to_string());
        Err(error.into())
    }

    /// Completes once the server no longer responds to `/readyz`, with any status.
    async fn wait_until_unresponsive(self, client: &Client) {
        let probe_interval = self.timeout / 2;
        loop {
            sleep(probe_interval).await;
            let response = timeout(self.timeout, readyz_status(client)).await;
            if !matches!(response, Ok(Some(_))) {
                return;
            }
        }
    }
}

/// Honours `Retry-After` for a request that was throttled after it had queued, when the route no longer sees it.
async fn await_retry_after(error: &kube::Error) {
    if let Some(delay) = throttle::requested_delay(error) {
        sleep(delay.min(SLOW_TIMEOUT)).await;
    }
}

/// Separates a denial from other failures. The client has confirmed a 403. A 404 counts only if the server is ready,
/// because a proxy without a backend may return it too.
async fn separate_denial<T>(client: Client, request: BoxFuture<'static, kube::Result<T>>) -> ClassifiedResult<T> {
    let error = match request.await {
        Err(error) if is_denial(&error) => error,
        result => return result.map(Ok),
    };
    let is_forbidden = matches!(&error, kube::Error::Api(status) if status.code == StatusCode::FORBIDDEN.as_u16());
    if is_forbidden || readyz_status(&client).await == Some(StatusCode::OK) {
        return Ok(Err(ListError::Denied(error.into())));
    }
    Err(error)
}

/// The status of `/readyz`, or `None` if the server is unreachable.
async fn readyz_status(client: &Client) -> Option<StatusCode> {
    let request = http::Request::get(READYZ).body(Body::empty()).ok()?;
    client.send(request).await.ok().map(|response| response.status())
}
