//! Creates LoadBalancer Services and their endpoints directly, because no controller is running.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::api::Api;
use crate::http_status::{CONFLICT, CREATED, OK};
use crate::json::Lookup as _;
use crate::wait;

/// The API path of the scenarios' Services.
pub const SERVICES: &str = "/api/v1/namespaces/default/services";
/// The API path of their EndpointSlices.
pub const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices";
/// The API path of their Events.
pub const EVENTS: &str = "/api/v1/namespaces/default/events";
/// The API path of the Services in a second namespace.
pub const KUBE_SYSTEM_SERVICES: &str = "/api/v1/namespaces/kube-system/services";
/// The API path of the collection that holds the pool's ConfigMap.
pub const POOL: &str = "/api/v1/namespaces/kube-system/configmaps";
/// The name of that ConfigMap.
pub const POOL_NAME: &str = "kubevip";
/// The annotation that requests a Service's addresses.
pub const ADDRESSES: &str = "kube-vip.io/loadbalancerIPs";

/// The port of endpoints at which no server listens.
const PLACEHOLDER_PORT: u16 = 8080;

/// A Service in the namespace `default`, with the client that changes it. Dropping this does not delete the object.
#[derive(Debug, Clone)]
pub struct Service {
    api: Api,
    /// The Service's name in the namespace `default`.
    pub name: String,
}

/// An endpoint of an EndpointSlice, without its address.
#[derive(Debug, Clone, Copy)]
pub struct Endpoint<'a> {
    node: &'a str,
    /// The `ready` condition: the endpoint should receive new connections.
    ready: bool,
    /// The `serving` condition: the endpoint responds, even if it is terminating.
    serving: bool,
}

/// A ready endpoint on this node.
#[must_use]
pub const fn ready_on(node: &str) -> Endpoint<'_> {
    Endpoint { node, ready: true, serving: true }
}

/// An endpoint on this node that still serves, but is no longer ready.
#[must_use]
pub const fn terminating_on(node: &str) -> Endpoint<'_> {
    Endpoint { node, ready: false, serving: true }
}

/// An endpoint on this node that is neither ready nor serving.
#[must_use]
pub const fn not_ready_on(node: &str) -> Endpoint<'_> {
    Endpoint { node, ready: false, serving: false }
}

impl Service {
    /// Creates a Service for port 80 with these annotations. The fields of `spec` override the defaults.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn create(api: &Api, name: &str, annotations: &[(&str, &str)], spec: &Value) -> Result<Self> {
        let annotations: Value = annotations.iter().copied().collect();
        let mut full_spec = json!({
            "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "selector": {"app": name},
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
        });
        let fields = full_spec.as_object_mut().context("the spec is not an object")?;
        fields.extend(spec.as_object().cloned().unwrap_or_default());

        let metadata = json!({"name": name, "annotations": annotations});
        api.create(SERVICES, &json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": full_spec}))?;
        Ok(Self { api: api.clone(), name: name.to_owned() })
    }

    /// Creates a Service that requests this address.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn at(api: &Api, name: &str, address: &str) -> Result<Self> {
        Self::create(api, name, &[(ADDRESSES, address)], &json!({}))
    }

    fn path(&self) -> String {
        format!("{SERVICES}/{}", self.name)
    }

    /// The object name of one of the Service's EndpointSlices. Callers identify a slice only by this suffix.
    fn slice_name(&self, suffix: &str) -> String {
        format!("{}-{suffix}", self.name)
    }

    /// Applies a merge patch, in which null deletes a field.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn patch(&self, patch: &Value) -> Result<()> {
        self.api.merge(&self.path(), patch)
    }

    /// Changes or removes the requested address.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn set_address(&self, address: Option<&str>) -> Result<()> {
        self.patch(&json!({"metadata": {"annotations": {ADDRESSES: address}}}))
    }

    /// Sets the endpoints of the named IPv4 EndpointSlice. No server listens at their addresses.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn set_endpoints(&self, slice: &str, endpoints: &[Endpoint<'_>]) -> Result<()> {
        self.set_backends(slice, PLACEHOLDER_PORT, |number| format!("10.244.0.{}", number + 1), endpoints)
    }

    /// Like [`Service::set_endpoints`], for IPv6.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn set_endpoints6(&self, slice: &str, endpoints: &[Endpoint<'_>]) -> Result<()> {
        self.set_backends(slice, PLACEHOLDER_PORT, |number| format!("fd00:244::{}", number + 1), endpoints)
    }

    /// Sets endpoints for real backends on this port. `address` maps an index in `endpoints` to that backend's address.
    /// The address for index 0 also selects the slice's family, even if there are no endpoints.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn set_backends(
        &self,
        slice: &str,
        port: u16,
        address: impl Fn(usize) -> String,
        endpoints: &[Endpoint<'_>],
    ) -> Result<()> {
        let mut items = Vec::new();
        for (index, &Endpoint { node, ready, serving }) in endpoints.iter().enumerate() {
            // Only a terminating endpoint can be serving without being ready.
            let terminating = serving && !ready;
            let conditions = json!({"ready": ready, "serving": serving, "terminating": terminating});
            items.push(json!({"addresses": [address(index)], "nodeName": node, "conditions": conditions}));
        }

        let name = self.slice_name(slice);
        let labels = json!({"kubernetes.io/service-name": self.name});
        // Only an IPv6 address has a colon.
        let family = if address(0).contains(':') { "IPv6" } else { "IPv4" };
        let slice = json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": family,
            "metadata": {"name": name, "labels": labels}, "endpoints": items,
            "ports": [{"name": "http", "protocol": "TCP", "port": port}],
        });
        self.create_or_patch_slice(&name, &slice)
    }

    fn create_or_patch_slice(&self, name: &str, slice: &Value) -> Result<()> {
        let (code, response) = self.api.request("POST", SLICES, Some(slice))?;
        if code == CONFLICT {
            let (code, response) = self.api.request("PATCH", &format!("{SLICES}/{name}"), Some(slice))?;
            ensure!(code == OK, "PATCH {name}: {code} {response}");
            return Ok(());
        }
        ensure!(code == CREATED, "POST {name}: {code} {response}");
        Ok(())
    }

    /// Deletes an EndpointSlice.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn delete_endpoints(&self, slice: &str) -> Result<()> {
        self.api.delete(&format!("{SLICES}/{}", self.slice_name(slice)))
    }

    /// Deletes the Service.
    ///
    /// # Errors
    /// If the API server rejects the request.
    pub fn delete(&self) -> Result<()> {
        self.api.delete(&self.path())
    }

    /// Reads the Service object.
    ///
    /// # Errors
    /// If the Service does not exist.
    pub fn object(&self) -> Result<Value> {
        let (code, object) = self.api.request("GET", &self.path(), None)?;
        ensure!(code == OK, "GET {}: {code} {object}", self.name);
        Ok(object)
    }

    /// Waits until the Service's status has exactly these addresses.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_status(&self, addresses: &[&str], within: Duration) -> Result<()> {
        wait::until(&format!("the status of {} to have {addresses:?}", self.name), within, || {
            let object = self.object()?;
            let entries = object.items_at("/status/loadBalancer/ingress").iter();
            let actual: Vec<IpAddr> = entries.filter_map(|entry| entry.text_at("/ip").parse().ok()).collect();
            let expected: Vec<IpAddr> = addresses.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
            ensure!(actual == expected, "the status has {actual:?}");
            Ok(())
        })
    }

    /// The Service's Events, in the format of [`Api::events`].
    ///
    /// # Errors
    /// If the request fails.
    pub fn events(&self) -> Result<Vec<String>> {
        self.api.events(EVENTS, "Service", &self.name)
    }

    /// Waits until the Service has exactly this Event.
    ///
    /// # Errors
    /// If the wait times out. The error lists the Events.
    pub fn wait_event(&self, expected: &str, within: Duration) -> Result<()> {
        wait::until(&format!("an Event on {}: {expected:?}", self.name), within, || {
            let events = self.events()?;
            ensure!(events.iter().any(|event| event == expected), "the Events are {events:#?}");
            Ok(())
        })
    }
}
