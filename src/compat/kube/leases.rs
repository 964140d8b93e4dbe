//! Deprecated: presents a caller's [`Store`] as a Kubernetes client.
//!
//! Preserves the released `vipcast::kube::leases`. The daemon does not use it, because elections call their store
//! directly. [`endpoint`] returns a [`Client`], which can only speak HTTP, so this module converts each request for a
//! Lease to a call of the store. Its public names are those of the release, and cannot change.

#![doc(hidden)]
#![deprecated(note = "set `Config::register` instead; elections use the lease store directly")]
#![allow(deprecated, reason = "the items of this module refer to each other")]

use std::task::{Context, Poll};

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::{Bytes, Frame};
use kube::Client;
use kube::client::Body;
use serde_json::{Value, json};
use tower::{BoxError, Service};

use crate::integrations::kube::Endpoint;

/// The API path of Leases.
const LEASES_PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/";

/// Stores Leases as Kubernetes JSON documents, keyed by `NAMESPACE/NAME`.
pub trait Store: Clone + Send + Sync + 'static {
    /// Checks that the store is available.
    fn ready(&self) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Reads one Lease.
    fn get(&self, key: String) -> impl Future<Output = Result<Option<Value>, BoxError>> + Send;

    /// Lists the Leases with this key prefix, and returns the version from which to watch.
    fn list(&self, prefix: String) -> impl Future<Output = Result<(String, Vec<Value>), BoxError>> + Send;

    /// Compare-and-swap: replaces the Lease with the same version, or creates it if it has no version. Returns the
    /// stored Lease, or `None` on a conflict.
    fn write(&self, key: String, lease: Value) -> impl Future<Output = Result<Option<Value>, BoxError>> + Send;

    /// Watches the Leases with this key prefix.
    fn watch(
        &self,
        prefix: String,
        from: u64,
    ) -> impl Future<Output = Result<BoxStream<'static, Result<Change, BoxError>>, BoxError>> + Send;
}

/// A watch event.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The Lease was created or updated.
    Is(Value),
    /// The Lease was deleted. It carries the version of the deletion.
    Gone(Value),
    /// The requested version has expired. Contains the store's error message.
    Forgotten(String),
}

/// Presents the store as a named API server for Leases. It does not count as another node's API server.
pub fn endpoint(name: String, store: impl Store) -> Endpoint {
    Endpoint { name, client: Client::new(LeaseApi { store }, "default"), another: false }
}

/// Sets a metadata field.
pub fn set(lease: &mut Value, name: &str, value: &str) {
    if let Some(metadata) = lease.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.insert(name.to_owned(), value.into());
    }
}

/// The string at this JSON pointer, or an empty one if there is none.
pub fn text(value: &Value, pointer: &str) -> String {
    value.pointer(pointer).and_then(Value::as_str).unwrap_or_default().to_owned()
}

type HttpResponse = Response<UnsyncBoxBody<Bytes, BoxError>>;

/// The in-process API server behind the client. It serves `/readyz` and Leases.
#[derive(Clone)]
struct LeaseApi<S> {
    store: S,
}

impl<S: Store> Service<Request<Body>> for LeaseApi<S> {
    type Response = HttpResponse;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<HttpResponse, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let api = self.clone();
        Box::pin(async move { api.respond(request).await })
    }
}

impl<S: Store> LeaseApi<S> {
    /// Routes a request for `/readyz` or `NAMESPACE/leases[/NAME]` to the store.
    async fn respond(&self, request: Request<Body>) -> Result<HttpResponse, BoxError> {
        let (parts, body) = request.into_parts();
        let path = parts.uri.path();
        if path == "/readyz" {
            return self.readyz().await;
        }

        let target = path.strip_prefix(LEASES_PATH).and_then(|rest| rest.split_once("/leases"));
        let Some((namespace, name)) = target else {
            return error_response(StatusCode::NOT_FOUND, "NotFound", "only Leases are supported");
        };
        let prefix = format!("{namespace}/");
        let name = name.trim_start_matches('/');
        let query = Query::parse(parts.uri.query().unwrap_or_default());

        // A path without a name addresses the collection.
        match (&parts.method, name) {
            (&Method::GET, "") if query.is_watch => self.watch(prefix, query).await,
            (&Method::GET, "") => self.list(prefix, &query).await,
            (&Method::GET, name) => match self.store.get(prefix + name).await? {
                Some(lease) => json_response(StatusCode::OK, &lease),
                None => error_response(StatusCode::NOT_FOUND, "NotFound", name),
            },
            (&Method::POST | &Method::PUT, _) => {
                let lease = serde_json::from_slice(&body.collect().await?.to_bytes())?;
                self.write(&prefix, lease).await
            }
            _ => error_response(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", parts.method.as_str()),
        }
    }

    async fn readyz(&self) -> Result<HttpResponse, BoxError> {
        match self.store.ready().await {
            Ok(()) => Ok(Response::new(Full::from("ok").map_err(BoxError::from).boxed_unsync())),
            Err(reason) => error_response(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable", &reason.to_string()),
        }
    }

    async fn list(&self, prefix: String, query: &Query) -> Result<HttpResponse, BoxError> {
        let (version, mut items) = self.store.list(prefix).await?;
        items.retain(|lease| query.selects(lease));
        let list = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "LeaseList", "metadata": {"resourceVersion": version},
            "items": items,
        });
        json_response(StatusCode::OK, &list)
    }

    /// Creates or replaces a Lease, and responds as an API server would. A Lease without a version is a creation.
    async fn write(&self, prefix: &str, lease: Value) -> Result<HttpResponse, BoxError> {
        let name = text(&lease, "/metadata/name");
        let is_new = text(&lease, "/metadata/resourceVersion").is_empty();
        let stored = self.store.write(format!("{prefix}{name}"), lease).await?;
        match (stored, is_new) {
            (Some(lease), true) => json_response(StatusCode::CREATED, &lease),
            (Some(lease), false) => json_response(StatusCode::OK, &lease),
            (None, true) => error_response(StatusCode::CONFLICT, "AlreadyExists", &name),
            (None, false) => error_response(StatusCode::CONFLICT, "Conflict", &name),
        }
    }

    /// Streams one JSON line for each change that the query selects.
    async fn watch(&self, prefix: String, query: Query) -> Result<HttpResponse, BoxError> {
        let changes = self.store.watch(prefix, query.start_version).await?;
        let lines = changes.filter_map(move |change| {
            let line = change.map(|change| query.watch_event(change));
            std::future::ready(line.transpose())
        });
        let frames = lines.map(|line| line.map(|line| Frame::data(Bytes::from(line))));
        Ok(Response::new(StreamBody::new(frames).boxed_unsync()))
    }
}

/// The selectors and start version of a list or watch.
struct Query {
    is_watch: bool,
    /// The version after which a watch starts.
    start_version: u64,
    /// The name selector.
    name: Option<String>,
    /// The label selector, as a key and a value.
    label: Option<(String, String)>,
}

impl Query {
    fn parse(query: &str) -> Self {
        let mut parsed = Self { is_watch: false, start_version: 0, name: None, label: None };
        for (key, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*key {
                "watch" => parsed.is_watch = value == "true",
                "resourceVersion" => parsed.start_version = value.parse().unwrap_or_default(),
                "fieldSelector" => parsed.name = value.strip_prefix("metadata.name=").map(str::to_owned),
                "labelSelector" => {
                    parsed.label = value.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
                }
                // Timeouts, limits and bookmarks are not supported.
                _ => {}
            }
        }
        parsed
    }

    fn selects(&self, lease: &Value) -> bool {
        if self.name.as_ref().is_some_and(|name| text(lease, "/metadata/name") != *name) {
            return false;
        }
        let Some((key, value)) = &self.label else { return true };
        let labels = lease.pointer("/metadata/labels");
        let actual = labels.and_then(|labels| labels.get(key)?.as_str());
        actual == Some(value)
    }

    /// Formats a change as a Kubernetes watch event, if it matches the selectors.
    fn watch_event(&self, change: Change) -> Option<String> {
        let (kind, object) = match change {
            Change::Is(lease) | Change::Gone(lease) if !self.selects(&lease) => return None,
            Change::Is(lease) => ("MODIFIED", lease),
            Change::Gone(lease) => ("DELETED", lease),
            // The client recovers by listing again.
            Change::Forgotten(reason) => ("ERROR", failure_status(StatusCode::GONE, "Expired", &reason)),
        };
        let event = json!({"type": kind, "object": object});
        Some(format!("{event}\n"))
    }
}

fn json_response(code: StatusCode, body: &Value) -> Result<HttpResponse, BoxError> {
    let body = Full::from(body.to_string()).map_err(BoxError::from).boxed_unsync();
    Ok(Response::builder().status(code).body(body)?)
}

fn error_response(code: StatusCode, reason: &str, message: &str) -> Result<HttpResponse, BoxError> {
    json_response(code, &failure_status(code, reason, message))
}

/// A Kubernetes error response.
fn failure_status(code: StatusCode, reason: &str, message: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Status", "status": "Failure", "code": code.as_u16(), "reason": reason,
        "message": message, "metadata": {},
    })
}
