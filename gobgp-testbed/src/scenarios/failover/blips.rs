//! Brief outages of the spine, behind leaves that use route flap damping.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::host_prefix;
use crate::fabric::{Fabric, Layout};
use crate::json::Lookup as _;
use crate::lab::{Net, VIP};
use crate::parts::frr;
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::support::failover::client::Client;
use crate::support::failover::fixture::{FailoverFixture, count_transitions, expect_no_transition};
use crate::support::failover::racks::Racks;
use crate::support::failover::setups;
use crate::support::failover::status::status_field;
use crate::wait::TIMEOUT;

/// FRR suppresses a prefix after this many withdrawals at the latest.
const OUTAGES: usize = 3;
/// Longer than a promise, and shorter than the lease.
const OUTAGE: Duration = Duration::from_secs(1);
/// Long enough for TCP to deliver the waiting renewals, and for an owner to name successors again.
const PAUSE: Duration = Duration::from_millis(2500);

/// The lease store is behind the spine, so an owner cannot remove its successors in time. The control-plane VIP and
/// each elected Service must stay on their nodes, and flap once.
pub(super) fn spine_outages(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { kind: RouterKind::Frr, ..Layout::THREE_RACKS };
    let racks = Racks::start(cluster, layout, setups::with_elected_services)?;
    racks.wait_ready(cluster)?;
    let services = setups::elected_services(cluster, &racks.fixture)?;
    let clients: Vec<&Client> = std::iter::once(&racks.client).chain(&services).collect();
    let owners = clients.iter().map(|client| client.wait_owner()).collect::<Result<Vec<u8>>>()?;
    let transitions = count_transitions(cluster)?;
    for router in racks.fabric.routers() {
        frr::enable_dampening(router.host(), router.asn())?;
    }

    let label = "the spine drops everything three times for 1 s";
    let from = clock::now();
    for _ in 0..OUTAGES {
        let lab = &cluster.site.lab;
        lab.cut_all(&lab.nodes, &[Net::Management])?;
        Fabric::cut_uplinks(lab, &layout.leaves())?;
        sleep(OUTAGE);
        lab.heal_all()?;
        sleep(PAUSE);
    }

    expect_no_transition(cluster, label, transitions)?;
    let addresses = std::iter::once(VIP).chain(setups::SERVICE_ADDRESSES);
    for ((client, owner), address) in clients.iter().zip(owners).zip(addresses) {
        let flaps = frr::count_flaps(racks.fabric.leaf_of(owner).host(), &host_prefix(address))?;
        println!("    figure: {label}: flaps of {address} at its leaf: {flaps}");
        ensure!(flaps == 1, "{label}: the leaf of n{owner} counts {flaps} flaps of {address}");
        client.wait_owner().with_context(|| format!("{label}: {address} is unreachable"))?;
        client.expect_only(label, owner, from)?;
        ensure!(is_damped(&cluster.site, owner)?, "{label}: the status of n{owner} does not report the damping");
    }
    Ok(())
}

/// Whether a node reports that it names no successors, because a brief outage has withdrawn its routes.
fn is_damped(site: &Site, node: u8) -> Result<bool> {
    let failover = status_field(site.node(node)?, "/failover")?;
    Ok(failover.text_at("/reason").contains("route flap damping"))
}

/// Restarts the leader if the last fault has left it without successors for the damping time, so that the next fault
/// meets a leader that has some.
pub(super) fn end_damping(site: &mut Site, fixture: &mut FailoverFixture, leader: u8) -> Result<()> {
    if !is_damped(site, leader)? {
        return Ok(());
    }
    println!("    restarting n{leader}, which names no successors after a withdrawal");
    fixture.nodes.vipcast(leader)?.terminate(TIMEOUT)?;
    fixture.nodes.restart(site, leader)
}
