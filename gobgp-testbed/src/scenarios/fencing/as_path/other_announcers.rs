//! Another announcer of the VIP's prefix keeps the role that it had beside kube-vip.

use std::rc::Rc;

use anyhow::{Result, ensure};

use super::holders::{FIRST_LEADER, SECOND_NODE};
use super::reach::start_routers;
use crate::cluster::Cluster;
use crate::expect::{DEFAULT_LOCAL_PREF, Peering, RESTING_MED, external, wait_equal, wait_paths};
use crate::lab::node_address;
use crate::parts::router::Router;
use crate::parts::vipcast::VipcastSpec;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// It advertises the VIP without an election, as an older load balancer would.
const OTHER_ANNOUNCER: u8 = 3;

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    for (peering, metrics) in
        [(Peering::Ebgp, "med=1000"), (Peering::Ebgp, "prepend=1"), (Peering::Ibgp, "local-pref=90")]
    {
        beside_backup(cluster, peering, metrics)?;
        cluster.reset()?;
    }
    beside_equal(cluster)
}

/// The leader and its successor beat a backup with these metrics.
fn beside_backup(cluster: &mut Cluster, peering: Peering, metrics: &str) -> Result<()> {
    let routers = start_routers(&mut cluster.site, peering)?;
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let backup = peered(cluster.site.spec(OTHER_ANNOUNCER, &[]), &peers).flag("vipOptions", format!("*;{metrics}"));
    cluster.site.vipcast(OTHER_ANNOUNCER, &backup)?;
    for router in &peers {
        router.wait_best(PREFIX, node_address(OTHER_ANNOUNCER), TIMEOUT)?;
    }

    let leader = cluster.site.vipcast(FIRST_LEADER, &peered(cluster.spec(FIRST_LEADER, &[])?, &peers))?;
    peers.iter().try_for_each(|router| wait_steps(router, peering, FIRST_LEADER, 0))?;
    cluster.site.vipcast(SECOND_NODE, &peered(cluster.spec(SECOND_NODE, &[])?, &peers))?;
    wait::until("the leader to know its successor", TIMEOUT, || {
        ensure!(!leader.candidates().is_empty(), "it knows no candidate");
        Ok(())
    })?;

    leader.terminate(TIMEOUT)?;
    peers.iter().try_for_each(|router| wait_steps(router, peering, SECOND_NODE, 1))
}

/// Adds the routers with their actual AS, which is the nodes' own for iBGP.
fn peered(spec: VipcastSpec, routers: &[&Router]) -> VipcastSpec {
    routers.iter().fold(spec, |spec, router| spec.plain_peer(router.kind().address(), router.asn()))
}

/// Waits until the best path is that of `node`, with this many steps of the fence.
fn wait_steps(router: &Router, peering: Peering, node: u8, steps: u32) -> Result<()> {
    let best = router.wait_best(PREFIX, node_address(node), TIMEOUT)?;
    let has_local_pref = matches!(peering, Peering::Ebgp) || best.local_pref == Some(DEFAULT_LOCAL_PREF + steps);
    ensure!(best.med == Some(RESTING_MED - steps) && has_local_pref, "{} has {best:?}", router.kind());
    Ok(())
}

/// Without a fence, the leader and its successor share the prefix with an announcer that sends no MED.
fn beside_equal(cluster: &mut Cluster) -> Result<()> {
    let routers = start_routers(&mut cluster.site, Peering::Ebgp)?;
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let leader = cluster.site.vipcast(FIRST_LEADER, &cluster.spec(FIRST_LEADER, &peers)?.flag("bgpFence", "none"))?;
    let plain = external(node_address(FIRST_LEADER), None);
    peers.iter().try_for_each(|router| wait_paths(router, PREFIX, std::slice::from_ref(&plain)))?;

    cluster.site.vipcast(SECOND_NODE, &cluster.spec(SECOND_NODE, &peers)?.flag("bgpFence", "none"))?;
    cluster.site.vipcast(OTHER_ANNOUNCER, &cluster.site.spec(OTHER_ANNOUNCER, &peers))?;
    peers.iter().try_for_each(|router| wait_equal(router, &[FIRST_LEADER, OTHER_ANNOUNCER]))?;
    leader.terminate(TIMEOUT)?;
    peers.iter().try_for_each(|router| wait_equal(router, &[SECOND_NODE, OTHER_ANNOUNCER]))
}
