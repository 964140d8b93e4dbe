//! The testbed's own Kubernetes client.

use std::iter::Sum;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::https::HttpsClient;
use super::pki::Pair;
use crate::clock;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::wait::{self, Fatal};

/// The API path of Leases.
pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// The API path of their Events.
pub const LEASE_EVENTS: &str = "/api/v1/namespaces/kube-system/events";
/// The API path of Nodes.
pub const NODES: &str = "/api/v1/nodes";
/// The control-plane Lease of both kube-vip and vipcast.
pub const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-cp-lock";
/// The API path of roles and their bindings.
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
/// The request timeout.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The user in vipcast's client certificate.
pub const VIPCAST_USER: &str = "vipcast";

/// A client for one API server and user.
#[derive(Debug, Clone)]
pub struct Api {
    /// The host that sends the requests.
    pub host: Host,
    /// `https://<address>:6443`
    pub server: String,
    /// The CA certificate.
    pub ca: PathBuf,
    /// The user.
    pub client: Pair,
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
        self.send_as(content_type, method, path, body)
    }

    fn send_as(&self, content_type: &str, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, String)> {
        let server = self.server.strip_prefix("https://").unwrap_or(&self.server);
        let server = server.parse().with_context(|| format!("{server} is not an address with a port"))?;
        let https = HttpsClient { host: &self.host, server, ca: &self.ca, client: Some(&self.client) };
        https.send(method, path, content_type, &body.map(Value::to_string).unwrap_or_default(), TIMEOUT)
    }

    /// The number of requests that this server has handled, including its own loopback requests but not readiness
    /// probes.
    ///
    /// # Errors
    /// If the metrics cannot be read.
    pub fn request_count(&self) -> Result<u64> {
        let (code, text) = self.send("GET", "/metrics", None)?;
        ensure!(code == 200, "GET /metrics: {code}");
        let is_counted = |line: &&str| line.starts_with("apiserver_request_total{") && !line.contains("\"/readyz\"");
        let counters = text.lines().filter(is_counted);
        let values = counters.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok());
        Ok(values.sum())
    }

    /// The number of watches on a resource that this server has open, including its own.
    pub(crate) fn open_watches(&self, resource: &str) -> Result<u64> {
        let parts = ["apiserver_longrunning_requests{", "verb=\"WATCH\"", &format!(",resource=\"{resource}\"")];
        self.metric(&parts)
    }

    /// The sum of the series whose line contains all `parts`.
    pub(crate) fn metric<T: FromStr + Sum>(&self, parts: &[&str]) -> Result<T> {
        let (code, text) = self.send("GET", "/metrics", None)?;
        ensure!(code == 200, "GET /metrics: {code}");
        let series = text.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        let values = series.filter_map(|line| line.rsplit_once(' ')).map(|(_, value)| value);
        Ok(values.filter_map(|value| value.parse().ok()).sum())
    }

    /// Creates an object, unless it already exists.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn create(&self, path: &str, body: &Value) -> Result<()> {
        self.write("POST", path, Some(body), 409)
    }

    /// Deletes an object, if it exists.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn delete(&self, path: &str) -> Result<()> {
        self.write("DELETE", path, None, 404)
    }

    /// The API server has one etcd connection per resource. After etcd was frozen or unreachable, the first request on
    /// each can still fail.
    fn write(&self, method: &str, path: &str, body: Option<&Value>, also_ok: u16) -> Result<()> {
        wait::until(&format!("{method} {path}"), TIMEOUT * 4, || {
            let (code, response) = self.request(method, path, body)?;
            let summary = format!("{code} {response}");
            match code {
                200..=202 => Ok(()),
                _ if code == also_ok => Ok(()),
                500 if summary.contains("code = Unavailable") => bail!(summary),
                _ => Err(Fatal(summary).into()),
            }
        })
    }

    /// The type, reason and message of an object's Events, sorted as text. `path` is the namespace's Events path.
    ///
    /// # Errors
    /// If the request fails.
    pub fn events(&self, path: &str, kind: &str, name: &str) -> Result<Vec<String>> {
        let (code, list) = self.request("GET", path, None)?;
        ensure!(code == 200, "GET {path}: {code} {list}");

        let mut events = Vec::new();
        for event in list.items_at("/items") {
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
        ensure!(matches!(code, 200 | 404), "GET {path}: {code} {response}");
        Ok((code == 200).then_some(Lease(response)))
    }

    /// Applies a JSON patch.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, response) = self.send_as("application/json-patch+json", "PATCH", path, Some(patch))?;
        ensure!(code == 200, "PATCH {path}: {code} {response}");
        Ok(())
    }

    /// Applies a merge patch, which keeps omitted fields and deletes null ones.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn merge(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, response) = self.request("PATCH", path, Some(patch))?;
        ensure!(code == 200, "PATCH {path}: {code} {response}");
        Ok(())
    }

    /// Creates or replaces an object by server-side apply, which keeps the fields that controllers have set.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn apply(&self, object: &Value) -> Result<()> {
        let path = format!("{}?fieldManager=testbed&force=true", object_path(object)?);
        let (code, response) = self.send_as("application/apply-patch+yaml", "PATCH", &path, Some(object))?;
        ensure!(matches!(code, 200 | 201), "PATCH {path}: {code} {response}");
        Ok(())
    }

    /// The objects of a collection.
    ///
    /// # Errors
    /// If the request fails.
    pub fn list(&self, path: &str) -> Result<Vec<Value>> {
        let (code, list) = self.request("GET", path, None)?;
        ensure!(code == 200, "GET {path}: {code} {list}");
        Ok(list.get("items").and_then(Value::as_array).cloned().unwrap_or_default())
    }

    /// Binds a service account of kube-system to kube-vip's `ClusterRole`.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_kube_vip_role_to(&self, account: &str) -> Result<()> {
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": format!("testbed-{account}")},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:kube-vip-role"},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": "kube-system"}],
        });
        self.create(&format!("{RBAC}/clusterrolebindings"), &binding)
    }

    /// Lets [`VIPCAST_USER`] write Events and read ConfigMaps, which kube-vip's own role does not.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_events(&self) -> Result<()> {
        let rules = json!([
            {"apiGroups": [""], "resources": ["events"], "verbs": ["create"]},
            {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["kubevip"], "verbs": ["list", "watch"]},
        ]);
        let name = json!({"name": "vipcast-services"});
        let role = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": name,
            "rules": rules,
        });
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": name,
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "vipcast-services"},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": VIPCAST_USER}],
        });
        self.create(&format!("{RBAC}/clusterroles"), &role)?;
        self.create(&format!("{RBAC}/clusterrolebindings"), &binding)
    }

    /// Creates kube-vip's `ClusterRole`, which cannot patch or delete Leases, and binds [`VIPCAST_USER`] to it.
    ///
    /// # Errors
    /// If the server rejects the request.
    pub fn grant_kube_vip_role(&self) -> Result<()> {
        let role = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {"name": "system:kube-vip-role"},
            "rules": [
                rule("", &["services/status"], &["update"]),
                rule("", &["services", "endpoints"], &["list", "get", "watch", "update"]),
                rule("", &["nodes"], &["list", "get", "watch", "update", "patch"]),
                rule("coordination.k8s.io", &["leases"], &["list", "get", "watch", "update", "create"]),
                rule("discovery.k8s.io", &["endpointslices"], &["list", "get", "watch", "update"]),
                rule("", &["pods"], &["list"]),
                rule("networking.k8s.io", &["servicecidrs"], &["list", "get", "watch"]),
            ],
        });
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": "system:kube-vip-binding"},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:kube-vip-role"},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": VIPCAST_USER}],
        });
        self.create(&format!("{RBAC}/clusterroles"), &role)?;
        self.create(&format!("{RBAC}/clusterrolebindings"), &binding)
    }
}

/// The API path of an object.
///
/// # Errors
/// If it has no `apiVersion`, `kind` or name.
pub fn object_path(object: &Value) -> Result<String> {
    let text = |pointer| object.pointer(pointer).and_then(Value::as_str);
    let required = |pointer| text(pointer).with_context(|| format!("no {pointer} in {object}"));
    let group = match required("/apiVersion")? {
        "v1" => "/api/v1".to_owned(),
        group => format!("/apis/{group}"),
    };
    let plural = match required("/kind")?.to_lowercase() {
        kind if kind == "community" => "communities".to_owned(),
        kind => kind + "s",
    };
    let namespace = text("/metadata/namespace").map(|name| format!("/namespaces/{name}")).unwrap_or_default();
    Ok(format!("{group}{namespace}/{plural}/{}", required("/metadata/name")?))
}

/// An RBAC policy rule.
fn rule(group: &str, resources: &[&str], verbs: &[&str]) -> Value {
    json!({"apiGroups": [group], "resources": resources, "verbs": verbs})
}

/// A Lease as returned by the API server.
#[derive(Debug, Clone, PartialEq)]
pub struct Lease(pub Value);

impl Lease {
    /// The holder, or an empty string if the Lease is released.
    #[must_use]
    pub fn holder(&self) -> &str {
        self.0.pointer("/spec/holderIdentity").and_then(Value::as_str).unwrap_or_default()
    }

    /// `acquireTime` or `renewTime`, since the Unix epoch.
    ///
    /// # Errors
    /// If the field is missing.
    pub fn time(&self, field: &str) -> Result<Duration> {
        let text = self.0.pointer(&format!("/spec/{field}")).and_then(Value::as_str);
        clock::parse(text.with_context(|| format!("no {field} in {}", self.0))?)
    }

    /// The number of lease transitions.
    #[must_use]
    pub fn transitions(&self) -> u64 {
        self.0.pointer("/spec/leaseTransitions").and_then(Value::as_u64).unwrap_or(0)
    }

    /// The time of the last renewal, on the testbed's clock.
    ///
    /// # Errors
    /// If it was never renewed.
    pub fn renewed(&self) -> Result<Duration> {
        let text = self.0.pointer("/spec/renewTime").and_then(Value::as_str);
        clock::from_text(text.context("the Lease has no renewTime")?)
    }

    /// An annotation.
    #[must_use]
    pub fn annotation(&self, name: &str) -> Option<&str> {
        self.0.get("metadata")?.get("annotations")?.get(name)?.as_str()
    }
}
