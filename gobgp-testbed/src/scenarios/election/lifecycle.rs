//! Scenarios 1 to 3: lease acquisition, graceful shutdown and crashes.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, RESTING_MED, VIP_ADDRESS, wait_candidates, wait_only_route};
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// How many routes BIRD sends to the nodes in [`sigterm_under_flood`], and how often it sends them again.
const FLOOD_ROUTES: u32 = 20_000;
const FLOOD_FLAPS: usize = 2;
/// The bound for a router to notice a closed connection. It is well below the hold time.
const CLOSE_BOUND: Duration = Duration::from_secs(2);
/// The bound for a restarted leader to advertise again. Another node would have to wait for the lease to expire.
const RESUME_BOUND: Duration = Duration::from_secs(3);
/// The exit code after a forced shutdown: 128 + SIGTERM.
const FORCED_EXIT_CODE: i32 = 143;
/// The node that starts first, and so leads.
const FIRST_LEADER: u8 = 1;
/// Its successor in the scenarios with two nodes.
const SECOND_NODE: u8 = 2;
/// The nodes of a scenario, in the order in which they start.
const TWO_NODES: &[u8] = &[FIRST_LEADER, SECOND_NODE];
const THREE_NODES: &[u8] = &[FIRST_LEADER, SECOND_NODE, 3];

/// gobgpd, BIRD and one vipcast per requested node. The first vipcast is the leader.
struct Fixture {
    gobgpd: Rc<Router>,
    bird: Rc<Router>,
    vipcasts: Vec<Rc<Process>>,
}

impl Fixture {
    /// Starts the nodes with the default configuration.
    fn start(cluster: &mut Cluster, nodes: &[u8]) -> Result<Self> {
        Self::start_with(cluster, nodes, RouterConfig::new(RouterKind::Bird), |spec| spec)
    }

    /// Starts the nodes in order, each with `configure` applied, and waits for their sessions.
    fn start_with(
        cluster: &mut Cluster,
        nodes: &[u8],
        bird: RouterConfig,
        configure: fn(VipcastSpec) -> VipcastSpec,
    ) -> Result<Self> {
        let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
        let bird = cluster.site.router(RouterKind::Bird, bird)?;
        let mut vipcasts = Vec::new();
        for &number in nodes {
            let spec = configure(cluster.spec(number, &[&gobgpd, &bird])?);
            vipcasts.push(cluster.site.vipcast(number, &spec)?);
            // The first node must lead before it has a rival.
            if vipcasts.len() == 1 {
                cluster.wait_holder(&format!("n{number}"), TIMEOUT)?;
            }
            gobgpd.wait_established(node_address(number), TIMEOUT)?;
            bird.wait_established(node_address(number), TIMEOUT)?;
        }
        Ok(Self { gobgpd, bird, vipcasts })
    }

    fn first_leader(&self) -> Result<&Process> {
        self.vipcasts.first().map(Rc::as_ref).context("no vipcast was started")
    }
}

/// The route of the next term must beat that of the earlier one by one step.
fn expect_lower_med(later_med: u32, earlier_med: u32) -> Result<()> {
    ensure!(later_med + 1 == earlier_med, "the later term's MED {later_med} is not one below {earlier_med}");
    Ok(())
}

/// Of three nodes, only the leader binds and advertises the VIP, and the client reaches its API server.
pub(super) fn main_job(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, THREE_NODES)?;
    let gobgpd_med = wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;
    let bird_med = wait_only_route(&fixture.bird, FIRST_LEADER)?;
    ensure!([bird_med, gobgpd_med] == [RESTING_MED; 2], "BIRD got MED {bird_med}, and gobgpd {gobgpd_med}");

    cluster.site.node(FIRST_LEADER)?.expect_bound(LO, VIP_ADDRESS)?;
    for &follower in THREE_NODES.iter().skip(1) {
        cluster.site.node(follower)?.expect_unbound(LO, VIP_ADDRESS)?;
    }

    let responder = wait::until("the client's HTTPS request through the VIP", TIMEOUT, || cluster.https(VIP_ADDRESS))?;
    ensure!(responder == FIRST_LEADER, "the request was answered by n{responder}");
    fixture.vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
}

/// Sends SIGTERM to the vipcast on `node` and checks the cleanup on the node and on both routers.
fn shut_down(cluster: &Cluster, fixture: &Fixture, vipcast: &Process, node: u8) -> Result<()> {
    let gobgpd_log = fixture.gobgpd.log()?;
    let mark = gobgpd_log.mark();
    vipcast.terminate(TIMEOUT)?;
    cluster.site.node(node)?.expect_unbound(LO, VIP_ADDRESS)?;

    let peer = node_address(node);
    fixture.gobgpd.wait_gone(PREFIX, Some(peer), TIMEOUT)?;
    fixture.bird.wait_gone(PREFIX, Some(peer), TIMEOUT)?;

    // Both routers received Cease / Administrative Shutdown.
    let address = peer.to_string();
    gobgpd_log.wait_line(mark, &[&address, "notification", "\"Code\":6", "\"Subcode\":2"], TIMEOUT)?;
    let last_error = fixture.bird.session(peer)?.last_error;
    ensure!(last_error == "Received: Administrative shutdown", "BIRD's last error with n{node} is {last_error:?}");
    Ok(())
}

/// Both nodes shut down, the leader first.
pub(super) fn sigterm(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, TWO_NODES)?;
    let first_med = wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;
    shut_down_in_turn(cluster, &fixture, first_med)
}

/// Shuts down n1, checks that n2's route beats `first_med`, and shuts down n2.
fn shut_down_in_turn(cluster: &Cluster, fixture: &Fixture, first_med: u32) -> Result<()> {
    let [n1, n2] = fixture.vipcasts.as_slice() else { bail!("two vipcasts are needed") };
    // Only a handover lowers the MED. `sigterm_alone` covers a leader that sees no candidate.
    wait_candidates(n1, 1)?;
    shut_down(cluster, fixture, n1, FIRST_LEADER)?;
    let second_med = wait_only_route(&fixture.gobgpd, SECOND_NODE)?;
    wait_only_route(&fixture.bird, SECOND_NODE)?;
    expect_lower_med(second_med, first_med)?;
    cluster.site.node(SECOND_NODE)?.expect_bound(LO, VIP_ADDRESS)?;

    // No candidate remains, so the Lease stays released.
    shut_down(cluster, fixture, n2, SECOND_NODE)?;
    cluster.wait_holder("", Duration::ZERO)?;
    Ok(())
}

/// A leader without a candidate withdraws before it releases the Lease, so the next one has no route to beat.
pub(super) fn sigterm_alone(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, &[FIRST_LEADER])?;
    wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;
    shut_down(cluster, &fixture, fixture.first_leader()?, FIRST_LEADER)?;

    let spec = cluster.spec(SECOND_NODE, &[&fixture.gobgpd, &fixture.bird])?;
    cluster.site.vipcast(SECOND_NODE, &spec)?;
    let med = wait_only_route(&fixture.gobgpd, SECOND_NODE)?;
    ensure!(med == RESTING_MED, "the next leader has MED {med}, although no route is stale");
    Ok(())
}

/// Like [`sigterm`], while BIRD sends the nodes a large table.
pub(super) fn sigterm_under_flood(cluster: &mut Cluster) -> Result<()> {
    let conf = RouterConfig { flood: FLOOD_ROUTES, ..RouterConfig::new(RouterKind::Bird) };
    let fixture = Fixture::start_with(cluster, TWO_NODES, conf, |spec| spec)?;
    let first_med = wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;

    // Flap the whole table so that the leader's socket has unread input throughout the shutdown.
    for _ in 0..FLOOD_FLAPS {
        fixture.bird.withdraw_flood()?;
        fixture.bird.advertise_flood()?;
    }

    shut_down_in_turn(cluster, &fixture, first_med)
}

/// Waits for n1's route to disappear with its TCP connection, well before the hold timer expires.
fn wait_session_closed(router: &Router) -> Result<()> {
    wait::promptly("n1's route to be removed", CLOSE_BOUND, || {
        router.wait_gone(PREFIX, Some(node_address(FIRST_LEADER)), Duration::ZERO)
    })
}

/// After SIGKILL the kernel closes the leader's sessions, and the next process there removes its address.
pub(super) fn kill(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, THREE_NODES)?;
    let first_med = wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;

    fixture.first_leader()?.kill();
    wait_session_closed(&fixture.gobgpd)?;
    cluster.site.node(FIRST_LEADER)?.expect_bound(LO, VIP_ADDRESS)?;

    let successor = cluster.wait_holder_other_than(FIRST_LEADER, TIMEOUT)?;
    let second_med = wait_only_route(&fixture.gobgpd, successor)?;
    wait_only_route(&fixture.bird, successor)?;
    expect_lower_med(second_med, first_med)?;

    // The killed leader's address has yet to expire when vipcast restarts there as a follower.
    cluster.site.node(FIRST_LEADER)?.expect_bound(LO, VIP_ADDRESS)?;
    cluster.site.vipcast(FIRST_LEADER, &cluster.spec(FIRST_LEADER, &[&fixture.gobgpd, &fixture.bird])?)?;
    wait::until("the old address to be cleaned", TIMEOUT, || {
        cluster.site.node(FIRST_LEADER)?.expect_unbound(LO, VIP_ADDRESS)
    })?;
    fixture.gobgpd.wait_established(node_address(FIRST_LEADER), TIMEOUT)?;
    wait_only_route(&fixture.gobgpd, successor)?;
    Ok(())
}

/// Without heartbeats, a killed leader that is back within its lease resumes at once, in a later term.
pub(super) fn restart(cluster: &mut Cluster) -> Result<()> {
    let fixture =
        Fixture::start_with(cluster, THREE_NODES, RouterConfig::new(RouterKind::Bird), VipcastSpec::lease_timer_only)?;
    let first_med = wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;

    fixture.first_leader()?.kill();
    wait_session_closed(&fixture.gobgpd)?;

    let started = clock::now();
    let spec = cluster.spec(FIRST_LEADER, &[&fixture.gobgpd, &fixture.bird])?.lease_timer_only();
    cluster.site.vipcast(FIRST_LEADER, &spec)?;
    let second_med = wait_only_route(&fixture.bird, FIRST_LEADER)?;
    let elapsed = clock::since(started);
    println!("    figure: restart to the route's return in BIRD {} ms", elapsed.as_millis());

    // Measure on BIRD, because gobgpd refuses a peer for 5 s after a lost session.
    timing!(elapsed < RESUME_BOUND, "the route took {elapsed:?} to return");
    let gobgpd_med = wait_only_route(&fixture.gobgpd, FIRST_LEADER)?;
    ensure!(gobgpd_med == second_med, "BIRD and gobgpd got different MEDs");
    expect_lower_med(second_med, first_med)?;
    cluster.wait_holder("n1", Duration::ZERO)?;
    Ok(())
}

/// A frozen router delays the graceful shutdown. A second SIGTERM exits immediately.
pub(super) fn second_signal(cluster: &mut Cluster) -> Result<()> {
    let fixture = Fixture::start(cluster, &[FIRST_LEADER])?;
    let vipcast = fixture.first_leader()?;

    fixture.gobgpd.freeze()?;
    vipcast.term()?;
    vipcast.wait_log(&event("shutdown_started"), TIMEOUT)?;

    vipcast.term()?;
    let status = vipcast.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(FORCED_EXIT_CODE), "vipcast ended with {status}");
    vipcast.wait_log(&event("shutdown_forced"), TIMEOUT)?;
    fixture.gobgpd.thaw()
}
