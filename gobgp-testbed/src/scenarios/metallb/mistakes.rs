//! Mistakes with MetalLB's objects appear in the status of every node, in Events and in `check`.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::lab::NODE_AS;
use crate::parts::api::NODES;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::support::services::mistakes::{RUNNING_NODES, create, expect_reported, wait_causes};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// An L2 pool whose only node is excluded, and a BGP pool whose router starts late.
pub(super) fn with_objects(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let label = |value: Value| json!({"metadata": {"labels": {"edge": "yes", EXCLUDE_LABEL: value}}});
    api.merge(&format!("{NODES}/n1"), &label(json!("")))?;
    let router = RouterConfig::new(RouterKind::Bird);
    let peer = json!({"myASN": NODE_AS, "peerASN": router.asn, "peerAddress": RouterKind::Bird.address()});
    let on_edge = json!({"ipAddressPools": ["lan"], "nodeSelectors": [{"matchLabels": {"edge": "yes"}}]});
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": ["10.77.0.200-10.77.0.209"]})))?;
    api.apply(&object("IPAddressPool", "routed", json!({"addresses": ["10.90.0.200/24"], "avoidBuggyIPs": true})))?;
    api.apply(&object("L2Advertisement", "lan", on_edge))?;
    api.apply(&object("BGPAdvertisement", "routed", json!({"ipAddressPools": ["routed"]})))?;
    api.apply(&object("BGPPeer", "router", peer))?;
    for number in RUNNING_NODES {
        let spec = installation.spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }

    let in_pool = |pool| create(&api, pool, &[("metallb.io/address-pool", pool)]);
    let (lan, mistyped, routed) = (in_pool("lan")?, in_pool("lna")?, in_pool("routed")?);
    let expected = [
        (&lan, "every node that L2Advertisement lan selects has the label"),
        (&mistyped, "pool \"lna\" does not exist"),
        (&routed, "no node that can serve 10.90.0.1 has a BGP session"),
    ];
    expect_reported(cluster, &installation.spec(cluster, 1)?, &expected)?;
    wait_causes(cluster, "resource", &["10.90.0.200/24 covers 10.90.0.0-10.90.0.255"])?;
    let events = routed.events()?;
    ensure!(events.iter().all(|event| !event.starts_with("Normal Served")), "the Events are {events:#?}");

    // While n1 is excluded, it depends on the session of n2.
    cluster.site.router(RouterKind::Bird, router)?;
    mistyped.delete()?;
    wait_causes(cluster, "service", &[EXCLUDE_LABEL])?;
    api.merge(&format!("{NODES}/n1"), &label(Value::Null))?;
    wait_causes(cluster, "service", &[])
}
