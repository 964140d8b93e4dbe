//! The testbed's own Kubernetes client. It sends untyped JSON to API paths, and shares no code with vipcast.

mod lease;
mod metrics;
mod rbac;
mod webhook;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::https::HttpsClient;
use super::pki::KeyPairFiles;
use crate::host::Host;
use crate::http_status::{ACCEPTED, CONFLICT, CREATED, INTERNAL_SERVER_ERROR, NOT_FOUND, OK};
use crate::json::Lookup as _;
use crate::wait::{self, Fatal};

pub use lease::Lease;

/// The API path of Leases.
pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// The API path of the Events in the namespace of the Leases.
pub const LEASE_EVENTS: &str = "/api/v1/namespaces/kube-system/events";
/// The API path of Nodes.
pub const NODES: &str = "/api/v1/nodes";
/// The control-plane Lease of both kube-vip and vipcast.
pub const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-cp-lock";
/// The timeout of each step of a request.
const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a write is retried while etcd is unavailable.
const WRITE_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The user in vipcast's client certificate.
pub const VIPCAST_USER: &str = "vipcast";

/// A client for one API server and user.
#[derive(Debug, Clone)]
pub struct Api {
    /// The host that sends the requests.
    pub host: Host,
    /// The server's URL, in the form `https://<address>:<port>`.
    pub server: String,
    /// The CA certificate.
    pub ca: PathBuf,
    /// The client certificate, which identifies the user.
    pub client: KeyPairFiles,
}

impl Api {
    /// Sends a request and returns the response's status and body, which is null if empty.
    ///
    /// # Errors
    /// If the server is unreachable or the response is not JSON.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, Value)> {
        let (code, body) = self.send(method, path, body)?;
        if body.is_empty() {
            return Ok((code, Value::Null));
        }
        let value = serde_json::from_str(&body).with_context(|| body.clone())?;
        Ok((code, value))
    }

    fn send(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, String)> {
        // A merge patch keeps omitted fields and deletes null ones.
        let content_type = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        self.send_with_content_type(content_type, method, path, body)
    }

    fn send_with_content_type(
        &self,
        content_type: &str,
        method: &str,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(u16, String)> {
        let server = self.server.strip_prefix("https://").unwrap_or(&self.server);
        let server = server.parse().with_context(|| format!("{server} is not an address with a port"))?;
        let https = HttpsClient { host: &self.host, server, ca: &self.ca, client: Some(&self.client) };
        let body = body.map(Value::to_string).unwrap_or_default();
        https.send(method, path, content_type, &body, TIMEOUT)
    }

    /// Creates an object, unless it already exists.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn create(&self, path: &str, body: &Value) -> Result<()> {
        self.write("POST", path, Some(body), CONFLICT)
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn delete(&self, path: &str) -> Result<()> {
        self.write("DELETE", path, None, NOT_FOUND)
    }

    /// Sends a request that changes an object. `already_done` is the status for a change that is not needed.
    ///
    /// The API server has one etcd connection per resource. After etcd was frozen or unreachable, the first request on
    /// each can still fail, so that error is retried.
    fn write(&self, method: &str, path: &str, body: Option<&Value>, already_done: u16) -> Result<()> {
        wait::until(&format!("{method} {path}"), WRITE_RETRY_TIMEOUT, || {
            let (code, response) = self.request(method, path, body)?;
            if matches!(code, OK | CREATED | ACCEPTED) || code == already_done {
                return Ok(());
            }

            let summary = format!("{code} {response}");
            // The API server passes etcd's gRPC status on only as text in its message.
            let is_etcd_unavailable = code == INTERNAL_SERVER_ERROR && summary.contains("code = Unavailable");
            if is_etcd_unavailable {
                bail!(summary);
            }
            // Any other error ends the retries at once.
            Err(Fatal(summary).into())
        })
    }

    /// The type, reason and message of an object's Events, sorted as text. `path` is the namespace's Events path.
    ///
    /// # Errors
    /// If the request fails.
    pub fn events(&self, path: &str, kind: &str, name: &str) -> Result<Vec<String>> {
        let mut events = Vec::new();
        for event in self.list(path)? {
            if event.text_at("/involvedObject/kind") == kind && event.text_at("/involvedObject/name") == name {
                let event_type = event.text_at("/type");
                let reason = event.text_at("/reason");
                let message = event.text_at("/message");
                events.push(format!("{event_type} {reason}: {message}"));
            }
        }
        events.sort();
        Ok(events)
    }

    /// The control plane's Lease, if there is one.
    ///
    /// # Errors
    /// If the request fails.
    pub fn lease(&self) -> Result<Option<Lease>> {
        self.lease_at(LEASE)
    }

    /// The Lease at a path, if there is one.
    ///
    /// # Errors
    /// If the request fails.
    pub fn lease_at(&self, path: &str) -> Result<Option<Lease>> {
        let (code, response) = self.request("GET", path, None)?;
        ensure!(matches!(code, OK | NOT_FOUND), "GET {path}: {code} {response}");
        if code == NOT_FOUND {
            return Ok(None);
        }
        Ok(Some(Lease(response)))
    }

    /// Applies a JSON patch.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, response) =
            self.send_with_content_type("application/json-patch+json", "PATCH", path, Some(patch))?;
        ensure!(code == OK, "PATCH {path}: {code} {response}");
        Ok(())
    }

    /// Applies a merge patch, which keeps omitted fields and deletes null ones.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn merge(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, response) = self.request("PATCH", path, Some(patch))?;
        ensure!(code == OK, "PATCH {path}: {code} {response}");
        Ok(())
    }

    /// Creates or replaces an object by server-side apply, which keeps the fields that controllers have set.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn apply(&self, object: &Value) -> Result<()> {
        let path = format!("{}?fieldManager=testbed&force=true", object_path(object)?);
        let (code, response) =
            self.send_with_content_type("application/apply-patch+yaml", "PATCH", &path, Some(object))?;
        ensure!(matches!(code, OK | CREATED), "PATCH {path}: {code} {response}");
        Ok(())
    }

    /// The objects of a collection.
    ///
    /// # Errors
    /// If the request fails.
    pub fn list(&self, path: &str) -> Result<Vec<Value>> {
        let (code, list) = self.request("GET", path, None)?;
        ensure!(code == OK, "GET {path}: {code} {list}");
        Ok(list.items_at("/items").to_vec())
    }
}

/// The API path of an object.
///
/// # Errors
/// If it has no `apiVersion`, `kind` or name.
pub fn object_path(object: &Value) -> Result<String> {
    // The core group has no name, and a path of its own.
    let group = match required_text(object, "/apiVersion")? {
        "v1" => "/api/v1".to_owned(),
        group => format!("/apis/{group}"),
    };
    // Of the kinds that scenarios apply, only MetalLB's Community has an irregular plural.
    let plural = match required_text(object, "/kind")?.to_lowercase() {
        kind if kind == "community" => "communities".to_owned(),
        kind => kind + "s",
    };
    let namespace = match object.pointer("/metadata/namespace").and_then(Value::as_str) {
        Some(namespace) => format!("/namespaces/{namespace}"),
        None => String::new(),
    };
    let name = required_text(object, "/metadata/name")?;
    Ok(format!("{group}{namespace}/{plural}/{name}"))
}

fn required_text<'a>(object: &'a Value, pointer: &str) -> Result<&'a str> {
    let text = object.pointer(pointer).and_then(Value::as_str);
    text.with_context(|| format!("no {pointer} in {object}"))
}
