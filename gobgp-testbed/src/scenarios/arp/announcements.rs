//! Gratuitous ARP and neighbor advertisements, and nodes that cannot send them.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::check::find_check;
use super::fixture::dual_stack_vips;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{NetworkChange, neighbor_host};
use crate::host::Host;
use crate::lab::Net;
use crate::outcome::timing;
use crate::parts::capture::Capture;
use crate::parts::probe::Probe;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::support::arp::{PING_INTERVAL, vip_status};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan, paths};

/// The interval of periodic announcements, which is the shortest that vipcast allows.
const ARP_RATE_MS: u32 = 500;
/// A burst has three announcements. At [`ARP_RATE_MS`], not even two periodic ones fit into this many seconds.
const MAX_BURST_SECONDS: f64 = 0.45;
/// More announcements than the initial burst has.
const MIN_ANNOUNCEMENTS: usize = 6;
/// How the MAC addresses of all hosts in the lab start.
const LAB_MAC_PREFIX: &str = "02:00:";

/// The host number of both VIPs of [`single_node`].
const VIP_HOST: u8 = 75;

// Values of the sysctl `arp_ignore`.
const ARP_REPLY_ALWAYS: u8 = 0;
const ARP_REPLY_WITHIN_SUBNET: u8 = 2;

/// Without leader election, a node still yields to a conflicting host and announces its VIPs periodically.
pub(super) fn single_node(site: &mut Site) -> Result<()> {
    // Without `--interface`, vipcast must choose by subnet, because the default route uses another interface.
    let net = Net::Management;
    let node = site.node(1)?.clone();
    let neighbor = site.lab.ops.clone();
    let ipv4 = IpAddr::V4(net.v4(VIP_HOST));
    let ipv6 = IpAddr::V6(net.v6(VIP_HOST));
    let conflict = NetworkChange::address(&neighbor, &format!("{ipv4}/24"), net.device())?;

    let spec =
        VipcastSpec::start_command().switch("arp").switch("singleNode").flag("address", format!("{ipv4},{ipv6}"));
    expect_fix_suggested(&node, net.device(), &spec)?;
    let vipcast = site.vipcast(1, &spec.env("vip_arpRate", ARP_RATE_MS))?;

    // The conflict blocks only the IPv4 VIP. The log names the other host by its MAC address.
    vipcast.wait_log(&event("address_change_failed").vip(ipv4).field_has("reason", LAB_MAC_PREFIX), TIMEOUT)?;
    node.expect_unbound(net.device(), ipv4)?;
    wait::until("the IPv6 VIP", TIMEOUT, || node.expect_bound(net.device(), ipv6))?;

    // Once the conflict ends, the node announces both VIPs. ICMPv6 type 136 is a neighbor advertisement.
    let capture = Capture::with_filter(&neighbor, net, &format!("arp host {ipv4} or (icmp6 and ip6[40] == 136)"))?;
    drop(conflict);
    let probe = Probe::start(&neighbor, ipv4, PING_INTERVAL)?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    wait_periodic_announcements(&neighbor, &capture, ipv4, ipv6)?;
    expect_reannounced(site, net, &capture, ipv4)?;

    // Both VIPs are unbound on exit.
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    [ipv4, ipv6].iter().try_for_each(|address| node.expect_unbound(net.device(), *address))
}

/// Waits until the capture has repeated gratuitous ARP requests, ARP replies and neighbor advertisements.
fn wait_periodic_announcements(neighbor: &Host, capture: &Capture, ipv4: IpAddr, ipv6: IpAddr) -> Result<()> {
    let file = capture.file().display().to_string();
    let patterns = [
        gratuitous_request(ipv4),
        format!("Reply {ipv4} is-at {LAB_MAC_PREFIX}"),
        format!("tgt is {ipv6}, Flags [override]"),
    ];
    wait::until("repeated announcements of all VIPs", TIMEOUT, || {
        let text = neighbor.exec("tcpdump", &["-vntr", &file])?;
        for pattern in &patterns {
            let count = text.lines().filter(|line| line.contains(pattern)).count();
            ensure!(count >= MIN_ANNOUNCEMENTS, "{pattern:?} occurs only {count} times in {text}");
        }
        Ok(())
    })
}

/// A gratuitous ARP request as tcpdump prints it.
fn gratuitous_request(vip: IpAddr) -> String {
    format!("Request who-has {vip} tell {vip}")
}

/// After a link flap, the node sends a burst of announcements instead of waiting for the next periodic one.
fn expect_reannounced(site: &Site, net: Net, capture: &Capture, vip: IpAddr) -> Result<()> {
    let node = site.node(1)?;
    let neighbor = &site.lab.ops;
    site.lab.drop_carrier(node, net)?;
    wait::until("the status to report the carrier loss", TIMEOUT, || {
        let why_not = vip_status(node, "why_not")?;
        ensure!(why_not.as_str().is_some_and(|reason| reason.contains("no carrier")), "the reason is {why_not}");
        Ok(())
    })?;

    let carrier_up_at = clock::wall().as_secs_f64();
    site.lab.restore_carrier(node, net)?;
    let file = capture.file().display().to_string();
    let request = gratuitous_request(vip);
    wait::until("a burst of three announcements", TIMEOUT, || {
        let text = neighbor.exec("tcpdump", &["-ttnr", &file])?;
        let requests = text.lines().filter(|line| line.contains(&request));
        // With `-tt`, each line starts with its Unix time in seconds.
        let timestamps = requests.filter_map(|line| line.split(' ').next()?.parse::<f64>().ok());
        let times: Vec<f64> = timestamps.filter(|time| *time > carrier_up_at).collect();
        let [first, _, third, ..] = times[..] else { bail!("announcements at {times:?}") };
        timing!(third - first < MAX_BURST_SECONDS, "the first three announcements were sent at {times:?}");
        Ok(())
    })
}

/// Sets `arp_ignore` so that the kernel ignores requests for the VIP, and checks that the command suggested by `vipcast
/// check` fixes it.
fn expect_fix_suggested(node: &Host, device: &str, spec: &VipcastSpec) -> Result<()> {
    set_arp_ignore(node, device, ARP_REPLY_WITHIN_SUBNET)?;
    let finding = arp_finding(node, spec)?;
    let command = finding.get("command").and_then(Value::as_str).with_context(|| format!("no command in {finding}"))?;

    node.exec("sh", &["-c", command])?;
    let finding_after_fix = arp_finding(node, spec)?;
    set_arp_ignore(node, device, ARP_REPLY_ALWAYS)?;
    ensure!(finding_after_fix.get("verdict") == Some(&json!("good")), "{finding}, then {finding_after_fix}");
    Ok(())
}

fn set_arp_ignore(node: &Host, device: &str, value: u8) -> Result<()> {
    let for_all = format!("net.ipv4.conf.all.arp_ignore={value}");
    let for_device = format!("net.ipv4.conf.{device}.arp_ignore={value}");
    node.sysctl(&[&for_all, &for_device])
}

/// What `vipcast check` reports about ARP.
fn arp_finding(node: &Host, spec: &VipcastSpec) -> Result<Value> {
    let mut command = node.command(paths::vipcast()?);
    command.args(spec.clone().check().switch("json").args());
    find_check(command, |name| name.starts_with("ARP on") || name.starts_with("arp_ignore of"))
}

/// n1 leads first but cannot open a raw socket, so it hands over once n2 runs.
pub(super) fn arp_disabled(cluster: &mut Cluster) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let n1_spec = lan_spec_for(cluster, 1, &lan::vip().to_string())?.drop_capability("net_raw");
    let n1 = cluster.site.vipcast(1, &n1_spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;

    let n2_spec = lan_spec_for(cluster, 2, &lan::vip().to_string())?;
    cluster.site.vipcast(2, &n2_spec)?;
    cluster.wait_holder("n2", TIMEOUT)?;
    Probe::start(&neighbor, lan::vip(), PING_INTERVAL)?.wait_reply(2, Duration::ZERO, TIMEOUT)?;
    n1.wait_log(&event("lan_socket_failed").field_has("reason", "NET_RAW"), TIMEOUT).map(drop)
}

/// n1 can announce only the IPv4 VIP. It logs the failure once, and hands over once n2 runs.
pub(super) fn arp_partly_disabled(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let chain = "chain output { type filter hook output priority 0; icmpv6 type nd-neighbor-advert drop; }";
    let firewall = NetworkChange::table(&node, chain)?;
    let addresses = dual_stack_vips();
    let n1_spec = lan_spec_for(cluster, 1, &addresses)?;
    let n1 = cluster.site.vipcast(1, &n1_spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    n1.wait_log(&event("garp_failed"), TIMEOUT)?;

    let n2_spec = lan_spec_for(cluster, 2, &addresses)?;
    cluster.site.vipcast(2, &n2_spec)?;
    cluster.wait_holder("n2", TIMEOUT)?;
    ensure!(n1.logged(&event("garp_failed")).len() == 1, "the failure is not logged exactly once: {}", n1.output());
    n1.wait_log(&event("garp_sent"), TIMEOUT)?;
    drop(firewall);
    Ok(())
}

/// Configures a node in ARP mode with these comma-separated VIPs.
fn lan_spec_for(cluster: &Cluster, number: u8, addresses: &str) -> Result<VipcastSpec> {
    Ok(cluster.lan_spec(number, Net::Data.device())?.flag("address", addresses))
}
