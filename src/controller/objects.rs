//! The parts of a Service that the watch deserializes, and their conversion to a [`ServiceObject`].
//!
//! A list holds all Services of a cluster at once, so the full types of `k8s-openapi` would take too much memory.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kube::api::ObjectMeta;
use serde::Deserialize;

use crate::base::vip::ObjectName;
use crate::controller::egress::Pods;
use crate::controller::readiness::API_SERVICE;
use crate::controller::reconcile::SliceSummary;
use crate::controller::request::{IPV6_FAMILY, or_default};
use crate::controller::{Readiness, ServiceObject, ServiceSpec, ServiceStatus};
use crate::integrations::kube::partial::{metadata, resource};
use crate::ownership::placement::hints::Labels;

/// The finalizer that delays the deletion of a Service until a cloud provider has cleaned up.
pub(super) const CLEANUP: &str = "service.kubernetes.io/load-balancer-cleanup";

/// A Service.
#[derive(Clone, Debug, Deserialize)]
pub struct Service {
    #[serde(deserialize_with = "metadata")]
    metadata: ObjectMeta,
    #[serde(default, deserialize_with = "or_default")]
    spec: ServiceSpec,
    #[serde(default, deserialize_with = "or_default")]
    status: ServiceStatus,
}

resource!(Service, NamespaceResourceScope, "Service", "", "services");

/// Converts a Service to the model.
#[must_use]
pub fn object(Service { metadata, spec, status }: Service) -> ServiceObject {
    let is_deleted = metadata.deletion_timestamp.is_some();
    ServiceObject {
        is_deleted,
        awaits_cleanup: is_deleted && metadata.finalizers.iter().flatten().any(|finalizer| finalizer == CLEANUP),
        name: metadata.name.unwrap_or_default(),
        namespace: metadata.namespace.unwrap_or_default(),
        uid: metadata.uid.unwrap_or_default(),
        created: metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
        annotations: metadata.annotations.unwrap_or_default(),
        spec,
        status,
    }
}

/// Like [`object`], but without the parts that have no effect on this Service. A list holds all Services at once.
fn trimmed_object(service: Service) -> ServiceObject {
    let mut object = object(service);
    let is_load_balancer = object.spec.is_load_balancer();
    if !is_load_balancer {
        object.annotations.clear();
        object.spec.ports = Vec::new();
    }
    // The selector matters only with policy Local, where it restricts the sharing of addresses.
    if !is_load_balancer || !object.spec.is_local() {
        object.spec.selector.clear();
    }
    object
}

/// What reconciliation reads from a Service.
pub(super) struct WatchedService {
    pub(super) object: ServiceObject,
    pub(super) labels: Labels,
}

impl WatchedService {
    pub(super) fn without_labels(service: Service) -> Self {
        Self { object: trimmed_object(service), labels: Labels::new() }
    }

    /// Keeps the labels of a load balancer, by which pool objects and advertisements select it.
    pub(super) fn with_labels(mut service: Service) -> Self {
        let labels = if service.spec.is_load_balancer() { service.metadata.labels.take() } else { None };
        Self { object: trimmed_object(service), labels: labels.unwrap_or_default() }
    }
}

// The parts of EndpointSlices and Endpoints that vipcast reads, and their conversion to one summary.
//
// Endpoints is the older API. It is used if the flags ask for it, or if the account may not list EndpointSlices.

/// The label of a slice that names its Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// An `EndpointSlice`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Slice {
    #[serde(deserialize_with = "metadata")]
    metadata: ObjectMeta,
    #[serde(default, rename = "addressType")]
    address_type: String,
    #[serde(default, deserialize_with = "or_default")]
    endpoints: Vec<Endpoint>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Endpoint {
    #[serde(default, deserialize_with = "or_default")]
    addresses: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    conditions: Conditions,
    node_name: Option<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct Conditions {
    ready: Option<bool>,
    serving: Option<bool>,
}

/// An unset condition counts as true (see EndpointConditions), except that `serving` follows `ready`.
impl Conditions {
    fn is_ready(&self) -> bool {
        self.ready.unwrap_or(true)
    }

    fn is_serving(&self) -> bool {
        self.serving.unwrap_or(self.is_ready())
    }
}

/// An `Endpoints` object.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Endpoints {
    #[serde(deserialize_with = "metadata")]
    metadata: ObjectMeta,
    #[serde(default, deserialize_with = "or_default")]
    subsets: Vec<Subset>,
}

#[derive(Clone, Debug, Deserialize)]
struct Subset {
    /// The ready addresses.
    #[serde(default, deserialize_with = "or_default")]
    addresses: Vec<Address>,
    #[serde(default, deserialize_with = "or_default", rename = "notReadyAddresses")]
    not_ready: Vec<Address>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Address {
    ip: String,
    node_name: Option<String>,
}

resource!(Slice, NamespaceResourceScope, "EndpointSlice", "discovery.k8s.io", "endpointslices");
resource!(Endpoints, NamespaceResourceScope, "Endpoints", "", "endpoints");

/// What reconciliation reads from an EndpointSlice or Endpoints object.
pub(super) struct EndpointObject {
    pub(super) service: ObjectName,
    pub(super) summary: SliceSummary,
    /// The address and the node of each endpoint.
    pub(super) pods: Vec<(IpAddr, String)>,
}

impl EndpointObject {
    pub(super) fn of_slice(slice: Slice) -> Option<Self> {
        let NamedReadiness { service, name, readiness } = slice_readiness(&slice)?;
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.is_ready());
        let summary = summarize(name, &readiness, ready.filter_map(|endpoint| endpoint.node_name.as_ref()));
        Some(Self { service, summary, pods: Vec::from_iter(pods_of_slice(&slice)) })
    }

    pub(super) fn of_endpoints(endpoints: Endpoints) -> Option<Self> {
        let NamedReadiness { service, name, readiness } = endpoints_readiness(&endpoints)?;
        let pods = Vec::from_iter(pods_of_endpoints(&endpoints));
        let ready = endpoints.subsets.iter().flat_map(|subset| &subset.addresses);
        let summary = summarize(name, &readiness, ready.filter_map(|address| address.node_name.as_ref()));
        Some(Self { service, summary, pods })
    }
}

/// The readiness that one object reports for its Service.
struct NamedReadiness {
    service: ObjectName,
    /// The name of the EndpointSlice or Endpoints object.
    name: String,
    readiness: Readiness,
}

/// The summary of the object with this name. `ready_nodes` has the node of each ready endpoint.
fn summarize<'a>(name: String, readiness: &Readiness, ready_nodes: impl Iterator<Item = &'a String>) -> SliceSummary {
    let mut counts = BTreeMap::<String, u32>::new();
    for node in ready_nodes {
        *counts.entry(node.to_lowercase()).or_default() += 1;
    }
    SliceSummary::counted(name, readiness, |node| counts.get(node).copied().unwrap_or_default())
}

/// The readiness of a slice; `None` if it belongs to no Service.
fn slice_readiness(slice: &Slice) -> Option<NamedReadiness> {
    let meta = &slice.metadata;
    let service = meta.labels.as_ref()?.get(SERVICE_NAME_LABEL)?;
    let mut readiness = Readiness { is_v6: Some(slice.address_type == IPV6_FAMILY), ..Readiness::default() };
    for Endpoint { node_name, conditions, .. } in &slice.endpoints {
        readiness.add_endpoint(node_name.as_deref(), conditions.is_ready(), conditions.is_serving());
    }
    let service = ObjectName::new(meta.namespace.as_deref()?, service);
    // This Service's endpoints are the API servers, whose addresses no Service may have.
    if service.parts() == API_SERVICE {
        let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        readiness.servers = addresses.filter_map(|address| address.parse().ok()).collect();
    }
    Some(NamedReadiness { service, name: meta.name.clone()?, readiness })
}

/// The readiness of an Endpoints object.
fn endpoints_readiness(endpoints: &Endpoints) -> Option<NamedReadiness> {
    let namespace = endpoints.metadata.namespace.as_deref()?;
    let name = endpoints.metadata.name.as_deref()?;
    let mut readiness = Readiness::default();
    for address in endpoints.subsets.iter().flat_map(|subset| &subset.addresses) {
        // These are the ready addresses, which are serving too.
        readiness.add_endpoint(address.node_name.as_deref(), true, true);
        if (namespace, name) == API_SERVICE
            && let Ok(ip) = address.ip.parse()
        {
            readiness.servers.insert(ip);
        }
    }
    Some(NamedReadiness { service: ObjectName::new(namespace, name), name: name.to_owned(), readiness })
}

/// The endpoints of a slice that are on a node, ready or not.
fn pods_of_slice(slice: &Slice) -> Pods {
    slice
        .endpoints
        .iter()
        .filter_map(|endpoint| parse_pod(endpoint.addresses.first()?, endpoint.node_name.as_ref()))
        .collect()
}

/// The endpoints of an Endpoints object that are on a node, ready or not.
fn pods_of_endpoints(endpoints: &Endpoints) -> Pods {
    let all = endpoints.subsets.iter().flat_map(|subset| subset.addresses.iter().chain(&subset.not_ready));
    all.filter_map(|address| parse_pod(&address.ip, address.node_name.as_ref())).collect()
}

fn parse_pod(address: &str, node: Option<&String>) -> Option<(IpAddr, String)> {
    Some((address.parse().ok()?, node?.to_lowercase()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_service_with_the_finalizer_awaits_cleanup() {
        let of = |meta: &str| {
            let service: Service = serde_json::from_str(&format!(r#"{{"metadata": {{{meta}}}}}"#)).unwrap();
            let object = object(service);
            (object.is_deleted, object.awaits_cleanup)
        };
        let finalizers = format!(r#""finalizers": ["other", "{CLEANUP}"]"#);
        let deleted = r#""deletionTimestamp": "2026-01-01T00:00:00Z""#;
        assert_eq!([of(&finalizers), of(deleted)], [(false, false), (true, false)]);
        assert_eq!(of(&format!("{finalizers}, {deleted}")), (true, true));
    }

    #[test]
    fn trimming_a_service_does_not_change_its_request() {
        let config = crate::controller::reconcile::tests::config(crate::settings::Election::None);
        for (kind, policy) in [("LoadBalancer", "Local"), ("LoadBalancer", "Cluster"), ("NodePort", "Local")] {
            let service: Service = serde_json::from_value(serde_json::json!({
                "metadata": {"annotations": {"kube-vip.io/loadbalancerIPs": "10.0.0.1"}},
                "spec": {"type": kind, "externalTrafficPolicy": policy, "selector": {"app": "web"}, "ports": [{"port": 80}]},
            }))
            .unwrap();
            let [full, trimmed] = [object(service.clone()), trimmed_object(service)];
            assert_eq!(crate::controller::read(&trimmed, &config), crate::controller::read(&full, &config));
        }
    }

    #[test]
    fn null_fields_are_read_as_empty() {
        let meta = r#""metadata": {"name": "a", "namespace": "b"}"#;
        let nulls = r#""spec": {"type": "LoadBalancer", "ports": null, "ipFamilies": null, "loadBalancerIP": null},
                       "status": {"loadBalancer": {"ingress": null}, "conditions": null}"#;
        for rest in [nulls, r#""spec": null, "status": null"#, r#""status": {"loadBalancer": null}"#] {
            let service: Service = serde_json::from_str(&format!("{{{meta}, {rest}}}")).unwrap();
            assert_eq!(object(service).spec.ports, []);
        }
    }
}

#[cfg(test)]
mod endpoints_tests {
    use super::*;

    #[test]
    fn endpoints_yield_the_ready_nodes_and_the_api_servers() {
        let text = r#"{"metadata": {"name": "kubernetes", "namespace": "default"}, "subsets": [{
            "addresses": [{"ip": "10.0.0.1", "nodeName": "n1"}], "notReadyAddresses": [{"ip": "10.0.0.2", "nodeName": "n2"}]}]}"#;
        let NamedReadiness { readiness, .. } = endpoints_readiness(&serde_json::from_str(text).unwrap()).unwrap();
        assert_eq!(*readiness.nodes(), ["n1".to_owned()].into());
        assert_eq!(readiness.servers, [[10, 0, 0, 1].into()].into());
        assert_eq!(
            pods_of_endpoints(&serde_json::from_str(text).unwrap()).into_values().collect::<Vec<_>>(),
            ["n1", "n2"]
        );
    }

    #[test]
    fn the_endpoints_of_a_slice_are_of_one_family() {
        let meta = r#"{"name": "a", "namespace": "b", "labels": {"kubernetes.io/service-name": "web"}}"#;
        let family = |kind: &str| {
            let text = format!(r#"{{"metadata": {meta}, "addressType": "{kind}", "endpoints": []}}"#);
            slice_readiness(&serde_json::from_str(&text).unwrap()).unwrap().readiness.is_v6
        };
        assert_eq!([family("IPv4"), family("IPv6")], [Some(false), Some(true)]);
    }

    #[test]
    fn null_fields_are_read_as_empty() {
        let meta = r#""metadata": {"name": "a", "namespace": "b", "labels": {"kubernetes.io/service-name": "web"}}"#;
        let slice = |rest: &str| {
            let slice: Slice = serde_json::from_str(&format!("{{{meta}, {rest}}}")).unwrap();
            slice_readiness(&slice).unwrap().readiness.nodes().len()
        };
        assert_eq!(slice(r#""endpoints": null"#), 0);
        assert_eq!(slice(r#""endpoints": [{"addresses": null, "conditions": null, "nodeName": "n1"}]"#), 1);
    }
}
