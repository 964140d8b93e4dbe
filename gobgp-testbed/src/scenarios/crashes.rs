//! Scenario 43: single and repeated crashes of the leader.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::parts::api::Lease;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The scenarios of this module.
pub(super) const CRASHES: &[Scenario] = &[
    Scenario {
        name: "43-resume",
        description: "without heartbeats, a killed and restarted leader resumes immediately; after a second crash it \
             waits like any candidate",
        run: Run::Cluster(resume_once),
    },
    Scenario {
        name: "43-crash-loop",
        description: "ten leader crashes within a minute move the VIP at most once",
        run: Run::Cluster(crash_loop),
    },
];

/// How often the crash loop kills n1.
const CRASHES_IN_A_ROW: u32 = 10;
/// How long each process in the crash loop runs. Ten of them fit into a minute.
const UPTIME: Duration = Duration::from_secs(2);

/// A router and three nodes, of which n1 leads.
struct Fixture {
    bird: Rc<Router>,
    n1: Rc<Process>,
}

/// Adds flags to every node.
type Configure = fn(VipcastSpec) -> VipcastSpec;

/// Starts n1 as the leader, then n2 and n3. Prints the time from the first start to the route.
fn fixture(cluster: &mut Cluster, configure: Configure) -> Result<Fixture> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let started = clock::now();
    let n1 = start(cluster, &bird, 1, configure)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("first start to the route in BIRD", clock::since(started));

    for number in [2, 3] {
        start(cluster, &bird, number, configure)?;
        bird.wait_established(node_address(number), TIMEOUT)?;
    }
    Ok(Fixture { bird, n1 })
}

fn start(cluster: &mut Cluster, bird: &Router, number: u8, configure: Configure) -> Result<Rc<Process>> {
    let spec = configure(cluster.spec(number, &[bird])?);
    cluster.site.vipcast(number, &spec)
}

fn current_lease(cluster: &Cluster) -> Result<Lease> {
    cluster.lease()?.context("no Lease")
}

/// After one crash the leader resumes as fast as it starts. After a second within a minute, it lets the lease expire.
fn resume_once(cluster: &mut Cluster) -> Result<()> {
    // With heartbeats, a successor would take the lease before the process is back.
    let fixture = fixture(cluster, VipcastSpec::lease_timer_only)?;
    let before = current_lease(cluster)?.transitions();

    // First crash: n1 resumes its lease.
    fixture.n1.kill();
    fixture.bird.wait_gone(PREFIX, None, TIMEOUT)?;
    let started = clock::now();
    let n1 = start(cluster, &fixture.bird, 1, VipcastSpec::lease_timer_only)?;
    fixture.bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("restart within the lease to the route in BIRD", clock::since(started));

    let lease = current_lease(cluster)?;
    ensure!(lease.holder() == "n1" && lease.transitions() == before, "the Lease moved: {:#}", lease.0);
    let is_recorded = lease.annotation("vipcast.io/resumed").is_some();
    ensure!(is_recorded, "the Lease does not record the resumption: {:#}", lease.0);

    // Second crash: another node takes over.
    n1.kill();
    let killed = clock::now();
    let n1 = start(cluster, &fixture.bird, 1, VipcastSpec::lease_timer_only)?;
    let successor = cluster.wait_holder_other_than(1, TIMEOUT)?;
    print_timing("second crash to the next holder", clock::since(killed));
    fixture.bird.wait_best(PREFIX, node_address(successor), TIMEOUT)?;

    let lease = current_lease(cluster)?;
    ensure!(lease.transitions() == before + 1, "the Lease moved more than once: {:#}", lease.0);
    n1.alive()
}

/// Each process is killed two seconds after its start, whether it leads or not.
fn crash_loop(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = fixture(cluster, |spec| spec)?;
    let before = current_lease(cluster)?.transitions();

    let started = clock::now();
    for _ in 0..CRASHES_IN_A_ROW {
        fixture.n1.kill();
        fixture.n1 = start(cluster, &fixture.bird, 1, |spec| spec)?;
        expect_running_for(&fixture.n1, UPTIME)?;
    }

    print_timing("ten crashes", clock::since(started));
    let leader = cluster.wait_leader(TIMEOUT)?;
    fixture.bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    let moves = current_lease(cluster)?.transitions() - before;
    println!("    figure: ten crashes of n1: the Lease moved {moves} times, n{leader} leads");
    ensure!(moves <= 1, "the Lease moved {moves} times");
    Ok(())
}

/// Waits for `uptime`, and fails if the process exits meanwhile.
fn expect_running_for(vipcast: &Process, uptime: Duration) -> Result<()> {
    let deadline = clock::now() + uptime;
    wait::until("the process to reach its uptime", uptime + TIMEOUT, || {
        vipcast.alive()?;
        ensure!(clock::now() >= deadline, "not yet");
        Ok(())
    })
}
