//! Scenario 47: the leader's node fails abruptly and returns. The outage must stay within the bound from `vipcast
//! check` despite the stale route, with no failback.

use std::time::Duration;

use anyhow::Result;

use crate::clock;
use crate::cluster::Cluster;
use crate::lab::{Cut, Net};
use crate::parts::router::RouterKind;
use crate::support::outage_estimates::{expect_outage_within, predicted_outage, read_predictions};
use crate::support::pair::{self, Pair};

const ROUTERS: [RouterKind; 3] = [RouterKind::Gobgpd, RouterKind::Bird, RouterKind::Frr];

/// The row for both failures in the outage table of `vipcast check`.
const NODE_FAILURE_ROW: &str = "node isolated or powered off";
/// The BGP hold time in seconds. The failed node's route stays that long, and so outlives the takeover. Routers detect
/// a rebooted node within one keepalive interval of 4 s.
const HOLD_TIME: u16 = 12;
/// Time for an API server to start on a loaded machine.
const API_START_TIMEOUT: Duration = Duration::from_secs(60);

/// n1 loses power, and later boots with a new API server process and a new vipcast.
pub(super) fn power_loss(cluster: &mut Cluster) -> Result<()> {
    let mut pair = Pair::start(cluster, &ROUTERS, HOLD_TIME)?;
    let spec = pair::node_spec(cluster, 1, &pair.routers, HOLD_TIME)?;
    let node = cluster.site.node(1)?.clone();
    let outage_bound = predicted_outage(&read_predictions(&node, &spec)?, NODE_FAILURE_ROW)?;

    let failed_at = clock::now();

    // Freeze vipcast first, so that it cannot react to one link going down before the other.
    pair.n1.freeze()?;
    cluster.site.lab.power_off(&node)?;
    pair.n1.kill();
    cluster.server(1)?.kill();
    let takeover = pair.wait_takeover(cluster)?;
    expect_outage_within("power lost", &pair, failed_at, &takeover, outage_bound)?;
    pair.wait_tables(&[pair.stale_route(), takeover.route()])?;

    // The node boots again.
    cluster.site.lab.power_on(&node, 1)?;
    let server = cluster.server(1)?;
    server.restart()?;
    server.wait_ready(API_START_TIMEOUT)?;
    pair.n1 = cluster.site.vipcast(1, &spec)?;
    pair.expect_settled(cluster, &takeover)
}

/// n1 is paused like a virtual machine: its processes stop and its links drop all frames. It resumes with its old
/// state.
pub(super) fn node_frozen(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &ROUTERS, HOLD_TIME)?;
    let spec = pair::node_spec(cluster, 1, &pair.routers, HOLD_TIME)?;
    let node = cluster.site.node(1)?.clone();
    let outage_bound = predicted_outage(&read_predictions(&node, &spec)?, NODE_FAILURE_ROW)?;

    let frozen_at = clock::now();
    pair.n1.freeze()?;
    cluster.server(1)?.process()?.freeze()?;
    for net in [Net::Data, Net::Management] {
        cluster.site.lab.cut(&node, net, Cut::Both)?;
    }

    let takeover = pair.wait_takeover(cluster)?;
    expect_outage_within("node frozen", &pair, frozen_at, &takeover, outage_bound)?;
    pair.wait_tables(&[pair.stale_route(), takeover.route()])?;

    // The node resumes.
    cluster.site.lab.heal_all()?;
    cluster.server(1)?.process()?.thaw()?;
    pair.n1.thaw()?;
    pair.expect_settled(cluster, &takeover)
}
