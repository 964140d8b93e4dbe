//! Scenario 9: anycast with ECMP, without an election or Kubernetes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::expect::{SessionWatch, start_multipath_router, timed, wait_equal};
use crate::json::Lookup as _;
use crate::lab::{Net, VIP, node_address};
use crate::parts::router::{Router, RouterKind};
use crate::wait::{self, TIMEOUT};

const ALL_NODES: [u8; 3] = [1, 2, 3];
/// The node that shuts down, and those that carry the traffic afterwards.
const STOPPED_NODE: u8 = 1;
const SURVIVORS: [u8; 2] = [2, 3];

/// Returns the next hops of the VIP's route in the router's kernel.
fn kernel_hops(router: &Router) -> Result<BTreeSet<IpAddr>> {
    let json: Value = serde_json::from_str(&router.host().ip(&format!("-j route show {VIP}"))?)?;
    let route = json.get(0).with_context(|| format!("no route to {VIP} in the kernel"))?;

    // A route with a single next hop has its gateway at the top level.
    let hops = route.get("nexthops").and_then(Value::as_array).cloned().unwrap_or_else(|| vec![route.clone()]);
    hops.iter().map(|hop| hop.text_at("/gateway").parse().context("no gateway")).collect()
}

/// Waits for equal-cost paths through exactly `nodes`. A forwarding router must also install all of them.
pub(super) fn wait_ecmp(router: &Router, nodes: &[u8]) -> Result<()> {
    wait_equal(router, nodes)?;
    if router.kind().forwards() {
        let expected: BTreeSet<IpAddr> = nodes.iter().map(|number| node_address(*number)).collect();
        wait::until(&format!("{}'s kernel to use {nodes:?}", router.kind()), TIMEOUT, || {
            let hops = kernel_hops(router)?;
            ensure!(hops == expected, "the next hops are {hops:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Sends requests to the VIP until each of `nodes` has responded. A response from any other node is an error.
fn wait_responders(cluster: &Cluster, nodes: &[u8]) -> Result<()> {
    let mut responders = BTreeSet::new();
    wait::until(&format!("responses from {nodes:?}"), TIMEOUT, || {
        let node = cluster.https(IpAddr::V4(VIP))?;
        responders.insert(node);
        ensure!(responders.iter().copied().eq(nodes.iter().copied()), "so far {responders:?}");
        Ok(())
    })
}

/// Runs [`wait_responders`] through each router that forwards traffic.
fn wait_responders_via_each(cluster: &Cluster, nodes: &[u8]) -> Result<()> {
    for kind in RouterKind::ALL.into_iter().filter(|kind| kind.forwards()) {
        cluster.site.lab.client_via(kind.number())?;
        wait_responders(cluster, nodes)?;
    }
    Ok(())
}

/// Three nodes advertise the VIP to four routers and share its traffic. After one has shut down, the other two do.
pub(super) fn equal_paths(cluster: &mut Cluster) -> Result<()> {
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(start_multipath_router(&mut cluster.site, kind)?);
    }
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        // There is only one client, so ECMP must hash on ports as well as addresses.
        cluster.site.router_host(kind)?.sysctl(&["net.ipv4.fib_multipath_hash_policy=1"])?;
    }

    // Anycast must not depend on Kubernetes, so the API is unreachable from the start.
    for node in &cluster.site.lab.nodes {
        cluster.site.lab.drop_carrier(node, Net::Management)?;
    }

    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let mut vipcasts = Vec::new();
    for number in ALL_NODES {
        let spec = cluster.site.spec(number, &peers);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    for router in &routers {
        wait_ecmp(router, &ALL_NODES)?;
    }
    wait_responders_via_each(cluster, &ALL_NODES)?;

    // One node shuts down. The sessions of the other two must not be affected.
    let [n1, n2, n3] = vipcasts.as_slice() else { bail!("three vipcasts are needed") };
    let mut watches = Vec::new();
    for vipcast in [n2, n3] {
        watches.extend(RouterKind::ALL.map(|kind| SessionWatch::new(vipcast, kind.address())));
    }

    timed(
        "SIGTERM of one of three to two paths in all four routers",
        || n1.term(),
        || routers.iter().try_for_each(|router| wait_ecmp(router, &SURVIVORS)),
    )?;
    let status = n1.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(0), "vipcast exited with {status}");
    cluster.site.node(STOPPED_NODE)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    wait_responders_via_each(cluster, &SURVIVORS)?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)
}
