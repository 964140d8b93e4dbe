//! Ten successive power losses on a routed fabric.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::{Layout, NodeAs};
use crate::json::Lookup as _;
use crate::lab::VIP;
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::support::failover::client::Client;
use crate::support::failover::fixture::FailoverFixture;
use crate::support::failover::racks::{MAX_POWER_LOSS_OUTAGE, Racks};
use crate::support::failover::setups::{self, with_origin_fence};
use crate::support::failover::stale_routes::{Clients, ORDINARY, power_off, wait_at_rest};
use crate::wait::{self, TIMEOUT};

/// One more than the AS-path fence could beat if it counted moves.
const POWER_LOSSES: u32 = 5;
/// How long a node stays off.
const DOWNTIME: Duration = Duration::from_secs(1);
/// From its return to the next power loss.
const UPTIME: Duration = Duration::from_secs(8);

/// Waits until the Lease lists only the leader's route, so that a successor needs just one step.
fn wait_no_stale_route(cluster: &Cluster) -> Result<()> {
    wait::until("the Lease to list no stale route", TIMEOUT, || {
        let lease = cluster.lease()?.context("there is no Lease")?;
        let routes: Value = serde_json::from_str(lease.annotation("vipcast.io/routes").context("no annotation")?)?;
        ensure!(routes.text_at("/holder/origin") == "incomplete" && routes.get("stale").is_none(), "it has {routes}");
        Ok(())
    })
}

/// Each failed node returns, which replaces its stale route. The fence must therefore never run out.
pub(super) fn repeated_power_loss(cluster: &mut Cluster) -> Result<()> {
    let mut racks = Racks::start(cluster, ORDINARY, with_origin_fence)?;
    let clients = Clients::start(cluster, &racks, VIP.into())?;
    for number in 1..=POWER_LOSSES {
        let leader = wait_at_rest(&racks, cluster)?;
        wait_no_stale_route(cluster)?;
        let from = power_off(cluster, &racks, leader)?;
        sleep(DOWNTIME);
        clients.expect_fast_elsewhere(
            &format!("power loss {number}, n{leader}"),
            leader,
            from,
            MAX_POWER_LOSS_OUTAGE,
        )?;
        racks.fixture.nodes.heal(&mut cluster.site, leader, Fault::PowerLoss)?;
    }
    for vipcast in racks.fixture.nodes.all() {
        vipcast.never_logged(&event("path_fence_exhausted"))?;
    }
    drop(clients);
    racks.remove(cluster)
}

/// iBGP carries no prepends, and no leaf passes LOCAL_PREF on.
pub(super) fn as_per_rack(cluster: &mut Cluster) -> Result<()> {
    for has_path_fence in [false, true] {
        let label = if has_path_fence { "iBGP with the AS-path fence" } else { "iBGP" };
        let racks = Racks::start(cluster, Layout { node_as: NodeAs::PerRack, ..ORDINARY }, |spec| {
            if has_path_fence { spec.flag("bgpASPathFence", 3) } else { with_origin_fence(spec) }
        })?;
        let leader = wait_at_rest(&racks, cluster)?;
        let clients = Clients::start(cluster, &racks, VIP.into())?;
        let from = power_off(cluster, &racks, leader)?;
        clients.expect_fast_elsewhere(label, leader, from, MAX_POWER_LOSS_OUTAGE)?;
        if has_path_fence {
            clients.expect_own_rack_below(label, leader, from, MAX_POWER_LOSS_OUTAGE)?;
        }
        drop(clients);
        racks.remove(cluster)?;
    }
    Ok(())
}

/// The default fence on one router, and the ORIGIN fence on a fabric, regain their steps between power losses.
pub(super) fn ten_power_losses(cluster: &mut Cluster) -> Result<()> {
    let (mut fixture, client) = setups::bgp(cluster, |spec| spec)?;
    lose_power_repeatedly(cluster, &mut fixture, &client, "one router")?;
    drop((fixture, client));

    cluster.reset().context(SetupFailed)?;
    let mut racks = Racks::start(cluster, ORDINARY, with_origin_fence)?;
    lose_power_repeatedly(cluster, &mut racks.fixture, &racks.client, "fabric")
}

fn lose_power_repeatedly(
    cluster: &mut Cluster,
    fixture: &mut FailoverFixture,
    client: &Client,
    network: &str,
) -> Result<()> {
    for number in 1..=10 {
        let leader = fixture.wait_ready(&cluster.site, client)?;
        let label = format!("{network}, power loss {number}, n{leader}");
        let from = clock::now();
        fixture.nodes.inject(&cluster.site, leader, Fault::PowerLoss)?;
        let takeover = client.wait_takeover(leader, from)?;
        sleep(DOWNTIME);
        fixture.nodes.heal(&mut cluster.site, leader, Fault::PowerLoss)?;
        sleep(UPTIME);
        client.expect_outage_below(&label, from, MAX_POWER_LOSS_OUTAGE)?;
        client.expect_only(&label, takeover.node, takeover.at)?;
    }
    Ok(())
}
