//! An IPv4 and an IPv6 VIP under one lease.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::fixture::{dual_stack_vips, start_nodes};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{print_timing, wait_first_reply};
use crate::lan::{self, Failure, Lan, vip6};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::support::control::{Control, MASKED};
use crate::wait::TIMEOUT;

/// How much longer the outage of the IPv6 VIP may be than that of the IPv4 VIP.
const MAX_IPV6_LAG: Duration = Duration::from_millis(500);

/// An IPv4 and an IPv6 VIP start, hand over and fail over together.
pub(super) fn both_families(cluster: &mut Cluster) -> Result<()> {
    let addresses = dual_stack_vips();
    let started = clock::now();
    let mut lan = start_nodes(cluster, vec![("address", addresses)])?;
    let ipv4_probe = lan.start_probe(lan::vip())?;
    let ipv6_probe = lan.start_probe(vip6())?;
    ipv4_probe.wait_reply(1, started, TIMEOUT)?;
    let first_reply = wait_first_reply(&ipv6_probe)?;
    print_timing("first start to first IPv6 reply, with two more nodes starting", first_reply.received - started);
    drop(ipv4_probe);
    drop(ipv6_probe);

    // The status lists both VIPs.
    let holder = lan.settle(Duration::ZERO)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let status = Control::of(&node).status(started)?;
    let expected = json!([announced_on_lan(lan::vip()), announced_on_lan(vip6())]);
    ensure!(status.get("vips") == Some(&expected), "the status is {status:#}");

    // `Lan::fail` measures only the IPv4 VIP, so the IPv6 VIP needs a probe of its own.
    let ipv6_probe = lan.start_probe(vip6())?;
    wait_first_reply(&ipv6_probe)?;
    expect_lossless_handover(&mut lan, &ipv6_probe)?;
    expect_joint_failover(&mut lan, &ipv6_probe)
}

/// A handover after SIGTERM loses no ping in either family.
fn expect_lossless_handover(lan: &mut Lan<'_>, ipv6_probe: &Probe) -> Result<()> {
    let from = clock::now();
    let impact = lan.fail(Failure::Stopped)?;
    println!("    figure: stopped: {impact}; lost by IPv6 {}", ipv6_probe.lost(from)?);
    ensure!(impact.lost == 0 && ipv6_probe.lost(from)? == 0, "pings were lost");
    Ok(())
}

/// After SIGKILL, the kernel expires both addresses before the successor binds them.
fn expect_joint_failover(lan: &mut Lan<'_>, ipv6_probe: &Probe) -> Result<()> {
    let from = clock::now();
    let ipv4_impact = lan.fail(Failure::Killed)?;
    println!("    figure: killed, IPv4: {ipv4_impact}");
    let outage = ipv6_probe.longest_gap(from, clock::now())?;
    let dual_owned = lan.monitor().dual_owned_for(vip6(), from)?;
    print_timing("IPv6 outage after SIGKILL", outage);
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");

    // Both families lose 1 s more if the kill falls between a lease renewal and the refresh of the address lifetime, or
    // if that renewal was slow. So compare with IPv4, whose absolute bound 70-lan-killed checks under less load.
    let ipv4_outage = ipv4_impact.near;
    timing!(outage < ipv4_outage + MAX_IPV6_LAG, "outage: IPv6 {outage:?}, IPv4 {ipv4_outage:?}");
    Ok(())
}

/// The status of a VIP that this node serves on the data network.
fn announced_on_lan(address: IpAddr) -> Value {
    json!({
        "address": address.to_string(), "wanted": true, "bound": true, "withdrawing_from": [], "why_not": null,
        "announced_to": [{"peer": "LAN of data0", "since": MASKED}],
    })
}
