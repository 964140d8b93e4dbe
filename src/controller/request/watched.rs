//! The parts of a Service that the watch deserializes, and their conversion to a [`ServiceObject`]. Pure.
//!
//! A list holds all Services of a cluster at once, so the full types of `k8s-openapi` would take too much memory.
//!
//! [`endpoints`] does the same for EndpointSlices and Endpoints.

mod endpoints;

use kube::api::ObjectMeta;
use serde::Deserialize;

pub(crate) use self::endpoints::{EndpointObject, Slice};
use super::{ServiceObject, ServiceSpec, ServiceStatus};
use crate::request::or_default;
use vipcast_base::labels::Labels;
use vipcast_integrations::kube::partial::{metadata, resource};

/// The finalizer that delays the deletion of a Service until a cloud provider has cleaned up.
pub(crate) const CLEANUP: &str = "service.kubernetes.io/load-balancer-cleanup";

/// A Service.
#[derive(Clone, Debug, Deserialize)]
pub struct Service {
    #[serde(deserialize_with = "metadata")]
    pub metadata: ObjectMeta,
    #[serde(default, deserialize_with = "or_default")]
    spec: ServiceSpec,
    #[serde(default, deserialize_with = "or_default")]
    status: ServiceStatus,
}

resource!(Service, NamespaceResourceScope, "Service", "", "services");

/// Converts a Service to the model.
#[must_use]
pub(crate) fn object(Service { metadata, spec, status }: Service) -> ServiceObject {
    ServiceObject {
        is_deleted: metadata.deletion_timestamp.is_some(),
        has_cleanup_finalizer: metadata.finalizers.iter().flatten().any(|finalizer| finalizer == CLEANUP),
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
pub(crate) struct WatchedService {
    pub(crate) object: ServiceObject,
    pub(crate) labels: Labels,
}

impl WatchedService {
    pub(crate) fn without_labels(service: Service) -> Self {
        Self { object: trimmed_object(service), labels: Labels::new() }
    }

    /// Keeps the labels of a load balancer, by which pool objects and advertisements select it.
    pub(crate) fn with_labels(mut service: Service) -> Self {
        let labels = if service.spec.is_load_balancer() { service.metadata.labels.take() } else { None };
        Self { labels: labels.unwrap_or_default(), ..Self::without_labels(service) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_deletion_and_the_cleanup_finalizer_are_read() {
        let of = |meta: &str| {
            let service: Service = serde_json::from_str(&format!(r#"{{"metadata": {{{meta}}}}}"#)).unwrap();
            let object = object(service);
            (object.is_deleted, object.has_cleanup_finalizer)
        };
        let finalizers = format!(r#""finalizers": ["other", "{CLEANUP}"]"#);
        let deleted = r#""deletionTimestamp": "2026-01-01T00:00:00Z""#;
        assert_eq!([of(&finalizers), of(deleted)], [(false, true), (true, false)]);
        assert_eq!(of(&format!("{finalizers}, {deleted}")), (true, true));
    }

    #[test]
    fn source_ranges_may_be_padded_or_null() {
        let read = |ranges: serde_json::Value| {
            let service = serde_json::json!({"metadata": {}, "spec": {"type": "LoadBalancer", "loadBalancerSourceRanges": ranges}});
            let object = WatchedService::with_labels(serde_json::from_value(service).unwrap()).object;
            let config = crate::reconcile::tests::config(vipcast_settings::Election::None);
            crate::request::read(&object, &config).unwrap().source_ranges
        };
        let expected: [ipnetwork::IpNetwork; 2] = ["10.0.0.0/8", "fd00::/8"].map(|text| text.parse().unwrap());
        assert_eq!(read(serde_json::json!([" 10.0.0.0/8 ", "fd00::/8"])), expected);
        assert_eq!(read(serde_json::Value::Null), []);
    }

    #[test]
    fn trimming_a_service_does_not_change_its_request() {
        let config = crate::reconcile::tests::config(vipcast_settings::Election::None);
        for (kind, policy) in [("LoadBalancer", "Local"), ("LoadBalancer", "Cluster"), ("NodePort", "Local")] {
            let service: Service = serde_json::from_value(serde_json::json!({
                "metadata": {"annotations": {"kube-vip.io/loadbalancerIPs": "10.0.0.1"}},
                "spec": {"type": kind, "externalTrafficPolicy": policy, "selector": {"app": "web"}, "ports": [{"port": 80}]},
            }))
            .unwrap();
            let [full, trimmed] = [object(service.clone()), trimmed_object(service)];
            assert_eq!(crate::request::read(&trimmed, &config), crate::request::read(&full, &config));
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
mod stored_tests;
