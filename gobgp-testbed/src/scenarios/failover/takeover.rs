//! Failures that move an address before its lease expires.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::heartbeats::{MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::lab::{Cut, Net, OPS_HOST, node_address6, node_numbers};
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::etcd::Etcd;
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::site::Site;
use crate::support::failover::client::{Client, LanHost};
use crate::support::failover::fixture::{EARLY_TAKEOVER_BOUND, FailoverFixture, run_failovers};
use crate::support::failover::setups;
use crate::support::failover::status::wait_failover_field;
use crate::wait::TIMEOUT;
use crate::{clock, lan};

/// The data link keeps its carrier, and drops all frames in both directions.
const SILENT_LINK: Fault = Fault::SilentLink(Cut::Both);

/// The owner receives nothing, not even from the API, while its heartbeats still arrive.
fn lose_inbound_frames(site: &Site, fixture: &FailoverFixture, client: &Client) -> Result<()> {
    let owner = fixture.wait_ready(site, client)?;
    let from = clock::now();
    for net in [Net::Management, Net::Data] {
        site.lab.cut(site.node(owner)?, net, Cut::ToHost)?;
    }
    client.wait_takeover(owner, from)?;
    client.expect_outage_below(&format!("n{owner} receives nothing"), from, EARLY_TAKEOVER_BOUND)?;
    site.lab.heal_all()
}

/// The control-plane VIP in BGP mode.
pub(super) fn bgp(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::bgp(cluster, |spec| spec)?;
    let leader = fixture.wait_ready(&cluster.site, &client)?;
    expect_heartbeat_status(cluster.site.node(leader)?)?;

    lose_inbound_frames(&cluster.site, &fixture, &client)?;
    let faults = [Fault::Killed, Fault::AddressLost, SILENT_LINK, Fault::PowerLoss];
    run_failovers(&mut cluster.site, fixture, client, &faults)
}

/// Checks the status of a leader whose heartbeats work.
fn expect_heartbeat_status(leader: &Host) -> Result<()> {
    let failover = wait_failover_field(leader, "mode", "heartbeat")?;
    let successors = failover.get("successors").and_then(Value::as_array);
    ensure!(successors.map(Vec::len) == Some(MAX_SUCCESSORS), "the leader lacks a successor: {failover}");
    for key in ["fenced", "holdover"] {
        ensure!(failover.get(key) == Some(&Value::Bool(false)), "{key} is not false: {failover}");
    }
    Ok(())
}

/// The control-plane VIP in ARP mode.
pub(super) fn arp(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::arp(cluster)?;
    let faults = [Fault::AddressLost, SILENT_LINK, Fault::CutOff, Fault::PowerLoss];
    run_failovers(&mut cluster.site, fixture, client, &faults)
}

/// An elected Service, in both modes.
pub(super) fn services(cluster: &mut Cluster) -> Result<()> {
    let (fixture, client) = setups::arp_service(cluster, |spec| spec)?;
    lose_inbound_frames(&cluster.site, &fixture, &client)?;
    run_failovers(&mut cluster.site, fixture, client, &[SILENT_LINK, Fault::PowerLoss])?;

    cluster.reset().context(SetupFailed)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let (fixture, client) = setups::bgp_service(cluster, &bird)?;
    run_failovers(&mut cluster.site, fixture, client, &[Fault::Killed])
}

/// The elections that need no Kubernetes.
pub(super) fn stores(site: &mut Site) -> Result<()> {
    member_election_by_arp(site)?;
    site.reset().context(SetupFailed)?;
    etcd_election_by_bgp(site)
}

fn member_election_by_arp(site: &mut Site) -> Result<()> {
    let client = setups::control_plane_client(site, LanHost::FIRST)?;
    let mut specs = Vec::new();
    for number in node_numbers() {
        let spec = site.spec(number, &[]).without("bgp").switch("arp").flag("interface", Net::Data.device());
        specs.push(spec.flag("address", lan::vip()).member_election(number));
    }
    let fixture = FailoverFixture::start(site, Role::Leader, specs)?;
    run_failovers(site, fixture, client, &[Fault::CutOff])
}

/// The sessions use IPv6, and heartbeats use the sessions' local addresses.
fn etcd_election_by_bgp(site: &mut Site) -> Result<()> {
    let etcd = Etcd::start(vec![(site.lab.ops.clone(), Net::Management.v4(OPS_HOST))])?;
    etcd.wait_healthy(TIMEOUT * 2).context(SetupFailed)?;

    let neighbors = node_numbers().map(|number| Neighbor::new(node_address6(number))).collect();
    site.router(RouterKind::Bird, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Bird) })?;
    let mut specs = Vec::new();
    for number in node_numbers() {
        let spec = site.spec(number, &[]).etcd_election(&etcd);
        specs.push(spec.plain_peer(RouterKind::Bird.address6(), RouterKind::Bird.asn()));
    }
    let fixture = FailoverFixture::start(site, Role::Leader, specs)?;
    let client = Client::routed(site)?;
    run_failovers(site, fixture, client, &[Fault::CutOff])?;
    etcd.remove()
}
