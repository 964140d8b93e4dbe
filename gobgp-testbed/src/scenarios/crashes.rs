//! Scenario 43: single and repeated crashes of the leader.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The theme's scenarios.
pub(super) const CRASHES: &[Scenario] = &[
    Scenario {
        name: "43-resume",
        description: "without heartbeats, a killed and restarted leader resumes immediately; after a second crash it waits \
             like any candidate",
        run: Run::Cluster(resume_once),
    },
    Scenario {
        name: "43-crash-loop",
        description: "ten leader crashes within a minute move the VIP at most once",
        run: Run::Cluster(crash_loop),
    },
];

const CRASHES_IN_A_ROW: u32 = 10;
/// How long a process of the crash loop lives: ten fit into a minute.
const UPTIME: Duration = Duration::from_secs(2);

struct Fixture {
    bird: Rc<Router>,
    one: Rc<Process>,
}

/// Adds flags to every node.
type Configure = fn(Spec) -> Spec;

/// n1 leads; n2 and n3 are there. The figure is a first start's, from start to route.
fn fixture(cluster: &mut Cluster, configure: Configure) -> Result<Fixture> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let begin = clock::now();
    let one = start(cluster, &bird, 1, configure)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("first start to the route in BIRD", clock::since(begin));
    for number in [2, 3] {
        start(cluster, &bird, number, configure)?;
        bird.wait_established(node_address(number), TIMEOUT)?;
    }
    Ok(Fixture { bird, one })
}

fn start(cluster: &mut Cluster, bird: &Router, number: u8, configure: Configure) -> Result<Rc<Process>> {
    let spec = configure(cluster.spec(number, &[bird])?);
    cluster.site.vipcast(number, &spec)
}

/// The first crash costs as little as a start; within a minute of it the second leaves the lease to expire.
fn resume_once(cluster: &mut Cluster) -> Result<()> {
    // With heartbeats, a successor would take the lease before the process is back.
    let fixture = fixture(cluster, Spec::lease_timer_only)?;
    let before = cluster.lease()?.context("no Lease")?.transitions();
    fixture.one.kill();
    fixture.bird.wait_gone(PREFIX, None, TIMEOUT)?;
    let begin = clock::now();
    let one = start(cluster, &fixture.bird, 1, Spec::lease_timer_only)?;
    fixture.bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("restart within the lease to the route in BIRD", clock::since(begin));
    let lease = cluster.lease()?.context("no Lease")?;
    ensure!(lease.holder() == "n1" && lease.transitions() == before, "the Lease moved: {:#}", lease.0);
    ensure!(lease.annotation("vipcast.io/resumed").is_some(), "the record does not count it: {:#}", lease.0);
    one.kill();
    let killed = clock::now();
    let one = start(cluster, &fixture.bird, 1, Spec::lease_timer_only)?;
    let next = cluster.wait_holder_other_than(1, TIMEOUT)?;
    print_timing("second crash to the next holder", clock::since(killed));
    fixture.bird.wait_best(PREFIX, node_address(next), TIMEOUT)?;
    let lease = cluster.lease()?.context("no Lease")?;
    ensure!(lease.transitions() == before + 1, "the Lease moved more than once: {:#}", lease.0);
    one.alive()
}

/// Each process is killed two seconds after its start, whether it leads or not.
fn crash_loop(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = fixture(cluster, |spec| spec)?;
    let before = cluster.lease()?.context("no Lease")?.transitions();
    let begin = clock::now();
    for _ in 0..CRASHES_IN_A_ROW {
        fixture.one.kill();
        fixture.one = start(cluster, &fixture.bird, 1, |spec| spec)?;
        let until = clock::now() + UPTIME;
        let one = Rc::clone(&fixture.one);
        wait::until("the end of its short life", UPTIME + TIMEOUT, || {
            one.alive()?;
            ensure!(clock::now() >= until, "it lives");
            Ok(())
        })?;
    }
    print_timing("ten crashes", clock::since(begin));
    let leader = cluster.wait_leader(TIMEOUT)?;
    fixture.bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    let moves = cluster.lease()?.context("no Lease")?.transitions() - before;
    println!("    figure: ten crashes of n1: the Lease moved {moves} times, n{leader} leads");
    ensure!(moves <= 1, "the Lease moved {moves} times");
    Ok(())
}
