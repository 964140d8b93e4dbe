//! The CustomResourceDefinitions for clusters that never had MetalLB's.

use kube::Resource as _;
use serde_json::{Value, json};

use super::object::{GROUP, Kind, Object};
use super::schema::Schema as _;
use super::specs::{BfdSpec, BgpSpec, BgpStatus, CommunitySpec, L2Spec, L2Status, PeerSpec, PoolSpec, PoolStatus};

/// A column of `kubectl get`.
struct Column {
    name: &'static str,
    /// The OpenAPI type.
    kind: &'static str,
    /// The JSON path of the value.
    path: &'static str,
}

const POOL_COLUMNS: &[Column] = &[
    Column { name: "Addresses", kind: "string", path: ".spec.addresses" },
    Column { name: "Auto Assign", kind: "boolean", path: ".spec.autoAssign" },
    Column { name: "Assigned IPv4", kind: "integer", path: ".status.assignedIPv4" },
    Column { name: "Available IPv4", kind: "integer", path: ".status.availableIPv4" },
];
const POOLS: Column = Column { name: "Pools", kind: "string", path: ".spec.ipAddressPools" };
const L2_COLUMNS: &[Column] = &[POOLS, Column { name: "Interfaces", kind: "string", path: ".spec.interfaces" }];
const BGP_COLUMNS: &[Column] = &[POOLS, Column { name: "Peers", kind: "string", path: ".spec.peers" }];
const PEER_COLUMNS: &[Column] = &[
    Column { name: "Address", kind: "string", path: ".spec.peerAddress" },
    Column { name: "ASN", kind: "integer", path: ".spec.peerASN" },
];
const STATUS_COLUMNS: &[Column] = &[
    Column { name: "Node", kind: "string", path: ".status.node" },
    Column { name: "Service Name", kind: "string", path: ".status.serviceName" },
    Column { name: "Service Namespace", kind: "string", path: ".status.serviceNamespace" },
];

/// The definitions of the configuration and status kinds.
pub fn definitions() -> [Value; 8] {
    [
        definition(Kind::Pool, PoolSpec::schema(), PoolStatus::schema(), POOL_COLUMNS),
        definition(Kind::L2Advertisement, L2Spec::schema(), empty_schema(), L2_COLUMNS),
        definition(Kind::BgpAdvertisement, BgpSpec::schema(), empty_schema(), BGP_COLUMNS),
        definition(Kind::Peer, PeerSpec::schema(), empty_schema(), PEER_COLUMNS),
        definition(Kind::BfdProfile, BfdSpec::schema(), empty_schema(), &[]),
        definition(Kind::Community, CommunitySpec::schema(), empty_schema(), &[]),
        definition(Kind::L2Status, empty_schema(), L2Status::schema(), STATUS_COLUMNS),
        definition(Kind::BgpStatus, empty_schema(), BgpStatus::schema(), STATUS_COLUMNS),
    ]
}

/// The fields of the older BGPPeer are a subset of the newer one's, so both share a schema and need no conversion.
fn served_versions(kind: Kind) -> &'static [&'static str] {
    if kind == Kind::Peer { &["v1beta1", "v1beta2"] } else { &["v1beta1"] }
}

/// The schema of a spec or a status that has no fields.
fn empty_schema() -> Value {
    json!({"type": "object"})
}

fn definition(kind: Kind, spec: Value, status: Value, columns: &[Column]) -> Value {
    let columns: Vec<Value> = columns
        .iter()
        .map(|Column { name, kind, path }| json!({"name": name, "type": kind, "jsonPath": path}))
        .collect();

    let stored_version = Object::version(&kind);
    let mut versions = Vec::new();
    for name in served_versions(kind) {
        versions.push(json!({
            "name": name,
            "served": true,
            "storage": *name == stored_version,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}},
            "subresources": {"status": {}},
            "additionalPrinterColumns": columns,
        }));
    }

    json!({
        "apiVersion": Kind::Definition.api_version(),
        "kind": Kind::Definition.name(),
        "metadata": {"name": kind.definition()},
        "spec": {
            "group": GROUP,
            "names": {"kind": kind.name(), "plural": kind.plural()},
            "scope": "Namespaced",
            "conversion": {"strategy": "None"},
            "versions": versions,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_definition_stores_the_version_that_vipcast_uses_and_has_a_status() {
        let kinds = Kind::CONFIGURATION.into_iter().chain([Kind::L2Status, Kind::BgpStatus]);
        for (kind, definition) in kinds.zip(definitions()) {
            let spec = &definition["spec"];
            assert_eq!(definition["metadata"]["name"], format!("{}.metallb.io", kind.plural()));
            assert_eq!(spec["names"], json!({"kind": kind.name(), "plural": kind.plural()}));
            assert_eq!(spec["scope"], "Namespaced");

            let versions = spec["versions"].as_array().unwrap().iter();
            let versions = versions.map(|one| json!([one["name"], one["served"], one["storage"], one["subresources"]]));
            let version = |name: &str, is_stored: bool| json!([name, true, is_stored, {"status": {}}]);
            let expected = match kind {
                Kind::Peer => vec![version("v1beta1", false), version("v1beta2", true)],
                _ => vec![version("v1beta1", true)],
            };
            assert_eq!(Vec::from_iter(versions), expected, "{kind:?}");
        }
    }
}
