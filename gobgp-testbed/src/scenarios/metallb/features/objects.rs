//! The network of the scenario, and MetalLB's objects that describe it.

use serde_json::{Value, json};

use crate::lab::{NODE_AS, Net};
use crate::parts::bfd::Bfd;
use crate::parts::metallb::{NAMESPACE, object};
use crate::parts::router::RouterKind;

/// The host numbers of the additional routers.
pub(super) const FAR_LEAF: u8 = 6;
pub(super) const SPINE: u8 = 7;
pub(super) const FAR_LEAF_AS: u32 = 65010;
pub(super) const SPINE_AS: u32 = 65020;
pub(super) const FAR_NODE_AS: u32 = 65100;
/// The BFD timers at both ends of the far leaf's session. The detection time outlasts the scenario's partitions.
pub(super) const FAR_BFD: Bfd = Bfd { tx: 300, rx: 300, multiplier: 100 };

/// The valid configuration: two pools with their advertisements, and a peer for each router.
pub(super) fn configuration() -> Vec<Value> {
    let near_leaf = json!({
        "myASN": NODE_AS, "peerASN": RouterKind::Bird.asn(), "peerAddress": RouterKind::Bird.address(),
        "nodeSelectors": [{"matchExpressions": [{"key": "rack", "operator": "In", "values": ["r1", "r2"]}]}],
    });
    let far_leaf = json!({
        "myASN": FAR_NODE_AS, "peerASN": FAR_LEAF_AS, "peerAddress": Net::Data.v4(FAR_LEAF),
        "nodeSelectors": [{"matchLabels": {"rack": "r3"}}], "passwordSecret": {"name": "far-leaf"}, "bfdProfile": "far-leaf",
    });
    vec![
        pool("lan", "10.77.0.100/31"),
        pool("routed", "10.90.0.1-10.90.0.9"),
        object("L2Advertisement", "lan", json!({"ipAddressPools": ["lan"]})),
        object("BGPAdvertisement", "routed", json!({"ipAddressPools": ["routed"]})),
        bfd_profile(FAR_BFD),
        object("BGPPeer", "near-leaf", near_leaf),
        object("BGPPeer", "far-leaf", far_leaf),
        spine_peer("90s"),
    ]
}

pub(super) fn pool(name: &str, addresses: &str) -> Value {
    object("IPAddressPool", name, json!({"addresses": [addresses]}))
}

pub(super) fn spine_peer(hold_time: &str) -> Value {
    let spec =
        json!({"myASN": NODE_AS, "peerASN": SPINE_AS, "peerAddress": Net::Data.v4(SPINE), "holdTime": hold_time});
    object("BGPPeer", "spine", spec)
}

/// The BFDProfile of the far leaf.
pub(super) fn bfd_profile(timers: Bfd) -> Value {
    let Bfd { tx, rx, multiplier } = timers;
    let spec = json!({"transmitInterval": tx, "receiveInterval": rx, "detectMultiplier": multiplier});
    object("BFDProfile", "far-leaf", spec)
}

/// The Secret with the far leaf's password.
pub(super) fn secret(password: &str) -> Value {
    let metadata = json!({"name": "far-leaf", "namespace": NAMESPACE});
    let data = json!({"password": password});
    json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "kubernetes.io/basic-auth",
        "metadata": metadata,
        "stringData": data,
    })
}
