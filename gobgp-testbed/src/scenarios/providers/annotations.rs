//! Scenarios 53: BGP configuration from Node annotations.
//!
//! With `--annotations DOMAIN`, vipcast reads its AS, source address and peers from its own Node. A key is either
//! `DOMAIN/FIELD` for the first peer, or `DOMAIN/bgp-peers-INDEX-FIELD` for the peer with that index.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value, json};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::{event, field};
use crate::expect::{
    PREFIX6, SessionWatch, expect_not_logged, external, fence, peer_name, print_timing, timed, wait_paths,
};
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6, node_ipv4};
use crate::parts::api::NODES;
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// The node under test.
const NODE: u8 = 1;
const NODE_NAME: &str = "n1";
/// A second node, whose API server is never stopped. The scenarios write through it.
const OTHER_NODE: u8 = 2;

/// The prefix of the annotations, as `--annotations` names it.
const DOMAIN: &str = "metal.equinix.com";
/// The value of `--localAS`, which the annotations must override.
const WRONG_AS: u32 = 64999;
/// A local AS for one peer that differs from that for the others.
const CONFLICTING_AS: u32 = 65099;

/// The indexes by which an error refers to the first peer, and to any peer.
const FIRST_PEER: &str = "0";
const ANY_PEER: &str = "N";

/// Two passwords, in plain text and in the base64 encoding that annotations use.
const SECRET: &str = "correct-horse";
const SECRET_BASE64: &str = "Y29ycmVjdC1ob3JzZQ==";
const OTHER_SECRET: &str = "battery-staple";
const OTHER_SECRET_BASE64: &str = "YmF0dGVyeS1zdGFwbGU=";

/// Builds a merge patch from annotation names without the domain. A null value removes the annotation.
fn annotation_patch(pairs: &[(&str, Value)]) -> Value {
    let pairs = pairs.iter().map(|(name, value)| (format!("{DOMAIN}/{name}"), value.clone()));
    json!({"metadata": {"annotations": pairs.collect::<Map<_, _>>()}})
}

/// The value of the `peer-asn` annotation for a router.
fn peer_asn(router: &Router) -> Value {
    json!(router.asn().to_string())
}

/// The value of the `peer-ip` annotation for a router.
fn peer_ip(router: &Router) -> Value {
    json!(router.kind().address().to_string())
}

/// Creates a Node with this hostname label.
fn create_node(cluster: &Cluster, name: &str, hostname: &str) -> Result<()> {
    let node = json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": {"name": name, "labels": {"kubernetes.io/hostname": hostname}},
    });
    cluster.api(OTHER_NODE)?.create(NODES, &node)
}

/// Sets or removes annotations of the Node `name`.
fn annotate(cluster: &Cluster, name: &str, pairs: &[(&str, Value)]) -> Result<()> {
    cluster.api(OTHER_NODE)?.merge(&format!("{NODES}/{name}"), &annotation_patch(pairs))
}

/// Starts a router that has [`NODE`] as a neighbor at `address`.
fn start_router(
    cluster: &mut Cluster,
    kind: RouterKind,
    address: IpAddr,
    password: Option<&str>,
) -> Result<Rc<Router>> {
    let neighbors = vec![Neighbor { password: password.map(str::to_owned), ..Neighbor::new(address) }];
    cluster.site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })
}

/// The configuration of [`NODE`]. It has no peer and a wrong AS number, so both must come from the annotations.
fn spec(cluster: &Cluster) -> Result<VipcastSpec> {
    Ok(cluster.spec(NODE, &[])?.without("bgpRouterID").flag("localAS", WRONG_AS).flag("annotations", DOMAIN))
}

/// Like [`spec`], with leader election off.
fn anycast_spec(cluster: &Cluster) -> Result<VipcastSpec> {
    Ok(spec(cluster)?.without("leaderElection").switch(NO_ELECTION_SWITCH))
}

/// The error that vipcast reports for a missing annotation.
fn missing_error(field: &str, index: &str) -> String {
    format!("Node annotation {DOMAIN}/{field} (or {DOMAIN}/bgp-peers-{index}-{field}) is required")
}

/// Waits for a `startup_waiting` log line whose message ends with `expected`.
fn wait_startup_blocked(vipcast: &Process, expected: &str) -> Result<()> {
    wait::until(&format!("startup to wait because {expected:?}"), TIMEOUT, || {
        let lines = vipcast.logged(&event("startup_waiting"));
        let mut messages = lines.iter().filter_map(|line| field(line, "message"));
        ensure!(messages.any(|message| message.ends_with(&format!(": {expected}"))), "the lines are {lines:#?}");
        Ok(())
    })
}

/// Checks the status of a node whose startup is blocked for `reason`: it has no peers, no lease and no VIP.
fn expect_waiting_status(control: &Control, started: Duration, reason: &str) -> Result<()> {
    let document = control.wait(started, "/fitness/reason", &json!(reason))?;
    let pointers = ["/fitness/state", "/peers", "/mode", "/leadership", "/vips/0"];
    let actual = json!(pointers.map(|pointer| document.pointer(pointer)));
    let unbound_vip = json!({
        "address": VIP.to_string(), "wanted": false, "bound": false, "announced_to": [], "withdrawing_from": [],
        "why_not": "this node is waiting to start",
    });
    let expected = json!(["waiting", [], "lease", null, unbound_vip]);
    ensure!(actual == expected, "{actual:#} instead of {expected:#}");
    Ok(())
}

/// Startup waits while the Node is missing, has no annotations or has invalid ones, and continues once they are
/// complete.
pub(super) fn waits_for_annotations(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let gobgpd = start_router(cluster, RouterKind::Gobgpd, node_address(NODE), Some(SECRET))?;
    let spec = spec(cluster)?;
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    let no_node_error = "no Node is named n1 or has the label kubernetes.io/hostname=n1; set --nodeName (vip_nodename) \
         to the name of this Node";
    wait_startup_blocked(&vipcast, no_node_error)?;
    expect_waiting_status(&Control::of(cluster.site.node(NODE)?), started, no_node_error)?;

    // The Node exists, but has no annotations.
    create_node(cluster, NODE_NAME, NODE_NAME)?;
    let missing_errors = [
        missing_error("node-asn", FIRST_PEER),
        missing_error("src-ip", FIRST_PEER),
        missing_error("peer-ip", ANY_PEER),
        missing_error("peer-asn", FIRST_PEER),
    ];
    wait_startup_blocked(&vipcast, &missing_errors.join("; "))?;

    // Some annotations are missing, and others are invalid.
    let partial_annotations = [
        ("node-asn", json!(NODE_AS.to_string())),
        ("src-ip", json!(node_address(NODE).to_string())),
        // Not encoded in base64.
        ("bgp-pass", json!(SECRET)),
        ("peer-multi-hop", json!("yes")),
    ];
    annotate(cluster, NODE_NAME, &partial_annotations)?;
    let errors = [
        missing_error("peer-ip", ANY_PEER),
        missing_error("peer-asn", FIRST_PEER),
        format!("{DOMAIN}/bgp-pass: the value (not shown) is not base64; encode it with printf %s PASSWORD | base64"),
        format!("{DOMAIN}/peer-multi-hop: \"yes\" is neither \"true\" nor \"false\""),
    ];
    wait_startup_blocked(&vipcast, &errors.join("; "))?;
    // The election has not started.
    ensure!(cluster.lease()?.is_none(), "there is a Lease");

    // SIGTERM ends the wait.
    let terminated = clock::now();
    vipcast.terminate(TIMEOUT)?;
    print_timing("SIGTERM to exit while waiting for annotations", clock::since(terminated));
    vipcast.wait_log(&event("shutdown_before_start"), Duration::ZERO)?;
    cluster.site.node(NODE)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    // Startup continues as soon as the annotations are complete.
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    wait_startup_blocked(&vipcast, &errors.join("; "))?;
    let remaining_annotations = [
        ("bgp-pass", json!(SECRET_BASE64)),
        ("peer-multi-hop", json!("false")),
        ("peer-asn", peer_asn(&gobgpd)),
        ("peer-ip", peer_ip(&gobgpd)),
    ];
    timed(
        "the last annotation to the route, through election and session",
        || annotate(cluster, NODE_NAME, &remaining_annotations),
        || gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT).map(drop),
    )?;
    cluster.wait_holder(NODE_NAME, TIMEOUT)?;
    wait_paths(&gobgpd, PREFIX, &[external(node_address(NODE), Some(fence(cluster)?.med))])?;

    // vipcast warns that the annotations override `--localAS`.
    let warning = event("config_warning").level("WARN").field("option", "--localAS (bgp_as)");
    vipcast.wait_log(&warning.mentions(WRONG_AS).mentions(NODE_AS).mentions(DOMAIN), TIMEOUT)?;
    expect_not_logged(&vipcast, &[SECRET, SECRET_BASE64])
}

/// The sessions that must not be affected by a change to another peer.
struct OtherSessions<'a> {
    routers: [&'a Router; 2],
    watches: [SessionWatch<'a>; 2],
}

impl<'a> OtherSessions<'a> {
    fn of(vipcast: &'a Process, routers: [&'a Router; 2]) -> Self {
        Self { routers, watches: routers.map(|router| SessionWatch::new(vipcast, router.kind().address())) }
    }

    fn expect_unchanged(&self) -> Result<()> {
        for watch in &self.watches {
            watch.expect_unchanged()?;
        }
        for router in self.routers {
            let session = router.session(node_address(NODE))?;
            ensure!(session.established && session.last_error.is_empty(), "{}: {session:?}", router.kind());
            wait_paths(router, PREFIX, &[external(node_address(NODE), None)])?;
        }
        Ok(())
    }
}

/// Annotations for three peers: gobgpd with the unindexed keys, FRR at index 1 and BIRD at index 2.
fn three_peers(gobgpd: &Router, frr: &Router, bird: &Router) -> Vec<(&'static str, Value)> {
    vec![
        ("node-asn", json!(NODE_AS.to_string())),
        ("src-ip", json!(node_address(NODE).to_string())),
        ("bgp-pass", json!(SECRET_BASE64)),
        ("peer-asn", peer_asn(gobgpd)),
        ("peer-ip", peer_ip(gobgpd)),
        ("bgp-peers-1-node-asn", json!(NODE_AS.to_string())),
        ("bgp-peers-1-peer-asn", peer_asn(frr)),
        ("bgp-peers-1-peer-ip", peer_ip(frr)),
        ("bgp-peers-2-peer-asn", peer_asn(bird)),
        ("bgp-peers-2-peer-ip", peer_ip(bird)),
        ("bgp-peers-2-bgp-pass", json!(OTHER_SECRET_BASE64)),
    ]
}

/// Changes, breaks and removes the annotations of FRR. The sessions with gobgpd and BIRD must not notice.
pub(super) fn follows_changes(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let gobgpd = start_router(cluster, RouterKind::Gobgpd, node_address(NODE), Some(SECRET))?;
    let frr = start_router(cluster, RouterKind::Frr, node_address(NODE), Some(SECRET))?;
    let bird = start_router(cluster, RouterKind::Bird, node_address(NODE), Some(OTHER_SECRET))?;
    create_node(cluster, NODE_NAME, NODE_NAME)?;
    annotate(cluster, NODE_NAME, &three_peers(&gobgpd, &frr, &bird))?;
    let spec = anycast_spec(cluster)?;
    let vipcast = cluster.site.vipcast(NODE, &spec)?;

    let path = external(node_address(NODE), None);
    for router in [&gobgpd, &frr, &bird] {
        wait_paths(router, PREFIX, std::slice::from_ref(&path))?;
    }
    let control = Control::of(cluster.site.node(NODE)?);
    let other_sessions = OtherSessions::of(&vipcast, [&gobgpd, &bird]);

    // A valid change restarts only the affected session.
    let frr_watch = SessionWatch::new(&vipcast, frr.kind().address());
    let multihop = [("bgp-peers-1-peer-multi-hop", json!("true"))];
    timed(
        "annotation change to FRR session re-established",
        || annotate(cluster, NODE_NAME, &multihop),
        || frr_watch.wait_change(&["to=Established"]).map(drop),
    )?;
    wait_paths(&frr, PREFIX, std::slice::from_ref(&path))?;
    other_sessions.expect_unchanged()?;

    // An invalid change is rejected and restarts nothing.
    let frr_watch = SessionWatch::new(&vipcast, frr.kind().address());
    annotate(cluster, NODE_NAME, &[("bgp-peers-1-node-asn", json!(CONFLICTING_AS.to_string()))])?;
    let conflict = format!("{DOMAIN}/node-asn is {NODE_AS} and {DOMAIN}/bgp-peers-1-node-asn is {CONFLICTING_AS}");
    let errors = format!("{conflict}; the local AS number must be the same for all peers");
    control.wait(started, "/configuration/refused/mistakes", &json!([errors]))?;
    vipcast.wait_log(&event("reload_invalid").level("ERROR").field("mistake", &errors), TIMEOUT)?;
    frr_watch.expect_unchanged()?;
    other_sessions.expect_unchanged()?;

    // Removing a peer closes only its session.
    let removal = [("bgp-peers-1-node-asn", Value::Null), ("bgp-peers-1-peer-ip", Value::Null)];
    annotate(cluster, NODE_NAME, &removal)?;
    wait_paths(&frr, PREFIX, &[])?;
    let document = control.wait(started, "/configuration/refused", &Value::Null)?;
    let peers = document.pointer("/peers").and_then(Value::as_array).context("no peers")?;
    let names: Vec<&Value> = peers.iter().filter_map(|peer| peer.get("peer")).collect();
    let expected_names = [&gobgpd, &bird].map(|router| json!(peer_name(router.kind().address())));
    ensure!(names == expected_names.each_ref(), "the names are {names:?}");
    other_sessions.expect_unchanged()?;
    expect_not_logged(&vipcast, &[SECRET, SECRET_BASE64, OTHER_SECRET, OTHER_SECRET_BASE64])
}

/// The Node has another name than the host, and its hostname label differs in case. The BGP Identifier cannot be the
/// IPv6 `src-ip`, so it is the node's IPv4 address.
pub(super) fn ipv6(cluster: &mut Cluster) -> Result<()> {
    let bird = start_router(cluster, RouterKind::Bird, node_address6(NODE), None)?;
    create_node(cluster, "rack-7", "N1")?;
    // Another host's Node, which must not be chosen.
    create_node(cluster, "rack-8", "n2")?;
    let peer_annotations = [
        ("bgp-peers-0-node-asn", json!(NODE_AS.to_string())),
        ("bgp-peers-0-src-ip", json!(node_address6(NODE).to_string())),
        ("bgp-peers-0-peer-asn", peer_asn(&bird)),
        ("bgp-peers-0-peer-ip", json!(bird.kind().address6().to_string())),
    ];
    annotate(cluster, "rack-7", &peer_annotations)?;

    let spec = anycast_spec(cluster)?.flag("address", format!("{VIP},{VIP6}"));
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    let path = BgpPath { prefix: PREFIX6.to_owned(), ..external(node_address6(NODE), None) };
    wait_paths(&bird, PREFIX6, &[path])?;
    wait_paths(&bird, PREFIX, &[external(node_address(NODE), None)])?;

    let session = bird.session(node_address6(NODE))?;
    ensure!(session.established, "the session is {session:?}");
    vipcast.wait_log(&event("node_found_by_hostname").field("node", "rack-7").field("host", NODE_NAME), TIMEOUT)?;
    vipcast.wait_log(&event("starting").field("router_id", node_ipv4(NODE)), TIMEOUT).map(drop)
}

/// vipcast waits for its API server to read the annotations. A process that is still waiting exits cleanly on SIGTERM.
pub(super) fn api_late(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = start_router(cluster, RouterKind::Gobgpd, node_address(NODE), None)?;
    create_node(cluster, NODE_NAME, NODE_NAME)?;
    let peer_annotations = [
        ("node-asn", json!(NODE_AS.to_string())),
        ("src-ip", json!(node_address(NODE).to_string())),
        ("peer-asn", peer_asn(&gobgpd)),
        ("peer-ip", peer_ip(&gobgpd)),
    ];
    annotate(cluster, NODE_NAME, &peer_annotations)?;

    cluster.server(NODE)?.kill();
    // Without a health check, only the annotations depend on the API server.
    let spec = anycast_spec(cluster)?.flag("controlPlaneHealthCheckAddress", "off");
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    vipcast.wait_log(&event("startup_waiting").mentions(NODE_NAME).mentions("Connection refused"), TIMEOUT)?;

    // A node without a Node object waits too, and exits cleanly.
    let unregistered = cluster.site.vipcast(OTHER_NODE, &spec.clone().flag("nodeName", "unregistered"))?;
    unregistered.wait_log(&event("startup_waiting"), TIMEOUT)?;
    unregistered.terminate(TIMEOUT)?;

    cluster.server(NODE)?.restart()?;
    wait_paths(&gobgpd, PREFIX, &[external(node_address(NODE), None)])
}

/// `--multiHop` does not apply to the peers of annotations, and its warning names the option that does.
pub(super) fn multihop_option(cluster: &mut Cluster) -> Result<()> {
    const ROUTER_TTL: u8 = 5;
    const OPTION: &str = "*;multihop";
    let (_middle, far_host) = cluster.site.lab.far_host()?;
    let kind = RouterKind::Gobgpd;
    let neighbors = vec![Neighbor { multihop: Some(ROUTER_TTL), ..Neighbor::new(node_address(NODE)) }];
    let router = cluster.site.router_on(&far_host, kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })?;
    create_node(cluster, NODE_NAME, NODE_NAME)?;
    let peer_annotations = [
        ("bgp-peers-0-node-asn", json!(NODE_AS.to_string())),
        ("bgp-peers-0-src-ip", json!(node_address(NODE).to_string())),
        ("bgp-peers-0-peer-asn", peer_asn(&router)),
        ("bgp-peers-0-peer-ip", json!(Net::Far.v4(1).to_string())),
    ];
    annotate(cluster, NODE_NAME, &peer_annotations)?;

    let spec = anycast_spec(cluster)?.switch("multiHop").flag("bgpPeerOptions", OPTION);
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    vipcast.wait_log(&event("config_warning").mentions(OPTION), TIMEOUT)?;
    router.wait_best(PREFIX, node_address(NODE), TIMEOUT).map(drop)
}
