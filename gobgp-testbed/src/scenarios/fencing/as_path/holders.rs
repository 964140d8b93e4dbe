//! The AS-path fence across successive leaders.
//!
//! The first leader prepends a *margin* of four steps, and each stale route uses one. A step is restored when that
//! route's node confirms that it is gone.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::LONG_HOLD;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::fabric::{Fabric, PathRank};
use crate::lab::{Cut, NODE_AS, Net, VIP, node_address, node_numbers};
use crate::nodes::Nodes;
use crate::outcome::timing;
use crate::parts::api::Lease;
use crate::parts::frr;
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// How long replies are observed after a move. Misrouted traffic would show immediately.
const OBSERVATION: Duration = Duration::from_secs(1);
/// The interval between pings to the VIP.
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// The node that starts first, and so leads.
pub(super) const FIRST_LEADER: u8 = 1;
/// Its successor in the scenarios with two nodes.
pub(super) const SECOND_NODE: u8 = 2;
/// The number of takeovers that the fence allows for.
const MARGIN: u8 = 4;
/// All nodes but one fail.
const TAKEOVERS: u8 = 2;
/// The value of `--bgpASPathFence`: each successor's path is this many ASes shorter.
pub(super) const FENCE_STEP: u8 = 3;
/// How many ASes the first leader prepends.
const FULL_PREPEND: u8 = MARGIN * FENCE_STEP;
/// The AS path length of the first leader, which includes its own AS, and that of its successor.
const FULL_LENGTH: usize = FULL_PREPEND as usize + 1;
pub(super) const SUCCESSOR_LENGTH: usize = FULL_LENGTH - FENCE_STEP as usize;
/// The minimum hold time, so that stale routes expire soon.
const SHORT_HOLD: u16 = 3;
/// Longer than the lease and twice that hold time.
const BEYOND_OWN_TIMERS: Duration = Duration::from_secs(12);

/// Partitions one leader after another, all within one hold time.
pub(crate) fn successive_takeovers(cluster: &mut Cluster, kind: RouterKind) -> Result<()> {
    let fabric = Fabric::build(&mut cluster.site, kind, LONG_HOLD, None)?;
    let mut nodes = Nodes::default();
    for node in node_numbers() {
        // FRR reports a restart for two minutes after its start. A node that rejoins would wait for its End-of-RIB.
        if kind == RouterKind::Frr {
            let leaf = fabric.leaf_of(node);
            frr::disable_graceful_restart(leaf.host(), leaf.asn(), node_address(node))?;
        }
        let spec = fabric.peered(cluster.spec(node, &[])?, node).flag("bgpASPathFence", FENCE_STEP);
        nodes.start(&mut cluster.site, node, spec.flag("bgpHoldTimer", LONG_HOLD))?;
        // n1 must lead before it has a rival.
        if node == FIRST_LEADER {
            cluster.wait_holder("n1", TIMEOUT)?;
        }
        fabric.leaf_of(node).wait_established(node_address(node), TIMEOUT)?;
    }
    wait_fabric_path_lengths(&fabric, FIRST_LEADER, FULL_LENGTH)?;

    let started = clock::now();
    let mut holder = FIRST_LEADER;
    for takeover_number in 1..=TAKEOVERS {
        let successor = take_over(cluster, &fabric, holder, takeover_number)?;
        let elapsed = clock::since(started);
        println!("    take-over {takeover_number}: n{holder} -> n{successor}, {elapsed:.1?} since the first began");
        nodes.vipcast(successor)?.never_logged(&event("path_fence_exhausted"))?;
        holder = successor;
    }

    let hold_time = Duration::from_secs(LONG_HOLD.into());
    timing!(clock::since(started) < hold_time, "the takeovers took longer than one hold time");

    // The former leaders rejoin, and their stale routes disappear.
    cluster.site.lab.heal_all()?;
    wait_fabric_path_lengths(&fabric, holder, FULL_LENGTH)?;
    for node in node_numbers().filter(|node| *node != holder) {
        fabric.leaf_of(node).wait_gone(PREFIX, Some(node_address(node)), Duration::ZERO)?;
    }
    Ok(())
}

/// Partitions the leader and waits for the successor's route. `takeover_number` counts from 1. Returns the successor.
fn take_over(cluster: &Cluster, fabric: &Fabric, holder: u8, takeover_number: u8) -> Result<u8> {
    let prepend = FULL_PREPEND.saturating_sub(FENCE_STEP * takeover_number);
    let probe = Probe::start(&cluster.site.lab.client, VIP.into(), PING_INTERVAL)?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let cut_at = clock::now();
    partition_node(cluster, holder)?;
    let (successor, lease) = wait_successor(cluster, holder)?;

    let first_reply = probe.wait_reply(successor, cut_at, TIMEOUT)?;
    print_timing("outage", probe.longest_gap(cut_at, first_reply)?);
    wait_fabric_path_lengths(fabric, successor, usize::from(prepend) + 1)?;
    fabric.expect_leaf_route(holder, PathRank::Backup)?;
    sleep(OBSERVATION);
    let responders: Vec<_> = probe.replies_by_node(first_reply)?.into_keys().collect();
    ensure!(responders == [Some(successor)], "after the move, replies came from {responders:?}");

    // The Lease tells the next leader which path it has to beat.
    let recorded_asn = lease.annotation("vipcast.io/as");
    ensure!(recorded_asn == Some(&NODE_AS.to_string()), "the Lease records the AS {recorded_asn:?}");
    let recorded_count = lease.annotation("vipcast.io/prepend");
    ensure!(recorded_count == Some(&prepend.to_string()), "the Lease records {recorded_count:?} prepends");
    Ok(successor)
}

/// Waits until all routers forward to `node` by its new path, which has `length` ASes at the node's own leaf.
///
/// The spine and the other leaf may briefly keep an older path through the same leaf.
fn wait_fabric_path_lengths(fabric: &Fabric, node: u8, length: usize) -> Result<()> {
    wait::until(&format!("paths to n{node} of {length} ASes and more"), TIMEOUT, || {
        let lengths = fabric.expect_all_toward(node)?.map(|path| path.as_path.len());
        ensure!(lengths == [length, length + 1, length + 2], "leaf, spine and other leaf have {lengths:?}");
        Ok(())
    })
}

/// Cuts a node off the routers and the API. It cannot withdraw its route, which stays until the hold timer expires.
pub(super) fn partition_node(cluster: &Cluster, node: u8) -> Result<()> {
    let host = cluster.site.node(node)?;
    [Net::Data, Net::Management].into_iter().try_for_each(|net| cluster.site.lab.cut(host, net, Cut::Both))
}

/// Waits for a holder other than the unreachable `node`.
pub(super) fn wait_successor(cluster: &Cluster, node: u8) -> Result<(u8, Lease)> {
    // The first leader is the first to be partitioned.
    let reachable_node =
        node_numbers().find(|other| ![FIRST_LEADER, node].contains(other)).context("no node is left")?;
    wait::until(&format!("another holder than n{node}"), TIMEOUT, || {
        let lease = cluster.api(reachable_node)?.lease()?.context("there is no Lease")?;
        let holder = lease.holder_node()?;
        ensure!(holder != node, "n{node} still holds the Lease");
        Ok((holder, lease))
    })
}

/// After one takeover, the full margin is restored first in the advertised path and then in the Lease.
pub(crate) fn margin_restored(cluster: &mut Cluster) -> Result<()> {
    let router = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { hold: SHORT_HOLD, ..RouterConfig::new(RouterKind::Bird) })?;
    let n1 = start_with_short_hold_time(cluster, &router, FIRST_LEADER)?;
    wait_path_length(&router, FIRST_LEADER, FULL_LENGTH)?;
    let n2 = start_with_short_hold_time(cluster, &router, SECOND_NODE)?;
    router.wait_established(node_address(SECOND_NODE), TIMEOUT)?;

    // Other routers than this one could keep the route of n1 for minutes.
    n1.kill();
    wait_path_length(&router, SECOND_NODE, SUCCESSOR_LENGTH)?;
    wait::holds("the short path", BEYOND_OWN_TIMERS, || expect_path_length(&router, SECOND_NODE, SUCCESSOR_LENGTH))?;

    let restarted_at = clock::now();
    start_with_short_hold_time(cluster, &router, FIRST_LEADER)?;
    wait_path_length(&router, SECOND_NODE, FULL_LENGTH)?;
    print_timing("from the restart to the long path", clock::since(restarted_at));

    // The record rises only once the update has spread, so that a crash leaves no unsafe record.
    let prepend = recorded_prepend(cluster)?;
    timing!(
        prepend == Some((FULL_PREPEND - FENCE_STEP).to_string()),
        "the Lease records {prepend:?} while the short path may still be installed"
    );
    wait_full_prepend_recorded(cluster)?;
    print_timing("from the restart to the long path in the record", clock::since(restarted_at));

    // A leader that hands over confirms its withdrawal before it exits.
    n2.terminate(TIMEOUT)?;
    wait_path_length(&router, FIRST_LEADER, FULL_LENGTH)
}

fn start_with_short_hold_time(cluster: &mut Cluster, router: &Router, node: u8) -> Result<Rc<Process>> {
    let spec = cluster.spec(node, &[router])?.flag("bgpASPathFence", FENCE_STEP);
    let spec = spec.flag("bgpHoldTimer", SHORT_HOLD).flag("bgpKeepAliveInterval", 1);
    cluster.site.vipcast(node, &spec)
}

/// Returns the prepend count in the Lease, which is that of the shortest path that may still be installed.
fn recorded_prepend(cluster: &Cluster) -> Result<Option<String>> {
    let lease = cluster.lease()?.context("there is no Lease")?;
    Ok(lease.annotation("vipcast.io/prepend").map(str::to_owned))
}

fn wait_full_prepend_recorded(cluster: &Cluster) -> Result<()> {
    wait::until("the Lease to record the long path", TIMEOUT, || {
        let prepend = recorded_prepend(cluster)?;
        ensure!(prepend == Some(FULL_PREPEND.to_string()), "it records {prepend:?}");
        Ok(())
    })
}

/// Waits until the best path leads to `node` and has `length` ASes.
pub(super) fn wait_path_length(router: &Router, node: u8, length: usize) -> Result<()> {
    let awaited = format!("a path of {length} ASes to n{node} in {}", router.kind());
    wait::until(&awaited, TIMEOUT, || expect_path_length(router, node, length))
}

pub(super) fn expect_path_length(router: &Router, node: u8, length: usize) -> Result<()> {
    let best = router.best(PREFIX)?.context("no path")?;
    ensure!(best.next_hop == node_address(node) && best.as_path.len() == length, "{} has {best:?}", router.kind());
    Ok(())
}
