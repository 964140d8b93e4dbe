//! An Elastic IP is assigned only to the leader's device.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::super::TIMEOUT;
use super::super::expect::{expect_not_logged, print_timing};
use super::super::pair::{LO, VIP_ADDRESS};
use super::{TOKEN, block, with_metal_api};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Net, node_address};
use crate::parts::metal::{Effect, Fault, Metal, state};
use crate::process::Process;
use crate::{clock, wait};

/// The longest time for the leader, which backs off its checks, to notice a lost assignment.
const RECHECK_BOUND: Duration = Duration::from_secs(40);
/// Delays a DELETE until its sender has timed out and the next leader has the address.
const DELETE_DELAY: Duration = Duration::from_secs(12);

fn start_api(cluster: &mut Cluster) -> Result<Metal> {
    let (address, cidr) = block();
    Metal::start(&mut cluster.site, &state(0, &[(&address, cidr), ("147.75.2.0", 30)]))
}

/// Starts vipcast as an old manifest would: BGP off, and ARP on although it has no effect here.
fn start(cluster: &mut Cluster, metal: &Metal, number: u8) -> Result<Rc<Process>> {
    let spec = with_metal_api(cluster.spec(number, &[])?, metal).without("bgp").switch("arp");
    cluster.site.vipcast(number, &spec)
}

/// Waits until the address is assigned to the node's device and bound there. Returns the assignment's ID.
fn wait_assigned(cluster: &Cluster, metal: &Metal, node: u8, within: Duration) -> Result<String> {
    let host = cluster.site.node(node)?;
    wait::until(&format!("the Elastic IP at n{node}"), within, || {
        let found = metal.assignment(VIP_ADDRESS)?;
        let (id, assignee) = found.context("the address is unassigned")?;
        ensure!(assignee == node, "the address is assigned to n{assignee}");
        host.expect_bound(LO, VIP_ADDRESS)?;
        Ok(id)
    })
}

fn expect_assigned(metal: &Metal, node: u8, id: &str) -> Result<()> {
    let found = metal.assignment(VIP_ADDRESS)?;
    ensure!(found == Some((id.to_owned(), node)), "{found:?}");
    Ok(())
}

/// Returns the node's mutating requests so far, each with its status code.
fn changes(metal: &Metal, node: u8) -> Vec<String> {
    let from = format!("{} ", node_address(node));
    let all = metal.requests().into_iter();
    let of_node = all.filter_map(|line| line.strip_prefix(&from).map(str::to_owned));
    of_node.filter(|line| !line.starts_with("GET")).collect()
}

pub(super) fn follows_the_lease(cluster: &mut Cluster) -> Result<()> {
    let metal = start_api(cluster)?;
    let started = clock::now();
    let one = start(cluster, &metal, 1)?;
    wait_assigned(cluster, &metal, 1, TIMEOUT)?;
    print_timing("from the start to the assignment", clock::since(started));
    one.wait_log(&event("elastic_ip_assigned"), TIMEOUT)?;
    let output = one.output();
    let bound_at = event("address_bound").position(&output)?;
    let assigned_at = event("elastic_ip_assigned").position(&output)?;
    ensure!(bound_at < assigned_at, "assigned before it was bound: {output}");

    let two = start(cluster, &metal, 2)?;
    two.wait_log(&event("metal_device_found"), TIMEOUT)?;
    one.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;
    cluster.wait_holder("n1", Duration::ZERO)?;

    // On a graceful shutdown, the successor has the address before the former leader exits.
    let started = clock::now();
    one.term()?;
    let id = wait_assigned(cluster, &metal, 2, TIMEOUT)?;
    print_timing("from SIGTERM to the assignment at the successor", clock::since(started));
    let status = one.wait_exit(Duration::from_secs(30))?;
    ensure!(status.success(), "vipcast ended with {status}");
    cluster.site.node(1)?.expect_unbound(LO, VIP_ADDRESS)?;
    expect_assigned(&metal, 2, &id)?;
    ensure!(changes(&metal, 1).len() == 1, "n1 made a change after handing over: {:?}", changes(&metal, 1));

    // The last node removes its own assignment.
    two.term()?;
    let status = two.wait_exit(Duration::from_secs(30))?;
    ensure!(status.success(), "vipcast ended with {status}");
    ensure!(metal.holder(VIP_ADDRESS)?.is_none(), "the address is still assigned to n{:?}", metal.holder(VIP_ADDRESS)?);
    cluster.wait_holder("", Duration::ZERO)?;
    let expected = format!("DELETE /metal/v1/ips/{id} 204");
    ensure!(changes(&metal, 2).last() == Some(&expected), "{:?}", changes(&metal, 2));
    [one, two].iter().try_for_each(|vipcast| expect_not_logged(vipcast, &[TOKEN]))
}

pub(super) fn stale_leaders(cluster: &mut Cluster) -> Result<()> {
    let metal = start_api(cluster)?;
    let one = start(cluster, &metal, 1)?;
    let first = wait_assigned(cluster, &metal, 1, TIMEOUT)?;

    // n1 shuts down without a successor. The API delays its DELETE, so n1 exits before it completes.
    let delayed_delete =
        Fault { from: Some(Net::Data.v4(11).into()), ..Fault::always("DELETE", Effect::Delay(DELETE_DELAY)) };
    metal.set_faults(&[delayed_delete])?;
    one.term()?;
    let started = clock::now();
    one.wait_exit(Duration::from_secs(30))?;
    one.wait_log(&event("shutdown_elastic_ip_timeout"), TIMEOUT)?;
    expect_assigned(&metal, 1, &first)?;

    let two = start(cluster, &metal, 2)?;
    let second = wait_assigned(cluster, &metal, 2, TIMEOUT)?;
    print_timing("lease release to reassignment (approximate)", clock::since(started));
    let removed = format!("DELETE /metal/v1/ips/{first} 204");
    ensure!(changes(&metal, 2).first() == Some(&removed), "{:?}", changes(&metal, 2));

    // The delayed DELETE names an assignment that no longer exists.
    let late = format!("DELETE /metal/v1/ips/{first} 404");
    wait::until("n1's removal to be carried out", DELETE_DELAY + TIMEOUT, || {
        ensure!(changes(&metal, 1).last() == Some(&late), "{:?}", changes(&metal, 1));
        Ok(())
    })?;
    expect_assigned(&metal, 2, &second)?;
    metal.set_faults(&[])?;

    // A frozen leader must not reclaim the address when it resumes after a takeover.
    two.freeze()?;
    let started = clock::now();
    let one = start(cluster, &metal, 1)?;
    let third = wait_assigned(cluster, &metal, 1, Duration::from_secs(30))?;
    print_timing("freeze to assignment at a newly started node", clock::since(started));

    let before = changes(&metal, 2);
    two.thaw()?;
    wait_unbound(cluster, 2)?;
    wait::holds("the address to stay at n1", Duration::from_secs(5), || expect_assigned(&metal, 1, &third))?;
    ensure!(changes(&metal, 2) == before, "the former leader made a change: {:?}", changes(&metal, 2));

    // n1 still holds the lease, so it restores an assignment that was removed externally.
    let started = clock::now();
    let (status, _) = metal.request("DELETE", &format!("/ips/{third}"), None)?;
    ensure!(status == 204, "{status}");
    wait_assigned(cluster, &metal, 1, RECHECK_BOUND)?;
    print_timing("external removal to reassignment", clock::since(started));
    one.alive()
}

fn wait_unbound(cluster: &Cluster, node: u8) -> Result<()> {
    let host = cluster.site.node(node)?;
    wait::until(&format!("n{node} to unbind the address"), TIMEOUT, || host.expect_unbound(LO, VIP_ADDRESS))
}
