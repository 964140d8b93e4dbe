//! A node that cannot get the Elastic IP yields, unless all nodes share the failure.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::eip::{expect_assigned, mutations, start, wait_assigned};
use super::start_api_with_elastic_ip;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::http_status::UNPROCESSABLE_CONTENT;
use crate::lab::node_address;
use crate::parts::metal::{Effect, Fault, Metal};
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// Longer than the interval at which every node polls the API, and than the time for which a leader awaits those polls.
const OUTAGE: Duration = Duration::from_secs(42);
/// The time in which the backoff allows attempts after 0, 1, 3 and 7 s.
const BACKOFF_WINDOW: Duration = Duration::from_secs(12);
const ATTEMPTS_IN_WINDOW: usize = 4;

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let metal = start_api_with_elastic_ip(&mut cluster.site, &[])?;
    expect_yield_without_device(cluster, &metal)?;
    expect_yield_when_refused(cluster, &metal)?;
    expect_no_move_in_outage(cluster, &metal)
}

/// Stops a follower and then the leader, which releases the Lease.
fn stop(follower: &Process, leader: &Process) -> Result<()> {
    follower.terminate(TIMEOUT)?;
    leader.terminate(TIMEOUT)
}

fn expect_yield_without_device(cluster: &mut Cluster, metal: &Metal) -> Result<()> {
    metal.rename_device(1, "renamed")?;
    let n1 = start(cluster, metal, 1)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    n1.wait_log(&event("serving_degraded").field_has("reason", "--metalDevice"), TIMEOUT)?;

    let started = clock::now();
    let n2 = start(cluster, metal, 2)?;
    wait_assigned(cluster, metal, 2, TIMEOUT)?;
    print_timing("start of a node with a device to its assignment", clock::since(started));
    metal.rename_device(1, "n1")?;
    stop(&n1, &n2)
}

fn expect_yield_when_refused(cluster: &mut Cluster, metal: &Metal) -> Result<()> {
    let refusal = Effect::Status(UNPROCESSABLE_CONTENT, "Address is not available in this metro");
    metal.set_faults(&[Fault { from: Some(node_address(1)), ..Fault::always("POST", refusal) }])?;
    let n1 = start(cluster, metal, 1)?;
    n1.wait_log(&event("elastic_ip_failed").mentions("422"), TIMEOUT)?;
    wait::holds("the assignments to back off", BACKOFF_WINDOW, || {
        let attempts = mutations(metal, 1);
        ensure!(attempts.len() <= ATTEMPTS_IN_WINDOW, "the requests are {attempts:#?}");
        Ok(())
    })?;

    let started = clock::now();
    let n2 = start(cluster, metal, 2)?;
    wait_assigned(cluster, metal, 2, TIMEOUT)?;
    print_timing("start of a node that is not refused to its assignment", clock::since(started));
    metal.set_faults(&[])?;
    stop(&n1, &n2)
}

/// The leader dies while the API is down. Its successor cannot get the address, but neither could the third node.
fn expect_no_move_in_outage(cluster: &mut Cluster, metal: &Metal) -> Result<()> {
    let n1 = start(cluster, metal, 1)?;
    let assignment = wait_assigned(cluster, metal, 1, TIMEOUT)?;
    let followers = [start(cluster, metal, 2)?, start(cluster, metal, 3)?];
    n1.wait_log(&event("candidates_changed").field_has("nodes", "n2").field_has("nodes", "n3"), TIMEOUT)?;

    let outage =
        |node| Fault { from: Some(node_address(node)), ..Fault::always("", Effect::Status(503, "maintenance")) };
    metal.set_faults(&[1, 2, 3].map(outage))?;
    // The address is routed without the API, so its owner stays healthy.
    n1.wait_log(&event("elastic_ip_failed").mentions("503"), OUTAGE)?;
    n1.never_logged(&event("serving_degraded"))?;

    n1.kill();
    let successor = cluster.wait_holder_other_than(1, TIMEOUT)?;
    wait::holds("the Lease to stay with the successor", OUTAGE, || {
        cluster.wait_holder(&format!("n{successor}"), Duration::ZERO)?;
        expect_assigned(metal, 1, &assignment)
    })?;
    for follower in &followers {
        follower.wait_log(&event("serving_degraded").field_has("reason", "503"), TIMEOUT)?;
    }

    metal.set_faults(&[])?;
    wait_assigned(cluster, metal, successor, OUTAGE).map(drop)
}
