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

/// After a lost assignment the holder looks again within this: it does so ever more rarely.
const RECHECK_BOUND: Duration = Duration::from_secs(40);
/// How late a removal arrives that the API has put off: after its sender has given up, and the next holder has the address.
const LATE: Duration = Duration::from_secs(12);

fn api(cluster: &mut Cluster) -> Result<Metal> {
    let (address, cidr) = block();
    Metal::start(&mut cluster.site, &state(0, &[(&address, cidr), ("147.75.2.0", 30)]))
}

/// As an old manifest has it: no BGP, and ARP, which there is nobody to hear.
fn start(cluster: &mut Cluster, metal: &Metal, number: u8) -> Result<Rc<Process>> {
    let spec = with_metal_api(cluster.spec(number, &[])?, metal).without("bgp").switch("arp");
    cluster.site.vipcast(number, &spec)
}

/// Waits until the address is assigned to the node's device and bound there; the assignment's ID.
fn wait_at(cluster: &Cluster, metal: &Metal, node: u8, within: Duration) -> Result<String> {
    let host = cluster.site.node(node)?;
    wait::until(&format!("the Elastic IP at n{node}"), within, || {
        let found = metal.assignment(VIP_ADDRESS)?;
        let (id, at) = found.context("no device has it")?;
        ensure!(at == node, "n{at} has it");
        host.expect_address(LO, VIP_ADDRESS, true)?;
        Ok(id)
    })
}

fn expect_at(metal: &Metal, node: u8, id: &str) -> Result<()> {
    let found = metal.assignment(VIP_ADDRESS)?;
    ensure!(found == Some((id.to_owned(), node)), "{found:?}");
    Ok(())
}

/// All changes that a node asked for so far: assignments and removals, with the status.
fn changes(metal: &Metal, node: u8) -> Vec<String> {
    let from = format!("{} ", node_address(node));
    let all = metal.requests().into_iter();
    all.filter_map(|line| line.strip_prefix(&from).map(str::to_owned)).filter(|line| !line.starts_with("GET")).collect()
}

pub(super) fn follows_the_lease(cluster: &mut Cluster) -> Result<()> {
    let metal = api(cluster)?;
    let begin = clock::now();
    let one = start(cluster, &metal, 1)?;
    wait_at(cluster, &metal, 1, TIMEOUT)?;
    print_timing("from the start to the assignment", clock::since(begin));
    one.wait_log(&event("elastic_ip_assigned"), TIMEOUT)?;
    let output = one.output();
    ensure!(
        event("address_bound").position(&output)? < event("elastic_ip_assigned").position(&output)?,
        "assigned before it was bound: {output}"
    );
    let two = start(cluster, &metal, 2)?;
    two.wait_log(&event("metal_device_found"), TIMEOUT)?;
    one.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;
    cluster.wait_holder("n1", Duration::ZERO)?;
    // A planned end: handed over, and the successor has the address before this node is done.
    let begin = clock::now();
    one.term()?;
    let id = wait_at(cluster, &metal, 2, TIMEOUT)?;
    print_timing("from SIGTERM to the assignment at the successor", clock::since(begin));
    let status = one.wait_exit(Duration::from_secs(30))?;
    ensure!(status.success(), "vipcast ended with {status}");
    cluster.site.node(1)?.expect_address(LO, VIP_ADDRESS, false)?;
    expect_at(&metal, 2, &id)?;
    ensure!(changes(&metal, 1).len() == 1, "who has handed over removes nothing: {:?}", changes(&metal, 1));
    // The last one gives up what is its own.
    two.term()?;
    let status = two.wait_exit(Duration::from_secs(30))?;
    ensure!(status.success(), "vipcast ended with {status}");
    ensure!(metal.holder(VIP_ADDRESS)?.is_none(), "n{:?} has it", metal.holder(VIP_ADDRESS)?);
    cluster.wait_holder("", Duration::ZERO)?;
    let expected = format!("DELETE /metal/v1/ips/{id} 204");
    ensure!(changes(&metal, 2).last() == Some(&expected), "{:?}", changes(&metal, 2));
    [one, two].iter().try_for_each(|vipcast| expect_not_logged(vipcast, &[TOKEN]))
}

pub(super) fn late_old_holders(cluster: &mut Cluster) -> Result<()> {
    let metal = api(cluster)?;
    let one = start(cluster, &metal, 1)?;
    let first = wait_at(cluster, &metal, 1, TIMEOUT)?;
    // n1 leaves alone. The API puts its removal off, so n1 goes without it.
    metal
        .set_faults(&[Fault { from: Some(Net::Data.v4(11).into()), ..Fault::always("DELETE", Effect::Delay(LATE)) }])?;
    one.term()?;
    let begin = clock::now();
    one.wait_exit(Duration::from_secs(30))?;
    one.wait_log(&event("shutdown_elastic_ip_timeout"), TIMEOUT)?;
    expect_at(&metal, 1, &first)?;
    let two = start(cluster, &metal, 2)?;
    let second = wait_at(cluster, &metal, 2, TIMEOUT)?;
    print_timing("from the lease's release to the assignment at the next node, about", clock::since(begin));
    let removed = format!("DELETE /metal/v1/ips/{first} 204");
    ensure!(changes(&metal, 2).first() == Some(&removed), "{:?}", changes(&metal, 2));
    // The late removal finds nothing of the name it has.
    let late = format!("DELETE /metal/v1/ips/{first} 404");
    wait::until("n1's removal to be carried out", LATE + TIMEOUT, || {
        ensure!(changes(&metal, 1).last() == Some(&late), "{:?}", changes(&metal, 1));
        Ok(())
    })?;
    expect_at(&metal, 2, &second)?;
    metal.set_faults(&[])?;
    // A frozen holder knows nothing of the next one, and thaws.
    two.freeze()?;
    let begin = clock::now();
    let one = start(cluster, &metal, 1)?;
    let third = wait_at(cluster, &metal, 1, Duration::from_secs(30))?;
    print_timing("from the freeze to the assignment at the next node, which starts then", clock::since(begin));
    let before = changes(&metal, 2);
    two.thaw()?;
    unbinds(cluster, 2)?;
    wait::holds("the address to stay at n1", Duration::from_secs(5), || expect_at(&metal, 1, &third))?;
    ensure!(changes(&metal, 2) == before, "the old holder has changed something: {:?}", changes(&metal, 2));
    // Somebody's removal is undone, as the lease still is n1's.
    let begin = clock::now();
    let (status, _) = metal.request("DELETE", &format!("/ips/{third}"), None)?;
    ensure!(status == 204, "{status}");
    wait_at(cluster, &metal, 1, RECHECK_BOUND)?;
    print_timing("external removal to reassignment", clock::since(begin));
    one.alive()
}

fn unbinds(cluster: &Cluster, node: u8) -> Result<()> {
    let host = cluster.site.node(node)?;
    wait::until(&format!("n{node} to unbind the address"), TIMEOUT, || host.expect_address(LO, VIP_ADDRESS, false))
}
