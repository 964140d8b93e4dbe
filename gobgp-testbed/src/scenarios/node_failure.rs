//! Scenario 47: the leader's node fails abruptly and returns. The outage must stay within the bound from `vipcast
//! check` despite the stale route, with no failback.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::pair::{self, Pair, Takeover};
use super::preflight::EXIT_ERRORS;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Cut, Net};
use crate::outcome::timing;
use crate::parts::outages::{self, Outages};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::VipcastSpec;
use crate::{clock, wait};

pub(super) const NODE_FAILURE: &[Scenario] = &[
    Scenario {
        name: "47-power-loss",
        description: "power loss on the leader: the outage is as predicted despite the stale route, and the node \
             returns as a follower",
        run: Run::Cluster(power_loss),
    },
    Scenario {
        name: "47-node-frozen",
        description: "the leader's node is paused: the outage is as predicted, and the node steps down on resume with \
             no failback",
        run: Run::Cluster(node_frozen),
    },
];

const ROUTERS: [RouterKind; 3] = [RouterKind::Gobgpd, RouterKind::Bird, RouterKind::Frr];

/// The row for both failures in the outage table of `vipcast check`.
const NODE_FAILURE_ROW: &str = "node isolated or powered off";
/// The stale route outlives the takeover, and routers detect a rebooted node within one keepalive interval of 4 s.
const HOLD: u16 = 12;
/// Time for an API server to start on a loaded machine.
const API_START: Duration = Duration::from_secs(60);
/// Margin added to predicted outages for a loaded machine.
pub(super) const NOISE: Duration = Duration::from_millis(700);

/// n1 loses power, and later boots with a new API server process and a new vipcast.
fn power_loss(cluster: &mut Cluster) -> Result<()> {
    let mut pair = Pair::start(cluster, &ROUTERS, HOLD)?;
    let spec = pair::node_spec(cluster, 1, &pair.routers, HOLD)?;
    let node = cluster.site.node(1)?.clone();
    let predicted = predicted_outage(&outages(&node, &spec)?, NODE_FAILURE_ROW)?;

    let failed_at = clock::now();

    // Freeze vipcast first, so that it cannot react to one link going down before the other.
    pair.n1.freeze()?;
    cluster.site.lab.power_off(&node)?;
    pair.n1.kill();
    cluster.server(1)?.kill();
    let takeover = pair.wait_takeover(cluster)?;
    expect_outage_within("power lost", &pair, failed_at, &takeover, predicted)?;
    pair.wait_tables(&[pair.stale_route(), takeover.route()])?;

    // The node boots again.
    cluster.site.lab.power_on(&node, 1)?;
    let server = cluster.server(1)?;
    server.restart()?;
    server.wait_ready(API_START)?;
    pair.n1 = cluster.site.vipcast(1, &spec)?;
    pair.expect_settled(cluster, &takeover)
}

/// n1 is paused like a virtual machine: its processes stop and its links drop all frames. It resumes with its old
/// state.
fn node_frozen(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &ROUTERS, HOLD)?;
    let spec = pair::node_spec(cluster, 1, &pair.routers, HOLD)?;
    let node = cluster.site.node(1)?.clone();
    let predicted = predicted_outage(&outages(&node, &spec)?, NODE_FAILURE_ROW)?;
    let frozen = clock::now();
    pair.n1.freeze()?;
    cluster.server(1)?.process()?.freeze()?;
    for net in [Net::Data, Net::Management] {
        cluster.site.lab.cut(&node, net, Cut::Both)?;
    }

    let takeover = pair.wait_takeover(cluster)?;
    expect_outage_within("node frozen", &pair, frozen, &takeover, predicted)?;
    pair.wait_tables(&[pair.stale_route(), takeover.route()])?;

    cluster.site.lab.heal_all()?;
    cluster.server(1)?.process()?.thaw()?;
    pair.n1.thaw()?;
    pair.expect_settled(cluster, &takeover)
}

/// Returns all outage predictions of `vipcast check` for `spec`.
pub(super) fn outages(node: &Host, spec: &VipcastSpec) -> Result<Outages> {
    let process = spec.clone().check().switch("offline").start_as("check", node)?;
    let status = process.wait_exit(TIMEOUT)?;
    let output = process.output();
    ensure!(status.code() != Some(EXIT_ERRORS), "vipcast check ended with {status}:\n{output}");
    outages::parse(&output)
}

/// Returns the predicted outage for one kind of failure.
pub(super) fn predicted_outage(outages: &Outages, failure: &str) -> Result<Duration> {
    let predicted = outages.get(failure).with_context(|| format!("no {failure:?} in {outages:?}"))?;
    predicted.with_context(|| format!("{failure:?} is unbounded"))
}

/// Checks the outage since `from` against the prediction.
pub(super) fn expect_outage_within(
    failure: &str,
    pair: &Pair,
    from: Duration,
    takeover: &Takeover,
    predicted: Duration,
) -> Result<()> {
    // Keep measuring after the move, so that later losses count too.
    wait::until("answers after the move", TIMEOUT, || {
        let last_reply = pair.probe.replies()?.last().map(|reply| reply.received);
        let measure_until = takeover.first_reply + Duration::from_millis(500);
        ensure!(last_reply.is_some_and(|at| at > measure_until), "the last reply was at {last_reply:?}");
        Ok(())
    })?;
    let outage = pair.probe.longest_gap(from, clock::now())?;
    println!("    figure: {failure}: outage {} ms, predicted {} ms", outage.as_millis(), predicted.as_millis());
    timing!(outage <= predicted + NOISE, "{failure}: outage {outage:?}, predicted {predicted:?}");
    Ok(())
}
