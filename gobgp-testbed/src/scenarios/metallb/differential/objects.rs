//! The Services, EndpointSlices and Nodes that the edits write.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde_json::{Value, json};

/// Load balancers announce nothing from a Node with this label.
const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// How a Service asks for its address.
#[derive(Clone, Copy, Default)]
pub(super) enum Request {
    #[default]
    Any,
    Pool(&'static str),
    /// In the annotation `loadBalancerIPs`.
    Annotation(Ipv4Addr),
    /// In `spec.loadBalancerIP`.
    SpecField(Ipv4Addr),
}

/// The properties of a generated Service that edits can vary.
#[derive(Clone, Default)]
pub(super) struct ServiceSpec {
    pub(super) name: String,
    pub(super) namespace: &'static str,
    /// A label that pools and advertisements select. Every generated Service has it.
    pub(super) tier: &'static str,
    /// MetalLB's current or former prefix.
    pub(super) annotation_prefix: &'static str,
    /// The value of `spec.ipFamilyPolicy`.
    pub(super) family_policy: &'static str,
    pub(super) request: Request,
    /// Services with the same key may share an address.
    pub(super) sharing_key: Option<&'static str>,
    pub(super) port: u16,
    /// Whether `externalTrafficPolicy` is `Local`.
    pub(super) is_local: bool,
    /// Whether the type is `ClusterIP` instead of `LoadBalancer`.
    pub(super) is_cluster_ip: bool,
}

impl ServiceSpec {
    fn annotation_key(&self, name: &str) -> String {
        format!("{}/{name}", self.annotation_prefix)
    }

    pub(super) fn object(&self) -> Value {
        let mut annotations = BTreeMap::new();
        let mut spec = BTreeMap::from([
            ("ports", json!([{"port": self.port, "protocol": "TCP"}])),
            ("selector", json!({"app": self.name})),
            ("ipFamilyPolicy", json!(self.family_policy)),
        ]);

        if let Some(key) = self.sharing_key {
            annotations.insert(self.annotation_key("allow-shared-ip"), key.to_owned());
        }
        match self.request {
            Request::Any => {}
            Request::Pool(pool) => {
                annotations.insert(self.annotation_key("address-pool"), pool.to_owned());
            }
            Request::Annotation(address) => {
                annotations.insert(self.annotation_key("loadBalancerIPs"), address.to_string());
            }
            Request::SpecField(address) => {
                spec.insert("loadBalancerIP", json!(address));
            }
        }
        if !self.is_cluster_ip {
            spec.insert("type", json!("LoadBalancer"));
            spec.insert("externalTrafficPolicy", json!(if self.is_local { "Local" } else { "Cluster" }));
        }

        let labels = json!({"tier": self.tier});
        let metadata =
            json!({"name": self.name, "namespace": self.namespace, "labels": labels, "annotations": annotations});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
    }
}

/// A Service in the namespace `default` that requests this pool.
pub(super) fn service_from_pool(name: &str, pool: &'static str) -> Value {
    let service = ServiceSpec {
        name: name.to_owned(),
        namespace: "default",
        annotation_prefix: "metallb.io",
        family_policy: "SingleStack",
        request: Request::Pool(pool),
        port: 80,
        ..ServiceSpec::default()
    };
    service.object()
}

/// A Service's EndpointSlice, with a ready endpoint on each of these nodes.
pub(super) fn endpoint_slice(namespace: &str, service: &str, nodes: &[u8]) -> Value {
    let endpoint = |node| json!({"addresses": [format!("10.244.{node}.1")], "nodeName": format!("n{node}")});
    let endpoints: Vec<Value> = nodes.iter().map(endpoint).collect();
    // The label `tier` marks the object for the clean-up.
    let labels = json!({"kubernetes.io/service-name": service, "tier": ""});
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": service, "namespace": namespace, "labels": labels}, "endpoints": endpoints,
    })
}

/// A Node in this rack. `excluded` is the node, if any, that is excluded from load balancers.
pub(super) fn node(number: u8, rack: u8, excluded: Option<u8>) -> Value {
    let mut labels = BTreeMap::from([("rack", format!("r{rack}"))]);
    if excluded == Some(number) {
        labels.insert(EXCLUDE_LABEL, String::new());
    }
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{number}"), "labels": labels}})
}
