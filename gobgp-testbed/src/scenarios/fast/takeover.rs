//! Failures that move an address before its lease expires.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::client::{Client, LanHost};
use super::fixture::{EARLY_TAKEOVER_BOUND, FailoverFixture};
use super::setups;
use super::status::wait_failover_field;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::{MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::lab::{Cut, Net, OPS_HOST, management_address, node_address6, node_numbers};
use crate::lan;
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::apiserver::PORT;
use crate::parts::etcd::Etcd;
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::scenarios::TIMEOUT;
use crate::site::Site;

/// The data link keeps its carrier, and drops all frames in both directions.
const SILENT_LINK: Fault = Fault::SilentLink(Cut::Both);

/// Runs one failover for each fault, then stops the nodes and the client.
fn run_failovers(site: &mut Site, mut fixture: FailoverFixture, client: Client, faults: &[Fault]) -> Result<()> {
    faults.iter().try_for_each(|fault| fixture.fail_over(site, &client, *fault))
}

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

/// All nodes use the leader's API server, so the successors' connections go silent with it.
pub(super) fn with_api_server(cluster: &mut Cluster) -> Result<()> {
    const LEADER: u8 = 1;
    cluster.wait_all_servers_listed()?;
    let client = setups::control_plane_client(&mut cluster.site, LanHost::FIRST)?;
    let mut fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, Vec::new())?;
    for number in node_numbers() {
        let spec = cluster.lan_spec(number, Net::Data.device())?.flag("address", lan::vip());
        // Nothing listens at this port, so the node has no local API server to prefer or to check.
        let spec = spec.flag("port", PORT + 1).flag("controlPlaneHealthCheckAddress", "off");
        let spec = spec.flag("k8sConfigPath", cluster.kubeconfig(LEADER)?.display());
        fixture.nodes.start(&mut cluster.site, number, spec)?;
        let discovery = event("api_endpoints").field_has("endpoints", management_address(LEADER + 1));
        fixture.nodes.vipcast(number)?.wait_log(&discovery, TIMEOUT)?;
        cluster.wait_holder(cluster.site.node(LEADER)?.name(), TIMEOUT)?;
    }
    run_failovers(&mut cluster.site, fixture, client, &[Fault::PowerLoss])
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
