//! Reloads that add and remove VIPs.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use rustix::process::Signal;
use serde_json::Value;

use super::node::{NO_OPTIONS, NODE, Node, config_file, kubeconfig, mount_config};
use super::{FIRST_VIP, SECOND_PREFIX, SECOND_VIP};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, SessionWatch, print_timing, timed};
use crate::json::Lookup as _;
use crate::lab::{Net, node_address};
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

const PEERS: [(RouterKind, &str); 2] = [(RouterKind::Frr, NO_OPTIONS), (RouterKind::Bird, NO_OPTIONS)];

const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Longer than the lifetime of an ARP address that is not renewed.
const PAST_LIFETIME: Duration = Duration::from_secs(6);
/// The host numbers of the VIPs in ARP mode, on the data network.
const KEPT_VIP_HOST: u8 = 75;
const OLD_VIP_HOST: u8 = 76;
const NEW_VIP_HOST: u8 = 77;
/// The host number of the first of their three clients.
const FIRST_CLIENT_HOST: u8 = 70;

/// A VIP is added and another removed, without a session reset.
pub(crate) fn bgp_mode(site: &mut Site) -> Result<()> {
    let address = node_address(NODE);
    let routers = [
        site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?,
        site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?,
    ];
    let node = Node::start(site, &config_file(&[FIRST_VIP], &PEERS))?;
    for router in &routers {
        router.wait_best(PREFIX, address, TIMEOUT)?;
    }

    let watches = [RouterKind::Frr, RouterKind::Bird].map(|kind| node.watch(kind));

    timed(
        "VIP added to route",
        || node.config.write(config_file(&[FIRST_VIP, SECOND_VIP], &PEERS)),
        || routers.iter().try_for_each(|router| router.wait_best(SECOND_PREFIX, address, TIMEOUT).map(drop)),
    )?;

    // The first VIP is removed, and the second must stay bound and advertised.
    let mark = node.vipcast.log().mark();
    timed(
        "VIP removed to withdrawal",
        || node.config.write(config_file(&[SECOND_VIP], &PEERS)),
        || routers.iter().try_for_each(|router| router.wait_gone(PREFIX, None, TIMEOUT)),
    )?;
    node.vipcast.wait_log_since(mark, &event("address_unbound").vip(FIRST_VIP), TIMEOUT)?;
    let host = site.node(NODE)?;
    let bound_vips: Vec<IpAddr> = host.addresses(LO)?.into_iter().filter(|address| !address.is_loopback()).collect();
    ensure!(bound_vips == [SECOND_VIP.parse::<IpAddr>()?], "{bound_vips:?} are bound");

    expect_withdrawn_before_unbound(&node.vipcast.log().since(mark))?;
    for router in &routers {
        router.wait_best(SECOND_PREFIX, address, TIMEOUT)?;
    }

    expect_own_address_refused(&node)?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)
}

/// The file loses a digit of the VIP that the node's kubeconfig names, and then gets it back.
pub(crate) fn endpoint(site: &mut Site) -> Result<()> {
    let peers = [(RouterKind::Bird, NO_OPTIONS)];
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = Node::start(site, &config_file(&[FIRST_VIP], &peers))?;
    bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    let server = format!("clusters: [{{cluster: {{server: 'https://{FIRST_VIP}:6443'}}}}]");
    fs::write(kubeconfig(site.node(NODE)?), server)?;

    let mark = node.vipcast.log().mark();
    node.reload(&config_file(&["10.88.0.4"], &peers))?;
    bird.wait_best("10.88.0.4/32", node_address(NODE), TIMEOUT)?;
    node.control.wait_finding_instead_of("endpoint_dropped", "restart_needed")?;
    bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;

    node.reload(&config_file(&[FIRST_VIP], &peers))?;
    bird.wait_gone("10.88.0.4/32", None, TIMEOUT)?;
    wait::until("the finding to end", TIMEOUT, || {
        let status: Value = serde_json::from_str(&node.control.run(&["status", "--json"])?.out)?;
        let is_listed = status.items_at("/findings").iter().any(|item| item.text_at("/code") == "endpoint_dropped");
        ensure!(!is_listed, "it is still listed");
        Ok(())
    })?;
    let log = node.vipcast.log().since(mark);
    ensure!(event("address_unbound").vip(FIRST_VIP).position(&log).is_err(), "the endpoint was unbound: {log}");
    Ok(())
}

/// Routers must stop sending traffic before the node stops accepting it.
fn expect_withdrawn_before_unbound(log: &str) -> Result<()> {
    let withdrawn_at = event("route_withdrawn").position(log)?;
    let unbound_at = event("address_unbound").position(log)?;
    ensure!(withdrawn_at < unbound_at, "unbound before it was withdrawn: {log}");
    Ok(())
}

/// The node's own address cannot be a VIP, so the whole file is refused.
fn expect_own_address_refused(node: &Node) -> Result<()> {
    let node_ip = node_address(NODE).to_string();
    node.config.write(config_file(&[SECOND_VIP, &node_ip], &PEERS))?;
    wait::until("the node's own address to be refused", TIMEOUT, || {
        let refusal = node.status_field("/configuration/refused")?;
        ensure!(refusal.to_string().contains(&node_ip), "the status refuses {refusal}");
        Ok(())
    })
}

/// A configuration file that has only VIPs.
fn vips_file([first, second]: [IpAddr; 2]) -> String {
    format!("apiVersion: vipcast.io/v1alpha1\nkind: Config\nvips: [{first}, {second}]\n")
}

/// One of two VIPs is replaced in ARP mode. The other loses no ping.
pub(crate) fn arp_mode(cluster: &mut Cluster) -> Result<()> {
    let kept_vip = IpAddr::V4(Net::Data.v4(KEPT_VIP_HOST));
    let old_vip = IpAddr::V4(Net::Data.v4(OLD_VIP_HOST));
    let new_vip = IpAddr::V4(Net::Data.v4(NEW_VIP_HOST));
    let node = cluster.site.node(NODE)?.clone();
    let device = Net::Data.device();
    let config = mount_config(&node, &vips_file([kept_vip, old_vip]))?;
    let spec = cluster.lan_spec(NODE, device)?.without("address");
    let vipcast = cluster.site.vipcast(NODE, &spec.flag("config-file", config.path().display()))?;

    // Each VIP is pinged from its own host.
    let kept_probe = Probe::start(&cluster.site.host("a", FIRST_CLIENT_HOST)?, kept_vip, PING_INTERVAL)?;
    let old_probe = Probe::start(&cluster.site.host("b", FIRST_CLIENT_HOST + 1)?, old_vip, PING_INTERVAL)?;
    let new_probe = Probe::start(&cluster.site.host("c", FIRST_CLIENT_HOST + 2)?, new_vip, PING_INTERVAL)?;
    for probe in [&kept_probe, &old_probe] {
        probe.wait_reply(NODE, Duration::ZERO, TIMEOUT)?;
    }

    let from = clock::now();
    config.write(vips_file([kept_vip, new_vip]))?;
    vipcast.signal(Signal::HUP)?;
    let first_reply = new_probe.wait_reply(NODE, from, TIMEOUT)?;
    print_timing("VIP added to first reply", first_reply - from);
    wait::until("the old VIP to be unbound", TIMEOUT, || node.expect_unbound(device, old_vip))?;

    wait::holds("both VIPs to stay bound", PAST_LIFETIME, || {
        [kept_vip, new_vip].into_iter().try_for_each(|vip| node.expect_bound(device, vip))
    })?;
    let lost_pings = [kept_probe.lost(from)?, new_probe.lost(first_reply)?];
    ensure!(lost_pings == [0, 0], "{lost_pings:?} pings were lost");
    Ok(())
}
