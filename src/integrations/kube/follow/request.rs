//! Sends the list and watch requests of a watcher through a [`Route`].
//!
//! A denial would be the same on every server, so it must not count as the failure of one.

use std::time::Duration;

use futures::future::BoxFuture;
use http::StatusCode;
use kube::Client;

use super::list::{ListError, is_denial};
use crate::kube::policy::Operation;
use crate::kube::startup::READYZ;
use crate::kube::{Route, call_error};

/// The result of a request. The outer error goes to the route, which may fail over. The inner one is a denial.
type ClassifiedResult<T> = kube::Result<Result<T, ListError>>;

/// Sends one request for a collection.
pub(super) async fn send<T: Send + 'static>(
    route: &mut Route,
    operation: Operation,
    timeout: Duration,
    request: impl Fn(Client) -> BoxFuture<'static, kube::Result<T>>,
) -> Result<T, ListError> {
    route.send(operation, timeout, |client| separate_denial(client.clone(), request(client))).await?
}

/// Separates a denial from other failures. The client has confirmed a 403. A 404 counts only if the server is ready,
/// because a proxy without a backend may return it too.
async fn separate_denial<T>(client: Client, request: BoxFuture<'static, kube::Result<T>>) -> ClassifiedResult<T> {
    let error = match request.await {
        Err(error) if is_denial(&error) => error,
        result => return result.map(Ok),
    };
    let is_forbidden = matches!(&error, kube::Error::Api(status) if status.code == StatusCode::FORBIDDEN.as_u16());
    if is_forbidden || is_ready(&client).await {
        return Ok(Err(ListError::Denied(call_error(error))));
    }
    Err(error)
}

async fn is_ready(client: &Client) -> bool {
    let Ok(request) = http::Request::get(READYZ).body(Vec::new()) else { return false };
    client.request_text(request).await.is_ok()
}
