//! Kubernetes objects that many scenarios create, and the Events that they expect.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::parts::api::{Api, NODES};
use crate::wait::{self, TIMEOUT};

/// The name of a Service's EndpointSlice, where one is enough.
pub(crate) const MAIN_SLICE: &str = "a";

/// The `spec` fields of a Service with an address in each family.
pub(crate) fn dual_stack() -> Value {
    json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]})
}

/// The `spec` field of a Service that only the nodes of its endpoints may serve.
pub(crate) fn policy_local() -> Value {
    json!({"externalTrafficPolicy": "Local"})
}

/// Creates a Node that has nothing but an internal address. No kubelet runs that would register it.
pub(crate) fn register_node(api: &Api, name: &str, address: IpAddr) -> Result<()> {
    let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
    api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": status}))
}

/// Waits until `read_events` returns a warning that contains `text`.
pub(crate) fn wait_warning(read_events: impl Fn() -> Result<Vec<String>>, text: &str) -> Result<()> {
    wait::until(&format!("a warning about {text:?}"), TIMEOUT, || {
        let events = read_events()?;
        let has_warning = events.iter().any(|event| event.starts_with("Warning") && event.contains(text));
        ensure!(has_warning, "the Events are {events:#?}");
        Ok(())
    })
}
