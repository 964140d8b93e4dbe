//! Scenarios 62: DHCP addresses for the control plane and for Services.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};

use super::{Run, Scenario, TIMEOUT, services};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, node_address, node_address6};
use crate::parts::dhcp::{Kind as Program, Server, wait_link_local};
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::Spec;
use crate::scenarios::expect::timed;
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
        run: Run::Cluster(service),
    },
];

const NAME: &str = "api.cluster.example";
/// The DHCP server's host number.
const NUMBER: u8 = 60;
/// Address pools as the first and last host number: the initial one, and the one after a server restart.
const FIRST_POOL: (u8, u8) = (200, 209);
const SECOND_POOL: (u8, u8) = (210, 219);
/// A pool whose first address, which Kea offers first, belongs to another host.
const OCCUPIED_POOL: (u8, u8) = (OCCUPANT, 229);
const OCCUPANT: u8 = 220;

fn prefix(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 })
}

fn ddns(site: &mut Site) -> Result<()> {
    let host = site.host("dhcp", NUMBER)?;
    for program in [Program::Dnsmasq, Program::Kea] {
        address_change(site, &host, program)?;
    }
    simultaneous_start(site, &host)
}

fn address_change(site: &mut Site, host: &Host, program: Program) -> Result<()> {
    let bird = site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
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
    let before = server.leases()?;
    drop(server);
    let server = Server::start(program, host, SECOND_POOL)?;
    wait::until("both nodes to announce another address", TIMEOUT * 2, || {
        let new = server.leases()?.into_iter().find(IpAddr::is_ipv4).context("no IPv4 lease from the new server")?;
        for number in [1, 2] {
            expect_route(&bird, new, number)?;
        }
        let old = before.iter().find(|address| address.is_ipv4()).context("no IPv4 lease from the old server")?;
        ensure!(bird.paths(&prefix(*old))?.is_empty(), "{old} is still advertised");
        Ok(())
    })?;

    for vipcast in &vipcasts {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }
    site.reset()
}

/// A node that leases an address of each family and advertises both to `router`.
fn dual_stack_spec(site: &Site, number: u8, router: &Router) -> Spec {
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

    let first = wait_owner(site, &server, None)?;
    vipcasts.get(usize::from(first) - 1).context("no such node")?.kill();
    wait_owner(site, &server, Some(first))?;

    // Kea offers a different address for each request, even if all come from the same client identifier.
    let (lowest, highest) = FIRST_POOL;
    let pool = (lowest..=highest).map(|number| Net::Data.v4(number).to_string());
    let logs: Vec<String> = vipcasts.iter().map(|vipcast| vipcast.output()).collect();
    let used: Vec<String> = pool.filter(|address| logs.iter().any(|log| log.contains(address))).collect();
    ensure!(used.len() == 1, "expected one address, but the nodes used {used:?}");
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

fn conflict_and_restart(site: &mut Site) -> Result<()> {
    let host = site.host("dhcp", NUMBER)?;
    site.host("occupant", OCCUPANT)?;
    let occupied: [IpAddr; 2] = [Net::Data.v4(OCCUPANT).into(), Net::Data.v6(OCCUPANT).into()];
    let bird = site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let server = Server::start_non_authoritative_kea(&host, OCCUPIED_POOL)?;
    wait_logged(&server, &["DHCP4_STARTED", "DHCP6_STARTED"])?;

    wait_link_local(site.node(1)?)?;
    let first = site.vipcast(1, &dual_stack_spec(site, 1, &bird))?;
    for address in occupied {
        first.wait_log(&event("dhcp_declined").field("address", address), TIMEOUT)?;
    }
    wait_logged(&server, &["DHCP4_DECLINE_LEASE ", "DHCP6_DECLINE_LEASE "])?;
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
    let second = site.vipcast(2, &dual_stack_spec(site, 2, &bird))?;
    wait::until("n2 to bind the same addresses", TIMEOUT, || {
        let bound = site.node(2)?.addresses(Net::Data.device())?;
        ensure!(leased.iter().all(|address| bound.contains(address)), "n2 has {bound:?}");
        Ok(())
    })?;
    second.never_logged(&event("dhcp_declined"))?;

    // The server restarts without its leases.
    drop(server);
    let server = Server::start_non_authoritative_kea(&host, OCCUPIED_POOL)?;
    wait::until("renewals to restore both leases", TIMEOUT, || {
        let leases = server.leases()?;
        ensure!(leases == leased, "leases: {leases:?}");
        Ok(())
    })?;
    for vipcast in [first, second] {
        vipcast.never_logged(&event("route_withdrawn"))?;
        vipcast.terminate(TIMEOUT)?;
    }
    drop(server);
    keeps_registered_addresses(site, &host, &bird, occupied)
}

/// A node starts after Kea lost its leases. DNS identifies the host that uses the offered addresses as the VIP's owner.
fn keeps_registered_addresses(site: &mut Site, host: &Host, bird: &Router, [v4, v6]: [IpAddr; 2]) -> Result<()> {
    let server = Server::start_non_authoritative_kea(host, OCCUPIED_POOL)?;
    let node = site.node(3)?.clone();
    wait_logged(&server, &["DHCP4_STARTED", "DHCP6_STARTED"])?;
    wait_link_local(&node)?;
    node.names(&format!("{v4} {NAME}\n{v6} {NAME}\n"))?;

    let spec = dual_stack_spec(site, 3, bird);
    let vipcast = site.vipcast(3, &spec)?;
    let bound = wait::until("n3 to bind the registered addresses", TIMEOUT, || {
        [v4, v6].into_iter().try_for_each(|address| node.expect_bound(Net::Data.device(), address))
    });
    node.names("")?;
    bound?;

    vipcast.never_logged(&event("dhcp_declined"))?;
    vipcast.terminate(TIMEOUT)
}

fn wait_unicast_renewal(server: &Host, vip: IpAddr) -> Result<()> {
    let rule = format!("ip saddr {vip} ip daddr {} udp dport 67 counter", Net::Data.v4(NUMBER));
    server.nft(&format!("table ip renewals {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"))?;
    wait::until("a unicast renewal from the VIP", TIMEOUT, || {
        let table = server.exec("nft", &["list table ip renewals"])?;
        ensure!(!table.contains("packets 0 "), "{table}");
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
pub(super) fn on_data_network(spec: Spec) -> Spec {
    spec.without("interface=lo").flag("interface", Net::Data.device())
}

/// Fails unless the router has a route to `address` whose next hop is the node's own address of that family.
fn expect_route(router: &Router, address: IpAddr, node: u8) -> Result<()> {
    let next_hop = if address.is_ipv4() { node_address(node) } else { node_address6(node) };
    let paths = router.paths(&prefix(address))?;
    ensure!(paths.iter().any(|path| path.next_hop == next_hop), "no path to {address} via {next_hop}: {paths:?}");
    Ok(())
}

fn service(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let host = cluster.site.host("dhcp", NUMBER)?;
    let server = Server::start(Program::Dnsmasq, &host, FIRST_POOL)?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    let web = Service::at(&api, "web", "0.0.0.0")?;
    web.set_endpoints("a", &[ready_on("n1")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = on_data_network(services::spec(cluster, number, &[&bird])?).flag("servicesPool", "kubevip");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    let address = wait::until("the Service's address to be announced", TIMEOUT, || {
        let leases = server.leases()?;
        let [address] = leases[..] else { bail!("the server's leases: {leases:?}") };
        expect_route(&bird, address, 1)?;
        Ok(address)
    })?;
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    web.wait_event(&format!("Normal AddressAssigned: Assigned {address} from DHCP"), TIMEOUT)?;

    vipcasts.first().context("no vipcast")?.kill();
    wait::until("the other nodes to advertise the address", TIMEOUT, || expect_route(&bird, address, 2))?;

    // Wait until the new owner has renewed the lease at least once.
    let before = server.record()?;
    wait::until("the lease to be renewed", TIMEOUT, || {
        ensure!(server.record()? != before, "not yet");
        Ok(())
    })?;

    timed(
        "Service deletion to DHCP release",
        || web.delete(),
        || {
            wait::until("the lease to end", TIMEOUT * 2, || {
                let leases = server.leases()?;
                ensure!(leases.is_empty(), "remaining leases: {leases:?}");
                Ok(())
            })
        },
    )?;

    // An offered address that another host uses is declined, and reported in an Event.
    drop(server);
    cluster.site.host("occupant", OCCUPANT)?;
    let server = Server::start(Program::Kea, &host, OCCUPIED_POOL)?;
    wait_logged(&server, &["DHCP4_STARTED"])?;

    let conflicting = Service::at(&api, "conflicting", "0.0.0.0")?;
    wait::until("an Event about the declined address", TIMEOUT, || {
        let events = conflicting.events()?;
        let address = Net::Data.v4(OCCUPANT).to_string();
        let is_decline = |event: &String| event.starts_with("Warning NoAddress") && event.contains(&address);
        ensure!(events.iter().any(is_decline), "Events: {events:?}");
        Ok(())
    })?;
    conflicting.delete()?;
    wait_logged(&server, &["DHCP4_DECLINE_LEASE "])
}
