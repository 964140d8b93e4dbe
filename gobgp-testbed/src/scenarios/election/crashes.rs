//! Scenario 43: single and repeated crashes of the leader.

use std::net::IpAddr;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, print_timing};
use crate::host::Host;
use crate::lab::{VIP, VIP6, node_address};
use crate::parts::api::Lease;
use crate::parts::release;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::descriptors::FileLimit;
use crate::wait::{self, TIMEOUT};

/// The node that leads at first, and whose process crashes.
const LEADER: u8 = 1;
const LEADER_NAME: &str = "n1";
const FOLLOWERS: [u8; 2] = [2, 3];

/// How often the crash loop kills the process.
const CRASHES_IN_A_ROW: u32 = 10;
/// How long each process in the crash loop runs. Ten of them fit into a minute.
const UPTIME: Duration = Duration::from_secs(2);

const VIPS: [IpAddr; 2] = [IpAddr::V4(VIP), IpAddr::V6(VIP6)];
/// The lifetime of an elected VIP with the testbed's hold time, and the kernel's delay.
const EXPIRY_BOUND: Duration = Duration::from_secs(14);

/// A router and three nodes, of which n1 leads.
struct Fixture {
    bird: Rc<Router>,
    /// The latest process on [`LEADER`].
    n1: Rc<Process>,
}

/// Adds flags to every node.
type Configure = fn(VipcastSpec) -> VipcastSpec;

/// Starts n1 as the leader, then n2 and n3. Prints the time from the first start to the route.
fn fixture(cluster: &mut Cluster, configure: Configure) -> Result<Fixture> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let started = clock::now();
    let n1 = start(cluster, &bird, LEADER, configure)?;
    bird.wait_best(PREFIX, node_address(LEADER), TIMEOUT)?;
    print_timing("first start to the route in BIRD", clock::since(started));

    for number in FOLLOWERS {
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
pub(super) fn resume_once(cluster: &mut Cluster) -> Result<()> {
    // With heartbeats, a successor would take the lease before the process is back.
    let fixture = fixture(cluster, VipcastSpec::lease_timer_only)?;
    let earlier_transitions = current_lease(cluster)?.transitions();

    // First crash: n1 resumes its lease.
    fixture.n1.kill();
    fixture.bird.wait_gone(PREFIX, None, TIMEOUT)?;
    let started = clock::now();
    let n1 = start(cluster, &fixture.bird, LEADER, VipcastSpec::lease_timer_only)?;
    fixture.bird.wait_best(PREFIX, node_address(LEADER), TIMEOUT)?;
    print_timing("restart within the lease to the route in BIRD", clock::since(started));

    let lease = current_lease(cluster)?;
    let is_same_term = lease.holder() == LEADER_NAME && lease.transitions() == earlier_transitions;
    ensure!(is_same_term, "the Lease moved: {:#}", lease.0);
    let is_recorded = lease.annotation("vipcast.io/resumed").is_some();
    ensure!(is_recorded, "the Lease does not record the resumption: {:#}", lease.0);

    // Second crash: the record in the Lease forbids another resumption, so another node takes over.
    n1.kill();
    let killed_at = clock::now();
    let n1 = start(cluster, &fixture.bird, LEADER, VipcastSpec::lease_timer_only)?;
    let successor = cluster.wait_holder_other_than(LEADER, TIMEOUT)?;
    print_timing("second crash to the next holder", clock::since(killed_at));
    fixture.bird.wait_best(PREFIX, node_address(successor), TIMEOUT)?;

    let lease = current_lease(cluster)?;
    ensure!(lease.transitions() == earlier_transitions + 1, "the Lease moved more than once: {:#}", lease.0);
    n1.alive()
}

/// Each process is killed two seconds after its start, whether it leads or not.
pub(super) fn crash_loop(cluster: &mut Cluster) -> Result<()> {
    let mut fixture = fixture(cluster, |spec| spec)?;
    let earlier_transitions = current_lease(cluster)?.transitions();

    let started = clock::now();
    for _ in 0..CRASHES_IN_A_ROW {
        fixture.n1.kill();
        fixture.n1 = start(cluster, &fixture.bird, LEADER, |spec| spec)?;
        sleep(UPTIME);
        fixture.n1.alive()?;
    }

    print_timing("ten crashes", clock::since(started));
    let leader = cluster.wait_leader(TIMEOUT)?;
    fixture.bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    let moves = current_lease(cluster)?.transitions() - earlier_transitions;
    println!("    figure: ten crashes of n1: the Lease moved {moves} times, n{leader} leads");
    // Once a follower has taken over, the crashing node must not get the lease back.
    ensure!(moves <= 1, "the Lease moved {moves} times");
    Ok(())
}

/// The kernel removes the VIPs of a killed leader, so that its host reaches the next one.
pub(super) fn expiry(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = cluster.site.node(LEADER)?.clone();
    // The health check needs a descriptor for each connection.
    let spec = cluster.spec(LEADER, &[&bird])?.flag("controlPlaneHealthCheckAddress", "off");
    let spec = spec.flag("address", format!("{VIP},{VIP6}"));
    let vipcast = cluster.site.vipcast(LEADER, &spec)?;
    bird.wait_best(PREFIX, node_address(LEADER), TIMEOUT)?;
    wait_lifetimes(&node, Option::is_some)?;

    // Without descriptors, an address that has expired could not be bound again.
    let limit = FileLimit::exhaust(&vipcast)?;
    wait::holds("the VIPs to outlast their lifetime", EXPIRY_BOUND, || {
        VIPS.into_iter().try_for_each(|vip| node.expect_bound(LO, vip))
    })?;
    drop(limit);

    // A rollback and an upgrade adopt the addresses in place.
    vipcast.kill();
    let released = cluster.site.vipcast(LEADER, &spec.clone().program(release::program()?))?;
    wait_lifetimes(&node, Option::is_none)?;
    released.never_logged(&event("address_bound"))?;
    released.kill();
    let vipcast = cluster.site.vipcast(LEADER, &spec)?;
    wait_lifetimes(&node, Option::is_some)?;
    vipcast.never_logged(&event("address_bound"))?;

    vipcast.kill();
    let killed_at = clock::now();
    wait::promptly("the VIPs to expire", EXPIRY_BOUND, || {
        VIPS.into_iter().try_for_each(|vip| node.expect_unbound(LO, vip))
    })?;
    print_timing("kill to the expiry of the VIPs", clock::since(killed_at));
    Ok(())
}

fn wait_lifetimes(node: &Host, is_expected: fn(&Option<Duration>) -> bool) -> Result<()> {
    wait::until("the lifetimes of the VIPs", TIMEOUT, || {
        for vip in VIPS {
            let lifetime = node.lifetime(LO, vip)?;
            ensure!(is_expected(&lifetime), "that of {vip} is {lifetime:?}");
        }
        Ok(())
    })
}
