//! Scenarios 62: DHCP addresses for the control plane and for Services.

pub(super) mod conflict;
pub(super) mod service;

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};

use crate::expect::{host_prefix, start_multipath_router};
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6, node_numbers};
use crate::nodes::Nodes;
use crate::parts::dhcp::{Kind as Program, Server};
use crate::parts::router::{Router, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// The DNS name of the VIP, under which the nodes request their lease.
const NAME: &str = "api.cluster.example";
/// The DHCP server's host number.
const SERVER_HOST: u8 = 60;
/// Address pools as the first and last host number: the initial one, and the one after a server restart.
const FIRST_POOL: (u8, u8) = (200, 209);
const SECOND_POOL: (u8, u8) = (210, 219);
/// A pool whose first address, which Kea offers first, belongs to another host.
const OCCUPIED_POOL: (u8, u8) = (OCCUPANT, 229);
/// The host number of a host that uses an address of the pool.
const OCCUPANT: u8 = 220;
/// The nodes of [`address_change`]. They hold no election, so both advertise.
const ANYCAST_NODES: [u8; 2] = [1, 2];

// Message IDs in Kea's log. The trailing space excludes longer IDs with the same beginning.
const KEA4_STARTED: &str = "DHCP4_STARTED";
const KEA6_STARTED: &str = "DHCP6_STARTED";
const KEA4_DECLINED: &str = "DHCP4_DECLINE_LEASE ";
const KEA6_DECLINED: &str = "DHCP6_DECLINE_LEASE ";

/// Runs an address change with each server implementation, then a simultaneous start.
pub(super) fn ddns(site: &mut Site) -> Result<()> {
    let host = site.host("dhcp", SERVER_HOST)?;
    for program in [Program::Dnsmasq, Program::Kea] {
        address_change(site, &host, program)?;
    }
    simultaneous_start(site, &host)
}

/// Two nodes advertise the same leased addresses, and both follow when a new server assigns another one.
fn address_change(site: &mut Site, host: &Host, program: Program) -> Result<()> {
    let bird = start_multipath_router(site, RouterKind::Bird)?;
    let server = Server::start(program, host, FIRST_POOL)?;

    let mut vipcasts = Vec::new();
    for number in ANYCAST_NODES {
        vipcasts.push(site.vipcast(number, &dual_stack_spec(site, number, &bird))?);
        wait::until(&format!("n{number} to advertise the leased addresses"), TIMEOUT, || {
            let leases = server.leases()?;
            let [v4 @ IpAddr::V4(_), v6 @ IpAddr::V6(_)] = leases[..] else { bail!("unexpected leases: {leases:?}") };
            [v4, v6].into_iter().try_for_each(|address| expect_route(&bird, address, number))
        })?;
    }

    // The new server has no leases, and assigns addresses from another pool.
    let old_leases = server.leases()?;
    drop(server);
    let server = Server::start(program, host, SECOND_POOL)?;
    wait::until("both nodes to announce another address", TIMEOUT * 2, || {
        let new_address = ipv4_lease(&server.leases()?).context("no IPv4 lease from the new server")?;
        for number in ANYCAST_NODES {
            expect_route(&bird, new_address, number)?;
        }
        let old_address = ipv4_lease(&old_leases).context("no IPv4 lease from the old server")?;
        ensure!(bird.paths(&host_prefix(old_address))?.is_empty(), "{old_address} is still advertised");
        Ok(())
    })?;

    for vipcast in &vipcasts {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }
    site.reset()
}

fn ipv4_lease(leases: &[IpAddr]) -> Option<IpAddr> {
    leases.iter().copied().find(IpAddr::is_ipv4)
}

/// A node that leases an address of each family and advertises both to `router`.
fn dual_stack_spec(site: &Site, number: u8, router: &Router) -> VipcastSpec {
    let spec = on_data_network(site.spec(number, &[router]));
    spec.flag("address", NAME).switch("ddns").flag("dhcpMode", "dual")
}

/// All nodes on a LAN start at once. One of them binds the address, and another takes over when it is killed.
fn simultaneous_start(site: &mut Site, host: &Host) -> Result<()> {
    let server = Server::start(Program::Kea, host, FIRST_POOL)?;
    let mut nodes = Nodes::default();
    for number in node_numbers() {
        let spec = on_data_network(site.spec(number, &[])).without("bgp").switch("arp").member_election(number);
        nodes.start(site, number, spec.flag("address", NAME).switch("ddns"))?;
    }

    let owner = wait_owner(site, &server, None)?;
    nodes.vipcast(owner)?.kill();
    wait_owner(site, &server, Some(owner))?;

    // Kea offers a different address for each request, even if all come from the same client identifier. The nodes
    // must still have agreed on one.
    let (lowest, highest) = FIRST_POOL;
    let logs: Vec<String> = nodes.all().map(Process::output).collect();
    let mut used_addresses: Vec<String> = (lowest..=highest).map(|number| Net::Data.v4(number).to_string()).collect();
    used_addresses.retain(|address| logs.iter().any(|log| log.contains(address)));
    ensure!(used_addresses.len() == 1, "expected one address, but the nodes used {used_addresses:?}");
    Ok(())
}

/// Waits until a node other than `previous` has bound the server's only lease, and returns its number.
fn wait_owner(site: &Site, server: &Server, previous: Option<u8>) -> Result<u8> {
    wait::until("another node to bind the leased address", TIMEOUT, || {
        let leases = server.leases()?;
        let [address] = leases[..] else { bail!("unexpected leases: {leases:?}") };
        for number in node_numbers().filter(|number| Some(*number) != previous) {
            if site.node(number)?.addresses(Net::Data.device())?.contains(&address) {
                return Ok(number);
            }
        }
        bail!("no other node has {address}")
    })
}

/// Waits until the DHCP server's log contains all `messages`.
fn wait_logged(server: &Server, messages: &[&str]) -> Result<()> {
    wait::until(&format!("the DHCP server to log {messages:?}"), TIMEOUT, || {
        let log = server.log();
        ensure!(messages.iter().all(|message| log.contains(message)), "its log: {log}");
        Ok(())
    })
}

/// Binds the VIPs on the DHCP server's network.
pub(super) fn on_data_network(spec: VipcastSpec) -> VipcastSpec {
    spec.flag("interface", Net::Data.device())
}

/// Fails unless the router has a route to `address` whose next hop is the node's own address of that family.
fn expect_route(router: &Router, address: IpAddr, node: u8) -> Result<()> {
    let next_hop = if address.is_ipv4() { node_address(node) } else { node_address6(node) };
    let paths = router.paths(&host_prefix(address))?;
    ensure!(paths.iter().any(|path| path.next_hop == next_hop), "no path to {address} via {next_hop}: {paths:?}");
    Ok(())
}
