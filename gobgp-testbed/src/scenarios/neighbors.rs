//! Scenarios 71: address conflicts and interface changes in ARP mode.

mod links;

use std::net::IpAddr;
use std::process::Command;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::control::Control;
use super::expect::{Undo, print_timing};
use super::monitoring::expect_event;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, VIP, node_address};
use crate::lan::{self, Failure, Lan, Speaker, vip6};
use crate::outcome::timing;
use crate::parts::capture::Capture;
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::{clock, paths, wait};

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
        run: Run::Cluster(unknown_host),
    },
    Scenario {
        name: "71-lan-taken",
        description: "with --arpTakeAddress one node takes the VIP despite the conflict",
        run: Run::Cluster(take_address),
    },
    Scenario {
        name: "71-lan-single",
        description: "--arp --singleNode yields to a conflicting host, then sends gratuitous ARP on the matching \
             interface, and again on link-up",
        run: Run::Site(single_node),
    },
    Scenario {
        name: "71-lan-arp-disabled",
        description: "a leader without NET_RAW hands over to a node that can send gratuitous ARP",
        run: Run::Cluster(arp_disabled),
    },
    Scenario {
        name: "71-lan-arp-partly-disabled",
        description: "a leader whose firewall drops neighbor advertisements logs it once and hands over",
        run: Run::Cluster(arp_partly_disabled),
    },
    Scenario {
        name: "71-lan-address-conflict",
        description: "an IPv4 or IPv6 conflict on an owned VIP is reported, and the address is defended immediately",
        run: Run::Cluster(address_conflict),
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
        run: Run::Cluster(with_bgp),
    },
];

fn environment(name: &'static str, value: impl ToString) -> (&'static str, String) {
    (name, value.to_string())
}

fn start<'a>(cluster: &'a mut Cluster, extra_environment: Vec<(&'static str, String)>) -> Result<Lan<'a>> {
    Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), extra_environment)
}

/// Returns a field of the only VIP in `vipcast status --json`.
pub(super) fn of_vip(node: &Host, field: &str) -> Result<Value> {
    let output = Control::of(node).run(&["status", "--json"])?;
    let document: Value = serde_json::from_str(&output.out)?;
    document.pointer(&format!("/vips/0/{field}")).cloned().with_context(|| format!("no {field} in {document:#}"))
}

fn both_families(cluster: &mut Cluster) -> Result<()> {
    let addresses = format!("{},{}", lan::vip(), vip6());
    let started = clock::now();
    let mut lan = start(cluster, vec![environment("address", addresses)])?;
    let ipv4 = lan.start_probe(lan::vip())?;
    let ipv6 = lan.start_probe(vip6())?;
    ipv4.wait_reply(1, started, TIMEOUT)?;
    let first = wait_first_reply(&ipv6)?;
    print_timing("first start to first IPv6 reply, with two more nodes starting", first.received - started);
    drop((ipv4, ipv6));

    let holder = lan.settle(Duration::ZERO)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let status = Control::of(&node).status(started)?;
    let expected = json!([announced_on_lan(lan::vip()), announced_on_lan(vip6())]);
    ensure!(status.get("vips") == Some(&expected), "{:#}", status.get("vips").unwrap_or(&Value::Null));

    let ipv6 = lan.start_probe(vip6())?;
    wait_first_reply(&ipv6)?;
    let from = clock::now();
    let impact = lan.fail(Failure::Stopped)?;
    println!("    figure: stopped: {impact}; lost by IPv6 {}", ipv6.lost(from)?);
    ensure!(impact.lost == 0 && ipv6.lost(from)? == 0, "pings were lost");

    // After SIGKILL, the kernel expires both addresses.
    let from = clock::now();
    let impact4 = lan.fail(Failure::Killed)?;
    println!("    figure: killed, IPv4: {impact4}");
    let outage = ipv6.longest_gap(from, clock::now())?;
    let dual_owned = lan.monitor().dual_owned_for(vip6(), from)?;
    print_timing("IPv6 outage after SIGKILL", outage);
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");

    // Both families lose 1 s more if the kill falls between a lease renewal and the refresh of the address lifetime, or
    // if that renewal was slow. So compare with IPv4, whose absolute bound 70-lan-killed checks under less load.
    timing!(outage < impact4.near + Duration::from_millis(500), "outage: IPv6 {outage:?}, IPv4 {:?}", impact4.near);
    Ok(())
}

fn wait_first_reply(ipv6: &Probe) -> Result<Reply> {
    wait::until("an answer by IPv6", TIMEOUT, || ipv6.replies()?.first().copied().context("no reply yet"))
}

/// The status of a VIP that this node serves on the data network.
fn announced_on_lan(address: IpAddr) -> Value {
    json!({
        "address": address.to_string(), "wanted": true, "bound": true, "withdrawing_from": [], "why_not": null,
        "announced_to": [{"peer": "LAN of data0", "since": "*"}],
    })
}

/// Adds the VIP to another host on the LAN until the returned guard is dropped.
fn with_vip(cluster: &mut Cluster, name: &str, number: u8, vip: IpAddr) -> Result<(Host, Undo)> {
    let host = cluster.site.host(name, number)?;

    // Skip duplicate address detection, which would reject the IPv6 address.
    let suffix = if vip.is_ipv4() { "24" } else { "64 nodad" };
    let change = |verb: &str| format!("address {verb} {vip}/{suffix} dev {}", Net::Data.device());
    let undo = Undo::ip(&host, &change("add"), &change("del"))?;
    Ok((host, undo))
}

fn unknown_host(cluster: &mut Cluster) -> Result<()> {
    let (_host, address) = with_vip(cluster, "stranger2", 72, lan::vip())?;
    let spec = cluster.lan_spec(1, Net::Data.device())?.flag("address", lan::vip());
    let mut command = cluster.site.node(1)?.command(paths::vipcast()?);
    command.args(spec.check().switch("json").args());
    let finding = find_check(command, |name| name == format!("{} in the LAN", lan::vip()))?;
    ensure!(finding.get("verdict") == Some(&json!("warning")), "the lease has no holder: {finding}");

    let mut lan = start(cluster, Vec::new())?;
    expect_vip_refused(&mut lan, 1)?;

    // The next leader must not mistake the unknown host for a former leader either.
    lan.speaker(1)?.kill();
    let next = lan.cluster().wait_holder_other_than(1, TIMEOUT * 2)?;
    expect_vip_refused(&mut lan, next)?;

    drop(address);
    let holder = lan.settle(Duration::ZERO)?;
    println!("    n{holder} owns the VIP after the conflict ends");
    Ok(())
}

/// Waits until `leader` reports the conflicting host, then checks that no node binds the VIP.
fn expect_vip_refused(lan: &mut Lan<'_>, leader: u8) -> Result<()> {
    let conflict = event("address_change_failed").field_has("reason", "02:00:00:00:4d:48");
    lan.speaker(leader)?.wait_log(&conflict, TIMEOUT)?;
    wait::holds("the VIP to stay unbound", Duration::from_secs(13), || {
        let nodes = &lan.cluster().site.lab.nodes;
        nodes.iter().try_for_each(|node| node.expect_unbound(Net::Data.device(), lan::vip()))
    })
}

fn take_address(cluster: &mut Cluster) -> Result<()> {
    let (_host, _address) = with_vip(cluster, "stranger2", 72, lan::vip())?;
    let lan = start(cluster, vec![environment("vip_arp_take_address", true)])?;
    let holder = lan.settle(Duration::ZERO)?;
    println!("    n{holder} owns the VIP despite the conflict");
    Ok(())
}

fn single_node(site: &mut Site) -> Result<()> {
    // The default route uses another interface.
    let net = Net::Management;
    let node = site.node(1)?.clone();
    let neighbor = site.lab.ops.clone();
    let ipv4 = IpAddr::V4(net.v4(75));
    let ipv6 = IpAddr::V6(net.v6(75));
    let change = |verb: &str| format!("address {verb} {ipv4}/24 dev {}", net.device());
    let other_host = Undo::ip(&neighbor, &change("add"), &change("del"))?;
    let spec = Spec::start_command().switch("arp").switch("singleNode").flag("address", format!("{ipv4},{ipv6}"));
    expect_fix_suggested(&node, net.device(), &spec)?;
    let vipcast = site.vipcast(1, &spec.env("vip_arpRate", 500))?;

    vipcast.wait_log(&event("address_change_failed").vip(ipv4).field_has("reason", "02:00:"), TIMEOUT)?;
    node.expect_unbound(net.device(), ipv4)?;
    wait::until("the other address", TIMEOUT, || node.expect_bound(net.device(), ipv6))?;

    // ICMPv6 type 136 is a neighbor advertisement.
    let capture = Capture::with_filter(&neighbor, net, &format!("arp host {ipv4} or (icmp6 and ip6[40] == 136)"))?;
    drop(other_host);
    let probe = Probe::start(&neighbor, ipv4, Duration::from_millis(10))?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    let file = capture.file().display().to_string();
    wait::until("repeated announcements of all VIPs", TIMEOUT, || {
        let text = neighbor.exec("tcpdump", &["-vntr", &file])?;
        let patterns = [
            format!("Request who-has {ipv4} tell {ipv4}"),
            format!("Reply {ipv4} is-at 02:00"),
            format!("tgt is {ipv6}, Flags [override]"),
        ];
        for pattern in patterns {
            let count = text.lines().filter(|line| line.contains(&pattern)).count();
            ensure!(count >= 6, "{text}");
        }
        Ok(())
    })?;

    expect_reannounced(site, net, &capture, ipv4)?;
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    [ipv4, ipv6].iter().try_for_each(|address| node.expect_unbound(net.device(), *address))
}

/// After a link flap, the node sends a burst of announcements instead of waiting for the next periodic one.
fn expect_reannounced(site: &Site, net: Net, capture: &Capture, vip: IpAddr) -> Result<()> {
    let node = site.node(1)?;
    let neighbor = &site.lab.ops;
    site.lab.drop_carrier(node, net)?;
    wait::until("the status to report the carrier loss", TIMEOUT, || {
        let output = of_vip(node, "why_not")?;
        ensure!(output.as_str().is_some_and(|output| output.contains("no carrier")), "{output}");
        Ok(())
    })?;

    let carrier_up_at = clock::wall().as_secs_f64();
    site.lab.restore_carrier(node, net)?;
    let file = capture.file().display().to_string();
    let request = format!("Request who-has {vip} tell {vip}");
    wait::until("a burst of three announcements", TIMEOUT, || {
        let text = neighbor.exec("tcpdump", &["-ttnr", &file])?;
        let requests = text.lines().filter(|line| line.contains(&request));
        let times = requests.filter_map(|line| line.split(' ').next()?.parse::<f64>().ok());
        let times: Vec<f64> = times.filter(|time| *time > carrier_up_at).collect();
        let [first, _, third, ..] = times[..] else { bail!("announcements at {times:?}") };
        timing!(third - first < 0.45, "the first three announcements were sent at {times:?}");
        Ok(())
    })
}

fn arp_disabled(cluster: &mut Cluster) -> Result<()> {
    let neighbor = cluster.site.host("neighbour", 70)?;
    let first_spec = lan_spec_for(cluster, 1, &lan::vip().to_string())?.drop_capability("net_raw");
    let first = cluster.site.vipcast(1, &first_spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;

    let second_spec = lan_spec_for(cluster, 2, &lan::vip().to_string())?;
    cluster.site.vipcast(2, &second_spec)?;
    cluster.wait_holder("n2", TIMEOUT)?;
    Probe::start(&neighbor, lan::vip(), Duration::from_millis(10))?.wait_reply(2, Duration::ZERO, TIMEOUT)?;
    first.wait_log(&event("lan_socket_failed").field_has("reason", "NET_RAW"), TIMEOUT).map(drop)
}

fn lan_spec_for(cluster: &Cluster, number: u8, addresses: &str) -> Result<Spec> {
    Ok(cluster.lan_spec(number, Net::Data.device())?.flag("address", addresses))
}

fn arp_partly_disabled(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let chain = "chain output { type filter hook output priority 0; icmpv6 type nd-neighbor-advert drop; }";
    let firewall = Undo::table(&node, chain)?;
    let addresses = format!("{},{}", lan::vip(), vip6());
    let first_spec = lan_spec_for(cluster, 1, &addresses)?;
    let first = cluster.site.vipcast(1, &first_spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    first.wait_log(&event("garp_failed"), TIMEOUT)?;

    let second_spec = lan_spec_for(cluster, 2, &addresses)?;
    cluster.site.vipcast(2, &second_spec)?;
    cluster.wait_holder("n2", TIMEOUT)?;
    ensure!(first.logged(&event("garp_failed")).len() == 1, "{}", first.output());
    first.wait_log(&event("garp_sent"), TIMEOUT)?;
    drop(firewall);
    Ok(())
}

/// Sets `arp_ignore` so that the kernel ignores requests for the VIP, and checks that the command suggested by `vipcast
/// check` fixes it.
fn expect_fix_suggested(node: &Host, device: &str, spec: &Spec) -> Result<()> {
    set_arp_ignore(node, device, 2)?;
    let finding = arp_finding(node, spec)?;
    let command = finding.get("command").and_then(Value::as_str).with_context(|| format!("no command in {finding}"))?;

    node.exec("sh", &["-c", command])?;
    let fixed = arp_finding(node, spec)?;
    set_arp_ignore(node, device, 0)?;
    ensure!(fixed.get("verdict") == Some(&json!("good")), "{finding}, then {fixed}");
    Ok(())
}

fn set_arp_ignore(node: &Host, device: &str, value: u8) -> Result<()> {
    let for_all = format!("net.ipv4.conf.all.arp_ignore={value}");
    let for_device = format!("net.ipv4.conf.{device}.arp_ignore={value}");
    node.sysctl(&[&for_all, &for_device])
}

/// What `vipcast check` reports about ARP.
fn arp_finding(node: &Host, spec: &Spec) -> Result<Value> {
    let mut command = node.command(paths::vipcast()?);
    command.args(spec.clone().check().switch("json").args());
    find_check(command, |name| name.starts_with("ARP on") || name.starts_with("arp_ignore of"))
}

fn address_conflict(cluster: &mut Cluster) -> Result<()> {
    cluster.api(1)?.grant_events()?;
    let mut lan = start(cluster, vec![environment("address", format!("{},{}", lan::vip(), vip6()))])?;

    // Wait out the period in which a conflicting host could be a former leader whose address is about to expire.
    let holder = lan.settle(Duration::from_secs(6))?;
    let node = lan.cluster().site.node(holder)?.clone();
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    let (host, address) = with_vip(lan.cluster(), "thief", 73, lan::vip())?;

    // The ping fails, but its ARP request claims the VIP for this host.
    let _ = host.exec("ping", &["-c", "1", "-W", "1", "-I", &lan::vip().to_string(), "10.77.0.99"]);
    let conflict_reason = "address conflict: 02:00:00:00:4d:49";
    wait::until("the status to name the other machine", TIMEOUT, || {
        let output = of_vip(&node, "why_not")?;
        ensure!(output.as_str().is_some_and(|output| output.starts_with(conflict_reason)), "{output}");
        Ok(())
    })?;
    expect_event(lan.cluster(), node.name(), &format!("Warning AddressProblem: {}: {conflict_reason}", lan::vip()))?;
    lan.speaker(holder)?.wait_log(&event("address_conflict").vip(lan::vip()), TIMEOUT)?;

    drop(address);
    probe.wait_reply(holder, clock::now(), TIMEOUT)?;
    print_timing("longest LAN outage", probe.longest_gap(from, clock::now())?);
    let replies = probe.replies_by_node(from)?;
    timing!(probe.longest_gap(from, clock::now())? < Duration::from_secs(1), "replies came from {replies:?}");

    let (_host, _address) = with_vip(lan.cluster(), "thief", 73, vip6())?;
    lan.speaker(holder)?.wait_log(&event("address_conflict").vip(vip6()), TIMEOUT).map(drop)
}

fn drained(cluster: &mut Cluster) -> Result<()> {
    let mut lan = start(cluster, Vec::new())?;
    let holder = lan.settle(Duration::ZERO)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    Control::of(&node).drain()?;
    let next = lan.settle(Duration::ZERO)?;
    ensure!(next != holder, "n{holder} is drained but still has the address");
    probe.wait_reply(next, clock::now(), TIMEOUT)?;
    ensure!(probe.lost(from)? == 0, "{} pings were lost", probe.lost(from)?);

    for number in 1..=3 {
        // Populate the neighbor table, so that the check can report the owner's IP address.
        let _ = lan.cluster().site.node(number)?.exec("ping", &["-c", "1", "-W", "1", &node_address(next).to_string()]);
        let finding = conflict_finding(&mut lan, number)?;
        let expected = if number == next {
            "no address conflict".to_owned()
        } else {
            let host = 10 + next;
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
    let check = find_check(command, |name| name == format!("{} in the LAN", lan::vip()))?;
    check.get("finding").and_then(Value::as_str).map(str::to_owned).context("the check has no finding")
}

/// Runs a `vipcast check --json` command and returns the first check whose name matches.
fn find_check(mut command: Command, matches_name: impl Fn(&str) -> bool) -> Result<Value> {
    let document: Value = serde_json::from_slice(&command.output()?.stdout).context("check prints no document")?;
    let checks = document.get("checks").and_then(Value::as_array).context("no checks")?;
    let is_match = |check: &&Value| check.get("check").and_then(Value::as_str).is_some_and(&matches_name);
    checks.iter().find(is_match).cloned().with_context(|| format!("not reported in {document:#}"))
}

/// Configures a node that announces by both ARP and BGP.
fn arp_and_bgp_spec(cluster: &Cluster, number: u8, router: &Router) -> Result<Spec> {
    Ok(cluster.spec(number, &[router])?.switch("arp").flag("interface", Net::Data.device()))
}

/// Starts n1 as the leader and n2 as a follower, both with ARP and BGP, and pings the VIP from the LAN.
pub(super) fn start_arp_and_bgp(cluster: &mut Cluster) -> Result<(Rc<Router>, Vec<Rc<Process>>, Probe)> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let neighbor = cluster.site.host("neighbour", 70)?;
    neighbor.ip(&format!("route replace {VIP}/32 dev {}", Net::Data.device()))?;
    let mut vipcasts = Vec::new();
    for number in 1..=2 {
        let spec = arp_and_bgp_spec(cluster, number, &gobgpd)?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
        cluster.wait_holder("n1", TIMEOUT)?;
    }

    let probe = Probe::start(&neighbor, IpAddr::V4(VIP), Duration::from_millis(10))?;
    Ok((gobgpd, vipcasts, probe))
}

fn with_bgp(cluster: &mut Cluster) -> Result<()> {
    let (gobgpd, vipcasts, probe) = start_arp_and_bgp(cluster)?;
    for (number, vipcast) in (1..).zip(&vipcasts) {
        cluster.wait_holder(&format!("n{number}"), TIMEOUT)?;
        gobgpd.wait_best(PREFIX, node_address(number), TIMEOUT)?;
        probe.wait_reply(number, clock::now(), TIMEOUT)?;
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    reachable_by_routers_only(cluster, &gobgpd, &probe)
}

/// n1 cannot send ARP. It keeps the route and the address while alone, and hands over once n2 is healthy.
fn reachable_by_routers_only(cluster: &mut Cluster, gobgpd: &Router, probe: &Probe) -> Result<()> {
    let first = arp_and_bgp_spec(cluster, 1, gobgpd)?.drop_capability("net_raw");
    let second = arp_and_bgp_spec(cluster, 2, gobgpd)?;
    cluster.site.vipcast(1, &first)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    // A failing announcement marks the node unhealthy after two seconds.
    wait::holds("n1 to keep the route and the address", Duration::from_secs(4), || {
        gobgpd.wait_best(PREFIX, node_address(1), Duration::ZERO)?;
        cluster.site.node(1)?.expect_bound(Net::Data.device(), IpAddr::V4(VIP))
    })?;

    cluster.site.vipcast(2, &second)?;
    cluster.wait_holder("n2", TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    probe.wait_reply(2, clock::now(), TIMEOUT).map(drop)
}
