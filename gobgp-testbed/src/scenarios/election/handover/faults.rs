//! Faults during a handover: a dead or late successor, and a stale offer.
//!
//! n1 leads. Of two candidates with equal sessions, it offers the lease first to n2, which has been healthy longest.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::fixture::{FIRST_LEADER, HandoverFixture};
use super::traffic::Impact;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, print_timing};
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::lab::{Cut, Net, node_address};
use crate::outcome::timing;
use crate::parts::api::Lease;
use crate::parts::client_go::{Candidate, CandidateConfig, Timing, Version};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::support::candidate_lease::{Health, expect_health};
use crate::wait::{self, TIMEOUT};

/// The lease duration in [`Cluster::spec`].
const LEASE_DURATION: Duration = Duration::from_secs(5);
/// The margin for a busy machine.
const SLACK: Duration = Duration::from_secs(2);
/// How long a holder is watched after a node returns that might wrongly take its lease.
const OBSERVATION: Duration = Duration::from_secs(3);
/// The annotation in which a leader names the successor that may take its Lease.
const OFFER: &str = "vipcast.io/offer";
/// The annotation of a candidate Lease with the number of established BGP sessions.
const SESSION_COUNT: &str = "vipcast.io/heard-by";
/// The follower that has been healthy longest, and the other one.
const FIRST_CANDIDATE: u8 = 2;
const SECOND_CANDIDATE: u8 = 3;
/// The identity of the client-go candidate.
const CLIENT_GO: &str = "go";

/// Sends SIGTERM, waits for a successful exit and prints how long it took.
fn shut_down(vipcast: &Process) -> Result<()> {
    let sigterm_at = clock::now();
    vipcast.terminate(TIMEOUT)?;
    print_timing("SIGTERM to exit", clock::since(sigterm_at));
    Ok(())
}

/// Starts the fixture for a scenario in which n2 fails. It waits until n3 is a successor too, because a leader whose
/// only successor fails may withdraw briefly.
fn start_with_two_successors(cluster: &mut Cluster) -> Result<HandoverFixture<'_>> {
    let fixture = HandoverFixture::build(cluster, RouterKind::Bird)?;
    heartbeats::wait_ready(fixture.vipcast(FIRST_LEADER)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
    Ok(fixture)
}

/// Asserts that n1 offered the lease to the failed n2, and then handed over to n3 without loss.
///
/// An offer expires after a fixed time, which a busy API server can exceed. The leader then releases the lease, which
/// leaves a gap, so that case is a missed timing bound.
fn expect_handover_to_n3(fixture: &HandoverFixture<'_>, impacts: &[Impact]) -> Result<()> {
    ensure!(fixture.leader == SECOND_CANDIDATE, "n{} leads", fixture.leader);
    let old_leader = fixture.vipcast(FIRST_LEADER)?;
    let has_expired = !old_leader.logged(&event("handover_no_successor")).is_empty();
    timing!(!has_expired, "n3 did not accept the offer before it expired");
    if has_expired {
        return Ok(());
    }
    old_leader.wait_log(&event("handover_offered").field("to", "n2"), Duration::ZERO)?;
    impacts.iter().try_for_each(|impact| impact.expect_lossless(RouterKind::Bird))
}

/// The first candidate has just been killed and still counts as healthy. The second candidate takes the lease.
pub(crate) fn dead_candidate(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = start_with_two_successors(cluster)?;
    fixture.vipcast(FIRST_CANDIDATE)?.kill();
    let impacts =
        fixture.hand_over("SIGTERM with a dead candidate", |fixture| shut_down(fixture.vipcast(FIRST_LEADER)?))?;
    expect_handover_to_n3(&fixture, &impacts)
}

/// The node that has been healthy longest has a session with only one of two routers. The other node takes the lease.
pub(crate) fn partly_connected_candidate(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let frr = cluster.site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;
    let drop_bird = format!("ip saddr {} drop", RouterKind::Bird.address());
    let _firewall = NetworkChange::input_filter(cluster.site.node(FIRST_CANDIDATE)?, &drop_bird)?;

    let routers = [bird.as_ref(), frr.as_ref()];
    let leader = start_candidate(cluster, FIRST_LEADER, &routers, &[&frr, &bird])?;
    start_candidate(cluster, FIRST_CANDIDATE, &routers, &[&frr])?;
    start_candidate(cluster, SECOND_CANDIDATE, &routers, &[&frr, &bird])?;

    // The leader logs its candidates in the order of preference.
    leader.wait_log(&event("candidates_changed").field("nodes", "n3,n2"), TIMEOUT)?;
    leader.terminate(TIMEOUT)?;
    cluster.wait_holder("n3", TIMEOUT).map(drop)
}

/// Starts a node that peers with `routers`, and waits until it is a healthy candidate with a session to each router in
/// `reachable_routers`.
fn start_candidate(
    cluster: &mut Cluster,
    node: u8,
    routers: &[&Router],
    reachable_routers: &[&Router],
) -> Result<Rc<Process>> {
    let spec = cluster.spec(node, routers)?;
    let vipcast = cluster.site.vipcast(node, &spec)?;
    for router in reachable_routers {
        router.wait_established(node_address(node), TIMEOUT)?;
    }
    wait_healthy(cluster, node, reachable_routers.len())?;
    Ok(vipcast)
}

/// Waits until a node's candidate Lease reports it as healthy, with this number of established sessions.
fn wait_healthy(cluster: &Cluster, node: u8, session_count: usize) -> Result<()> {
    wait::until("the node to be reported healthy", TIMEOUT, || {
        let lease = expect_health(&cluster.api(1)?, node, Health::Healthy)?;
        let reported_count = lease.annotation(SESSION_COUNT);
        ensure!(reported_count == Some(&session_count.to_string()), "its session count is {reported_count:?}");
        Ok(())
    })
}

/// The first candidate is frozen, and resumes after the second has taken the lease. It must not take the lease back.
pub(crate) fn late_candidate(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = start_with_two_successors(cluster)?;
    fixture.vipcast(FIRST_CANDIDATE)?.freeze()?;
    let impacts =
        fixture.hand_over("SIGTERM with a frozen candidate", |fixture| shut_down(fixture.vipcast(FIRST_LEADER)?))?;
    expect_handover_to_n3(&fixture, &impacts)?;

    let earlier_lease = read_lease(fixture.cluster)?;
    fixture.vipcast(FIRST_CANDIDATE)?.thaw()?;
    wait::holds("n3's leadership", OBSERVATION, || expect_still_held(fixture.cluster, "n3", &earlier_lease))
}

/// The successor dies as soon as it holds the lease. The old leader advertises for as long as it may, then the lease
/// expires and the third node takes it.
pub(crate) fn successor_dies(cluster: &mut Cluster) -> Result<()> {
    let fixture = HandoverFixture::build(cluster, RouterKind::Bird)?;
    let successor = fixture.vipcast(FIRST_CANDIDATE)?;
    // With the feature `test-faults`, SIGALRM makes the process exit when it acquires the lease.
    successor.signal(Signal::ALARM)?;
    let line = successor.wait_log(&event("fault_exit"), TIMEOUT);
    line.context("is VIPCAST_BIN built with the feature test-faults?")?;

    let from = clock::now();
    shut_down(fixture.vipcast(FIRST_LEADER)?)?;
    fixture.cluster.wait_holder("n3", LEASE_DURATION + TIMEOUT)?;
    fixture.traffic.wait_served(SECOND_CANDIDATE, from)?;
    successor.wait_exit(TIMEOUT)?;

    let impacts = fixture.traffic.impact(from, clock::now())?;
    for impact in &impacts {
        println!("    figure: the successor dies: {}, outage {} ms", impact.family, impact.outage.as_millis());
        timing!(impact.outage < LEASE_DURATION + SLACK, "{}: the outage lasted {:?}", impact.family, impact.outage);
    }
    Ok(())
}

/// An unaccepted offer outlives its author, because client-go preserves annotations. The named node must ignore it.
pub(crate) fn stale_offer(cluster: &mut Cluster) -> Result<()> {
    let fixture = HandoverFixture::build(cluster, RouterKind::Bird)?;

    // Kill n3 and partition n2 from the API, before the leader can notice either.
    fixture.vipcast(SECOND_CANDIDATE)?.kill();
    let node = fixture.cluster.site.node(FIRST_CANDIDATE)?.clone();
    fixture.cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;

    let offer = kill_leader_during_offer(&fixture)?;

    // client-go takes the expired Lease, and keeps the offer in it.
    let kubeconfig = fixture.cluster.kubeconfig(SECOND_CANDIDATE)?;
    let config = CandidateConfig {
        lease: "plndr-cp-lock",
        identity: CLIENT_GO,
        version: Version::Current,
        timing: Timing::FAST,
    };
    let contender = Candidate::start(fixture.cluster.site.node(SECOND_CANDIDATE)?, &kubeconfig, config)?;
    fixture.cluster.wait_holder(CLIENT_GO, LEASE_DURATION + TIMEOUT)?;
    let client_go_lease = read_lease(fixture.cluster)?;
    ensure!(
        client_go_lease.annotation(OFFER) == Some(&offer),
        "client-go did not keep the offer: {:#}",
        client_go_lease.0
    );

    // n2 now sees the offer, and must wait for client-go's lease to expire.
    fixture.cluster.site.lab.heal(&node, Net::Management, Cut::Both)?;
    fixture.vipcast(FIRST_CANDIDATE)?.wait_log(&event("leader_changed").field("holder", CLIENT_GO), TIMEOUT)?;
    wait::holds("client-go's leadership", OBSERVATION, || {
        expect_still_held(fixture.cluster, CLIENT_GO, &client_go_lease)?;
        contender.process().alive()
    })?;

    contender.process().kill();
    fixture.cluster.wait_holder("n2", LEASE_DURATION + TIMEOUT).map(drop)
}

/// Makes n1 offer its Lease to n2, and kills n1 before it can retract the offer. Returns the offer.
fn kill_leader_during_offer(fixture: &HandoverFixture<'_>) -> Result<String> {
    let leader = fixture.vipcast(FIRST_LEADER)?;
    leader.term()?;
    wait::until("the offer to n2", TIMEOUT, || offer_to_n2(&read_lease(fixture.cluster)?))?;
    leader.kill();

    let final_lease = read_lease(fixture.cluster)?;
    ensure!(final_lease.holder() == "n1", "n1 gave up the Lease before the kill: {:#}", final_lease.0);
    offer_to_n2(&final_lease).context("the offer was retracted before the kill")
}

/// Returns the offer in a Lease, and fails unless it names n2.
fn offer_to_n2(lease: &Lease) -> Result<String> {
    let offer = lease.annotation(OFFER).context("the Lease has no offer")?;
    // An offer is "term renewTime instance", and an instance ID starts with the node's name and a slash.
    ensure!(offer.contains(" n2/"), "the offer is {offer:?}");
    Ok(offer.to_owned())
}

/// Fails unless `holder` has the Lease, and it has not changed hands since it was read as `earlier_lease`.
fn expect_still_held(cluster: &Cluster, holder: &str, earlier_lease: &Lease) -> Result<()> {
    let lease = read_lease(cluster)?;
    let is_unchanged = lease.holder() == holder && lease.transitions() == earlier_lease.transitions();
    ensure!(is_unchanged, "the Lease changed hands: {:#}", lease.0);
    Ok(())
}

/// Reads the Lease from n3's API server, because n2's may be unreachable.
fn read_lease(cluster: &Cluster) -> Result<Lease> {
    cluster.api(SECOND_CANDIDATE)?.lease()?.context("there is no Lease")
}
