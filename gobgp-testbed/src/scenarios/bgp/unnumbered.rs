//! Scenario 28: BGP unnumbered, with peer discovery on links that have only link-local addresses.

use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::clock;
use crate::events::event;
use crate::expect::{NetworkChange, PREFIX6, SessionWatch, external, print_timing, wait_first_reply, wait_paths};
use crate::host::Host;
use crate::lab::{Net, VIP, VIP6};
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// The device at both ends of the cable.
const CABLE: &str = "cable0";
/// Added to the number of a router's kind to give its host number in the client's network.
const ROUTER_HOST_BASE: u8 = 30;
/// A short hold time in seconds, so that a dead router is noticed soon.
const HOLD_TIME: u16 = 3;
const PING_INTERVAL: Duration = Duration::from_millis(50);
/// The reason that is logged while the interface is missing.
const INTERFACE_MISSING: &str = "interface cable0 does not exist; waiting for it";

/// FRR discovers the node through its router advertisements. BIRD is configured with the node's link-local address.
pub(super) fn interface(site: &mut Site) -> Result<()> {
    [RouterKind::Frr, RouterKind::Bird].into_iter().try_for_each(|kind| discover_and_replace_router(site, kind))
}

/// vipcast starts before its interface exists, finds the router on it, and finds its replacement too.
fn discover_and_replace_router(site: &mut Site, kind: RouterKind) -> Result<()> {
    let spec = site.spec(1, &[]).peer_text(format!("unnumbered:{CABLE}"));
    let spec = spec
        .flag("bgpHoldTimer", HOLD_TIME)
        .flag("bgpKeepAliveInterval", HOLD_TIME / 3)
        .flag("address", format!("{VIP},{VIP6}"));
    let vipcast = site.vipcast(1, &spec)?;
    let session = SessionWatch::on_interface(&vipcast, CABLE);
    let reason = session.wait_failure()?;
    ensure!(reason == INTERFACE_MISSING, "without the interface: {reason:?}");

    // Plug in the router.
    let node = site.node(1)?.clone();
    let number = ROUTER_HOST_BASE + kind.number();
    let host = site.lab.forwarding_host(&format!("un{kind}"), &[(Net::Client, number)])?;
    site.lab.cable(&node, &host, CABLE)?;
    site.lab.client_via(number)?;
    let node_ip = link_local(&node, CABLE)?;
    let router = start_router(site, kind, &host, node_ip)?;
    let started = clock::now();
    expect_routes(site, &router, &node, node_ip)?;
    print_timing(&format!("{kind} start to both routes and pings"), clock::since(started));

    replace_router(site, &router, &node, node_ip)?;
    // Once for the first router, and once for its replacement.
    let discoveries = vipcast.logged(&event("router_discovered")).len();
    ensure!(discoveries == 2, "a router was found {discoveries} times");

    // Leave the node as it was for the next kind of router.
    vipcast.terminate(TIMEOUT)?;
    router.wait_gone(PREFIX, None, TIMEOUT)?;
    router.stop()?;
    node.ip(&format!("link del {CABLE}"))?;
    site.reset()
}

/// Replaces the router with one that has another link-local address. The old one disappears without closing its
/// connection, and the routes must return.
fn replace_router(site: &Site, router: &Router, node: &Host, node_ip: Ipv6Addr) -> Result<()> {
    let kind = router.kind();
    let host = router.host();
    let old_address = link_local(host, CABLE)?;
    host.ip(&format!("link set {CABLE} down"))?;
    // The kernel would otherwise close the killed router's connection once the link is up again.
    let chain = format!("chain output {{ type filter hook output priority 0; ip6 saddr {old_address} drop; }}");
    let _blackhole = NetworkChange::table(host, &chain)?;
    router.kill();

    // The link-local address derives from the MAC address.
    let new_mac = if kind == RouterKind::Frr { "02:00:00:00:77:01" } else { "02:00:00:00:77:02" };
    host.ip(&format!("link set {CABLE} address {new_mac}"))?;
    host.ip(&format!("link set {CABLE} up"))?;
    let new_address = link_local(host, CABLE)?;
    ensure!(old_address != new_address, "the router is still {old_address}");

    let replaced_at = clock::now();
    router.restart()?;
    expect_routes(site, router, node, node_ip)?;
    print_timing(
        &format!("{kind} replacement ({old_address} to {new_address}) to both routes and pings"),
        clock::since(replaced_at),
    );
    Ok(())
}

/// Starts a router that peers with the link-local address `node` over the cable.
fn start_router(site: &mut Site, kind: RouterKind, host: &Host, node: Ipv6Addr) -> Result<Rc<Router>> {
    let neighbor =
        Neighbor { extended_next_hop: true, interface: Some(CABLE.to_owned()), ..Neighbor::new(IpAddr::V6(node)) };
    site.router_on(host, kind, RouterConfig { neighbors: vec![neighbor], hold: HOLD_TIME, ..RouterConfig::new(kind) })
}

/// Checks the router's RIB, its kernel routes through the node's link-local address, and the client's connectivity.
fn expect_routes(site: &Site, router: &Router, node: &Host, node_ip: Ipv6Addr) -> Result<()> {
    let path4 = external(IpAddr::V6(node_ip), None);
    let path6 = BgpPath { prefix: PREFIX6.to_owned(), ..path4.clone() };
    wait_paths(router, PREFIX, &[path4])?;
    wait_paths(router, PREFIX6, &[path6])?;

    // `ip` names the family of a next hop if it differs from that of the route.
    for (vip, via) in [(IpAddr::V4(VIP), "via inet6"), (IpAddr::V6(VIP6), "via")] {
        let expected = format!("{via} {node_ip} dev {CABLE} ");
        wait::until(&format!("{}'s kernel to send {vip} to {node_ip}", router.kind()), TIMEOUT, || {
            let output = router.host().ip(&format!("route get {vip}"))?;
            ensure!(output.contains(&expected), "got {output:?}");
            Ok(())
        })?;
    }

    expect_client_reaches_vips(site, router, node)
}

/// Routes the client's network through the router's link-local address, and pings both VIPs from there.
fn expect_client_reaches_vips(site: &Site, router: &Router, node: &Host) -> Result<()> {
    let router_ip = link_local(router.host(), CABLE)?;
    let client_net4 = Net::Client.v4(0);
    let client_net6 = Net::Client.v6(0);
    node.ip(&format!("route replace {client_net4}/24 via inet6 {router_ip} dev {CABLE}"))?;
    node.ip(&format!("-6 route replace {client_net6}/64 via {router_ip} dev {CABLE}"))?;
    for vip in [IpAddr::V4(VIP), IpAddr::V6(VIP6)] {
        let probe = Probe::start(&site.lab.client, vip, PING_INTERVAL)?;
        wait_first_reply(&probe).with_context(|| format!("{vip} does not answer the client"))?;
    }
    Ok(())
}

/// The link-local IPv6 address of a device.
pub(super) fn link_local(host: &Host, device: &str) -> Result<Ipv6Addr> {
    let addresses = host.addresses(device)?;
    for address in &addresses {
        if let IpAddr::V6(address) = address
            && address.is_unicast_link_local()
        {
            return Ok(*address);
        }
    }
    bail!("{device} of {} has {addresses:?}", host.name())
}

/// With several routers on the link, vipcast names them all and selects none.
pub(super) fn several(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        routers.push(site.router_host(kind)?);
    }

    // The AS does not matter, because no routing daemon runs on these hosts.
    let peer = format!("unnumbered:{}:{}", Net::Data.device(), RouterKind::Bird.asn());
    let spec = site.spec(1, &[]).peer_text(peer);
    let vipcast = site.vipcast(1, &spec)?;
    let session = SessionWatch::on_interface(&vipcast, Net::Data.device());

    // An earlier attempt may see only the router whose address is ready first, so wait for this reason.
    let reason = session.wait_change(&["to=Idle", "on data0 several neighbours could be the router: "])?;
    println!("    {reason}");
    for host in &routers {
        let address = link_local(host, Net::Data.device())?;
        ensure!(reason.contains(&address.to_string()), "{address} of {} is not named: {reason:?}", host.name());
    }

    session.never_up()
}
