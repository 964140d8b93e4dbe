//! A successor's route beats a stale one for as long as it exists, at routers with ordinary policies. Each address has a
//! client behind the spine and one in every rack.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::fabric::{HostRouter, Layout, LeafAs, NodeAs, PathRank};
use crate::json::Lookup as _;
use crate::lab::VIP;
use crate::parts::frr;
use crate::parts::router::{Origin, RouterKind};
use crate::site::PREFIX;
use crate::support::failover::racks::{MAX_POWER_LOSS_OUTAGE, Racks};
use crate::support::failover::setups::{self, SERVICE_ADDRESSES, with_origin_fence};
use crate::support::failover::stale_routes::{Clients, ORDINARY, power_off, wait_at_rest};
use crate::support::failover::status::status_field;
use crate::wait::{self, TIMEOUT};

/// How long the clients are watched after a failover.
const OBSERVATION: Duration = Duration::from_secs(120);

/// With one more flap for each of them, FRR's damping would suppress the VIP.
const PLANNED_RESTARTS: u32 = 4;
/// Longer than the time from a node's return to the reset of a fence.
const FENCE_RESET_TIME: Duration = Duration::from_secs(4);
/// The longest outage elsewhere if a route crosses FRR or a routing daemon on the node. Each such hop delays its updates.
const MAX_DELAYED_OUTAGE: Duration = Duration::from_secs(2);
/// The longest outage in the failed node's own rack: twice the hold time of 9 s, and the takeover.
const MAX_OWN_RACK_OUTAGE: Duration = Duration::from_secs(19);

/// A standby's path is as short as the leader's in an iBGP rack, so the spine tells them apart only by the ORIGIN.
pub(super) fn ibgp_standbys(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { node_as: NodeAs::PerRack, ..ORDINARY };
    let mut racks = Racks::start(cluster, layout, |spec| with_origin_fence(spec).switch("bgpStandby"))?;
    let first_leader = racks.wait_ready(cluster)?;
    // The spine prefers the first leader's leaf in a tie, so that node has to become a standby.
    racks.fixture.nodes.vipcast(first_leader)?.terminate(TIMEOUT)?;
    racks.fixture.nodes.restart(&mut cluster.site, first_leader)?;
    let leader = cluster.wait_holder_other_than(first_leader, TIMEOUT)?;

    let expect_leader_preferred = || {
        let paths = racks.fabric.spine.paths(PREFIX)?;
        // A standby's leaf that has the leader's route prefers it, and withdraws its own.
        let is_ranked =
            paths.iter().all(|path| path.origin == if path.best { Origin::Egp } else { Origin::Incomplete });
        ensure!(is_ranked && racks.fabric.spine_toward()? == leader, "the spine has {paths:?}");
        Ok(())
    };
    wait::until("the leader's route to rest at EGP", TIMEOUT, expect_leader_preferred)?;
    wait::holds("the leader's route at EGP", FENCE_RESET_TIME, expect_leader_preferred)?;

    racks.wait_ready(cluster)?;
    let from = power_off(cluster, &racks, leader)?;
    racks.client.wait_takeover(leader, from)?;
    racks.client.expect_outage_below("iBGP with standby routes", from, MAX_POWER_LOSS_OUTAGE)
}

/// By default the spine sees kube-vip's attributes, so planned restarts flap no more than with kube-vip.
pub(super) fn default_fence(cluster: &mut Cluster) -> Result<()> {
    let mut racks = Racks::start(cluster, Layout { kind: RouterKind::Frr, ..ORDINARY }, |spec| spec)?;
    let mut leader = racks.wait_ready(cluster)?;
    expect_advice(cluster, leader)?;

    for restart in 1..=PLANNED_RESTARTS {
        let label = format!("restart {restart}, n{leader}");
        let from = clock::now();
        racks.fixture.nodes.vipcast(leader)?.terminate(TIMEOUT)?;
        racks.fixture.nodes.restart(&mut cluster.site, leader)?;
        leader = racks.wait_ready(cluster).context(label.clone())?;
        wait::holds("kube-vip's attributes at the spine", FENCE_RESET_TIME, || {
            let best = racks.fabric.spine.best(PREFIX)?.context("no route")?;
            ensure!(best.origin == Origin::Igp && best.as_path.len() == 2, "{label}: it has {best:?}");
            Ok(())
        })?;
        racks.client.expect_outage_below(&label, from, MAX_POWER_LOSS_OUTAGE)?;
    }

    // Each restart withdraws one route, whichever program runs.
    let flaps = frr::count_flaps(racks.fabric.spine.host(), PREFIX)?;
    ensure!((1..=u64::from(PLANNED_RESTARTS)).contains(&flaps), "the spine has counted {flaps} flaps");
    racks.remove(cluster)?;

    let racks = Racks::start(cluster, Layout { leaf_as: LeafAs::Shared, ..Layout::THREE_RACKS }, |spec| spec)?;
    let leader = racks.wait_ready(cluster)?;
    expect_advice(cluster, leader).context("leaves with one AS")
}

/// Checks that the status of `node` has the time that a power loss costs, and the remedies.
fn expect_advice(cluster: &Cluster, node: u8) -> Result<()> {
    let advice = wait::until("advice in the status", TIMEOUT, || {
        let advice = status_field(cluster.site.node(node)?, "/advice/0")?;
        ensure!(advice.text_at("/code") == "med_not_compared", "it has {advice}");
        Ok(advice)
    })?;
    ensure!(advice.text_at("/cause").contains("up to 18.1 s"), "the advice is {advice}");
    ensure!(advice.text_at("/remedy").contains("BFD or --bgpFence origin"), "the advice is {advice}");
    Ok(())
}

/// The control-plane VIP and elected Services behind FRR, which also damps flapping routes.
pub(super) fn behind_frr(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { kind: RouterKind::Frr, ..ORDINARY };
    let Outcome { leader, from, clients, .. } = &lose_leader_and_watch(cluster, layout)?;
    clients.iter().try_for_each(|clients| clients.expect_own_rack_below("FRR", *leader, *from, MAX_OWN_RACK_OUTAGE))
}

/// A BIRD on each node is vipcast's only peer. Its leaf keeps the stale route for the default hold time of 240 s.
pub(super) fn behind_host_router(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { host_router: Some(HostRouter::OnlyPeer), ..ORDINARY };
    let Outcome { racks, leader, .. } = &lose_leader_and_watch(cluster, layout)?;
    racks.fabric.expect_leaf_route(*leader, PathRank::Best).context("the stale route has not lasted")
}

/// A fabric whose leader has lost power.
struct Outcome {
    clients: Vec<Clients>,
    racks: Racks,
    leader: u8,
    /// When the power was lost.
    from: Duration,
}

/// Powers off a node that has the control-plane VIP and an elected Service, and watches their clients.
fn lose_leader_and_watch(cluster: &mut Cluster, layout: Layout) -> Result<Outcome> {
    let racks = Racks::start(cluster, layout, |spec| with_origin_fence(setups::with_elected_services(spec)))?;
    let leader = wait_at_rest(&racks, cluster)?;
    expect_sent_attributes(cluster, &racks, leader)?;

    let mut clients = vec![Clients::start(cluster, &racks, VIP.into())?];
    let service_clients = setups::elected_services(cluster, &racks.fixture)?;
    for (address, client) in SERVICE_ADDRESSES.into_iter().zip(service_clients) {
        if client.wait_owner()? == leader {
            clients.push(Clients::start(cluster, &racks, address.into())?);
        }
    }
    ensure!(clients.len() > 1, "n{leader} leads, but serves no Service");

    let from = power_off(cluster, &racks, leader)?;
    // A server that outlived so long an outage would be ready before it had reconnected to etcd for every resource.
    cluster.server(leader)?.kill();
    sleep(OBSERVATION);
    for clients in &clients {
        clients.expect_fast_elsewhere(&format!("n{leader} loses power"), leader, from, MAX_DELAYED_OUTAGE)?;
    }
    Ok(Outcome { clients, racks, leader, from })
}

/// The leader's status shows the path that kube-vip would send, and the ORIGIN of the fence.
fn expect_sent_attributes(cluster: &Cluster, racks: &Racks, leader: u8) -> Result<()> {
    let sent = status_field(cluster.site.node(leader)?, "/sent_attributes/0")?;
    let local_as = racks.fabric.layout.local_as(leader);
    ensure!(sent.text_at("/origin") == "incomplete" && sent.items_at("/as_path") == [local_as], "it has sent {sent}");
    Ok(())
}
