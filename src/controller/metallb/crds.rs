//! The CustomResourceDefinitions for clusters that never had MetalLB's.

use serde_json::{Value, json};

use super::object::{GROUP, Kind};
use super::schema::Schema as _;
use super::specs::{BfdSpec, BgpSpec, BgpStatus, CommunitySpec, L2Spec, L2Status, PeerSpec, PoolSpec, PoolStatus};

/// A column of `kubectl get`: its name, type and JSON path.
type Column = [&'static str; 3];

const POOL_COLUMNS: &[Column] = &[
    ["Addresses", "string", ".spec.addresses"],
    ["Auto Assign", "boolean", ".spec.autoAssign"],
    ["Assigned IPv4", "integer", ".status.assignedIPv4"],
    ["Available IPv4", "integer", ".status.availableIPv4"],
];
const POOLS: Column = ["Pools", "string", ".spec.ipAddressPools"];
const L2_COLUMNS: &[Column] = &[POOLS, ["Interfaces", "string", ".spec.interfaces"]];
const BGP_COLUMNS: &[Column] = &[POOLS, ["Peers", "string", ".spec.peers"]];
const PEER_COLUMNS: &[Column] = &[["Address", "string", ".spec.peerAddress"], ["ASN", "integer", ".spec.peerASN"]];
const STATUS_COLUMNS: &[Column] = &[
    ["Node", "string", ".status.node"],
    ["Service Name", "string", ".status.serviceName"],
    ["Service Namespace", "string", ".status.serviceNamespace"],
];

/// The definitions of the configuration and status kinds.
pub(crate) fn definitions() -> [Value; 8] {
    let empty = || json!({"type": "object"});
    [
        definition(Kind::Pool, PoolSpec::schema(), PoolStatus::schema(), POOL_COLUMNS),
        definition(Kind::L2Advertisement, L2Spec::schema(), empty(), L2_COLUMNS),
        definition(Kind::BgpAdvertisement, BgpSpec::schema(), empty(), BGP_COLUMNS),
        definition(Kind::Peer, PeerSpec::schema(), empty(), PEER_COLUMNS),
        definition(Kind::BfdProfile, BfdSpec::schema(), empty(), &[]),
        definition(Kind::Community, CommunitySpec::schema(), empty(), &[]),
        definition(Kind::L2Status, empty(), L2Status::schema(), STATUS_COLUMNS),
        definition(Kind::BgpStatus, empty(), BgpStatus::schema(), STATUS_COLUMNS),
    ]
}

fn definition(kind: Kind, spec: Value, status: Value, columns: &[Column]) -> Value {
    let columns: Vec<Value> =
        columns.iter().map(|[name, format, path]| json!({"name": name, "type": format, "jsonPath": path})).collect();
    let version = |name: &str, is_stored: bool| {
        json!({
            "name": name,
            "served": true,
            "storage": is_stored,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}},
            "subresources": {"status": {}},
            "additionalPrinterColumns": columns,
        })
    };
    // The fields of the older BGPPeer are a subset of the newer one's, so no conversion is needed.
    let versions = if kind == Kind::Peer {
        vec![version("v1beta1", false), version("v1beta2", true)]
    } else {
        vec![version("v1beta1", true)]
    };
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
