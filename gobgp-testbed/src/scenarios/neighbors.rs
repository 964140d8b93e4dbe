//! Scenarios 71: ARP mode with both address families, address conflicts and interface changes.

mod announcements;
mod conflicts;
mod links;
mod with_bgp;

use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

pub(super) use with_bgp::ArpAndBgp;

use super::control::Control;
use super::expect::{print_timing, wait_first_reply};
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{node_address, node_host_number};
use crate::lan::{self, Failure, Lan, Speaker, vip6};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::{clock, paths};

/// Scenarios for address conflicts and interface changes.
pub(super) const NEIGHBORS: &[Scenario] = &[
    Scenario {
        name: "71-lan-both-families",
        description: "dual-stack ARP mode: start-up, status, check and a handover without packet loss",
        run: Run::Cluster(both_families),
    },
    Scenario {
        name: "71-lan-unknown-host",
        description: "address conflict on a new cluster: `check` warns, no leader takes the VIP, and the other host is \
             reported",
        run: Run::Cluster(conflicts::unknown_host),
    },
    Scenario {
        name: "71-lan-taken",
        description: "with --arpTakeAddress one node takes the VIP despite the conflict",
        run: Run::Cluster(conflicts::take_address),
    },
    Scenario {
        name: "71-lan-single",
        description: "--arp --singleNode yields to a conflicting host, then sends gratuitous ARP on the matching \
             interface, and again on link-up",
        run: Run::Site(announcements::single_node),
    },
    Scenario {
        name: "71-lan-arp-disabled",
        description: "a leader without NET_RAW hands over to a node that can send gratuitous ARP",
        run: Run::Cluster(announcements::arp_disabled),
    },
    Scenario {
        name: "71-lan-arp-partly-disabled",
        description: "a leader whose firewall drops neighbor advertisements logs it once and hands over",
        run: Run::Cluster(announcements::arp_partly_disabled),
    },
    Scenario {
        name: "71-lan-address-conflict",
        description: "an IPv4 or IPv6 conflict on an owned VIP is reported, and the address is defended immediately",
        run: Run::Cluster(conflicts::address_conflict),
    },
    Scenario {
        name: "71-lan-interface-recreated",
        description: "the VIP recovers after the LAN interface is recreated",
        run: Run::Cluster(links::interface_recreated),
    },
    Scenario {
        name: "71-lan-bridge",
        description: "a VIP with the LAN's prefix length on a bridge over the uplink",
        run: Run::Cluster(links::bridge),
    },
    Scenario {
        name: "71-lan-vlan-on-bond",
        description: "a VIP on a VLAN over a bridge and bond (Debian kernel) survives the loss of one link; loss of \
             all links is detected",
        run: Run::Cluster(links::vlan_on_bond),
    },
    Scenario {
        name: "71-lan-drained",
        description: "draining the leader loses no ping; `check` on each node reports the VIP's owner",
        run: Run::Cluster(drained),
    },
    Scenario {
        name: "71-lan-and-bgp",
        description: "--arp and --bgp follow the same leader; a leader with only BGP connectivity keeps the VIP until \
             another node is healthy",
        run: Run::Cluster(with_bgp::same_leader),
    },
];

const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Starts all three nodes in ARP mode, with these variables added to their environment.
fn start_nodes<'a>(cluster: &'a mut Cluster, extra_environment: Vec<(&'static str, String)>) -> Result<Lan<'a>> {
    Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), extra_environment)
}

/// The value of `--address` for a VIP in each family.
fn dual_stack_vips() -> String {
    format!("{},{}", lan::vip(), vip6())
}

/// Returns a field of the only VIP in `vipcast status --json`.
pub(super) fn vip_status(node: &Host, field: &str) -> Result<Value> {
    let output = Control::of(node).run(&["status", "--json"])?;
    let document: Value = serde_json::from_str(&output.out)?;
    document.pointer(&format!("/vips/0/{field}")).cloned().with_context(|| format!("no {field} in {document:#}"))
}

/// An IPv4 and an IPv6 VIP start, hand over and fail over together.
fn both_families(cluster: &mut Cluster) -> Result<()> {
    let addresses = dual_stack_vips();
    let started = clock::now();
    let mut lan = start_nodes(cluster, vec![("address", addresses)])?;
    let ipv4 = lan.start_probe(lan::vip())?;
    let ipv6 = lan.start_probe(vip6())?;
    ipv4.wait_reply(1, started, TIMEOUT)?;
    let first_reply = wait_first_reply(&ipv6)?;
    print_timing("first start to first IPv6 reply, with two more nodes starting", first_reply.received - started);
    drop((ipv4, ipv6));

    // The status lists both VIPs.
    let holder = lan.settle(Duration::ZERO)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let status = Control::of(&node).status(started)?;
    let expected = json!([announced_on_lan(lan::vip()), announced_on_lan(vip6())]);
    ensure!(status.get("vips") == Some(&expected), "the status is {status:#}");

    // `Lan::fail` measures only the IPv4 VIP.
    let ipv6 = lan.start_probe(vip6())?;
    wait_first_reply(&ipv6)?;
    expect_lossless_handover(&mut lan, &ipv6)?;
    expect_joint_failover(&mut lan, &ipv6)
}

/// A handover after SIGTERM loses no ping in either family.
fn expect_lossless_handover(lan: &mut Lan<'_>, ipv6: &Probe) -> Result<()> {
    let from = clock::now();
    let impact = lan.fail(Failure::Stopped)?;
    println!("    figure: stopped: {impact}; lost by IPv6 {}", ipv6.lost(from)?);
    ensure!(impact.lost == 0 && ipv6.lost(from)? == 0, "pings were lost");
    Ok(())
}

/// After SIGKILL, the kernel expires both addresses before the successor binds them.
fn expect_joint_failover(lan: &mut Lan<'_>, ipv6: &Probe) -> Result<()> {
    let from = clock::now();
    let ipv4_impact = lan.fail(Failure::Killed)?;
    println!("    figure: killed, IPv4: {ipv4_impact}");
    let outage = ipv6.longest_gap(from, clock::now())?;
    let dual_owned = lan.monitor().dual_owned_for(vip6(), from)?;
    print_timing("IPv6 outage after SIGKILL", outage);
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");

    // Both families lose 1 s more if the kill falls between a lease renewal and the refresh of the address lifetime, or
    // if that renewal was slow. So compare with IPv4, whose absolute bound 70-lan-killed checks under less load.
    timing!(
        outage < ipv4_impact.near + Duration::from_millis(500),
        "outage: IPv6 {outage:?}, IPv4 {:?}",
        ipv4_impact.near
    );
    Ok(())
}

/// The status of a VIP that this node serves on the data network.
fn announced_on_lan(address: IpAddr) -> Value {
    json!({
        "address": address.to_string(), "wanted": true, "bound": true, "withdrawing_from": [], "why_not": null,
        "announced_to": [{"peer": "LAN of data0", "since": "*"}],
    })
}

/// Draining the leader moves the VIP without loss. Afterwards `vipcast check` on each node says who answers for it.
fn drained(cluster: &mut Cluster) -> Result<()> {
    let mut lan = start_nodes(cluster, Vec::new())?;
    let holder = lan.settle(Duration::ZERO)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    Control::of(&node).drain()?;
    let successor = lan.settle(Duration::ZERO)?;
    ensure!(successor != holder, "n{holder} is drained but still has the address");
    probe.wait_reply(successor, clock::now(), TIMEOUT)?;
    ensure!(probe.lost(from)? == 0, "{} pings were lost", probe.lost(from)?);

    for number in 1..=3 {
        // Populate the neighbor table, so that the check can report the owner's IP address. Only the ARP exchange
        // matters, not the reply.
        let node = lan.cluster().site.node(number)?;
        let _ = node.exec("ping", &["-c", "1", "-W", "1", &node_address(successor).to_string()]);

        let finding = conflict_finding(&mut lan, number)?;
        let expected = if number == successor {
            "no address conflict".to_owned()
        } else {
            // A node's MAC address ends with its host number.
            let host = node_host_number(successor);
            format!(
                "02:00:00:00:4d:{host:02x} (10.77.0.{host}) answers: either the leader (see the lease below) or an \
                 unknown host"
            )
        };
        ensure!(finding == expected, "n{number}: {finding:?} instead of {expected:?}");
    }
    Ok(())
}

/// Returns the finding of `vipcast check` about who answers for the VIP on the LAN.
fn conflict_finding(lan: &mut Lan<'_>, number: u8) -> Result<String> {
    let environment = lan.environment(number)?;
    let mut command = lan.cluster().site.node(number)?.command(paths::vipcast()?);
    command.args(["check", "--json"]).envs(environment);
    let check = find_conflict_check(command)?;
    check.get("finding").and_then(Value::as_str).map(str::to_owned).context("the check has no finding")
}

/// Runs a `vipcast check --json` command and returns the check for other hosts that answer for the VIP.
fn find_conflict_check(command: Command) -> Result<Value> {
    let expected_name = format!("{} in the LAN", lan::vip());
    find_check(command, |name| name == expected_name)
}

/// Runs a `vipcast check --json` command and returns the first check whose name matches.
fn find_check(mut command: Command, matches_name: impl Fn(&str) -> bool) -> Result<Value> {
    let output = command.output()?;
    let document: Value = serde_json::from_slice(&output.stdout).context("check prints no document")?;
    let check = document.items_at("/checks").iter().find(|check| matches_name(check.text_at("/check")));
    check.cloned().with_context(|| format!("not reported in {document:#}"))
}
