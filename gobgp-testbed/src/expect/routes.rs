//! Assertions on the routes that a router has for the VIP.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::lab::{NODE_AS, node_address};
use crate::parts::router::{BgpPath, Origin, Router, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The IPv6 VIP as routers see it.
pub(crate) const PREFIX6: &str = "fd88::40/128";
/// The community for routes that are about to be withdrawn (RFC 8326).
pub(crate) const GRACEFUL_SHUTDOWN: &str = "65535:0";
/// The `LOCAL_PREF` that routers give to a route that arrives without one.
pub(crate) const DEFAULT_LOCAL_PREF: u32 = 100;

/// The MED of a leader that has no stale route to beat.
pub(crate) const RESTING_MED: u32 = 8;

/// The metrics by which a leader's route beats the stale route of its predecessor (docs/design/bgp.md). With each move
/// the MED decreases by one and the `LOCAL_PREF` increases by one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Fence {
    pub(crate) med: u32,
    pub(crate) local_pref: u32,
}

/// Returns the fencing metrics that the Lease records for its holder.
pub(crate) fn fence(cluster: &Cluster) -> Result<Fence> {
    let lease = cluster.lease()?.context("there is no Lease")?;
    let routes: Value = serde_json::from_str(lease.annotation("vipcast.io/routes").context("a Lease without routes")?)?;
    let med = routes.pointer("/holder/med").and_then(Value::as_u64).with_context(|| format!("no MED in {routes}"))?;
    let med = u32::try_from(med)?;
    let steps = RESTING_MED.checked_sub(med).with_context(|| format!("the MED is too high in {routes}"))?;
    Ok(Fence { med, local_pref: DEFAULT_LOCAL_PREF + steps })
}

/// A node's route to the IPv4 VIP, as an eBGP peer sees it.
pub(crate) fn external(next_hop: IpAddr, med: Option<u32>) -> BgpPath {
    BgpPath {
        prefix: PREFIX.to_owned(),
        next_hop,
        as_path: vec![NODE_AS],
        origin: Origin::Igp,
        med,
        local_pref: None,
        communities: BTreeSet::new(),
        best: true,
    }
}

/// Returns `path` as a router of this kind displays it: with defaults for the attributes that were not sent, and with
/// `LOCAL_PREF` 0 during a graceful shutdown.
fn as_displayed(kind: RouterKind, path: &BgpPath) -> BgpPath {
    let mut path = path.clone();
    if kind.obeys_graceful_shutdown() && path.communities.contains(GRACEFUL_SHUTDOWN) {
        path.local_pref = Some(0);
    }
    if kind.shows_local_pref() {
        path.local_pref = path.local_pref.or(Some(DEFAULT_LOCAL_PREF));
    }
    // OpenBGPD shows a missing MED as 0.
    if kind == RouterKind::Openbgpd {
        path.med = path.med.or(Some(0));
    }
    path
}

/// Waits until the router has exactly these paths to `prefix`, in any order.
pub(crate) fn wait_paths(router: &Router, prefix: &str, expected: &[BgpPath]) -> Result<()> {
    wait::until(&format!("{} to have {expected:?}", router.kind()), TIMEOUT, || {
        let paths = router.paths(prefix)?;
        expect_same_paths(router.kind(), paths, expected)
    })
}

/// Waits until an eBGP peer has only the leader's route. Its MED is that in the Lease, which can return to rest meanwhile.
pub(crate) fn wait_leader_route(cluster: &Cluster, router: &Router, leader: u8) -> Result<()> {
    wait::until(&format!("{} to have only the route of n{leader}", router.kind()), TIMEOUT, || {
        expect_leader_route(cluster, router, leader)
    })
}

/// Like [`wait_leader_route`], for a Lease that can move during the wait. Returns the leader.
pub(crate) fn wait_current_leader_route(cluster: &Cluster, router: &Router) -> Result<u8> {
    wait::until(&format!("{} to have only the leader's route", router.kind()), TIMEOUT, || {
        let leader = cluster.wait_leader(Duration::ZERO)?;
        expect_leader_route(cluster, router, leader)?;
        Ok(leader)
    })
}

fn expect_leader_route(cluster: &Cluster, router: &Router, leader: u8) -> Result<()> {
    let expected = external(node_address(leader), Some(fence(cluster)?.med));
    expect_same_paths(router.kind(), router.paths(PREFIX)?, &[expected])
}

/// Waits until the router has the IPv4 VIP from exactly these nodes with equal attributes, as in anycast mode.
///
/// One of the paths must be the best, but it may be any.
pub(crate) fn wait_equal(router: &Router, nodes: &[u8]) -> Result<()> {
    wait::until(&format!("{} to have {PREFIX} from {nodes:?}", router.kind()), TIMEOUT, || {
        let mut paths = router.paths(PREFIX)?;
        ensure!(paths.iter().any(|path| path.best), "no best path: {paths:?}");

        // The expected paths are all marked as best, so that the router's tie-break does not matter.
        for path in &mut paths {
            path.best = true;
        }
        let expected: Vec<BgpPath> = nodes.iter().map(|number| external(node_address(*number), None)).collect();
        expect_same_paths(router.kind(), paths, &expected)
    })
}

/// Waits until the router's best path leads to `node`, checks that it has no other path, and returns the MED.
pub(crate) fn wait_only_route(router: &Router, node: u8) -> Result<u32> {
    let next_hop = node_address(node);
    router.wait_best(PREFIX, next_hop, TIMEOUT)?;

    let paths = router.paths(PREFIX)?;
    let med = paths.first().and_then(|path| path.med).context("the leader's route has no MED")?;
    expect_same_paths(router.kind(), paths, &[external(next_hop, Some(med))])?;
    Ok(med)
}

fn expect_same_paths(kind: RouterKind, mut paths: Vec<BgpPath>, expected: &[BgpPath]) -> Result<()> {
    let mut expected: Vec<BgpPath> = expected.iter().map(|path| as_displayed(kind, path)).collect();
    expected.sort_by_key(|path| path.next_hop);
    paths.sort_by_key(|path| path.next_hop);
    ensure!(paths == expected, "{kind} has {paths:?} instead of {expected:?}");
    Ok(())
}

/// The host route for an address of either family.
pub(crate) fn host_prefix(address: impl Display) -> String {
    let address = address.to_string();
    let is_ipv6 = address.contains(':');
    if is_ipv6 { format!("{address}/128") } else { format!("{address}/32") }
}
