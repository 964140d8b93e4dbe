//! Scenarios 62: DHCP addresses for the control plane and for Services.

mod service;

use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};

use super::{Run, Scenario, TIMEOUT};
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6};
use crate::parts::dhcp::{Kind as Program, Server, wait_link_local};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::wait;

pub(super) const DHCP: &[Scenario] = &[
    Scenario {
        name: "62-dhcp",
        description: "--ddns with dnsmasq and Kea, IPv4 and IPv6: nodes share one DHCP lease across an address change, \
             a simultaneous start and a failover",
        run: Run::Site(ddns),
    },
    Scenario {
        name: "62-dhcp-conflict",
        description: "occupied IPv4 and IPv6 addresses are declined, the VIP's owner is not a conflict, and renewals \
             restore the leases on a restarted non-authoritative Kea",
        run: Run::Site(conflict_and_restart),
    },
    Scenario {
        name: "62-dhcp-service",
        description: "a Service requesting 0.0.0.0 gets one DHCP lease, which survives failover and is released on \
             deletion",
        run: Run::Cluster(service::run),
    },
];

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

// Message IDs in Kea's log. The trailing space excludes longer IDs with the same beginning.
const KEA4_STARTED: &str = "DHCP4_STARTED";
const KEA6_STARTED: &str = "DHCP6_STARTED";
const KEA4_DECLINED: &str = "DHCP4_DECLINE_LEASE ";
const KEA6_DECLINED: &str = "DHCP6_DECLINE_LEASE ";

fn host_prefix(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

fn start_multipath_bird(site: &mut Site) -> Result<Rc<Router>> {
    site.router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })
}

/// Runs an address change with each server implementation, then a simultaneous start.
fn ddns(site: &mut Site) -> Result<()> {
    let host = site.host("dhcp", SERVER_HOST)?;
    for program in [Program::Dnsmasq, Program::Kea] {
        address_change(site, &host, program)?;
    }
    simultaneous_start(site, &host)
}

/// Two nodes advertise the same leased addresses, and both follow when a new server assigns another one.
fn address_change(site: &mut Site, host: &Host, program: Program) -> Result<()> {
    let bird = start_multipath_bird(site)?;
    let server = Server::start(program, host, FIRST_POOL)?;

    let mut vipcasts = Vec::new();
    for number in [1, 2] {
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
        let new_address =
            server.leases()?.into_iter().find(IpAddr::is_ipv4).context("no IPv4 lease from the new server")?;
        for number in [1, 2] {
            expect_route(&bird, new_address, number)?;
        }
        let old_address =
            old_leases.iter().find(|address| address.is_ipv4()).context("no IPv4 lease from the old server")?;
        ensure!(bird.paths(&host_prefix(*old_address))?.is_empty(), "{old_address} is still advertised");
        Ok(())
    })?;

    for vipcast in &vipcasts {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }
    site.reset()
}

/// A node that leases an address of each family and advertises both to `router`.
fn dual_stack_spec(site: &Site, number: u8, router: &Router) -> VipcastSpec {
    let spec = on_data_network(site.spec(number, &[router]));
    spec.flag("address", NAME).switch("ddns").flag("dhcpMode", "dual")
}

/// All nodes on a LAN start at once. One of them binds the address, and another takes over when it is killed.
fn simultaneous_start(site: &mut Site, host: &Host) -> Result<()> {
    let server = Server::start(Program::Kea, host, FIRST_POOL)?;
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = on_data_network(site.spec(number, &[])).without("bgp").switch("arp").member_election(number);
        vipcasts.push(site.vipcast(number, &spec.flag("address", NAME).switch("ddns"))?);
    }

    let owner = wait_owner(site, &server, None)?;
    vipcasts.get(usize::from(owner) - 1).context("no such node")?.kill();
    wait_owner(site, &server, Some(owner))?;

    // Kea offers a different address for each request, even if all come from the same client identifier. The nodes
    // must still have agreed on one.
    let (lowest, highest) = FIRST_POOL;
    let pool = (lowest..=highest).map(|number| Net::Data.v4(number).to_string());
    let logs: Vec<String> = vipcasts.iter().map(|vipcast| vipcast.output()).collect();
    let used_addresses: Vec<String> = pool.filter(|address| logs.iter().any(|log| log.contains(address))).collect();
    ensure!(used_addresses.len() == 1, "expected one address, but the nodes used {used_addresses:?}");
    Ok(())
}

/// Waits until a node other than `previous` has bound the server's only lease, and returns its number.
fn wait_owner(site: &Site, server: &Server, previous: Option<u8>) -> Result<u8> {
    wait::until("another node to bind the leased address", TIMEOUT, || {
        let leases = server.leases()?;
        let [address] = leases[..] else { bail!("unexpected leases: {leases:?}") };
        for number in (1..=3).filter(|number| Some(*number) != previous) {
            if site.node(number)?.addresses(Net::Data.device())?.contains(&address) {
                return Ok(number);
            }
        }
        bail!("no other node has {address}")
    })
}

/// n1 declines the addresses of another host, n2 shares the ones that n1 leased instead, and both keep them through a
/// restart of the server.
fn conflict_and_restart(site: &mut Site) -> Result<()> {
    let host = site.host("dhcp", SERVER_HOST)?;
    site.host("occupant", OCCUPANT)?;
    let occupied: [IpAddr; 2] = [Net::Data.v4(OCCUPANT).into(), Net::Data.v6(OCCUPANT).into()];
    let bird = start_multipath_bird(site)?;
    let server = Server::start_non_authoritative_kea(&host, OCCUPIED_POOL)?;
    wait_logged(&server, &[KEA4_STARTED, KEA6_STARTED])?;

    // n1 declines the first offers and leases other addresses.
    wait_link_local(site.node(1)?)?;
    let n1 = site.vipcast(1, &dual_stack_spec(site, 1, &bird))?;
    for address in occupied {
        n1.wait_log(&event("dhcp_declined").field("address", address), TIMEOUT)?;
    }
    wait_logged(&server, &[KEA4_DECLINED, KEA6_DECLINED])?;
    let leased = wait::until("n1 to advertise two other addresses", TIMEOUT, || {
        let leases = server.leases()?;
        ensure!(leases.len() == 2 && !leases.iter().any(|address| occupied.contains(address)), "leases: {leases:?}");
        for address in &leases {
            expect_route(&bird, *address, 1)?;
        }
        Ok(leases)
    })?;

    wait_unicast_renewal(&host, *leased.first().context("no lease")?)?;

    // n1 answers the probes of n2.
    wait_link_local(site.node(2)?)?;
    let n2 = site.vipcast(2, &dual_stack_spec(site, 2, &bird))?;
    wait::until("n2 to bind the same addresses", TIMEOUT, || {
        let bound = site.node(2)?.addresses(Net::Data.device())?;
        ensure!(leased.iter().all(|address| bound.contains(address)), "n2 has {bound:?}");
        Ok(())
    })?;
    n2.never_logged(&event("dhcp_declined"))?;

    // The server restarts without its leases.
    drop(server);
    let server = Server::start_non_authoritative_kea(&host, OCCUPIED_POOL)?;
    wait::until("renewals to restore both leases", TIMEOUT, || {
        let leases = server.leases()?;
        ensure!(leases == leased, "leases: {leases:?}");
        Ok(())
    })?;
    for vipcast in [n1, n2] {
        vipcast.never_logged(&event("route_withdrawn"))?;
        vipcast.terminate(TIMEOUT)?;
    }
    drop(server);
    expect_registered_addresses_kept(site, &host, &bird, occupied)
}

/// A node starts after Kea lost its leases. DNS identifies the host that uses the offered addresses as the VIP's owner.
fn expect_registered_addresses_kept(site: &mut Site, host: &Host, bird: &Router, [v4, v6]: [IpAddr; 2]) -> Result<()> {
    let server = Server::start_non_authoritative_kea(host, OCCUPIED_POOL)?;
    let node = site.node(3)?.clone();
    wait_logged(&server, &[KEA4_STARTED, KEA6_STARTED])?;
    wait_link_local(&node)?;
    node.set_hosts_file(&format!("{v4} {NAME}\n{v6} {NAME}\n"))?;

    let spec = dual_stack_spec(site, 3, bird);
    let vipcast = site.vipcast(3, &spec)?;
    let bound = wait::until("n3 to bind the registered addresses", TIMEOUT, || {
        [v4, v6].into_iter().try_for_each(|address| node.expect_bound(Net::Data.device(), address))
    });
    // Hosts outlive a scenario, so clear the entries even after a failure.
    node.set_hosts_file("")?;
    bound?;

    vipcast.never_logged(&event("dhcp_declined"))?;
    vipcast.terminate(TIMEOUT)
}

/// Waits until the DHCP server receives a request that was sent to its own address from `vip`.
fn wait_unicast_renewal(server: &Host, vip: IpAddr) -> Result<()> {
    let rule = format!("ip saddr {vip} ip daddr {} udp dport 67 counter", Net::Data.v4(SERVER_HOST));
    server.nft(&format!("table ip renewals {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"))?;
    wait::until("a unicast renewal from the VIP", TIMEOUT, || {
        let table = server.exec("nft", &["list table ip renewals"])?;
        ensure!(!table.contains("packets 0 "), "the table is {table}");
        Ok(())
    })?;
    server.nft("delete table ip renewals")
}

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
