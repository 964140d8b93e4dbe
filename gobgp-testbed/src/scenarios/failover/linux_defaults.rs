//! Failover among hosts that keep a distribution's defaults: duplicate address detection, strict reverse-path
//! filtering, and clients that follow redirects. One client is on the nodes' LAN, and one is behind the router.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::expect::{NEIGHBOR, NetworkChange};
use crate::heartbeats::Role;
use crate::host::Host;
use crate::lab::{Net, VIP, VIP6, node_host_number, node_numbers};
use crate::nodes::Fault;
use crate::parts::frr;
use crate::parts::healthz::{Healthz, PORT, Response};
use crate::parts::readme::repository_file;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::Site;
use crate::support::failover::client::{Client, LanHost, MAX_GAP};
use crate::support::failover::fixture::{EARLY_TAKEOVER_BOUND, FailoverFixture, MAX_HANDOVER_OVERLAP};
use crate::support::failover::status::status_field;
use crate::support::markdown::{blocks, first_block};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const MANUAL: &str = "docs/configure/routers.md";
/// The AS of the manual's router.
const ROUTER_AS: u32 = 65001;
/// The host numbers of the router, and of the client behind it.
const ROUTER: u8 = 21;
const REMOTE_CLIENT: u8 = 22;
/// How long the router's interface is down.
const DOWNTIME: Duration = Duration::from_secs(3);
/// A node that loses a younger session backs off, and would miss the router's duplicate address detection.
const STABLE_SESSION: Duration = Duration::from_secs(10);
/// A request that takes this long counts as hanging.
const HANG: Duration = Duration::from_secs(2);
/// The state checks of RouterOS's default configuration.
const STATEFUL_FIREWALL: &str = "table inet firewall { chain forward { type filter hook forward priority 0; \
    ct state established,related,untracked accept; ct state invalid drop; }; }";

pub(super) fn bgp(cluster: &mut Cluster) -> Result<()> {
    with_defaults(cluster, |cluster, hosts| {
        let manual = repository_file(MANUAL)?;
        let text = first_block(&manual, "FRR").context("the manual has no configuration for FRR")?;
        let conf = RouterConfig { text: Some(text.to_owned()), ..RouterConfig::new(RouterKind::Frr) };
        let frr = cluster.site.router_on(&hosts.router, RouterKind::Frr, conf)?;
        let mut specs = Vec::new();
        for number in node_numbers() {
            let spec = cluster.spec(number, &[])?.flag("address", format!("{VIP},{VIP6}"));
            specs.push(spec.plain_peer(Net::Data.v4(ROUTER).into(), ROUTER_AS));
        }
        let fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, specs)?;
        let near = Client::on_host(hosts.near.clone(), VIP.into())?.dual_stack()?;
        let remote = Client::on_host(hosts.remote.clone(), VIP.into())?.dual_stack()?;
        turn_redirects_off(hosts, &manual)?;
        fixture.wait_ready(&cluster.site, &near)?;
        exempt_from_state_checks(&cluster.site, hosts)?;
        Trial { site: &mut cluster.site, router: &hosts.router, frr: Some(&frr), fixture, near, remote }.run()
    })
}

pub(super) fn arp(cluster: &mut Cluster) -> Result<()> {
    with_defaults(cluster, |cluster, hosts| {
        let vip = Net::Data.v4(75);
        let mut specs = Vec::new();
        for number in node_numbers() {
            let spec = cluster.lan_spec(number, Net::Data.device())?;
            specs.push(spec.flag("address", format!("{vip},{}", lan::vip6())));
        }
        expect_other_subnet_explained(cluster, &hosts.near)?;
        let fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, specs)?;
        let near = Client::on_lan(&mut cluster.site, LanHost::FIRST, vip)?.dual_stack()?;
        let remote = Client::on_host(hosts.remote.clone(), vip.into())?.with_ipv6(lan::vip6())?;
        Trial { site: &mut cluster.site, router: &hosts.router, frr: None, fixture, near, remote }.run()
    })
}

/// The router and the clients.
struct Hosts {
    router: Host,
    near: Host,
    remote: Host,
}

/// Runs a scenario, and then gives the nodes the testbed's settings again.
fn with_defaults(cluster: &mut Cluster, scenario: fn(&mut Cluster, &Hosts) -> Result<()>) -> Result<()> {
    let result = boot_hosts(&mut cluster.site).and_then(|hosts| scenario(cluster, &hosts));
    let lab = &cluster.site.lab;
    lab.power_on_all()?;
    for (node, number) in lab.nodes.iter().zip(1..) {
        node.sysctl(&["net.ipv6.conf.all.forwarding=0"])?;
        lab.renew_uplink(node, number)?;
    }
    result
}

fn boot_hosts(site: &mut Site) -> Result<Hosts> {
    let router = site.lab.forwarding_host("gateway", &[(Net::Data, ROUTER), (Net::Client, ROUTER)])?;
    let near = LanHost::FIRST.host(site)?;
    let remote = site.lab.host("remote", &[(Net::Client, REMOTE_CLIENT)])?;
    bring_up(&router, Net::Data, ROUTER)?;
    bring_up(&router, Net::Client, ROUTER)?;
    bring_up(&near, Net::Data, NEIGHBOR)?;
    bring_up(&remote, Net::Client, REMOTE_CLIENT)?;
    for (node, number) in site.lab.nodes.iter().zip(1..) {
        // Kubernetes requires forwarding.
        node.sysctl(&["net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])?;
        bring_up(node, Net::Data, node_host_number(number))?;
    }
    Ok(Hosts { router, near, remote })
}

/// Configures an interface as a boot does. Its IPv6 addresses are still tentative afterwards.
fn bring_up(host: &Host, net: Net, number: u8) -> Result<()> {
    let device = net.device();
    // This removes the IPv6 addresses and all routes.
    host.ip(&format!("link set {device} down"))?;
    host.sysctl(&[
        &format!("net.ipv4.conf.{device}.rp_filter=1"),
        &format!("net.ipv4.conf.{device}.promote_secondaries=1"),
        &format!("net.ipv4.conf.{device}.accept_redirects=1"),
        &format!("net.ipv6.conf.{device}.autoconf=1"),
    ])?;
    host.ip(&format!("link set {device} up"))?;
    host.ip(&format!("address add {}/64 dev {device}", net.v6(number)))?;
    if number != ROUTER {
        host.ip(&format!("route replace default via {}", net.v4(ROUTER)))?;
        host.ip(&format!("-6 route replace default via {}", net.v6(ROUTER)))?;
    }
    Ok(())
}

/// While its link-local address is tentative, Linux solicits no neighbor for a reply from a VIP on `lo`.
fn wait_for_dad(host: &Host) -> Result<()> {
    wait::until("duplicate address detection to end", TIMEOUT, || {
        let addresses = host.ip(&format!("-6 address show dev {} tentative", Net::Data.device()))?;
        ensure!(addresses.is_empty(), "{} has {addresses}", host.name());
        Ok(())
    })
}

/// Waits until the client on the LAN has been redirected, and then follows the manual.
fn turn_redirects_off(hosts: &Hosts, manual: &str) -> Result<()> {
    hosts.router.sysctl(&["net.ipv4.conf.all.send_redirects=1"])?;
    wait::until("the client to follow a redirect", TIMEOUT, || {
        let route = hosts.near.ip(&format!("route get {VIP}"))?;
        ensure!(route.contains("redirected"), "its route is {route}");
        Ok(())
    })?;
    let command = first_block(manual, "ICMP redirects").context("the manual does not turn redirects off")?;
    let command = command.replace("sudo ", "").replace("eth1", Net::Data.device());
    hosts.router.exec("sh", &["-euc", &command])?;
    hosts.near.ip("route flush cache").map(drop)
}

/// The router starts to drop invalid packets, as RouterOS and pfSense do. Without redirects, it sees only one direction
/// of a connection from the LAN, which then hangs until the manual's rule is added.
fn exempt_from_state_checks(site: &Site, hosts: &Hosts) -> Result<()> {
    let mut servers = Vec::new();
    for node in &site.lab.nodes {
        servers.push(Healthz::start_at(node, (Ipv6Addr::UNSPECIFIED, PORT).into(), Response::Healthy)?);
    }
    let request = |client: &Host, vip: IpAddr, timeout: Duration| {
        let url = format!("http://{}/", SocketAddr::new(vip, PORT));
        client.exec("curl", &["-fsS", "--max-time", &timeout.as_secs().to_string(), &url])
    };

    hosts.router.nft(STATEFUL_FIREWALL)?;
    request(&hosts.remote, VIP.into(), TIMEOUT).context("behind the router")?;
    ensure!(request(&hosts.near, VIP.into(), HANG).is_err(), "the router does not drop the LAN's packets");

    let rules = blocks(MANUAL, "ICMP redirects", "nft")?.concat();
    hosts.router.nft(&rules.replace("eth1", Net::Data.device()))?;
    for vip in [IpAddr::from(VIP), IpAddr::from(VIP6)] {
        request(&hosts.near, vip, TIMEOUT).context("on the LAN")?;
        request(&hosts.remote, vip, TIMEOUT).context("behind the router")?;
    }
    Ok(())
}

/// A VIP and a client are in a subnet in which the node has no address. The finding's remedy makes the VIP work.
fn expect_other_subnet_explained(cluster: &mut Cluster, host: &Host) -> Result<()> {
    let device = Net::Data.device();
    let vip = Ipv4Addr::new(10, 66, 0, 5);
    let node = cluster.site.node(1)?.clone();
    let spec = cluster.lan_spec(1, device)?.flag("address", format!("{vip}/24"));
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait::until("the VIP and its finding", TIMEOUT, || {
        node.expect_bound(device, vip.into())?;
        let findings = status_field(&node, "/findings")?.to_string();
        ensure!(findings.contains("give data0 an address in that subnet"), "the findings are {findings}");
        Ok(())
    })?;
    let routes = node.ip("route show 10.66.0.0/24")?;
    ensure!(routes.is_empty(), "vipcast has added the route {routes}");

    let _client_address = NetworkChange::address(host, "10.66.0.70/24", device)?;
    let _node_address = NetworkChange::address(&node, "10.66.0.11/24", device)?;
    Client::on_host(host.clone(), vip.into())?.wait_owner()?;
    vipcast.terminate(TIMEOUT)
}

/// The steps that both modes share.
struct Trial<'a> {
    site: &'a mut Site,
    router: &'a Host,
    /// `None` in ARP mode.
    frr: Option<&'a Router>,
    fixture: FailoverFixture,
    near: Client,
    remote: Client,
}

impl Trial<'_> {
    fn run(mut self) -> Result<()> {
        self.wait_ready().context("after the start")?;
        self.interrupt_router("router boot", self.frr)?;
        self.interrupt_router("interface flap", None)?;
        self.hand_over()?;
        let failed = self.power_off_leader()?;
        self.reboot_and_lead(failed)
    }

    /// Waits until both clients reach both VIPs, and any node could take them over. Returns the leader.
    fn wait_ready(&self) -> Result<u8> {
        if self.frr.is_some() {
            wait::until("all sessions to have IPv6", TIMEOUT, || {
                let neighbors = frr::ipv6_neighbors(self.router)?;
                ensure!(neighbors.len() == node_numbers().count(), "only {neighbors:?} have it");
                Ok(())
            })?;
        }
        self.remote.wait_owner()?;
        self.fixture.wait_ready(self.site, &self.near)
    }

    /// Takes the router's interface down. The `restarted` daemon starts before the interface returns.
    fn interrupt_router(&self, label: &str, restarted: Option<&Router>) -> Result<()> {
        if self.frr.is_some() {
            sleep(STABLE_SESSION);
        }
        self.router.ip(&format!("link set {} down", Net::Data.device()))?;
        if let Some(daemon) = restarted {
            daemon.kill();
            daemon.restart()?;
            // A boot outlasts the hold time.
            for node in &self.site.lab.nodes {
                wait::until("the session to end", TIMEOUT, || {
                    ensure!(status_field(node, "/peers/0/state")? != "Established", "{} has it", node.name());
                    Ok(())
                })?;
            }
        }
        sleep(DOWNTIME);
        let from = clock::now();
        bring_up(self.router, Net::Data, ROUTER)?;
        self.wait_ready().with_context(|| format!("after the {label}"))?;
        self.remote.measure_outage(&format!("after the {label}"), from)?;
        self.near.expect_one_responder(label, from, MAX_HANDOVER_OVERLAP)
    }

    fn hand_over(&mut self) -> Result<()> {
        let leader = self.wait_ready()?;
        let from = clock::now();
        self.fixture.nodes.vipcast(leader)?.terminate(TIMEOUT)?;
        self.near.wait_takeover(leader, from)?;
        self.expect_outage_below("handover", from, MAX_GAP)?;
        self.near.expect_loss_within("handover", from, 0)?;
        self.remote.expect_loss_within("handover", from, 0)?;
        self.fixture.nodes.restart(self.site, leader)
    }

    fn power_off_leader(&self) -> Result<u8> {
        let leader = self.wait_ready()?;
        let from = clock::now();
        self.fixture.nodes.inject(self.site, leader, Fault::PowerLoss)?;
        self.near.wait_takeover(leader, from)?;
        self.expect_outage_below("power loss", from, EARLY_TAKEOVER_BOUND)?;
        Ok(leader)
    }

    /// vipcast starts while the node's addresses are tentative. That process must later serve both families.
    fn reboot_and_lead(&mut self, number: u8) -> Result<()> {
        let from = clock::now();
        let node = self.site.node(number)?;
        self.site.lab.power_on(node, number)?;
        bring_up(node, Net::Data, node_host_number(number))?;
        self.fixture.nodes.restart(self.site, number)?;
        let leader = self.wait_ready().context("after the reboot")?;
        wait_for_dad(self.site.node(number)?)?;

        let followers = node_numbers().filter(|other| ![number, leader].contains(other));
        for other in followers.chain([leader]) {
            self.fixture.nodes.vipcast(other)?.terminate(TIMEOUT)?;
        }
        let owner = self.remote.wait_owner()?;
        ensure!(owner == number, "n{owner} answers instead of n{number}");
        self.expect_outage_below("reboot, and handover to that node", from, MAX_GAP)
    }

    fn expect_outage_below(&self, label: &str, from: Duration, bound: Duration) -> Result<()> {
        self.near.expect_outage_below(&format!("{label}, on the LAN"), from, bound)?;
        self.remote.expect_outage_below(&format!("{label}, behind the router"), from, bound)?;
        self.near.expect_one_responder(label, from, MAX_HANDOVER_OVERLAP)
    }
}
