//! The AS-path fence across successive leaders.
//!
//! The first leader prepends a *margin* of four steps, and each takeover uses one. Once they are used up, the fence is
//! *exhausted*. The margin is restored when no router can have a stale route any more.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{CONVERGENCE, LONG_HOLD};
use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::{Fabric, PathRank};
use crate::lab::{Cut, NODE_AS, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::api::Lease;
use crate::parts::probe::Probe;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::site::PREFIX;
use crate::{clock, wait};

/// How long replies are observed after a move. Misrouted traffic would show immediately.
const OBSERVATION: Duration = Duration::from_secs(1);
/// The interval between pings to the VIP.
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// The number of takeovers that the fence allows for.
const MARGIN: u8 = 4;
/// Numbers of takeovers: one more than the fence allows for, and a few that leave some of the margin.
pub(super) const UNTIL_EXHAUSTED: u8 = MARGIN + 1;
pub(super) const WITHIN_MARGIN: u8 = 2;
/// The value of `--bgpASPathFence`: each successor's path is this many ASes shorter.
const FENCE_STEP: u8 = 3;
/// How many ASes the first leader prepends.
const FULL_PREPEND: u8 = MARGIN * FENCE_STEP;
/// The AS path length of the first leader, which includes its own AS, and that of its successor.
const FULL_LENGTH: usize = FULL_PREPEND as usize + 1;
const SUCCESSOR_LENGTH: usize = FULL_LENGTH - FENCE_STEP as usize;
/// The AS path length without the fence.
const UNFENCED_LENGTH: usize = 1;

/// Partitions one leader after another, all within one hold time.
pub(super) fn successive_takeovers(cluster: &mut Cluster, kind: RouterKind, takeovers: u8) -> Result<()> {
    let fabric = Fabric::build(&mut cluster.site, kind, LONG_HOLD, None)?;
    let mut vipcasts = Vec::new();
    for node in 1..=3 {
        let spec = fabric.peered(cluster.spec(node, &[])?, node).flag("bgpASPathFence", FENCE_STEP);
        vipcasts.push(cluster.site.vipcast(node, &spec.flag("bgpHoldTimer", LONG_HOLD))?);
        // n1 must lead before it has a rival.
        if node == 1 {
            cluster.wait_holder("n1", TIMEOUT)?;
        }
        fabric.leaf_of(node).wait_established(node_address(node), TIMEOUT)?;
    }
    wait_fabric_path_lengths(&fabric, 1, FULL_LENGTH)?;

    let started = clock::now();
    let mut holder = 1;
    for takeover_number in 1..=takeovers {
        let successor = take_over(cluster, &fabric, holder, takeover_number)?;
        let elapsed = clock::since(started);
        println!("    take-over {takeover_number}: n{holder} -> n{successor}, {elapsed:.1?} since the first began");

        let is_exhausted = takeover_number > MARGIN;
        let vipcast = vipcasts.get(usize::from(successor - 1)).context("no such node")?;
        let is_reported = !vipcast.logged(&event("path_fence_exhausted")).is_empty();
        ensure!(
            is_reported == is_exhausted,
            "takeover {takeover_number}: n{successor} reported an exhausted fence: {is_reported}"
        );
        holder = successor;
    }

    let hold_time = Duration::from_secs(LONG_HOLD.into());
    timing!(clock::since(started) < hold_time, "the takeovers took longer than one hold time");
    Ok(())
}

/// Partitions the leader, waits for the successor's route, and heals the partition. `takeover_number` counts from 1.
/// Returns the successor.
fn take_over(cluster: &Cluster, fabric: &Fabric, holder: u8, takeover_number: u8) -> Result<u8> {
    let is_exhausted = takeover_number > MARGIN;
    let prepend = FULL_PREPEND.saturating_sub(FENCE_STEP * takeover_number);
    let probe = Probe::start(&cluster.site.lab.client, VIP.into(), PING_INTERVAL)?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let cut = clock::now();
    partition_node(cluster, holder)?;
    let (successor, lease) = wait_successor(cluster, holder)?;

    if is_exhausted {
        // The path is as short as the dead node's, so only the successor's own leaf is certain to switch.
        fabric.leaf_of(successor).wait_best(PREFIX, node_address(successor), TIMEOUT)?;
    } else {
        let first_reply = probe.wait_reply(successor, cut, TIMEOUT)?;
        print_timing("outage", probe.longest_gap(cut, first_reply)?);
        wait_fabric_path_lengths(fabric, successor, usize::from(prepend) + 1)?;
        fabric.expect_leaf_route(holder, PathRank::Backup)?;
        sleep(OBSERVATION);
        let responders: Vec<_> = probe.replies_by_node(first_reply)?.into_keys().collect();
        ensure!(responders == [Some(successor)], "after the move, replies came from {responders:?}");
    }

    // The Lease tells the next leader which path it has to beat.
    let recorded = ["as", "prepend"].map(|key| lease.annotation(&format!("vipcast.io/{key}")).map(str::to_owned));
    ensure!(recorded == [Some(NODE_AS.to_string()), Some(prepend.to_string())], "the Lease records {recorded:?}");

    // The former leader rejoins, and its stale route disappears.
    cluster.site.lab.heal_all()?;
    fabric.leaf_of(holder).wait_gone(PREFIX, Some(node_address(holder)), TIMEOUT)?;
    fabric.leaf_of(holder).wait_established(node_address(holder), TIMEOUT)?;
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

fn partition_node(cluster: &Cluster, node: u8) -> Result<()> {
    let host = cluster.site.node(node)?;
    [Net::Data, Net::Management].into_iter().try_for_each(|net| cluster.site.lab.cut(host, net, Cut::Both))
}

/// Waits for a holder other than the unreachable `node`.
fn wait_successor(cluster: &Cluster, node: u8) -> Result<(u8, Lease)> {
    let reachable_node = if node == 1 { 2 } else { 1 };
    wait::until(&format!("another holder than n{node}"), TIMEOUT, || {
        let lease = cluster.api(reachable_node)?.lease()?.context("there is no Lease")?;
        let holder_number: Option<u8> = lease.holder().strip_prefix('n').and_then(|digits| digits.parse().ok());
        match holder_number {
            Some(holder) if holder != node => Ok((holder, lease)),
            _ => bail!("the Lease is held by {:?}", lease.holder()),
        }
    })
}

/// The minimum hold time, so that stale routes expire soon.
const SHORT_HOLD: u16 = 3;

/// After one takeover, the full margin is restored first in the advertised path and then in the Lease.
pub(super) fn margin_restored(cluster: &mut Cluster) -> Result<()> {
    let router = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { hold: SHORT_HOLD, ..RouterConfig::new(RouterKind::Bird) })?;
    let n1 = start_with_short_hold_time(cluster, &router, 1)?;
    wait_path_length(&router, 1, FULL_LENGTH)?;
    start_with_short_hold_time(cluster, &router, 2)?;
    router.wait_established(node_address(2), TIMEOUT)?;

    n1.kill();
    wait_path_length(&router, 2, SUCCESSOR_LENGTH)?;
    let taken_over = clock::now();
    wait_path_length(&router, 2, FULL_LENGTH)?;
    print_timing("from the take-over to the long path", clock::since(taken_over));

    let before = recorded_prepend(cluster)?;
    ensure!(
        before == Some((FULL_PREPEND - FENCE_STEP).to_string()),
        "the Lease records {before:?} while the short path may still be installed"
    );
    wait_full_prepend_recorded(cluster)?;
    print_timing("from the take-over to the long path in the record", clock::since(taken_over));
    Ok(())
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
fn wait_path_length(router: &Router, node: u8, length: usize) -> Result<()> {
    let awaited = format!("a path of {length} ASes to n{node} in {}", router.kind());
    wait::until(&awaited, TIMEOUT, || expect_path_length(router, node, length))
}

fn expect_path_length(router: &Router, node: u8, length: usize) -> Result<()> {
    let best = router.best(PREFIX)?.context("no path")?;
    ensure!(best.next_hop == node_address(node) && best.as_path.len() == length, "{} has {best:?}", router.kind());
    Ok(())
}

/// Node `n` is in AS 65000 + 10 `n`.
fn node_asn(node: u8) -> u32 {
    NODE_AS + 10 * u32::from(node)
}

/// The value of `--bgpASPathFence`. By default, the fence turns on once a node sees a candidate in another AS.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FenceSetting {
    Off,
    Default,
    Configured,
}

/// The leader is partitioned and its successor is in another AS. Runs with the fence off, by default and configured.
pub(super) fn successor_in_other_as(cluster: &mut Cluster) -> Result<()> {
    for fence in [FenceSetting::Off, FenceSetting::Default, FenceSetting::Configured] {
        cluster.reset()?;
        let routers = start_routers_for_two_ases(cluster)?;
        let n2 = start_in_two_ases(cluster, &routers, fence)?;
        if fence == FenceSetting::Default {
            n2.wait_log(&event("path_fence_enabled").field("node", "n1"), TIMEOUT)?;
            wait_full_prepend_recorded(cluster)?;
        }

        partition_node(cluster, 1)?;
        wait_successor(cluster, 1)?;
        if fence == FenceSetting::Off {
            // Routers do not compare the MEDs of different ASes, so the dead route stays the best.
            wait::holds("both routers on the dead path", CONVERGENCE, || {
                routers.iter().try_for_each(|router| expect_path_length(router, 1, UNFENCED_LENGTH))
            })?;
            continue;
        }
        for router in &routers {
            wait_path_length(router, 2, SUCCESSOR_LENGTH)?;
            let paths = router.paths(PREFIX)?;
            ensure!(paths.iter().any(|path| path.next_hop == node_address(1)), "no dead path: {paths:?}");
        }
    }
    Ok(())
}

/// Starts BIRD and FRR as peers of n1 and n2, each of which has its own AS.
fn start_routers_for_two_ases(cluster: &mut Cluster) -> Result<Vec<Rc<Router>>> {
    let neighbors = [1, 2].map(|node| Neighbor { asn: node_asn(node), ..Neighbor::new(node_address(node)) });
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
    for node in [1, 2] {
        let spec = cluster.spec(node, &peers)?.flag("localAS", node_asn(node)).flag("bgpHoldTimer", LONG_HOLD);
        let spec = match fence {
            FenceSetting::Off => spec.flag("bgpASPathFence", "off"),
            FenceSetting::Default => spec,
            FenceSetting::Configured => spec.flag("bgpASPathFence", FENCE_STEP),
        };
        vipcasts.push(cluster.site.vipcast(node, &spec)?);

        for router in routers {
            router.wait_best(PREFIX, node_address(1), TIMEOUT)?;
            router.wait_established(node_address(node), TIMEOUT)?;
        }
    }
    vipcasts.pop().context("no vipcast was started")
}
