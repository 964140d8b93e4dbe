//! The objects of the API that Services are made of, without what does not matter here: there may be thousands, and half of
//! each is who changed which field.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{EndpointAddress, Endpoints, NodeAddress};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use kube::Resource;
use kube::api::ObjectMeta;
use serde::{Deserialize, Deserializer};

use super::wanted::or_default;
use super::{Object, Readiness, Spec, Status};
use crate::vip::ObjectName;

/// The label of a slice that names its Service.
const SERVICE: &str = "kubernetes.io/service-name";
/// The finalizer by which a Service that is being deleted stays until a cloud provider has cleaned up.
pub(super) const CLEANUP: &str = "service.kubernetes.io/load-balancer-cleanup";

/// A Service.
#[derive(Clone, Debug, Deserialize)]
pub struct Service {
    #[serde(deserialize_with = "metadata")]
    metadata: ObjectMeta,
    #[serde(default, deserialize_with = "or_default")]
    spec: Spec,
    #[serde(default, deserialize_with = "or_default")]
    status: Status,
}

/// An `EndpointSlice`.
#[derive(Clone, Debug, Deserialize)]
pub struct Slice {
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

/// A Node.
#[derive(Clone, Debug, Deserialize)]
pub struct Node {
    #[serde(deserialize_with = "metadata")]
    metadata: ObjectMeta,
    #[serde(default, deserialize_with = "or_default")]
    status: NodeStatus,
}

#[derive(Clone, Debug, Default, Deserialize)]
struct NodeStatus {
    #[serde(default, deserialize_with = "or_default")]
    addresses: Vec<NodeAddress>,
}

/// `ObjectMeta` without `managedFields`.
fn metadata<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ObjectMeta, D::Error> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Meta {
        name: Option<String>,
        namespace: Option<String>,
        uid: Option<String>,
        resource_version: Option<String>,
        creation_timestamp: Option<Time>,
        deletion_timestamp: Option<Time>,
        finalizers: Option<Vec<String>>,
        labels: Option<BTreeMap<String, String>>,
        annotations: Option<BTreeMap<String, String>>,
    }
    let meta = Meta::deserialize(deserializer)?;
    Ok(ObjectMeta {
        name: meta.name,
        namespace: meta.namespace,
        uid: meta.uid,
        resource_version: meta.resource_version,
        creation_timestamp: meta.creation_timestamp,
        deletion_timestamp: meta.deletion_timestamp,
        finalizers: meta.finalizers,
        labels: meta.labels,
        annotations: meta.annotations,
        ..ObjectMeta::default()
    })
}

macro_rules! resource {
    ($type:ident, $scope:ident, $kind:literal, $group:literal, $plural:literal) => {
        impl Resource for $type {
            type DynamicType = ();
            type Scope = $scope;

            fn kind(_: &()) -> Cow<'_, str> {
                $kind.into()
            }

            fn group(_: &()) -> Cow<'_, str> {
                $group.into()
            }

            fn version(_: &()) -> Cow<'_, str> {
                "v1".into()
            }

            fn plural(_: &()) -> Cow<'_, str> {
                $plural.into()
            }

            fn meta(&self) -> &ObjectMeta {
                &self.metadata
            }

            fn meta_mut(&mut self) -> &mut ObjectMeta {
                &mut self.metadata
            }
        }
    };
}

resource!(Service, NamespaceResourceScope, "Service", "", "services");
resource!(Slice, NamespaceResourceScope, "EndpointSlice", "discovery.k8s.io", "endpointslices");
resource!(Node, ClusterResourceScope, "Node", "", "nodes");

/// What matters of it.
#[must_use]
pub fn object(Service { metadata, spec, status }: Service) -> Object {
    let is_deleted = metadata.deletion_timestamp.is_some();
    Object {
        is_deleted,
        awaits_cleanup: is_deleted && metadata.finalizers.iter().flatten().any(|one| one == CLEANUP),
        name: metadata.name.unwrap_or_default(),
        namespace: metadata.namespace.unwrap_or_default(),
        uid: metadata.uid.unwrap_or_default(),
        created: metadata.creation_timestamp.map_or(0, |time| time.0.as_second()),
        annotations: metadata.annotations.unwrap_or_default(),
        spec,
        status,
    }
}

/// A Node's name, and its addresses.
#[must_use]
pub fn addresses_of(node: Node) -> (String, Vec<IpAddr>) {
    // Names are among them.
    let addresses = node.status.addresses.iter().filter_map(|one| one.address.parse().ok()).collect();
    (node.metadata.name.unwrap_or_default(), addresses)
}

/// What a slice says: of which Service, and the slice's name. `None`: it is no Service's.
#[must_use]
pub fn ready_of_slice(slice: &Slice) -> Option<(ObjectName, String, Readiness)> {
    let meta = &slice.metadata;
    let service = meta.labels.as_ref()?.get(SERVICE)?;
    let mut readiness = Readiness { is_v6: Some(slice.address_type == "IPv6"), ..Readiness::default() };
    for endpoint in &slice.endpoints {
        // What is not said is as good as said (EndpointConditions).
        let ready = endpoint.conditions.ready.unwrap_or(true);
        let serves = endpoint.conditions.serving.unwrap_or(ready);
        readiness.see(endpoint.node_name.as_deref(), ready, serves);
    }
    let service = ObjectName::new(meta.namespace.as_deref()?, service);
    if service.parts() == ("default", "kubernetes") {
        let addresses = slice.endpoints.iter().flat_map(|endpoint| &endpoint.addresses);
        readiness.servers = addresses.filter_map(|address| address.parse().ok()).collect();
    }
    Some((service, meta.name.clone()?, readiness))
}

/// What Endpoints say, which have the name of their Service.
#[must_use]
pub fn ready_of_endpoints(endpoints: &Endpoints) -> Option<(ObjectName, String, Readiness)> {
    let (namespace, name) = (endpoints.metadata.namespace.as_deref()?, endpoints.metadata.name.as_deref()?);
    let mut readiness = Readiness::default();
    for subset in endpoints.subsets.iter().flatten() {
        let mut see = |addresses: &Option<Vec<EndpointAddress>>, ready| {
            for address in addresses.iter().flatten() {
                readiness.see(address.node_name.as_deref(), ready, ready);
            }
        };
        see(&subset.addresses, true);
        see(&subset.not_ready_addresses, false);
    }
    Some((ObjectName::new(namespace, name), name.to_owned(), readiness))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_is_being_deleted_may_wait_for_a_cloud_provider() {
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
    fn a_node_has_its_addresses_but_not_its_names() {
        let all = r#"[{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.0.1"}]"#;
        let node = format!(r#"{{"metadata": {{"name": "n1"}}, "status": {{"addresses": {all}}}}}"#);
        let expected = ("n1".to_owned(), vec!["10.0.0.1".parse().unwrap()]);
        assert_eq!(addresses_of(serde_json::from_str(&node).unwrap()), expected);
    }

    #[test]
    fn the_endpoints_of_a_slice_are_of_one_family() {
        let meta = r#"{"name": "a", "namespace": "b", "labels": {"kubernetes.io/service-name": "web"}}"#;
        let family = |kind: &str| {
            let text = format!(r#"{{"metadata": {meta}, "addressType": "{kind}", "endpoints": []}}"#);
            ready_of_slice(&serde_json::from_str(&text).unwrap()).unwrap().2.is_v6
        };
        assert_eq!([family("IPv4"), family("IPv6")], [Some(false), Some(true)]);
    }

    #[test]
    fn null_is_nothing_as_go_writes_it() {
        let meta = r#""metadata": {"name": "a", "namespace": "b", "labels": {"kubernetes.io/service-name": "web"}}"#;
        let slice = |rest: &str| {
            let slice: Slice = serde_json::from_str(&format!("{{{meta}, {rest}}}")).unwrap();
            ready_of_slice(&slice).unwrap().2.nodes().len()
        };
        assert_eq!(slice(r#""endpoints": null"#), 0);
        assert_eq!(slice(r#""endpoints": [{"addresses": null, "conditions": null, "nodeName": "n1"}]"#), 1);
        let nulls = r#""spec": {"type": "LoadBalancer", "ports": null, "ipFamilies": null, "loadBalancerIP": null},
                       "status": {"loadBalancer": {"ingress": null}, "conditions": null}"#;
        for rest in [nulls, r#""spec": null, "status": null"#, r#""status": {"loadBalancer": null}"#] {
            let service: Service = serde_json::from_str(&format!("{{{meta}, {rest}}}")).unwrap();
            assert_eq!(object(service).spec.ports, []);
        }
    }
}
