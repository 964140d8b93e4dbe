//! The testbed's own Kubernetes client.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::https::Door;
use super::pki::Pair;
use crate::clock;
use crate::host::Host;
use crate::wait::{self, Hopeless};

/// Where the Leases are.
pub const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
/// Events on them.
pub const EVENTS_OF_LEASES: &str = "/api/v1/namespaces/kube-system/events";
/// Where the Nodes are.
pub const NODES: &str = "/api/v1/nodes";
/// kube-vip's Lease for the control plane, and vipcast's.
pub const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/plndr-cp-lock";
/// Roles and their bindings.
const GROUP: &str = "/apis/rbac.authorization.k8s.io/v1";
/// How long a server may be silent.
const PATIENCE: Duration = Duration::from_secs(5);
/// The user that vipcast's certificate names.
pub const VIPCAST_USER: &str = "vipcast";

/// A user at an API server.
#[derive(Debug, Clone)]
pub struct Api {
    /// Where its requests come from.
    pub host: Host,
    /// `https://<address>:6443`
    pub server: String,
    /// The authority's certificate.
    pub authority: std::path::PathBuf,
    /// The user.
    pub client: Pair,
}

impl Api {
    /// One request; the answer's status and body (null where there is none).
    ///
    /// # Errors
    /// When the server cannot be reached or does not answer in JSON.
    pub fn request(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, Value)> {
        let (code, body) = self.ask(method, path, body)?;
        let body =
            if body.is_empty() { Value::Null } else { serde_json::from_str(&body).with_context(|| body.clone())? };
        Ok((code, body))
    }

    fn ask(&self, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, String)> {
        // What is not named in a patch stays, and null takes away.
        let content = if method == "PATCH" { "application/merge-patch+json" } else { "application/json" };
        self.ask_as(content, method, path, body)
    }

    fn ask_as(&self, content: &str, method: &str, path: &str, body: Option<&Value>) -> Result<(u16, String)> {
        let server = self.server.strip_prefix("https://").unwrap_or(&self.server);
        let server = server.parse().with_context(|| format!("{server} is no address with a port"))?;
        let door = Door { host: &self.host, server, authority: &self.authority, client: Some(&self.client) };
        door.ask(method, path, content, &body.map(Value::to_string).unwrap_or_default(), PATIENCE)
    }

    /// How many requests this server has answered since its start, its own to itself included. Who only asks whether it is
    /// ready costs it nothing, and is not counted.
    ///
    /// # Errors
    /// When it does not say.
    pub fn requests_answered(&self) -> Result<u64> {
        let (code, text) = self.ask("GET", "/metrics", None)?;
        ensure!(code == 200, "GET /metrics: {code}");
        let is_counted = |line: &&str| line.starts_with("apiserver_request_total{") && !line.contains("\"/readyz\"");
        let counters = text.lines().filter(is_counted);
        let values = counters.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok());
        Ok(values.sum())
    }

    /// The number of watches on a resource that this server has open, including its own.
    pub(crate) fn open_watches(&self, resource: &str) -> Result<u64> {
        let (code, text) = self.ask("GET", "/metrics", None)?;
        ensure!(code == 200, "GET /metrics: {code}");
        let parts = ["apiserver_longrunning_requests{", "verb=\"WATCH\"", &format!(",resource=\"{resource}\"")];
        let gauges = text.lines().filter(|line| parts.iter().all(|part| line.contains(part)));
        Ok(gauges.filter_map(|line| line.rsplit_once(' ')?.1.parse::<u64>().ok()).sum())
    }

    /// Creates an object; one that exists already is fine.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn create(&self, path: &str, body: &Value) -> Result<()> {
        self.write("POST", path, Some(body), 409)
    }

    /// Deletes an object; one that does not exist is fine.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn delete(&self, path: &str) -> Result<()> {
        self.write("DELETE", path, None, 404)
    }

    /// The API server has a connection to etcd for each kind of object. One that was silent too long, as etcd was frozen or cut
    /// off, fails once more when it is used again.
    fn write(&self, method: &str, path: &str, body: Option<&Value>, fine: u16) -> Result<()> {
        wait::until(&format!("{method} {path}"), PATIENCE * 4, || {
            let (code, answer) = self.request(method, path, body)?;
            let said = format!("{code} {answer}");
            match code {
                200..=202 => Ok(()),
                _ if code == fine => Ok(()),
                500 if said.contains("code = Unavailable") => bail!(said),
                _ => Err(Hopeless(said).into()),
            }
        })
    }

    /// What Events say of an object, by type, reason and message, in any order; `path`: those of its namespace.
    ///
    /// # Errors
    /// When the server does not say.
    pub fn events(&self, path: &str, kind: &str, name: &str) -> Result<Vec<String>> {
        let (code, list) = self.request("GET", path, None)?;
        ensure!(code == 200, "GET {path}: {code} {list}");
        let text = |event: &Value, field: &str| event.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
        let items = list.get("items").and_then(Value::as_array).into_iter().flatten();
        let of = |event: &Value, field: &str| event.pointer(&format!("/involvedObject/{field}")).cloned();
        let own =
            items.filter(|event| of(event, "kind") == Some(json!(kind)) && of(event, "name") == Some(json!(name)));
        let mut said: Vec<String> = own
            .map(|event| format!("{} {}: {}", text(event, "type"), text(event, "reason"), text(event, "message")))
            .collect();
        said.sort();
        Ok(said)
    }

    /// The control plane's Lease, if there is one.
    ///
    /// # Errors
    /// When the server does not say.
    pub fn lease(&self) -> Result<Option<Lease>> {
        self.lease_at(LEASE)
    }

    /// The Lease at a path, if there is one.
    ///
    /// # Errors
    /// When the server does not say.
    pub fn lease_at(&self, path: &str) -> Result<Option<Lease>> {
        let (code, answer) = self.request("GET", path, None)?;
        ensure!(matches!(code, 200 | 404), "GET {path}: {code} {answer}");
        Ok((code == 200).then_some(Lease(answer)))
    }

    /// Changes an object by a JSON patch.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn patch(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, answer) = self.ask_as("application/json-patch+json", "PATCH", path, Some(patch))?;
        ensure!(code == 200, "PATCH {path}: {code} {answer}");
        Ok(())
    }

    /// Changes an object by what it is to have: what is not named stays, and null takes away.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn merge(&self, path: &str, patch: &Value) -> Result<()> {
        let (code, answer) = self.request("PATCH", path, Some(patch))?;
        ensure!(code == 200, "PATCH {path}: {code} {answer}");
        Ok(())
    }

    /// Binds a service account of kube-system to kube-vip's own `ClusterRole` too.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn grant_kube_vip_role_to(&self, account: &str) -> Result<()> {
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
            "metadata": {"name": format!("testbed-{account}")},
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:kube-vip-role"},
            "subjects": [{"kind": "ServiceAccount", "name": account, "namespace": "kube-system"}],
        });
        self.create(&format!("{GROUP}/clusterrolebindings"), &binding)
    }

    /// Lets [`VIPCAST_USER`] write Events and read ConfigMaps, which kube-vip's own role does not.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn grant_events(&self) -> Result<()> {
        let rules = json!([
            {"apiGroups": [""], "resources": ["events"], "verbs": ["create"]},
            {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": ["kubevip"], "verbs": ["list", "watch"]},
        ]);
        let name = json!({"name": "vipcast-services"});
        let role = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": name, "rules": rules});
        let binding = json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": name,
            "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "vipcast-services"},
            "subjects": [{"apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": VIPCAST_USER}],
        });
        self.create(&format!("{GROUP}/clusterroles"), &role)?;
        self.create(&format!("{GROUP}/clusterrolebindings"), &binding)
    }

    /// Binds [`VIPCAST_USER`] to kube-vip's own `ClusterRole`, rule by rule: no patch and no delete on leases.
    ///
    /// # Errors
    /// When the server refuses it.
    pub fn grant_kube_vip_role(&self) -> Result<()> {
        let rule = |group: &str, resources: &[&str], verbs: &[&str]| json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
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
        self.create(&format!("{GROUP}/clusterroles"), &role)?;
        self.create(&format!("{GROUP}/clusterrolebindings"), &binding)
    }
}

/// A Lease object as the server gave it.
#[derive(Debug, Clone, PartialEq)]
pub struct Lease(pub Value);

impl Lease {
    /// Who holds it; empty where it is released.
    #[must_use]
    pub fn holder(&self) -> &str {
        self.0.pointer("/spec/holderIdentity").and_then(Value::as_str).unwrap_or_default()
    }

    /// `acquireTime` or `renewTime`, since 1970.
    ///
    /// # Errors
    /// When it is not there.
    pub fn time(&self, field: &str) -> Result<Duration> {
        let text = self.0.pointer(&format!("/spec/{field}")).and_then(Value::as_str);
        clock::parse(text.with_context(|| format!("no {field} in {}", self.0))?)
    }

    /// How often it changed hands.
    #[must_use]
    pub fn transitions(&self) -> u64 {
        self.0.pointer("/spec/leaseTransitions").and_then(Value::as_u64).unwrap_or(0)
    }

    /// When it was renewed last, on the testbed's clock.
    ///
    /// # Errors
    /// When it never was.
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
