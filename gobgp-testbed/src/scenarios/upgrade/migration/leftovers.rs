//! The ARP address that a killed kube-vip leaves behind.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{PING_INTERVAL, start_kube_vip, start_vipcast_arp};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Net, node_address, node_host_number};
use crate::outcome::timing;
use crate::parts::kubevip;
use crate::parts::probe::Probe;
use crate::process::Process;
use crate::support::arp::{lan_mac, vip_status};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

/// The longest gap between replies while vipcast rebinds an address that is already on its node.
const MAX_REBIND_GAP: Duration = Duration::from_millis(500);
/// The host number of a client that joins the LAN during the conflict.
const NEWCOMER: u8 = 71;

/// Starts kube-vip in ARP mode and waits for it to lead.
fn start_kube_vip_arp(cluster: &Cluster, number: u8) -> Result<Rc<Process>> {
    let process = start_kube_vip(cluster, number, kubevip::arp_environment(cluster, number)?)?;
    cluster.wait_holder(&format!("n{number}"), TIMEOUT)?;
    Ok(process)
}

fn ping_vip(client: &Host) -> Result<Probe> {
    Probe::start(client, lan::vip(), PING_INTERVAL)
}

/// kube-vip's address has no lifetime, so it stays on n3 when kube-vip is killed. vipcast on n2 takes over anyway,
/// reports the conflict, and keeps all clients.
pub(crate) fn leftover_on_other_node(cluster: &mut Cluster) -> Result<()> {
    let kube_vip = start_kube_vip_arp(cluster, 3)?;
    let vipcast = start_vipcast_arp(cluster, 2)?;
    let n3 = cluster.site.node(3)?.clone();
    let n2 = cluster.site.node(2)?.clone();

    // Populate n2's neighbor table, so that it can report n3's IP address.
    n2.exec("ping", &["-c", "1", "-W", "1", &node_address(3).to_string()])?;
    let neighbor = ping_vip(&neighbor_host(&mut cluster.site)?)?;
    neighbor.wait_reply(3, Duration::ZERO, TIMEOUT)?;

    kube_vip.kill();
    let killed_at = clock::now();
    let moved_at = neighbor.wait_reply(2, killed_at, TIMEOUT)?;
    print_timing("kube-vip exit to first reply from vipcast", moved_at - killed_at);

    // n2 reports n3's MAC address.
    let n3_mac = lan_mac(node_host_number(3));
    let n3_ip = node_address(3);
    let conflict_reason = format!(
        "address conflict: {n3_mac} ({n3_ip}) answers for the VIP (an unknown host, or a node where kube-vip \
         crashed); remove the address from that host"
    );
    wait::until("the status to name the other machine", TIMEOUT, || {
        let why_not = vip_status(&n2, "why_not")?;
        ensure!(why_not == conflict_reason, "the reason is {why_not}");
        Ok(())
    })?;
    vipcast.wait_log(&event("address_conflict").mentions(&n3_mac), TIMEOUT)?;

    // Both nodes answer the ARP request of a host that has no cached entry. n2 must win that host too.
    let newcomer = ping_vip(&cluster.site.host("newcomer", NEWCOMER)?)?;
    let newcomer_reply = newcomer.wait_reply(2, Duration::ZERO, TIMEOUT)?;

    // vipcast on n3 removes the leftover. Until then, both clients must have stayed with n2.
    start_vipcast_arp(cluster, 3)?;
    wait::until("the address to be removed from n3", TIMEOUT, || n3.expect_unbound(Net::Data.device(), lan::vip()))?;
    for (probe, from) in [(neighbor, moved_at), (newcomer, newcomer_reply)] {
        let replies = probe.replies_by_node(from)?;
        ensure!(replies.keys().eq([&Some(2)]), "answers came from {replies:?}");
    }

    expect_running_kube_vip_identified(cluster, &n2)
}

/// Starts a kube-vip on n1 that serves the VIP under another lease. The status on `leader` must name it.
fn expect_running_kube_vip_identified(cluster: &Cluster, leader: &Host) -> Result<()> {
    let mut environment = kubevip::arp_environment(cluster, 1)?;
    environment.push(("vip_leasename", "another-lock".to_owned()));
    let _kube_vip = start_kube_vip(cluster, 1, environment)?;
    let n1_mac = lan_mac(node_host_number(1));
    wait::until("the status to name a live kube-vip", TIMEOUT, || {
        let why_not = vip_status(leader, "why_not")?;
        let text = why_not.as_str().unwrap_or_default();
        ensure!(text.contains(&n1_mac) && text.contains("appears to run kube-vip"), "the reason is {why_not}");
        Ok(())
    })
}

/// vipcast replaces a killed kube-vip on the same node, and adopts its address without an outage.
pub(crate) fn leftover_on_same_node(cluster: &mut Cluster) -> Result<()> {
    let kube_vip = start_kube_vip_arp(cluster, 1)?;
    let neighbor = ping_vip(&neighbor_host(&mut cluster.site)?)?;
    neighbor.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    kube_vip.kill();
    let killed_at = clock::now();
    start_vipcast_arp(cluster, 1)?;
    let node = cluster.site.node(1)?;
    wait::until("the address to have a lifetime", TIMEOUT, || {
        let output = node.ip(&format!("address show dev {} to {}", Net::Data.device(), lan::vip()))?;
        // Unlike kube-vip, vipcast binds the address with a metric and a finite lifetime.
        let is_rebound = output.contains("scope global") && output.contains("metric");
        ensure!(is_rebound && !output.contains("valid_lft forever"), "the output is {output}");
        Ok(())
    })?;

    neighbor.wait_reply(1, clock::now(), TIMEOUT)?;
    let outage = neighbor.longest_gap(killed_at, clock::now())?;
    print_timing("longest outage", outage);
    timing!(outage < MAX_REBIND_GAP, "the outage lasted {outage:?}");
    Ok(())
}
