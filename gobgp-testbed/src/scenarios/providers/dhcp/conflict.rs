//! Addresses that the DHCP server offers although a host uses them, and a server that loses its leases.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::{
    KEA4_DECLINED, KEA4_STARTED, KEA6_DECLINED, KEA6_STARTED, NAME, OCCUPANT, OCCUPIED_POOL, SERVER_HOST,
    dual_stack_spec, expect_route, wait_logged,
};
use crate::events::event;
use crate::expect::start_multipath_router;
use crate::host::Host;
use crate::lab::Net;
use crate::parts::dhcp::{Server, wait_link_local};
use crate::parts::router::{Router, RouterKind};
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// The node that is offered the occupied addresses, and leases others.
const FIRST_NODE: u8 = 1;
/// The node that starts while the first one has the leased addresses bound.
const SECOND_NODE: u8 = 2;
/// The node that starts after the others have stopped and the server has lost its leases.
const LATE_NODE: u8 = 3;
/// The UDP port of DHCPv4 servers.
const SERVER_PORT: u16 = 67;

/// n1 declines the addresses of another host, n2 shares the ones that n1 leased instead, and both keep them through a
/// restart of the server.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    let host = site.host("dhcp", SERVER_HOST)?;
    site.host("occupant", OCCUPANT)?;
    let occupied_addresses: [IpAddr; 2] = [Net::Data.v4(OCCUPANT).into(), Net::Data.v6(OCCUPANT).into()];
    let bird = start_multipath_router(site, RouterKind::Bird)?;
    let server = Server::start_non_authoritative_kea(&host, OCCUPIED_POOL)?;
    wait_logged(&server, &[KEA4_STARTED, KEA6_STARTED])?;

    // n1 declines the first offers and leases other addresses.
    wait_link_local(site.node(FIRST_NODE)?)?;
    let n1 = site.vipcast(FIRST_NODE, &dual_stack_spec(site, FIRST_NODE, &bird))?;
    for address in occupied_addresses {
        n1.wait_log(&event("dhcp_declined").field("address", address), TIMEOUT)?;
    }
    wait_logged(&server, &[KEA4_DECLINED, KEA6_DECLINED])?;
    let vips = wait::until("n1 to advertise two other addresses", TIMEOUT, || {
        let leases = server.leases()?;
        let has_conflict = leases.iter().any(|address| occupied_addresses.contains(address));
        ensure!(leases.len() == 2 && !has_conflict, "leases: {leases:?}");
        for address in &leases {
            expect_route(&bird, *address, FIRST_NODE)?;
        }
        Ok(leases)
    })?;

    // A node that has the VIP bound unicasts its DHCPv4 renewals.
    let ipv4_vip = *vips.first().context("no lease")?;
    wait_unicast_renewal(&host, ipv4_vip)?;

    // n1 answers the conflict probes of n2, but the VIP's owner is no conflict.
    wait_link_local(site.node(SECOND_NODE)?)?;
    let n2 = site.vipcast(SECOND_NODE, &dual_stack_spec(site, SECOND_NODE, &bird))?;
    wait::until("n2 to bind the same addresses", TIMEOUT, || {
        let bound_addresses = site.node(SECOND_NODE)?.addresses(Net::Data.device())?;
        ensure!(vips.iter().all(|address| bound_addresses.contains(address)), "n2 has {bound_addresses:?}");
        Ok(())
    })?;
    n2.never_logged(&event("dhcp_declined"))?;

    // The server restarts without its leases. The nodes keep advertising, and their renewals restore the leases.
    drop(server);
    let server = Server::start_non_authoritative_kea(&host, OCCUPIED_POOL)?;
    wait::until("renewals to restore both leases", TIMEOUT, || {
        let leases = server.leases()?;
        ensure!(leases == vips, "leases: {leases:?}");
        Ok(())
    })?;
    for vipcast in [n1, n2] {
        vipcast.never_logged(&event("route_withdrawn"))?;
        vipcast.terminate(TIMEOUT)?;
    }
    drop(server);
    expect_registered_addresses_kept(site, &host, &bird, occupied_addresses)
}

/// A node starts after Kea lost its leases. DNS identifies the host that uses the offered addresses as the VIP's owner.
fn expect_registered_addresses_kept(site: &mut Site, host: &Host, bird: &Router, [v4, v6]: [IpAddr; 2]) -> Result<()> {
    let server = Server::start_non_authoritative_kea(host, OCCUPIED_POOL)?;
    let node = site.node(LATE_NODE)?.clone();
    wait_logged(&server, &[KEA4_STARTED, KEA6_STARTED])?;
    wait_link_local(&node)?;
    node.set_hosts_file(&format!("{v4} {NAME}\n{v6} {NAME}\n"))?;

    let spec = dual_stack_spec(site, LATE_NODE, bird);
    let vipcast = site.vipcast(LATE_NODE, &spec)?;
    let outcome = wait::until("n3 to bind the registered addresses", TIMEOUT, || {
        [v4, v6].into_iter().try_for_each(|address| node.expect_bound(Net::Data.device(), address))
    });
    // Hosts outlive a scenario, so clear the entries even after a failure.
    node.set_hosts_file("")?;
    outcome?;

    vipcast.never_logged(&event("dhcp_declined"))?;
    vipcast.terminate(TIMEOUT)
}

/// Waits until the DHCP server receives a request that was sent to its own address from `vip`.
fn wait_unicast_renewal(server: &Host, vip: IpAddr) -> Result<()> {
    let rule = format!("ip saddr {vip} ip daddr {} udp dport {SERVER_PORT} counter", Net::Data.v4(SERVER_HOST));
    server.nft(&format!("table ip renewals {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}"))?;
    wait::until("a unicast renewal from the VIP", TIMEOUT, || {
        let table = server.exec("nft", &["list table ip renewals"])?;
        ensure!(!table.contains("packets 0 "), "the table is {table}");
        Ok(())
    })?;
    server.nft("delete table ip renewals")
}
