//! Scenario 61-names: a VIP given as a DNS name whose address changes.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::dhcp::on_data_network;
use crate::clock;
use crate::events::event;
use crate::expect::{PREFIX6, hosts_with, neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Net, VIP, VIP6, node_address, node_address6};
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

const NAME: &str = "api.cluster.example";
/// The IPv4 address that the name moves to, and its route.
const NEW_VIP: &str = "10.88.0.41";
const NEW_PREFIX: &str = "10.88.0.41/32";
/// The host number of a second neighbor.
const PROBER_HOST: u8 = 231;
/// The host numbers of the addresses before and after the change in ARP mode.
const OLD_VIP_HOST: u8 = 75;
const NEW_VIP_HOST: u8 = 76;
const PING_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn run(site: &mut Site) -> Result<()> {
    bgp_mode(site)?;
    site.reset()?;
    arp_mode(site)
}

/// With BGP, startup waits for the name, and a changed address is advertised before the old one is withdrawn.
fn bgp_mode(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(1)?.clone();

    // Startup waits until the name resolves.
    node.set_hosts_file("")?;
    let spec = site.spec(1, &[&bird]).flag("address", NAME).flag("dnsMode", "dual");
    let vipcast = site.vipcast(1, &spec)?;
    vipcast.wait_log(&event("startup_waiting").mentions(NAME), TIMEOUT)?;

    node.set_hosts_file(&format!("{VIP} {NAME}\n{VIP6} {NAME}\n"))?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    bird.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;

    // The IPv4 address changes. The replaced VIP is still served for 60 s, which outlasts cached DNS answers.
    let changed_at = clock::now();
    node.set_hosts_file(&format!("{NEW_VIP} {NAME}\n{VIP6} {NAME}\n"))?;
    bird.wait_best(NEW_PREFIX, node_address(1), TIMEOUT)?;
    print_timing("the new address is announced after", clock::since(changed_at));
    bird.best(PREFIX)?.context("the old address was withdrawn too early")?;

    // A failed lookup changes nothing.
    let mark = vipcast.log().mark();
    node.set_hosts_file("")?;
    vipcast.wait_log_since(mark, &event("reload_invalid").mentions(NAME), TIMEOUT)?;
    Control::of(&node).wait_finding_instead_of("provider_failing", "config_rejected")?;
    wait::holds("the new addresses", TIMEOUT / 4, || {
        bird.best(NEW_PREFIX)?.context("the new IPv4 address was withdrawn")?;
        bird.best(PREFIX6)?.context("the IPv6 address was withdrawn")?;
        Ok(())
    })?;

    vipcast.terminate(TIMEOUT)
}

/// Points the name at `vip` on these nodes.
fn resolve_to(nodes: &[Host], vip: IpAddr) -> Result<()> {
    nodes.iter().try_for_each(|node| node.set_hosts_file(&format!("{vip} {NAME}\n")))
}

/// In ARP mode, neighbors reach both the old and the new address during the change.
fn arp_mode(site: &mut Site) -> Result<()> {
    // Two probes on one host would write to the same log.
    let neighbor = neighbor_host(site)?;
    let prober = site.host("prober", PROBER_HOST)?;
    let nodes = [site.node(1)?.clone(), site.node(2)?.clone()];
    let old_vip = IpAddr::from(Net::Data.v4(OLD_VIP_HOST));
    let new_vip = IpAddr::from(Net::Data.v4(NEW_VIP_HOST));

    let old_probe = Probe::start(&neighbor, old_vip, PING_INTERVAL)?;
    let new_probe = Probe::start(&prober, new_vip, PING_INTERVAL)?;
    resolve_to(&nodes, old_vip)?;

    // ARP mode always elects a leader, and two of the three members are a quorum.
    for number in [1, 2] {
        let spec = on_data_network(site.spec(number, &[])).without("bgp").switch("arp").member_election(number);
        site.vipcast(number, &spec.flag("address", NAME))?;
    }
    let leader = wait::until("a node to bind the VIP", TIMEOUT, || {
        hosts_with(&nodes, old_vip)?.first().copied().with_context(|| format!("no node has {old_vip}"))
    })?;

    // The old address still answers after the new one has begun to.
    let first_reply = old_probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;
    resolve_to(&nodes, new_vip)?;
    let first_new_reply = new_probe.wait_reply(leader, first_reply, TIMEOUT)?;
    old_probe.wait_reply(leader, first_new_reply, TIMEOUT)?;
    let lost = old_probe.lost(first_reply)?;
    ensure!(lost == 0, "{lost} pings to the old address were lost");
    Ok(())
}
