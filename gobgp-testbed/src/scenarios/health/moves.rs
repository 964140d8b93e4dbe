//! An unhealthy or disconnected leader hands over to a healthy node.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::with_mock_check;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::{event, field};
use crate::expect::{LO, VIP_ADDRESS};
use crate::lab::{Net, node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::candidate_lease::{Health, expect_health};
use crate::wait::{self, TIMEOUT};

/// The interval between pings.
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// The longest gap between replies in a lossless handover on a busy machine.
const MAX_GAP: Duration = Duration::from_millis(300);
/// How long a VIP that has moved is watched for a return.
const OBSERVATION: Duration = Duration::from_secs(4);
/// How long a health check is left flapping.
const FLAPPING: Duration = Duration::from_secs(25);
/// After this many moves within 45 s, an unhealthy leader hands over only when it has led for [`DWELL`].
const UNDAMPED_MOVES: u64 = 3;
const DWELL: Duration = Duration::from_secs(10);
/// The node that starts first, and so leads, and the other two.
const FIRST_LEADER: u8 = 1;
const FOLLOWERS: [u8; 2] = [2, 3];
/// The node through whose API server the Leases are read, because the leader's may be down.
const OBSERVER: u8 = 2;
/// The first node to become healthy again in [`none_healthy`].
const RECOVERING_NODE: u8 = 3;

/// gobgpd and BIRD, vipcast on three nodes with n1 as the leader, and a client that pings the VIP.
struct Fixture {
    gobgpd: Rc<Router>,
    bird: Rc<Router>,
    vipcasts: Vec<Rc<Process>>,
    probe: Probe,
}

impl Fixture {
    /// Starts each vipcast with `configure` applied, and waits until n2 and n3 report as healthy.
    fn start(cluster: &mut Cluster, configure: impl Fn(VipcastSpec) -> VipcastSpec) -> Result<Self> {
        let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
        let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
        let mut vipcasts = Vec::new();
        for number in node_numbers() {
            let spec = configure(cluster.spec(number, &[&gobgpd, &bird])?);
            vipcasts.push(cluster.site.vipcast(number, &spec)?);
            cluster.wait_holder("n1", TIMEOUT)?;
            bird.wait_established(node_address(number), TIMEOUT)?;
            gobgpd.wait_established(node_address(number), TIMEOUT)?;
        }

        let probe = Probe::start(&cluster.site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
        probe.wait_reply(FIRST_LEADER, Duration::ZERO, TIMEOUT)?;
        for number in FOLLOWERS {
            wait_health(cluster, number, Health::Healthy)?;
        }
        Ok(Self { gobgpd, bird, vipcasts, probe })
    }

    fn vipcast(&self, number: u8) -> Result<&Process> {
        of_node(&self.vipcasts, number).map(Rc::as_ref)
    }

    /// Waits until a node other than n1 leads and both routers have only its route. Returns that node.
    fn wait_moved(&self, cluster: &Cluster) -> Result<u8> {
        let leader = cluster.wait_holder_other_than(FIRST_LEADER, TIMEOUT)?;
        for router in [&self.gobgpd, &self.bird] {
            wait::until(&format!("{} to have n{leader}'s route alone", router.kind()), TIMEOUT, || {
                let paths = router.paths(PREFIX)?;
                ensure!(
                    paths.len() == 1 && paths.iter().all(|path| path.next_hop == node_address(leader)),
                    "the paths are {paths:?}"
                );
                Ok(())
            })?;
        }
        Ok(leader)
    }

    /// Checks that `leader` keeps the lease for [`OBSERVATION`].
    fn expect_leader_stays(&self, cluster: &Cluster, leader: u8) -> Result<()> {
        let holder = format!("n{leader}");
        wait::holds(&format!("{holder} to keep the lease"), OBSERVATION, || {
            let lease = cluster.api(leader)?.lease()?.context("there is no Lease")?;
            ensure!(lease.holder() == holder, "{:?} holds the lease", lease.holder());
            Ok(())
        })?;
        self.vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
    }

    /// Checks that the client saw no outage since `start`.
    fn expect_no_outage(&self, start: Duration) -> Result<()> {
        let outage = self.probe.longest_gap(start, clock::now())?;
        println!("    figure: longest outage: {outage:.2?}");
        timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
        Ok(())
    }

    /// Prints how often flapping has moved the lease beyond `moves_before`, and checks that it did no harm.
    fn expect_flapping_survived(&self, cluster: &Cluster, start: Duration, moves_before: u64) -> Result<()> {
        let moves = count_moves(cluster)?.saturating_sub(moves_before);
        println!("    figure: {moves} moves in {FLAPPING:?}");
        self.expect_no_outage(start)?;
        self.vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
    }
}

/// The item of node `number` in a list that starts with n1's.
fn of_node<T>(items: &[T], number: u8) -> Result<&T> {
    items.get(usize::from(number) - 1).with_context(|| format!("there is no n{number}"))
}

/// How often the lease has changed hands so far.
fn count_moves(cluster: &Cluster) -> Result<u64> {
    Ok(cluster.api(OBSERVER)?.lease()?.context("there is no Lease")?.transitions())
}

/// Waits until a node reports the `expected` health in its candidate Lease.
fn wait_health(cluster: &Cluster, number: u8, expected: Health) -> Result<()> {
    wait::until(&format!("n{number} to report {expected:?}"), TIMEOUT, || {
        expect_health(&cluster.api(OBSERVER)?, number, expected).map(drop)
    })
}

/// The leader loses its local API server, and can still write the lease through the others.
pub(super) fn local_api_failure(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, |spec| spec)?;
    let start = clock::now();
    cluster.server(FIRST_LEADER)?.kill();
    let leader = fixture.wait_moved(cluster)?;
    println!("    figure: API server killed to the VIP on n{leader} alone: {:.2?}", clock::since(start));
    fixture.expect_leader_stays(cluster, leader)?;

    fixture.expect_no_outage(start)?;
    cluster.site.node(FIRST_LEADER)?.expect_unbound(LO, VIP_ADDRESS)?;

    // There is no failback when n1 becomes healthy again.
    cluster.server(FIRST_LEADER)?.restart()?;
    cluster.server(FIRST_LEADER)?.wait_ready(TIMEOUT * 4)?;
    fixture.expect_leader_stays(cluster, leader)?;

    // A frozen server is silent while the others answer.
    let vipcast = fixture.vipcast(leader)?;
    let mark = vipcast.log().mark();
    let frozen_at = clock::now();
    cluster.server(leader)?.process()?.freeze()?;
    let line = vipcast.wait_log_since(mark, &event("unhealthy").field_has("reason", "timed out"), TIMEOUT)?;
    timing!(field(&line, "reason").is_some_and(|reason| reason == "timed out after 3.8s"), "the log line is {line}");
    wait::until("the VIP to leave the node", TIMEOUT, || cluster.site.node(leader)?.expect_unbound(LO, VIP_ADDRESS))?;
    println!("    figure: API server frozen to the end of the handover: {:.2?}", clock::since(frozen_at));
    fixture.expect_no_outage(frozen_at)
}

/// The leader's uplink loses carrier, while its link to the API stays up.
pub(super) fn carrier_loss(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, |spec| spec)?;
    let node = cluster.site.node(FIRST_LEADER)?.clone();
    let vipcast = fixture.vipcast(FIRST_LEADER)?;
    let mark = vipcast.log().mark();

    let start = clock::now();
    cluster.site.lab.drop_carrier(&node, Net::Data)?;
    let leader = cluster.wait_holder_other_than(FIRST_LEADER, TIMEOUT)?;
    let first_reply = fixture.probe.wait_reply(leader, start, TIMEOUT)?;
    println!("    figure: carrier lost to the first answer by n{leader}: {:.2?}", first_reply.saturating_sub(start));
    vipcast.wait_log_since(mark, &event("serving_degraded").field_has("reason", "no carrier on data0"), TIMEOUT)?;
    fixture.expect_leader_stays(cluster, leader)?;

    // There is no failback when the carrier returns.
    cluster.site.lab.restore_carrier(&node, Net::Data)?;
    vipcast.wait_log_since(mark, &event("serving_recovered"), TIMEOUT * 2)?;
    fixture.expect_leader_stays(cluster, leader)?;

    let replies = fixture.probe.replies_by_node(first_reply)?;
    ensure!(replies.keys().all(|node| *node == Some(leader)), "other nodes replied after n{leader}: {replies:?}");
    Ok(())
}

/// The leader's health check fails at random half of the time. The other nodes stay healthy.
pub(super) fn one_flaps(cluster: &mut Cluster) -> Result<()> {
    let servers = start_health_servers(cluster)?;
    let fixture = Fixture::start(cluster, with_mock_check)?;
    let moves_before = count_moves(cluster)?;
    of_node(&servers, FIRST_LEADER)?.set(Response::Flapping)?;

    let start = clock::now();
    wait::holds("at most one move", FLAPPING, || {
        let moves = count_moves(cluster)?.saturating_sub(moves_before);
        ensure!(moves <= 1, "{moves} moves after {:?}", clock::since(start));
        Ok(())
    })?;
    fixture.expect_flapping_survived(cluster, start, moves_before)
}

/// The health checks of all nodes fail half of the time.
pub(super) fn all_flap(cluster: &mut Cluster) -> Result<()> {
    let servers = start_health_servers(cluster)?;
    let fixture = Fixture::start(cluster, with_mock_check)?;
    let moves_before = count_moves(cluster)?;
    let start = clock::now();
    for server in &servers {
        server.set(Response::Flapping)?;
    }
    wait::holds("no more moves than the dwell time allows", FLAPPING, || {
        let moves = count_moves(cluster)?.saturating_sub(moves_before);
        let max_moves = UNDAMPED_MOVES + clock::since(start).as_secs() / DWELL.as_secs();
        ensure!(moves <= max_moves, "{moves} moves after {:?}", clock::since(start));
        Ok(())
    })?;
    fixture.expect_flapping_survived(cluster, start, moves_before)
}

/// If no node is healthy, the leader keeps the lease.
pub(super) fn none_healthy(cluster: &mut Cluster) -> Result<()> {
    let servers = start_health_servers(cluster)?;
    let fixture = Fixture::start(cluster, with_mock_check)?;
    let moves_before = count_moves(cluster)?;

    // The leader fails last, because it would hand over while another node is healthy.
    let start = clock::now();
    for number in FOLLOWERS.into_iter().chain([FIRST_LEADER]) {
        of_node(&servers, number)?.set(Response::Unhealthy)?;
        fixture.vipcast(number)?.wait_log(&event("unhealthy"), TIMEOUT)?;
        // The leader learns of a follower's health only from its candidate Lease.
        if number != FIRST_LEADER {
            wait_health(cluster, number, Health::Unhealthy)?;
        }
    }
    fixture.expect_leader_stays(cluster, FIRST_LEADER)?;

    // The first node to recover takes over.
    of_node(&servers, RECOVERING_NODE)?.set(Response::Healthy)?;
    let leader = fixture.wait_moved(cluster)?;
    ensure!(leader == RECOVERING_NODE, "n{leader} leads");
    let moves = count_moves(cluster)?.saturating_sub(moves_before);
    ensure!(moves == 1, "the lease moved {moves} times");

    fixture.expect_no_outage(start)
}

/// Starts a healthy mock endpoint on each node.
fn start_health_servers(cluster: &Cluster) -> Result<Vec<Healthz>> {
    cluster.site.lab.nodes.iter().map(|node| Healthz::start(node, Response::Healthy)).collect()
}
