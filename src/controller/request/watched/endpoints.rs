//! The parts of EndpointSlices and Endpoints that vipcast reads, and their conversion to one summary. Pure.
//!
//! Endpoints is the older API. It is used if the flags ask for it, or if the account may not list EndpointSlices.

use std::collections::BTreeMap;
use std::net::IpAddr;

use kube::api::ObjectMeta;
use serde::Deserialize;

use crate::request::egress::Pods;
use crate::request::endpoints::SliceSummary;
use crate::request::readiness::API_SERVICE;
use crate::request::{Readiness, or_default};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::partial::{metadata, resource};

/// The label of a slice that names its Service.
const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";

/// An `EndpointSlice`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Slice {
    #[serde(deserialize_with = "metadata")]
    pub metadata: ObjectMeta,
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
pub(crate) struct Endpoints {
    #[serde(deserialize_with = "metadata")]
    pub metadata: ObjectMeta,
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
pub(crate) struct EndpointObject {
    pub(crate) service: ObjectName,
    pub(crate) summary: SliceSummary,
    /// The address and the node of each endpoint.
    pub(crate) pods: Vec<(IpAddr, String)>,
}

impl EndpointObject {
    pub(crate) fn of_slice(slice: Slice) -> Option<Self> {
        let NamedReadiness { service, name, readiness } = slice_readiness(&slice)?;
        let ready = slice.endpoints.iter().filter(|endpoint| endpoint.conditions.is_ready());
        let summary = summarize(name, &readiness, ready.filter_map(|endpoint| endpoint.node_name.as_ref()));
        Some(Self { service, summary, pods: Vec::from_iter(pods_of_slice(&slice)) })
    }

    pub(crate) fn of_endpoints(endpoints: Endpoints) -> Option<Self> {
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
    let mut readiness = Readiness { family: Some(IpVersion::named(&slice.address_type)), ..Readiness::default() };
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
            slice_readiness(&serde_json::from_str(&text).unwrap()).unwrap().readiness.family
        };
        assert_eq!([family("IPv4"), family("IPv6")], [Some(IpVersion::V4), Some(IpVersion::V6)]);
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
