//! The fences between nodes in different ASes, whose MEDs a router does not compare.

use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::holders::{
    FENCE_STEP, FIRST_LEADER, SECOND_NODE, SUCCESSOR_LENGTH, expect_path_length, partition_node, wait_path_length,
    wait_successor,
};
use super::{CONVERGENCE, LONG_HOLD};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{NODE_AS, node_address};
use crate::parts::router::{Neighbor, Origin, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The AS path length without the AS-path fence.
const UNFENCED_LENGTH: usize = 1;

/// Node `n` is in AS 65000 + 10 `n`.
fn node_asn(node: u8) -> u32 {
    NODE_AS + 10 * u32::from(node)
}

/// The flags for the fences. An automatic ORIGIN fence turns on once a node sees a candidate in another AS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FenceSetting {
    Default,
    AutoOrigin,
    AsPath,
}

/// The leader is partitioned and its successor is in another AS. Runs with each setting.
pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    for fence in [FenceSetting::Default, FenceSetting::AutoOrigin, FenceSetting::AsPath] {
        cluster.reset()?;
        let routers = start_routers_for_two_ases(cluster)?;
        let n2 = start_in_two_ases(cluster, &routers, fence)?;
        if fence == FenceSetting::AutoOrigin {
            // The leader began without the fence, so wait until it has turned on.
            n2.wait_log(&event("path_fence_enabled").field("node", "n1"), TIMEOUT)?;
            routers.iter().try_for_each(|router| wait_origin(router, Origin::Incomplete))?;
        }

        partition_node(cluster, FIRST_LEADER)?;
        wait_successor(cluster, FIRST_LEADER)?;
        if fence == FenceSetting::Default {
            // Routers do not compare the MEDs of different ASes, so the dead route stays the best.
            wait::holds("both routers on the dead path", CONVERGENCE, || {
                routers.iter().try_for_each(|router| expect_path_length(router, FIRST_LEADER, UNFENCED_LENGTH))
            })?;
            continue;
        }

        // The better ORIGIN or the shorter path wins although the dead one is still present.
        let length = if fence == FenceSetting::AsPath { SUCCESSOR_LENGTH } else { UNFENCED_LENGTH };
        for router in &routers {
            wait_path_length(router, SECOND_NODE, length)?;
            let paths = router.paths(PREFIX)?;
            ensure!(paths.iter().any(|path| path.next_hop == node_address(FIRST_LEADER)), "no dead path: {paths:?}");
        }
    }
    Ok(())
}

fn wait_origin(router: &Router, origin: Origin) -> Result<()> {
    wait::until(&format!("the ORIGIN {origin:?} in {}", router.kind()), TIMEOUT, || {
        let best = router.best(PREFIX)?.context("no path")?;
        ensure!(best.origin == origin, "it has {best:?}");
        Ok(())
    })
}

/// Starts BIRD and FRR as peers of n1 and n2, each of which has its own AS.
fn start_routers_for_two_ases(cluster: &mut Cluster) -> Result<Vec<Rc<Router>>> {
    let neighbors =
        [FIRST_LEADER, SECOND_NODE].map(|node| Neighbor { asn: node_asn(node), ..Neighbor::new(node_address(node)) });
    let mut routers = Vec::new();
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        let conf = RouterConfig { hold: LONG_HOLD, neighbors: neighbors.to_vec(), ..RouterConfig::new(kind) };
        routers.push(cluster.site.router(kind, conf)?);
    }
    Ok(routers)
}

/// Starts vipcast on n1, which leads, and on n2. Returns the process on n2.
fn start_in_two_ases(cluster: &mut Cluster, routers: &[Rc<Router>], fence: FenceSetting) -> Result<Rc<Process>> {
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let mut vipcasts = Vec::new();
    for node in [FIRST_LEADER, SECOND_NODE] {
        let spec = cluster.spec(node, &peers)?.flag("localAS", node_asn(node)).flag("bgpHoldTimer", LONG_HOLD);
        let spec = match fence {
            FenceSetting::Default => spec,
            FenceSetting::AutoOrigin => spec.flag("bgpOrigin", "auto"),
            FenceSetting::AsPath => spec.flag("bgpASPathFence", FENCE_STEP),
        };
        vipcasts.push(cluster.site.vipcast(node, &spec)?);

        for router in routers {
            router.wait_best(PREFIX, node_address(FIRST_LEADER), TIMEOUT)?;
            router.wait_established(node_address(node), TIMEOUT)?;
        }
    }
    vipcasts.pop().context("no vipcast was started")
}
