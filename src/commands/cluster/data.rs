//! What `vipcast status --cluster` has read from the API server and from the nodes. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::coordination::v1::Lease;
use serde::Deserialize;
use serde_json::Value;

use super::discovery::{Instance, ProcessKey};
use super::nodes::NodeError;
use crate::daemon::status::document::NodeStatus;
use vipcast_controller::metallb::Object;
use vipcast_settings::listed;

/// The input from which the overview is built.
#[derive(Debug, Default)]
pub(super) struct ClusterData {
    pub(super) responses: Vec<NodeResponse>,
    pub(super) leases: Vec<Lease>,
    /// The Services of type LoadBalancer.
    pub(super) services: Vec<Service>,
    /// The data of the pool ConfigMaps, by `NAMESPACE/NAME`.
    pub(super) pools: BTreeMap<String, BTreeMap<String, String>>,
    /// The IPAddressPools.
    pub(super) pool_objects: Vec<Object>,
    /// What could not be read.
    pub(super) warnings: Vec<String>,
    /// Whether the daemon's account was denied a request, which is no warning.
    pub(super) is_limited: bool,
}

/// A process and its status, or why it could not be reached.
#[derive(Debug)]
pub(super) struct NodeResponse {
    pub(super) instance: Instance,
    pub(super) status: Result<NodeStatus, NodeError>,
}

impl NodeResponse {
    /// The process that this response is about.
    pub(super) fn process(&self) -> ProcessKey {
        ProcessKey { node: Some(self.node().to_owned()), port: self.instance.port() }
    }

    /// The node's name. Empty if it is unknown.
    pub(super) fn node(&self) -> &str {
        match &self.status {
            Ok(status) => &status.node,
            Err(_) => self.instance.node.as_deref().unwrap_or_default(),
        }
    }
}

/// The statuses of the processes that could be reached.
pub(super) fn statuses(responses: &[NodeResponse]) -> impl Iterator<Item = &NodeStatus> {
    responses.iter().filter_map(|response| response.status.as_ref().ok())
}

/// A Service, as the API server returns it. It stays untyped, because only a few fields are needed.
#[derive(Debug, Deserialize)]
pub(super) struct Service(Value);

impl Service {
    pub(super) const fn json(&self) -> &Value {
        &self.0
    }

    /// The string at a JSON pointer, in which `~1` stands for a slash within a key.
    fn text(&self, pointer: &str) -> Option<&str> {
        self.0.pointer(pointer)?.as_str()
    }

    pub(super) fn is_load_balancer(&self) -> bool {
        self.text("/spec/type") == Some("LoadBalancer")
    }

    /// `NAMESPACE/NAME`.
    pub(super) fn name(&self) -> String {
        ["/metadata/namespace", "/metadata/name"].map(|pointer| self.text(pointer).unwrap_or_default()).join("/")
    }

    fn address_annotation(&self) -> Option<&str> {
        self.text("/metadata/annotations/kube-vip.io~1loadbalancerIPs")
    }

    /// Whether it is meant for vipcast or kube-vip rather than for another load balancer.
    pub(super) fn is_ours(&self) -> bool {
        if self.is_ignored() {
            return false;
        }
        match self.text("/spec/loadBalancerClass") {
            Some(class) => class.starts_with("kube-vip.io/"),
            // Without a class, any load balancer may serve it, so only kube-vip's annotation shows that it is ours.
            None => self.address_annotation().is_some(),
        }
    }

    /// Whether any load balancer has given it an address or a host name.
    pub(super) fn has_ingress(&self) -> bool {
        self.0.pointer("/status/loadBalancer/ingress/0").is_some()
    }

    /// Whether it has no class, so that any load balancer may serve it.
    pub(super) fn is_unclassified(&self) -> bool {
        self.text("/spec/loadBalancerClass").is_none() && !self.is_ignored()
    }

    fn is_ignored(&self) -> bool {
        self.text("/metadata/annotations/kube-vip.io~1ignore") == Some("true")
    }

    /// The addresses that it requests or has.
    pub(super) fn addresses(&self) -> BTreeSet<IpAddr> {
        let texts = self.requested_addresses().chain(self.ingress_addresses());
        let addresses = texts.filter_map(|text| text.parse::<IpAddr>().ok());
        // The unspecified address is a request for DHCP.
        addresses.filter(|address| !address.is_unspecified()).collect()
    }

    /// The annotation takes precedence over the deprecated field of the spec.
    fn requested_addresses(&self) -> impl Iterator<Item = &str> {
        let list = self.address_annotation().or(self.text("/spec/loadBalancerIP"));
        list.into_iter().flat_map(listed)
    }

    fn ingress_addresses(&self) -> impl Iterator<Item = &str> {
        let ingress = self.0.pointer("/status/loadBalancer/ingress").and_then(Value::as_array);
        ingress.into_iter().flatten().filter_map(|entry| entry.get("ip")?.as_str())
    }
}
