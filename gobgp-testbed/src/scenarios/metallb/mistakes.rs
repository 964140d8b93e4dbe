//! Mistakes with MetalLB's objects appear in the status of every node, in Events and in `check`.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::expect::wait_warning;
use crate::json::Lookup as _;
use crate::lab::NODE_AS;
use crate::parts::api::{Api, NODES};
use crate::parts::metallb::{Crds, Installation, NAMESPACE, object};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::support::services::mistakes::{RUNNING_NODES, create, expect_reported, wait_causes};
use crate::support::services::observe::{status_document, wait_nodes};
use crate::wait::{self, TIMEOUT};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const ROUTED_IP: &str = "10.90.0.1";
const POOL_WARNING: &str = "10.90.0.200/24 covers 10.90.0.0-10.90.0.255";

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
    wait_causes(cluster, "resource", &[POOL_WARNING])?;
    let events = routed.events()?;
    ensure!(events.iter().all(|event| !event.starts_with("Normal Served")), "the Events are {events:#?}");

    // While n1 is excluded, it depends on the session of n2.
    cluster.site.router(RouterKind::Bird, router)?;
    mistyped.delete()?;
    wait_causes(cluster, "service", &[EXCLUDE_LABEL])?;
    wait_excluded(cluster)?;
    api.merge(&format!("{NODES}/n1"), &label(Value::Null))?;
    wait_causes(cluster, "service", &[])?;
    mistype_peer(cluster, &api)
}

/// Waits until n1 names the label as the reason why it does not advertise the routed Service.
fn wait_excluded(cluster: &Cluster) -> Result<()> {
    wait::until("n1 to name its label", TIMEOUT, || {
        let status = status_document(cluster.site.node(1)?)?;
        let services = status.items_at("/services");
        let routed = services.iter().find(|service| service.text_at("/name") == "default/routed");
        let reason = format!("this node has the label {EXCLUDE_LABEL}");
        ensure!(routed.is_some_and(|routed| routed.text_at("/why_not").starts_with(&reason)), "it has {services:#?}");
        Ok(())
    })
}

/// The advertisement lists a second router as `tor2` instead of `t2`.
fn mistype_peer(cluster: &mut Cluster, api: &Api) -> Result<()> {
    let advertise_to = |name: &str| {
        let spec = json!({"ipAddressPools": ["routed"], "peers": ["router", name]});
        api.apply(&object("BGPAdvertisement", "routed", spec))
    };
    let router = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let peer = json!({"myASN": NODE_AS, "peerASN": router.asn(), "peerAddress": RouterKind::Gobgpd.address()});
    api.apply(&object("BGPPeer", "t2", peer))?;
    wait_nodes(&router, ROUTED_IP, &RUNNING_NODES)?;

    advertise_to("tor2")?;
    wait_nodes(&router, ROUTED_IP, &[])?;
    let cause = "peers lists \"tor2\", but no BGPPeer has that name";
    wait_causes(cluster, "resource", &[POOL_WARNING, cause])?;
    let path = format!("/api/v1/namespaces/{NAMESPACE}/events");
    wait_warning(|| api.events(&path, "BGPAdvertisement", "routed"), &format!("{cause}; did you mean t2?"))?;

    advertise_to("t2")?;
    wait_nodes(&router, ROUTED_IP, &RUNNING_NODES)?;
    wait_causes(cluster, "resource", &[POOL_WARNING])
}
