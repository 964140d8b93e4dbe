//! Holdover: the owner of an elected address keeps serving while the API is down. The scenarios freeze etcd.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::STATUS_PORT;
use crate::lab::{Net, node_address};
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::prometheus::wait_alert;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::support::failover::client::{Client, LanHost, MAX_GAP};
use crate::support::failover::fixture::{FailoverFixture, MAX_HANDOVER_OVERLAP};
use crate::support::failover::setups::{self, OTHER_VIP};
use crate::support::failover::status::wait_failover_field;
use crate::wait::TIMEOUT;

/// How long an address is watched after the API returns: a lease duration, in which a stale record could expire.
const OBSERVATION: Duration = Duration::from_secs(5);
/// The bound for a takeover while the API is down. Without one, the address would be down until the API returns.
const TAKEOVER_BOUND: Duration = Duration::from_secs(4);
/// Too short for a successor to take over.
const FLAP: Duration = Duration::from_millis(100);
/// The kernel reports a restored carrier up to 1 s late.
const CARRIER_DELAY: Duration = Duration::from_millis(1500);
/// How long etcd is frozen in each mode. Both outlast the lease of 5 s more than twice.
const ARP_OUTAGE: Duration = Duration::from_secs(20);
const BGP_OUTAGE: Duration = Duration::from_secs(12);
/// A freeze that ends before the renew deadline of [`setups::with_long_lease`].
const SHORT_OUTAGE: Duration = Duration::from_secs(7);

/// Freezes etcd and waits until `owner` is in holdover. Returns when the freeze began.
fn begin_outage(cluster: &Cluster, fixture: &FailoverFixture, owner: u8) -> Result<Duration> {
    let vipcast = fixture.nodes.vipcast(owner)?;
    let mark = vipcast.log().mark();
    let from = clock::now();
    cluster.etcd.freeze()?;
    vipcast.wait_log_since(mark, &event("holdover_started"), TIMEOUT)?;
    wait_failover_field(cluster.site.node(owner)?, "holdover", true)?;
    Ok(from)
}

/// Thaws etcd at `end`, waits until `owner` has left holdover, and then for the rest of [`OBSERVATION`].
fn end_outage(cluster: &Cluster, fixture: &FailoverFixture, owner: u8, end: Duration) -> Result<()> {
    sleep(end.saturating_sub(clock::now()));
    let vipcast = fixture.nodes.vipcast(owner)?;
    let mark = vipcast.log().mark();
    let thawed_at = clock::now();
    cluster.etcd.thaw()?;
    vipcast.wait_log_since(mark, &event("holdover_ended"), TIMEOUT)?;
    wait_failover_field(cluster.site.node(owner)?, "holdover", false)?;
    sleep(OBSERVATION.saturating_sub(clock::since(thawed_at)));
    Ok(())
}

/// In ARP mode, a Service and a preserved control-plane VIP both outlast the outage. A second outage then tests faults
/// of the Service's owner.
pub(super) fn arp(cluster: &mut Cluster) -> Result<()> {
    let (mut fixture, client) = setups::arp_service(cluster, |spec| spec.env("vip_preserve_on_leadership_loss", true))?;
    let control_plane_client = setups::control_plane_client(&mut cluster.site, LanHost::SECOND)?;
    let owner = fixture.wait_ready(&cluster.site, &client)?;
    let service_connection = client.connect()?;
    let control_plane_connection = control_plane_client.connect()?;

    let from = begin_outage(cluster, &fixture, owner)?;
    end_outage(cluster, &fixture, owner, from + ARP_OUTAGE)?;
    cluster.wait_holder(&format!("n{}", control_plane_connection.owner), TIMEOUT)?;
    service_connection.expect_undisturbed(&format!("Service, etcd frozen for {ARP_OUTAGE:?}"), MAX_GAP)?;
    control_plane_connection.expect_undisturbed(&format!("control plane, etcd frozen for {ARP_OUTAGE:?}"), MAX_GAP)?;
    expect_takeover_during_outage(cluster, &mut fixture, &client)
}

/// Briefly drops the carrier of an owner in holdover.
fn expect_carrier_flap_survived(cluster: &Cluster, client: &Client, owner: u8) -> Result<()> {
    let lab = &cluster.site.lab;
    let node = cluster.site.node(owner)?;
    let from = clock::now();
    lab.drop_carrier(node, Net::Data)?;
    sleep(FLAP);
    lab.restore_carrier(node, Net::Data)?;
    sleep(CARRIER_DELAY);

    let label = "a carrier flap while etcd is frozen";
    client.expect_outage_below(label, from, TAKEOVER_BOUND)?;
    client.expect_only(label, owner, from)
}

/// An owner in holdover keeps its address through a carrier flap, and is replaced without the API when it loses power.
fn expect_takeover_during_outage(cluster: &mut Cluster, fixture: &mut FailoverFixture, client: &Client) -> Result<()> {
    let label = "the owner loses power while etcd is frozen";
    let old_owner = fixture.wait_ready(&cluster.site, client)?;
    begin_outage(cluster, fixture, old_owner)?;
    expect_carrier_flap_survived(cluster, client, old_owner)?;

    let from = clock::now();
    fixture.nodes.inject(&cluster.site, old_owner, Fault::PowerLoss)?;
    let takeover = client.wait_takeover(old_owner, from)?;
    client.expect_outage_below(label, from, TAKEOVER_BOUND)?;
    fixture.nodes.vipcast(takeover.node)?.wait_log(&event("outage_takeover"), TIMEOUT)?;

    // The API returns, and the coordinator assigns the address to the successor.
    let connection = client.connect()?;
    cluster.etcd.thaw()?;

    // The former owner returns only after that. Before the plan has changed, it would get the address back.
    wait_failover_field(cluster.site.node(takeover.node)?, "holdover", false)?;
    fixture.nodes.heal(&mut cluster.site, old_owner, Fault::PowerLoss)?;
    sleep(OBSERVATION);
    connection.expect_undisturbed("the API and the former owner return", MAX_GAP)?;
    client.expect_only(label, takeover.node, takeover.at)?;
    client.expect_one_responder(label, from, MAX_HANDOVER_OVERLAP)
}

/// In BGP mode, an elected Service outlasts the outage and raises an alert, and the control-plane VIP is withdrawn.
pub(super) fn bgp(cluster: &mut Cluster) -> Result<()> {
    expect_short_outage_ignored(cluster)?;
    cluster.reset().context(SetupFailed)?;

    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let (fixture, client) = setups::bgp_service(cluster, &bird)?;
    let owner = fixture.wait_ready(&cluster.site, &client)?;
    let control_plane_prefix = format!("{OTHER_VIP}/32");
    let leader = cluster.wait_leader(TIMEOUT)?;
    bird.wait_best(&control_plane_prefix, node_address(leader), TIMEOUT)?;
    let service_connection = client.connect()?;

    let from = begin_outage(cluster, &fixture, owner)?;

    // By BGP, the control-plane VIP has no holdover.
    bird.wait_gone(&control_plane_prefix, None, TIMEOUT)?;

    // Holdover raises an alert for the owner.
    let scraped_nodes = [cluster.site.node(owner)?.clone()];
    wait_alert(&scraped_nodes, "VipcastHoldover", "instance", &[&format!("n{owner}:{STATUS_PORT}")], TIMEOUT)?;
    end_outage(cluster, &fixture, owner, from + BGP_OUTAGE)?;
    service_connection.expect_undisturbed(&format!("Service, etcd frozen for {BGP_OUTAGE:?}"), MAX_GAP)
}

/// Nothing moves, although every health check fails during the freeze and the leader's may recover last.
fn expect_short_outage_ignored(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::bgp(cluster, setups::with_long_lease)?;
    fixture.wait_ready(&cluster.site, &client)?;
    let connection = client.connect()?;

    cluster.etcd.freeze()?;
    sleep(SHORT_OUTAGE);
    cluster.etcd.thaw()?;
    sleep(OBSERVATION);
    fixture.wait_ready(&cluster.site, &client)?;
    connection.expect_undisturbed(&format!("lease 15/10/2, etcd frozen for {SHORT_OUTAGE:?}"), MAX_GAP)
}
