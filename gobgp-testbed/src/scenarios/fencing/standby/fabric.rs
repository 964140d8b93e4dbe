//! Standby routes on a leaf-spine fabric, where only the length of the AS path can rank them.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{HOLD, OBSERVATION, OUTAGE_BOUND, PING_INTERVAL, wait_other_holder};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::fabric::{Fabric, PathRank};
use crate::lab::{Cut, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::support::bfd::FAST;
use crate::wait::{self, TIMEOUT};

/// The node that leads at first. It is alone in its rack.
const LEADER: u8 = 1;
/// The number of prepends by which each takeover shortens the leader's AS path.
const FENCE_STEP: u8 = 3;
/// The length of the first leader's AS path at its leaf, the spine and the other leaf. It has twelve prepends, so even
/// after two routers it is shorter than a standby's path with fifteen.
const LEADER_PATH_LENGTHS: [usize; 3] = [13, 14, 15];

/// Runs the leader in one rack and the standbys in the other, with the AS-path fence enabled.
pub(crate) fn run(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    cluster.reset()?;
    let fabric = Fabric::build(&mut cluster.site, kind, HOLD, Some(FAST))?;
    start_nodes(cluster, &fabric)?;

    let path_lengths = fabric.wait_all_toward(LEADER, TIMEOUT)?.map(|path| path.as_path.len());
    ensure!(path_lengths == LEADER_PATH_LENGTHS, "the paths at leaf, spine and other leaf have {path_lengths:?} ASes");

    let probe = Probe::start(&cluster.site.lab.client, VIP.into(), PING_INTERVAL)?;
    probe.wait_reply(LEADER, Duration::ZERO, TIMEOUT)?;

    // The leader reaches neither its leaf nor the API.
    let from = clock::now();
    let node = cluster.site.node(LEADER)?.clone();
    for net in [Net::Data, Net::Management] {
        cluster.site.lab.cut(&node, net, Cut::Both)?;
    }

    // The standby routes carry the traffic during the election, so the outage is far shorter than the lease.
    let successor = wait_other_holder(cluster, LEADER, || Ok(()))?;
    probe.wait_reply(successor, clock::now(), TIMEOUT)?;
    sleep(OBSERVATION);
    let outage = probe.longest_gap(from, clock::now())?;
    print_timing(&format!("{kind} fabric: outage"), outage);
    timing!(outage < OUTAGE_BOUND, "the outage lasted {outage:?}");
    fabric.expect_all_toward(successor).map(drop)
}

/// Starts n1 as the leader and the others as standbys, and waits until each leaf has its nodes' routes.
fn start_nodes(cluster: &mut Cluster, fabric: &Fabric) -> Result<()> {
    for node in 1..=3 {
        let spec = fabric.peered(cluster.spec(node, &[])?, node).flag("bgpHoldTimer", HOLD);
        cluster.site.vipcast(node, &spec.switch("bgpStandby").flag("bgpASPathFence", FENCE_STEP))?;
        // The others start only once it holds the lease.
        if node == LEADER {
            cluster.wait_holder("n1", TIMEOUT)?;
        }
        let leaf = fabric.leaf_of(node);
        leaf.wait_bfd(node_address(node), "up", TIMEOUT, |session| session.is_up())?;
        let rank = if node == LEADER { PathRank::Best } else { PathRank::Backup };
        wait::until(&format!("n{node}'s path at its leaf"), TIMEOUT, || fabric.expect_leaf_route(node, rank))?;
    }
    Ok(())
}
