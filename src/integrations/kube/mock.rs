//! An API server in memory, over real HTTP, for tests: Leases with compare-and-swap, list and watch.
//!
//! A test creates one [`Etcd`], starts one or more servers on it, and switches each one's [`ServerMode`] to inject a
//! fault. It reads and writes the Leases directly to act as another node.

#![expect(clippy::indexing_slicing, clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use http::StatusCode;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::Endpoint;
use vipcast_runtime::publish;

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// The name of the control-plane Lease, which most tests use.
const LEASE: &str = "plndr-cp-lock";

/// The resource of access reviews. The stored object of this name lists the namespaces that they allow in `allowed`.
pub(crate) const REVIEWS: &str = "selfsubjectaccessreviews";

/// The content of etcd.
#[derive(Clone, Debug, PartialEq)]
struct Store {
    /// Increases with each write, and is the `resourceVersion` of that write.
    revision: u64,
    /// By name.
    objects: BTreeMap<String, Value>,
    /// All deleted objects, with the revision of their deletion.
    deleted: Vec<Value>,
}

/// What the servers of one cluster share.
#[derive(Clone, Debug)]
pub struct Etcd {
    state: Arc<publish::Sender<Store>>,
    /// The method and path of each request that a server has received.
    pub requests: Arc<Mutex<Vec<String>>>,
}

/// How a server behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerMode {
    /// Responds normally.
    Serves,
    /// Reads requests, but never responds.
    Hangs,
    /// Responds to every request with 503.
    Unavailable,
    /// Responds to every request with 429, and asks for a delay of 200 s.
    Throttles,
    /// Responds with 403 to a write that has owner references, as OwnerReferencesPermissionEnforcement can.
    ForbidsOwners,
}

impl Etcd {
    pub fn empty() -> Self {
        let state = Store { revision: 1, objects: BTreeMap::new(), deleted: Vec::new() };
        Self { state: Arc::new(publish::channel(state).0), requests: Arc::default() }
    }

    /// The same store, with a new request log.
    pub fn with_new_request_log(&self) -> Self {
        Self { state: self.state.clone(), requests: Arc::default() }
    }

    /// The stored [`LEASE`], if it exists.
    pub fn object(&self) -> Option<Value> {
        self.named(LEASE)
    }

    /// The stored Lease with this name, if it exists.
    pub(crate) fn named(&self, name: &str) -> Option<Value> {
        self.state.get().objects.get(name).cloned()
    }

    /// Waits until the Lease `name` exists and `matches`, and returns it.
    pub async fn until(&self, name: &str, mut matches: impl FnMut(&Value) -> bool) -> Value {
        let mut states = self.state.subscribe();
        let state = states.wait_for(|state| state.objects.get(name).is_some_and(&mut matches)).await.unwrap();
        state.objects[name].clone()
    }

    /// Stores an object without a version check, and returns it with its new `resourceVersion`.
    pub fn put(&self, mut object: Value) -> Value {
        self.state.update(|state| {
            state.revision += 1;
            object["metadata"]["resourceVersion"] = json!(state.revision.to_string());
            state.objects.insert(object["metadata"]["name"].as_str().unwrap().to_owned(), object.clone());
        });
        object
    }

    /// Deletes [`LEASE`].
    pub fn delete(&self) {
        self.delete_named(LEASE);
    }

    /// Deletes a Lease, and keeps a copy for the `DELETED` event of watches.
    pub fn delete_named(&self, name: &str) {
        self.state.update(|state| {
            state.revision += 1;
            if let Some(mut object) = state.objects.remove(name) {
                object["metadata"]["resourceVersion"] = json!(state.revision.to_string());
                state.deleted.push(object);
            }
        });
    }

    /// Returns to the first revision without telling any watch, as the restore of an old snapshot does.
    pub fn restore_empty(&self) {
        self.state.send(Store::clone(&Self::empty().state.get()));
    }

    /// The requests so far, method and path.
    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }

    /// Starts a server on this etcd.
    pub async fn serve(&self, mode: publish::Receiver<ServerMode>) -> Endpoint {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let etcd = self.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve_connection(etcd.clone(), stream, mode.clone()));
            }
        });
        let mut config = kube::Config::new(url.parse().unwrap());
        // Tests count the requests, so the client must not repeat any by itself.
        config.default_retry = false;
        Endpoint { name: url, client: kube::Client::try_from(config).unwrap(), is_on_other_node: false }
    }

    /// The status and body for any request other than a watch.
    fn respond(&self, method: &str, path: &str, body: &[u8]) -> (StatusCode, Value) {
        let sent_object: Value = serde_json::from_slice(body).unwrap_or_default();
        let without_query = path.split('?').next().unwrap();
        // A creation names the object in its body, and any other request in its path.
        let name = without_query.strip_prefix(&format!("{LEASES}/")).or(sent_object["metadata"]["name"].as_str());
        let stored_object = name.and_then(|name| self.named(name));
        let is_object_path = path.starts_with(&format!("{LEASES}/"));

        match method {
            "GET" if path == "/readyz" => (StatusCode::OK, json!("ok")),
            "GET" if is_object_path => match stored_object {
                Some(object) => (StatusCode::OK, object),
                None => failure(StatusCode::NOT_FOUND, "NotFound"),
            },
            "GET" if path.starts_with(LEASES) => {
                let state = Store::clone(&self.state.get());
                let items: Vec<Value> = state.objects.into_values().filter(|object| selects(path, object)).collect();
                let metadata = json!({ "resourceVersion": state.revision.to_string() });
                (StatusCode::OK, json!({ "kind": "LeaseList", "metadata": metadata, "items": items }))
            }
            "POST" if without_query.ends_with(REVIEWS) => {
                let namespace = sent_object["spec"]["resourceAttributes"]["namespace"].as_str().unwrap_or_default();
                let role = self.named(REVIEWS).unwrap_or_default();
                let is_allowed = role["allowed"].as_array().is_some_and(|all| all.contains(&json!(namespace)));
                (StatusCode::CREATED, json!({ "metadata": {}, "spec": {}, "status": { "allowed": is_allowed } }))
            }
            "POST" if stored_object.is_some() => failure(StatusCode::CONFLICT, "AlreadyExists"),
            "POST" => (StatusCode::CREATED, self.put(sent_object)),
            "PUT" if is_object_path => {
                let Some(stored_object) = stored_object else { return failure(StatusCode::NOT_FOUND, "NotFound") };
                let is_current =
                    sent_object["metadata"]["resourceVersion"] == stored_object["metadata"]["resourceVersion"];
                if is_current {
                    (StatusCode::OK, self.put(sent_object))
                } else {
                    failure(StatusCode::CONFLICT, "Conflict")
                }
            }
            _ => failure(StatusCode::NOT_FOUND, "NotFound"),
        }
    }
}

/// Whether the selectors of a list or watch name this object; one `name=value` or label each.
fn selects(path: &str, object: &Value) -> bool {
    let metadata = &object["metadata"];
    if let Some(selector) = query_parameter(path, "fieldSelector")
        && selector.strip_prefix("metadata.name=") != metadata["name"].as_str()
    {
        return false;
    }
    let Some(selector) = query_parameter(path, "labelSelector") else { return true };
    match selector.split_once('=') {
        Some((label, value)) => metadata["labels"][label] == value,
        None => metadata["labels"][&selector].is_string(),
    }
}

/// The decoded value of a parameter in the query of `path`.
fn query_parameter(path: &str, name: &str) -> Option<String> {
    let (_, query) = path.split_once('?')?;
    let (_, value) = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name)?;
    Some(value.into_owned())
}

fn failure(code: StatusCode, reason: &str) -> (StatusCode, Value) {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code.as_u16(), "reason": reason,
        "message": reason,
    });
    (code, status)
}

fn throttled() -> (StatusCode, Value) {
    let (code, mut status) = failure(StatusCode::TOO_MANY_REQUESTS, "TooManyRequests");
    status["details"] = json!({ "retryAfterSeconds": 200 });
    (code, status)
}

async fn serve_connection(etcd: Etcd, stream: TcpStream, mode: publish::Receiver<ServerMode>) {
    let mut stream = BufReader::new(stream);
    while let Some(Request { method, path, body }) = read_request(&mut stream).await {
        etcd.requests.lock().unwrap().push(format!("{method} {path}"));
        let mode = *mode.get();
        let (code, response) = match mode {
            ServerMode::Hangs => return std::future::pending().await,
            ServerMode::Unavailable => failure(StatusCode::SERVICE_UNAVAILABLE, "ServiceUnavailable"),
            ServerMode::Throttles => throttled(),
            ServerMode::ForbidsOwners if String::from_utf8_lossy(&body).contains("ownerReferences") => {
                failure(StatusCode::FORBIDDEN, "Forbidden")
            }
            ServerMode::Serves | ServerMode::ForbidsOwners if path.contains("watch=true") => {
                return watch_stream(&etcd, &mut stream, &path).await;
            }
            ServerMode::Serves | ServerMode::ForbidsOwners => etcd.respond(&method, &path, &body),
        };
        let text = response.to_string();
        let head =
            format!("HTTP/1.1 {code}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n", text.len());
        if stream.write_all(format!("{head}{text}").as_bytes()).await.is_err() {
            return;
        }
    }
}

struct Request {
    method: String,
    /// Includes the query.
    path: String,
    body: Vec<u8>,
}

/// The next request. `None` if the connection has ended.
async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<Request> {
    let mut request_line = String::new();
    let bytes_read = stream.read_line(&mut request_line).await.ok()?;
    if bytes_read == 0 {
        return None;
    }

    // The headers end at an empty line. Only the length of the body matters.
    let mut length = 0;
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).await.ok()?;
        let line = line.trim().to_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.strip_prefix("content-length:") {
            length = value.trim().parse().ok()?;
        }
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await.ok()?;
    let mut parts = request_line.split_whitespace();
    let method = parts.next()?.to_owned();
    let path = parts.next()?.to_owned();
    Some(Request { method, path, body })
}

/// The `resourceVersion` in the query of a watch request.
fn start_revision(path: &str) -> Option<u64> {
    query_parameter(path, "resourceVersion")?.parse().ok()
}

fn revision(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap()
}

/// Streams later states of the object as watch events. Rapid changes are coalesced.
async fn watch_stream(etcd: &Etcd, stream: &mut BufReader<TcpStream>, path: &str) {
    let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n";
    if stream.write_all(head.as_bytes()).await.is_err() {
        return;
    }
    let mut states = etcd.state.subscribe();
    let mut sent_revision = start_revision(path).unwrap_or(0);
    loop {
        let Ok(state) = states.wait_for(|state| state.revision > sent_revision).await else { return };
        let modified = state.objects.values().map(|object| ("MODIFIED", object));
        let deleted = state.deleted.iter().map(|object| ("DELETED", object));
        let mut events: Vec<_> = modified.chain(deleted).collect();
        events.retain(|(_, object)| revision(object) > sent_revision && selects(path, object));
        events.sort_by_key(|(_, object)| revision(object));
        for (kind, object) in events {
            let text = format!("{}\n", json!({ "type": kind, "object": object }));
            let chunk = format!("{:x}\r\n{text}\r\n", text.len());
            if stream.write_all(chunk.as_bytes()).await.is_err() {
                return;
            }
        }
        sent_revision = state.revision;
    }
}
