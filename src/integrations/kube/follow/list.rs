//! Paginated list requests, and their errors.

use std::convert::identity;
use std::fmt::Debug;
use std::time::Duration;

use futures::FutureExt as _;
use http::StatusCode;
use kube::Client;
use kube::api::{Api, ListParams};
use serde::de::DeserializeOwned;

use super::request;
use crate::kube::Route;
use crate::kube::policy::Operation;
use vipcast_base::call::CallError;

/// Objects per page, as in client-go.
const PAGE_SIZE: u32 = 500;

/// Why a list or watch request failed.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ListError {
    /// The account lacks the permission (403) or the cluster lacks the resource (404), on every API server.
    #[error(transparent)]
    Denied(CallError),
    /// A failure that a retry or another API server may fix.
    #[error(transparent)]
    Transient(#[from] CallError),
}

/// Lists all objects once, page by page, waiting for slow pages.
pub async fn list_all<K>(
    route: &mut Route,
    timeout: Duration,
    api: impl Fn(Client) -> Api<K>,
) -> Result<Vec<K>, CallError>
where
    K: Clone + Debug + DeserializeOwned + Send + 'static,
{
    match list_pages(route, Operation::Collection, timeout, ListParams::default(), api, identity).await {
        Ok((_, items)) => Ok(items),
        Err(ListError::Denied(error) | ListError::Transient(error)) => Err(error),
    }
}

/// Returns the `resourceVersion` and the objects of all pages. A partial list is never returned.
///
/// Each page is converted before the next is requested, so only one page of API objects is in memory.
pub(super) async fn list_pages<K, T>(
    route: &mut Route,
    operation: Operation,
    timeout: Duration,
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
        let page = request::send(route, operation, timeout, |client| {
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

/// Whether a request for a collection was forbidden, or its API is not served.
pub(in crate::kube) fn is_denial(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else { return false };
    status.code == StatusCode::FORBIDDEN || status.code == StatusCode::NOT_FOUND
}
