//! An Elastic IP is assigned only to the leader's device.
//!
//! The provider routes an Elastic IP to the device (a node) to which it is assigned. Each assignment has its own ID,
//! and a new leader deletes the previous assignment before it creates one.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{start_api_with_elastic_ip, with_metal_api};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, VIP_ADDRESS, expect_not_logged, print_timing};
use crate::http_status::{NO_CONTENT, NOT_FOUND};
use crate::lab::node_address;
use crate::parts::metal::{Effect, Fault, Metal, TOKEN};
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// The longest time for the leader, which backs off its checks, to notice a lost assignment.
const RECHECK_BOUND: Duration = Duration::from_secs(40);
/// Delays a DELETE until its sender has timed out and the next leader has the address.
const DELETE_DELAY: Duration = Duration::from_secs(12);
/// How long a resumed former leader is watched.
const OBSERVATION: Duration = Duration::from_secs(5);

/// A second reservation of the project, so that vipcast has to select the one that contains the VIP.
const UNRELATED_BLOCK: (&str, u8) = ("147.75.2.0", 30);

/// Starts vipcast as an old manifest would: BGP off, and ARP on, which only implies the election.
pub(super) fn start(cluster: &mut Cluster, metal: &Metal, number: u8) -> Result<Rc<Process>> {
    let spec = with_metal_api(cluster.spec(number, &[])?, metal).without("bgp").without("leaderElection").switch("arp");
    cluster.site.vipcast(number, &spec)
}

/// Waits until the address is assigned to the node's device and bound there. Returns the assignment's ID.
pub(super) fn wait_assigned(cluster: &Cluster, metal: &Metal, node: u8, within: Duration) -> Result<String> {
    let host = cluster.site.node(node)?;
    wait::until(&format!("the Elastic IP at n{node}"), within, || {
        let (id, assignee) = metal.assignment(VIP_ADDRESS)?.context("the address is unassigned")?;
        ensure!(assignee == node, "the address is assigned to n{assignee}");
        host.expect_bound(LO, VIP_ADDRESS)?;
        Ok(id)
    })
}

/// Fails unless the assignment with this ID is current and belongs to `node`.
pub(super) fn expect_assigned(metal: &Metal, node: u8, id: &str) -> Result<()> {
    let assignment = metal.assignment(VIP_ADDRESS)?;
    ensure!(assignment == Some((id.to_owned(), node)), "the assignment is {assignment:?} instead of {id} at n{node}");
    Ok(())
}

/// Returns the node's mutating requests so far, each with its status code.
pub(super) fn mutations(metal: &Metal, node: u8) -> Vec<String> {
    let client = format!("{} ", node_address(node));
    let requests = metal.requests();
    let from_node = requests.iter().filter_map(|line| line.strip_prefix(&client));
    from_node.filter(|request| !request.starts_with("GET")).map(str::to_owned).collect()
}

/// The entry in [`mutations`] for the deletion of an assignment.
fn deletion(id: &str, status: u16) -> String {
    format!("DELETE /metal/v1/ips/{id} {status}")
}

/// The assignment moves with a handover, and the last node removes it when it exits.
pub(crate) fn follows_the_lease(cluster: &mut Cluster) -> Result<()> {
    let metal = start_api_with_elastic_ip(&mut cluster.site, &[UNRELATED_BLOCK])?;
    let started = clock::now();
    let n1 = start(cluster, &metal, 1)?;
    wait_assigned(cluster, &metal, 1, TIMEOUT)?;
    print_timing("from the start to the assignment", clock::since(started));
    expect_bound_before_assigned(&n1)?;

    // A second node becomes a candidate, and leaves the lease with n1.
    let n2 = start(cluster, &metal, 2)?;
    n2.wait_log(&event("metal_device_found"), TIMEOUT)?;
    n1.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;
    cluster.wait_holder("n1", Duration::ZERO)?;

    // On a graceful shutdown, the successor has the address before the former leader exits.
    let terminated_at = clock::now();
    n1.term()?;
    let n2_assignment = wait_assigned(cluster, &metal, 2, TIMEOUT)?;
    print_timing("from SIGTERM to the assignment at the successor", clock::since(terminated_at));
    let status = n1.wait_exit(TIMEOUT)?;
    ensure!(status.success(), "vipcast ended with {status}");
    cluster.site.node(1)?.expect_unbound(LO, VIP_ADDRESS)?;
    expect_assigned(&metal, 2, &n2_assignment)?;
    // n1's only change was its own assignment.
    let n1_mutations = mutations(&metal, 1);
    ensure!(n1_mutations.len() == 1, "n1 made a change after handing over: {n1_mutations:?}");

    // The last node removes its own assignment, and releases the Lease, which leaves its holder empty.
    n2.terminate(TIMEOUT)?;
    let assignee = metal.holder(VIP_ADDRESS)?;
    ensure!(assignee.is_none(), "the address is still assigned to n{assignee:?}");
    cluster.wait_holder("", Duration::ZERO)?;
    let n2_mutations = mutations(&metal, 2);
    ensure!(
        n2_mutations.last() == Some(&deletion(&n2_assignment, NO_CONTENT)),
        "n2 did not end with its deletion: {n2_mutations:?}"
    );

    [n1, n2].iter().try_for_each(|vipcast| expect_not_logged(vipcast, &[TOKEN]))
}

/// Traffic arrives as soon as the address is assigned, so it must be bound first.
fn expect_bound_before_assigned(vipcast: &Process) -> Result<()> {
    vipcast.wait_log(&event("elastic_ip_assigned"), TIMEOUT)?;
    let output = vipcast.output();
    let bound_at = event("address_bound").position(&output)?;
    let assigned_at = event("elastic_ip_assigned").position(&output)?;
    ensure!(bound_at < assigned_at, "assigned before it was bound: {output}");
    Ok(())
}

/// Neither a late request nor a resumed process of a former leader takes the address from the current one.
pub(crate) fn stale_leaders(cluster: &mut Cluster) -> Result<()> {
    let metal = start_api_with_elastic_ip(&mut cluster.site, &[UNRELATED_BLOCK])?;
    let n2 = expect_late_deletion_harmless(cluster, &metal)?;

    // A frozen leader must not reclaim the address when it resumes after a takeover.
    n2.freeze()?;
    let frozen_at = clock::now();
    let n1 = start(cluster, &metal, 1)?;
    let assignment = wait_assigned(cluster, &metal, 1, TIMEOUT)?;
    print_timing("freeze to assignment at a newly started node", clock::since(frozen_at));

    let before_thaw = mutations(&metal, 2);
    n2.thaw()?;
    wait_unbound(cluster, 2)?;
    wait::holds("the address to stay at n1", OBSERVATION, || expect_assigned(&metal, 1, &assignment))?;
    let after_thaw = mutations(&metal, 2);
    ensure!(after_thaw == before_thaw, "the former leader made a change: {after_thaw:?}");

    // n1 still holds the lease, so it restores an assignment that was removed externally.
    let removed_at = clock::now();
    let (status, _) = metal.request("DELETE", &format!("/ips/{assignment}"), None)?;
    ensure!(status == NO_CONTENT, "failed to delete the assignment: status {status}");
    wait_assigned(cluster, &metal, 1, RECHECK_BOUND)?;
    print_timing("external removal to reassignment", clock::since(removed_at));
    n1.alive()
}

/// n1 shuts down, and the API executes its DELETE only after n2 has taken over. Returns the process on n2.
fn expect_late_deletion_harmless(cluster: &mut Cluster, metal: &Metal) -> Result<Rc<Process>> {
    let n1 = start(cluster, metal, 1)?;
    let n1_assignment = wait_assigned(cluster, metal, 1, TIMEOUT)?;

    // n1 has no successor, so it deletes its assignment. It exits before the request completes.
    let delayed_delete = Fault { from: Some(node_address(1)), ..Fault::always("DELETE", Effect::Delay(DELETE_DELAY)) };
    metal.set_faults(&[delayed_delete])?;
    n1.term()?;
    let terminated_at = clock::now();
    n1.wait_exit(TIMEOUT)?;
    n1.wait_log(&event("shutdown_elastic_ip_timeout"), TIMEOUT)?;
    expect_assigned(metal, 1, &n1_assignment)?;

    // n2 replaces the assignment.
    let n2 = start(cluster, metal, 2)?;
    let n2_assignment = wait_assigned(cluster, metal, 2, TIMEOUT)?;
    print_timing("lease release to reassignment (approximate)", clock::since(terminated_at));
    let n2_mutations = mutations(metal, 2);
    ensure!(
        n2_mutations.first() == Some(&deletion(&n1_assignment, NO_CONTENT)),
        "n2 did not start with a deletion: {n2_mutations:?}"
    );

    // The delayed DELETE names an assignment that no longer exists.
    wait::until("n1's removal to be carried out", DELETE_DELAY + TIMEOUT, || {
        let n1_mutations = mutations(metal, 1);
        ensure!(
            n1_mutations.last() == Some(&deletion(&n1_assignment, NOT_FOUND)),
            "n1's requests are {n1_mutations:?}"
        );
        Ok(())
    })?;
    expect_assigned(metal, 2, &n2_assignment)?;
    metal.set_faults(&[])?;
    Ok(n2)
}

fn wait_unbound(cluster: &Cluster, node: u8) -> Result<()> {
    let host = cluster.site.node(node)?;
    wait::until(&format!("n{node} to unbind the address"), TIMEOUT, || host.expect_unbound(LO, VIP_ADDRESS))
}
