//! Services on another link than the heartbeats, which drops all frames and keeps its carrier.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::heartbeats::prefer_management;
use crate::clock;
use crate::cluster::Cluster;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{Cut, Net, node_numbers};
use crate::nodes::{Fault, Nodes};
use crate::outcome::timing;
use crate::parts::api::LEASES;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::probe::Probe;
use crate::parts::release;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::step;
use crate::support::services::observe::{status_document, wait_bound_on};
use crate::support::services::{IPV6_SLICE, SECOND_NEIGHBOR, WEB_HOST, WEB_IP, lan_address, lan_spec, ready_service};
use crate::wait::{self, TIMEOUT};

const FAILOVER_BOUND: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(10);
/// Longer than the nodes need to find a neighbor that answers, or to move an address.
const QUIET_TIME: Duration = Duration::from_secs(3);
const IDLE_TIME: Duration = Duration::from_secs(10);
/// By how much the probes may multiply an idle owner's CPU time. An optimized build uses 0.55 % of a core without them,
/// and may use 1 %. The build under test is not optimized.
const MAX_CPU_FACTOR: f64 = 1.8;
const PREFERRED_NODES: &str = "vipcast.io/preferred-nodes";
/// A link on top of the data link. Like a VLAN that vipcast creates, it has only a link-local address.
const STACKED_LINK: &str = "svc0";

/// The options of `manifest services`, on a node whose default route uses the management network.
fn services_spec(cluster: &Cluster, number: u8) -> Result<VipcastSpec> {
    prefer_management(cluster.site.node(number)?)?;
    Ok(lan_spec(cluster, number)?.without("interface").flag("serviceInterface", "auto"))
}

/// A client's pings. The first address is an IPv4 one, whose replies show the node.
struct Pings(Vec<(IpAddr, Probe)>);

impl Pings {
    /// Returns once n1 has answered for a while.
    fn start(client: &Host, addresses: &[IpAddr]) -> Result<Self> {
        let probes = addresses.iter().map(|address| Ok((*address, Probe::start(client, *address, PING_INTERVAL)?)));
        let pings = Self(probes.collect::<Result<_>>()?);
        pings.wait_replies(1, clock::now())?;
        // The previous owner of an address answers during a handover.
        std::thread::sleep(QUIET_TIME);
        Ok(pings)
    }

    /// Waits until each address has answered a request that was sent after `from`, by IPv4 from `node`.
    fn wait_replies(&self, node: u8, from: Duration) -> Result<()> {
        for (address, probe) in &self.0 {
            wait::until(&format!("a reply for {address} from n{node}"), TIMEOUT, || {
                let last = probe.replies()?.pop().context("no reply")?;
                ensure!(last.sent >= from && (address.is_ipv6() || last.node == Some(node)), "the last is {last:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Cuts the owner's data link, and waits until `next` answers.
    fn expect_move(&self, cluster: &Cluster, owner: u8, next: u8, cut: Cut) -> Result<()> {
        let from = clock::now();
        cluster.site.lab.cut(cluster.site.node(owner)?, Net::Data, cut)?;
        self.wait_replies(next, clock::now())?;
        let to = clock::now();
        for (address, probe) in &self.0 {
            let outage = probe.longest_gap(from, to)?;
            println!("    {address} was down for {outage:.2?}");
            timing!(outage <= FAILOVER_BOUND, "{address} was down for {outage:?}");
        }
        Ok(())
    }

    /// Fails if another node than n1 answers a request that is sent after `from`, or n1 no longer does.
    fn expect_no_move(&self, from: Duration) -> Result<()> {
        wait::holds("the addresses to stay", QUIET_TIME, || {
            for (address, probe) in &self.0 {
                let reply = probe.first_takeover_reply(1, from)?;
                ensure!(reply.is_none(), "{address} has moved: {reply:?}");
            }
            Ok(())
        })?;
        self.wait_replies(1, clock::now())
    }
}

/// Waits until the node reports a dead link, or no longer does.
fn wait_finding(cluster: &Cluster, number: u8, is_expected: bool) -> Result<()> {
    wait::until(&format!("link_silent on n{number} to be {is_expected}"), TIMEOUT, || {
        let status = status_document(cluster.site.node(number)?)?;
        let findings = status.items_at("/findings");
        let is_found = findings.iter().any(|finding| finding.text_at("/code") == "link_silent");
        ensure!(is_found == is_expected, "the findings are {findings:?}");
        Ok(())
    })
}

/// Creates an IPv4 and an IPv6 Service on the data link, and one on [`STACKED_LINK`]. Returns their addresses.
fn create_services(cluster: &Cluster, client: &Host) -> Result<[IpAddr; 3]> {
    let api = cluster.api(1)?;
    let [v4, v6, stacked] = [lan_address(WEB_HOST), Net::Data.v6(WEB_HOST).into(), WEB_IP.parse()?];
    let preference = (PREFERRED_NODES, "n1,n2");
    ready_service(&api, "web", v4, &[preference])?;
    // A member reports a link without a subnet only once a Service names it, and the first to do so gets that Service.
    let on_stacked_link = ("kube-vip.io/serviceInterface", STACKED_LINK);
    let herald = ready_service(&api, "herald", [10, 90, 0, 2].into(), &[on_stacked_link])?;
    wait::until(&format!("all members to report {STACKED_LINK}"), TIMEOUT, || {
        let count = api.list(LEASES)?.iter().filter(|lease| lease.to_string().contains(STACKED_LINK)).count();
        ensure!(count == node_numbers().count(), "{count} Leases name it");
        Ok(())
    })?;
    ready_service(&api, "stacked", stacked, &[preference, on_stacked_link])?;
    herald.delete()?;
    client.ip(&format!("route add {stacked} dev {}", Net::Data.device()))?;

    let families = json!({"ipFamilies": ["IPv6"]});
    let six = Service::create(&api, "six", &[(ADDRESSES, v6.to_string().as_str()), preference], &families)?;
    six.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;
    wait_bound_on(cluster, v6, &[1])?;
    Ok([v4, v6, stacked])
}

pub(super) fn two_networks(cluster: &mut Cluster) -> Result<()> {
    let mut nodes = Nodes::default();
    for number in node_numbers() {
        let node = cluster.site.node(number)?;
        node.ip(&format!("link add {STACKED_LINK} link {} type macvlan mode bridge", Net::Data.device()))?;
        node.sysctl(&[&format!("net.ipv6.conf.{STACKED_LINK}.accept_dad=0")])?;
        node.ip(&format!("link set {STACKED_LINK} up"))?;
        let spec = services_spec(cluster, number)?;
        nodes.start(&mut cluster.site, number, spec)?;
    }
    let client = cluster.site.host("neighbour", SECOND_NEIGHBOR)?;
    let baseline = idle_cpu_time_without_probes(cluster, nodes.vipcast(1)?)?;
    let pings = Pings::start(&client, &create_services(cluster, &client)?)?;
    let lab = &cluster.site.lab;

    step("the owner is idle", || {
        let used = idle_cpu_time(nodes.vipcast(1)?)?;
        println!("    it used {used:.1?} of CPU time in {IDLE_TIME:?}, and {baseline:.1?} without probes");
        timing!(used < baseline.mul_f64(MAX_CPU_FACTOR), "the probes raise the CPU time from {baseline:?} to {used:?}");
        Ok(())
    })?;
    step("the owner's link drops all frames", || {
        pings.expect_move(cluster, 1, 2, Cut::Both)?;
        wait_finding(cluster, 1, true)
    })?;
    step("it works again, and the next owner's link drops inbound frames", || {
        lab.heal_all()?;
        wait_finding(cluster, 1, false)?;
        std::thread::sleep(QUIET_TIME);
        pings.expect_move(cluster, 2, 1, Cut::ToHost)?;
        lab.heal_all()?;
        wait_finding(cluster, 2, false)
    })?;
    step("the whole network fails, and the owner's port returns last", || {
        let from = clock::now();
        lab.cut_all(&lab.nodes, &[Net::Data])?;
        std::thread::sleep(QUIET_TIME);
        for number in [2, 3] {
            lab.heal(cluster.site.node(number)?, Net::Data, Cut::Both)?;
        }
        std::thread::sleep(QUIET_TIME * 2);
        lab.heal_all()?;
        pings.expect_no_move(from)
    })?;
    step("the neighbor that the owner probes is switched off", || {
        let from = clock::now();
        nodes.inject(&cluster.site, 2, Fault::PowerLoss)?;
        pings.expect_no_move(from)
    })?;
    lab.power_on(cluster.site.node(2)?, 2)
}

/// The CPU time that the process uses in [`IDLE_TIME`].
fn idle_cpu_time(vipcast: &Process) -> Result<Duration> {
    let before = vipcast.cpu_by_thread()?;
    std::thread::sleep(IDLE_TIME);
    let after = vipcast.cpu_by_thread()?;
    Ok(after.iter().map(|(id, time)| time.saturating_sub(before.get(id).copied().unwrap_or_default())).sum())
}

/// The same for n1 as the owner of a Service on the link of the heartbeats, which it does not probe.
fn idle_cpu_time_without_probes(cluster: &Cluster, vipcast: &Process) -> Result<Duration> {
    let address = Net::Management.v4(WEB_HOST).into();
    ready_service(&cluster.api(1)?, "internal", address, &[(PREFERRED_NODES, "n1")])?;
    heartbeats::wait_ready(vipcast, Role::ServiceOwner, MAX_SUCCESSORS, TIMEOUT)?;
    std::thread::sleep(QUIET_TIME);
    idle_cpu_time(vipcast)
}

/// With MetalLB's objects and no default route, n1 has no heartbeats. Those of n2 use the data link. Only the client
/// shows which of the two is cut off.
pub(super) fn no_default_route(cluster: &mut Cluster) -> Result<()> {
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = cluster.api(1)?;
    let address = lan_address(WEB_HOST);
    api.apply(&object("IPAddressPool", "lan", json!({"addresses": [format!("{address}/32")]})))?;
    api.apply(&object("L2Advertisement", "all", json!({})))?;
    for family in ["-4", "-6"] {
        cluster.site.node(1)?.ip(&format!("{family} route del default"))?;
    }
    let mut vipcasts = Vec::new();
    for number in [1, 2] {
        let spec = installation.spec(cluster, number)?.switch("servicesAnswerPing");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    let web = ready_service(&api, "web", address, &[(PREFERRED_NODES, "n1")])?;
    let client = cluster.site.host("neighbour", SECOND_NEIGHBOR)?;
    Pings::start(&client, &[address])?.expect_move(cluster, 1, 2, Cut::Both)?;
    vipcasts.iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;
    web.delete()
}

/// n3 runs the latest release, and is the coordinator until it is upgraded.
pub(super) fn beside_release(cluster: &mut Cluster) -> Result<()> {
    let mut nodes = Nodes::default();
    let upgraded = services_spec(cluster, 3)?;
    nodes.start(&mut cluster.site, 3, upgraded.clone().program(release::program()?))?;
    let address = lan_address(WEB_HOST);
    ready_service(&cluster.api(1)?, "web", address, &[(PREFERRED_NODES, "n1,n3")])?;
    wait_bound_on(cluster, address, &[3])?;
    for number in [1, 2] {
        let spec = services_spec(cluster, number)?;
        nodes.start(&mut cluster.site, number, spec)?;
    }
    let client = cluster.site.host("neighbour", SECOND_NEIGHBOR)?;
    // The release has not placed the address for long, so it moves it to the preferred node that joins.
    let pings = Pings::start(&client, &[address])?;

    step("the release takes the address of a node whose link drops all frames", || {
        pings.expect_move(cluster, 1, 3, Cut::Both)
    })?;
    step("that node restarts, and finds its link dead again", || {
        nodes.vipcast(1)?.terminate(TIMEOUT)?;
        // The kernel forgets silent neighbors within seconds, and all of them in a reboot.
        cluster.site.node(1)?.ip(&format!("neighbor flush dev {}", Net::Data.device()))?;
        nodes.restart(&mut cluster.site, 1)?;
        wait_finding(cluster, 1, true)
    })?;
    step("its link works again, and the release is upgraded", || {
        cluster.site.lab.heal_all()?;
        wait_finding(cluster, 1, false)?;
        nodes.vipcast(3)?.terminate(TIMEOUT)?;
        nodes.start(&mut cluster.site, 3, upgraded)?;
        pings.expect_no_move(clock::now())
    })
}
