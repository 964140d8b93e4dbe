//! Converts between Lease objects and the elector's records.

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;

use vipcast_ownership_core::election::record::{MicroTime, Record, Spec, Version};
use vipcast_settings::LeaseConfig;

/// Converts a Lease. Other metadata is carried as JSON, except the managed fields, which the server maintains.
pub(super) fn to_record(mut lease: Lease) -> Record {
    let version = Version(lease.metadata.resource_version.take().unwrap_or_default());
    let annotations = lease.metadata.annotations.take().unwrap_or_default();
    lease.metadata.managed_fields = None;
    let uid = lease.metadata.uid.clone().unwrap_or_default();
    let spec = lease.spec.unwrap_or_default();

    Record {
        version,
        uid,
        spec: Spec {
            holder: spec.holder_identity,
            duration_seconds: spec.lease_duration_seconds,
            acquire_time: spec.acquire_time.as_ref().map(to_record_time),
            renew_time: spec.renew_time.as_ref().map(to_record_time),
            transitions: spec.lease_transitions,
            strategy: spec.strategy,
            preferred_holder: spec.preferred_holder,
        },
        annotations,
        metadata: serde_json::to_string(&lease.metadata).unwrap_or_default(),
    }
}

/// Builds the Lease for `record`. Without a version it is a new object.
pub(super) fn to_lease(record: &Record, config: &LeaseConfig) -> Lease {
    let other_metadata: ObjectMeta = serde_json::from_str(&record.metadata).unwrap_or_default();
    let spec = record.spec.clone();
    Lease {
        metadata: ObjectMeta {
            name: Some(config.name.clone()),
            namespace: Some(config.namespace.clone()),
            resource_version: if record.is_new() { None } else { Some(record.version.0.clone()) },
            annotations: Some(record.annotations.clone()),
            ..other_metadata
        },
        spec: Some(LeaseSpec {
            holder_identity: spec.holder,
            lease_duration_seconds: spec.duration_seconds,
            acquire_time: spec.acquire_time.and_then(to_api_time),
            renew_time: spec.renew_time.and_then(to_api_time),
            lease_transitions: spec.transitions,
            strategy: spec.strategy,
            preferred_holder: spec.preferred_holder,
        }),
    }
}

fn to_record_time(time: &meta::MicroTime) -> MicroTime {
    MicroTime(time.0.as_microsecond())
}

/// `None` beyond the years that can be written (-9999 to 9999).
fn to_api_time(MicroTime(micros): MicroTime) -> Option<meta::MicroTime> {
    Timestamp::from_microsecond(micros).ok().map(meta::MicroTime)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use vipcast_settings::testing::config;

    #[test]
    fn a_write_keeps_every_field_but_the_managed_ones() {
        let expected = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {
                "name": "plndr-cp-lock", "namespace": "kube-system", "uid": "u", "resourceVersion": "7",
                "labels": {"a": "b"}, "annotations": {"c": "d"}, "finalizers": ["e"],
            },
            "spec": {
                "holderIdentity": "n1", "leaseDurationSeconds": 5, "leaseTransitions": 3,
                "acquireTime": "2026-01-01T00:00:00.000001Z", "renewTime": "2026-01-02T00:00:00.000002Z",
                "strategy": "OldestEmulationVersion", "preferredHolder": "n2",
            },
        });
        let mut stored = expected.clone();
        stored["metadata"]["managedFields"] = json!([{"manager": "kubectl"}]);
        let record = to_record(serde_json::from_value(stored).unwrap());
        assert_eq!((record.uid.as_str(), record.version.0.as_str()), ("u", "7"));
        let election = config(&[("leaderElection", "true")], &[]).election.unwrap();
        assert_eq!(json!(to_lease(&record, &election)), expected);
    }
}
