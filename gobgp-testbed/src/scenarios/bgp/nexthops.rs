//! Scenario 37: next-hop selection and address family negotiation.

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, NetworkChange, PREFIX6, SessionWatch, external, peer_name, wait_paths};
use crate::host::{Host, capture};
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6};
use crate::parts::api::NODES;
use crate::parts::metallb::{Crds, Installation, object};
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Family, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// Another address of node 1 on the data network.
const SECONDARY_IP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 111);
/// The address that replaces node 1's IPv6 address in [`renumbered`].
const NEW_IPV6: &str = "fd77::111";
/// A floating address of another program, such as keepalived.
const FLOATING_IPV6: &str = "fd77::99/128";
const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Both VIPs, with all four routers as peers over IPv4.
fn dual_stack_spec(site: &Site, number: u8) -> VipcastSpec {
    let spec = site.spec(number, &[]).flag("address", format!("{VIP},{VIP6}"));
    RouterKind::ALL.into_iter().fold(spec, |spec, kind| spec.plain_peer(kind.address(), kind.asn()))
}

/// The node's eBGP route to `prefix` with this next hop.
fn path_via(prefix: &str, next_hop: impl Into<IpAddr>) -> BgpPath {
    BgpPath { prefix: prefix.to_owned(), ..external(next_hop.into(), None) }
}

/// The next hops that a router must see.
#[derive(Clone, Copy)]
struct NextHops {
    ipv4: IpAddr,
    ipv6: IpAddr,
}

impl NextHops {
    fn of_node(number: u8) -> Self {
        Self { ipv4: node_address(number), ipv6: node_address6(number) }
    }

    /// Waits until the router has one route to each VIP, with these next hops.
    fn wait_at(self, router: &Router) -> Result<()> {
        wait_paths(router, PREFIX, &[path_via(PREFIX, self.ipv4)])?;
        wait_paths(router, PREFIX6, &[path_via(PREFIX6, self.ipv6)])
    }
}

/// Starts a router that peers with node 1 and enables only these address families.
fn start_router_with_families(site: &mut Site, kind: RouterKind, families: &[Family]) -> Result<Rc<Router>> {
    let neighbors = vec![Neighbor { families: families.to_vec(), ..Neighbor::new(node_address(1)) }];
    site.router(kind, RouterConfig { neighbors, ..RouterConfig::new(kind) })
}

/// A peer's entry in `--bgpPeerOptions`.
fn peer_option(router: &Router, option: &str) -> String {
    format!("{};{option}", router.kind().address())
}

/// Each peer has a different setting: `self`, a fixed IPv4 next hop, a fixed IPv6 next hop, or both.
pub(super) fn per_peer(site: &mut Site) -> Result<()> {
    let gobgpd = start_router_with_families(site, RouterKind::Gobgpd, &Family::BOTH)?;
    let bird = start_router_with_families(site, RouterKind::Bird, &Family::BOTH)?;
    let frr = start_router_with_families(site, RouterKind::Frr, &Family::BOTH)?;
    let openbgpd = start_router_with_families(site, RouterKind::Openbgpd, &Family::BOTH)?;

    // A next hop may be any host of the network (RFC 4271 §5.1.3).
    let n1_hops = NextHops::of_node(1);
    let n2_hops = NextHops::of_node(2);
    let options = [
        peer_option(&gobgpd, "next-hop=self"),
        peer_option(&bird, &format!("next-hop={}", n2_hops.ipv4)),
        peer_option(&frr, &format!("next-hop={}", n2_hops.ipv6)),
        peer_option(&openbgpd, &format!("next-hop={} {}", n2_hops.ipv4, n2_hops.ipv6)),
    ];
    let spec = dual_stack_spec(site, 1).flag("bgpPeerOptions", options.join(","));
    site.vipcast(1, &spec)?;

    n1_hops.wait_at(&gobgpd)?;
    NextHops { ipv4: n2_hops.ipv4, ..n1_hops }.wait_at(&bird)?;
    NextHops { ipv6: n2_hops.ipv6, ..n1_hops }.wait_at(&frr)?;
    n2_hops.wait_at(&openbgpd)
}

/// kube-vip's `mpbgp_nexthop` fixes the other family's next hop, or derives it from the source address or interface.
pub(super) fn mpbgp(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let device = Net::Data.device();
    let _secondary = NetworkChange::address(&node, &format!("{SECONDARY_IP}/24"), device)?;

    let neighbors = vec![Neighbor::new(node_address(1)), Neighbor::new(SECONDARY_IP.into())];
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?);
    }

    let fixed_spec = dual_stack_spec(site, 1).env("mpbgp_nexthop", "fixed").env("mpbgp_ipv6", node_address6(2));
    let source_ip_spec = dual_stack_spec(site, 1).env("mpbgp_nexthop", "auto_sourceip").flag("sourceIP", SECONDARY_IP);
    let source_interface_spec = dual_stack_spec(site, 1).env("mpbgp_nexthop", "auto_sourceif").flag("sourceIF", device);

    let n1_hops = NextHops::of_node(1);
    let cases = [
        (fixed_spec, NextHops { ipv6: node_address6(2), ..n1_hops }),
        (source_ip_spec, NextHops { ipv4: SECONDARY_IP.into(), ..n1_hops }),
        (source_interface_spec, n1_hops),
    ];
    for (spec, next_hops) in cases {
        let vipcast = site.vipcast(1, &spec)?;
        for router in &routers {
            next_hops.wait_at(router)?;
        }
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}

/// Next hops follow the node's current addresses without resetting sessions.
pub(super) fn renumbered(site: &mut Site) -> Result<()> {
    let node = site.node(1)?.clone();
    let device = Net::Data.device();

    // The kernel lists the newest address first, but this one must not become the next hop.
    let _floating = NetworkChange::address(&node, FLOATING_IPV6, device)?;
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, RouterConfig::new(kind))?);
    }

    let vipcast = site.vipcast(1, &dual_stack_spec(site, 1))?;
    wait_next_hops(&routers, node_address6(1))?;
    let sessions: Vec<SessionWatch<'_>> =
        RouterKind::ALL.into_iter().map(|kind| SessionWatch::new(&vipcast, kind.address())).collect();

    // Replace the node's IPv6 address.
    let old_address = format!("{}/64 dev {device}", node_address6(1));
    let new_address = format!("{NEW_IPV6}/64 dev {device}");
    let new_address_added =
        NetworkChange::ip(&node, &format!("address add {new_address} nodad"), &format!("address del {new_address}"))?;
    let old_address_removed =
        NetworkChange::ip(&node, &format!("address del {old_address}"), &format!("address add {old_address} nodad"))?;
    wait_next_hops(&routers, NEW_IPV6.parse()?)?;

    // Change it back.
    drop(old_address_removed);
    drop(new_address_added);
    wait_next_hops(&routers, node_address6(1))?;
    sessions.iter().try_for_each(SessionWatch::expect_unchanged)
}

/// Waits until all routers have both routes of n1, the IPv6 route with this next hop.
fn wait_next_hops(routers: &[Rc<Router>], next_hop6: IpAddr) -> Result<()> {
    let next_hops = NextHops { ipv4: node_address(1), ipv6: next_hop6 };
    for router in routers {
        next_hops.wait_at(router)?;
    }
    Ok(())
}

/// Limits each session to one family, either in vipcast or in the router.
pub(super) fn one_family(site: &mut Site) -> Result<()> {
    let gobgpd = start_router_with_families(site, RouterKind::Gobgpd, &Family::BOTH)?;
    let bird = start_router_with_families(site, RouterKind::Bird, &Family::BOTH)?;
    let frr = start_router_with_families(site, RouterKind::Frr, &[Family::V4])?;
    let openbgpd = start_router_with_families(site, RouterKind::Openbgpd, &[Family::V6])?;

    // vipcast limits the first two sessions, and the routers limit the other two.
    let options = [
        peer_option(&gobgpd, "families=ipv4"),
        peer_option(&bird, "families=ipv6"),
        peer_option(&frr, "families=ipv4 ipv6"),
        peer_option(&openbgpd, "families=ipv4 ipv6"),
    ];
    let spec = dual_stack_spec(site, 1).flag("bgpPeerOptions", options.join(","));
    let vipcast = site.vipcast(1, &spec)?;

    expect_only_family(&vipcast, &gobgpd, Family::V4)?;
    expect_only_family(&vipcast, &bird, Family::V6)?;
    expect_only_family(&vipcast, &frr, Family::V4)?;
    expect_only_family(&vipcast, &openbgpd, Family::V6)
}

/// The router has the VIP of this family, and vipcast logs why it lacks the other.
fn expect_only_family(vipcast: &Process, router: &Router, family: Family) -> Result<()> {
    let (expected_path, missing_prefix) = match family {
        Family::V4 => (path_via(PREFIX, node_address(1)), PREFIX6),
        Family::V6 => (path_via(PREFIX6, node_address6(1)), PREFIX),
    };
    router.wait_established(node_address(1), TIMEOUT)?;
    wait_paths(router, &expected_path.prefix, std::slice::from_ref(&expected_path))?;

    let peer = peer_name(router.kind().address());
    let pattern = event("route_not_advertised").field("peer", peer).field("prefix", missing_prefix);
    vipcast.wait_log(&pattern.field_has("reason", "address family"), TIMEOUT)?;
    let paths = router.paths(missing_prefix)?;
    ensure!(paths.is_empty(), "{} has {paths:?}", router.kind());
    Ok(())
}

/// A router that lacks a required family receives a NOTIFICATION that names it (RFC 5492 §5). Others are accepted.
pub(super) fn required_families(site: &mut Site) -> Result<()> {
    let bird = start_router_with_families(site, RouterKind::Bird, &Family::BOTH)?;
    let frr = start_router_with_families(site, RouterKind::Frr, &[Family::V4])?;
    let openbgpd = start_router_with_families(site, RouterKind::Openbgpd, &[Family::V6])?;

    let options = [&bird, &frr, &openbgpd].map(|router| peer_option(router, "require-families"));
    let spec = dual_stack_spec(site, 1).flag("bgpPeerOptions", options.join(","));
    let vipcast = site.vipcast(1, &spec)?;

    bird.wait_established(node_address(1), TIMEOUT)?;

    // FRR logs the missing capability: multiprotocol (code 1, length 4) for AFI 2 and SAFI 1, which is IPv6 unicast.
    expect_refused(&vipcast, &frr, "2/7 (OPEN Message Error/Unsupported Capability) 6 bytes 01 04 00 02 00 01")?;
    expect_refused(&vipcast, &openbgpd, "received notification: error in OPEN message, unsupported capability")
}

/// vipcast refuses the session with NOTIFICATION 2/7, and the router logs `line`.
fn expect_refused(vipcast: &Process, router: &Router, line: &str) -> Result<()> {
    let session = SessionWatch::from_start(vipcast, router.kind().address());
    let reason = session.wait_failure()?;
    ensure!(
        reason.starts_with("sent NOTIFICATION: OPEN Message Error/Unsupported Capability (2/7)"),
        "the reason is {reason:?}"
    );
    router.log()?.wait_line(0, &[line], TIMEOUT)?;
    session.never_up()
}

/// Each node has a case of its own. A last one, in which nothing is left to choose, reuses node 1.
pub(super) fn strict_capabilities(site: &mut Site) -> Result<()> {
    let strict = |node, families: &[Family]| Neighbor {
        families: families.to_vec(),
        has_strict_capabilities: true,
        ..Neighbor::new(node_address(node))
    };
    let neighbors =
        vec![strict(1, &[Family::V4]), strict(2, &[Family::V4]), strict(3, &Family::BOTH), strict(4, &[Family::V6])];
    let frr = site.router(RouterKind::Frr, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Frr) })?;
    let dual_stack = |site: &Site, node| site.spec(node, &[&frr]).flag("address", format!("{VIP},{VIP6}"));

    // `check` falls back like a session.
    let report = capture(site.node(2)?.command(paths::vipcast()?).args(dual_stack(site, 2).check().args()))?;
    ensure!(report.contains("is reachable from"), "check has printed {report}");

    // Like kube-vip, node 1 offers only IPv4. The others are rejected once, for too many families and for too few.
    let ipv4_only = site.vipcast(1, &site.spec(1, &[&frr]))?;
    let too_many = site.vipcast(2, &dual_stack(site, 2))?;
    let too_few = site.vipcast(3, &site.spec(3, &[&frr]))?;
    site.add_node()?;
    site.vipcast(4, &dual_stack(site, 4))?;
    for node in 1..=4 {
        frr.wait_established(node_address(node), TIMEOUT)?;
    }
    let failure = |cause| event("session_state").field_has("reason", cause);
    ipv4_only.never_logged(&failure("Unsupported Capability"))?;
    too_many.wait_log(&failure("does not accept the address family IPv6"), TIMEOUT)?;
    too_few.wait_log(&failure("retrying with other address families"), TIMEOUT)?;

    ipv4_only.terminate(TIMEOUT)?;
    let pinned = site.vipcast(1, &site.spec(1, &[&frr]).flag("bgpPeerOptions", "*;families=ipv4 ipv6"))?;
    pinned.wait_log(&failure("does not accept the address family IPv6"), TIMEOUT)?;
    pinned.never_logged(&failure("retrying with other address families"))
}

/// OpenBGPD 7.7 does not accept IPv4 routes with an IPv6 next hop.
fn supports_rfc8950(kind: RouterKind) -> bool {
    kind != RouterKind::Openbgpd
}

/// Over IPv6-only sessions, the IPv4 VIP has an IPv6 next hop if the router supports it, and traffic reaches the node.
pub(super) fn ipv4_with_ipv6_next_hop(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        let neighbor = Neighbor { extended_next_hop: supports_rfc8950(kind), ..Neighbor::new(node_address6(1)) };
        routers.push(site.router(kind, RouterConfig { neighbors: vec![neighbor], ..RouterConfig::new(kind) })?);
    }

    let options: Vec<String> =
        RouterKind::ALL.iter().map(|kind| format!("{};extended-next-hop", kind.address6())).collect();
    let spec = site.spec(1, &[]).flag("address", format!("{VIP},{VIP6}")).flag("bgpPeerOptions", options.join(","));
    let spec = RouterKind::ALL.into_iter().fold(spec, |spec, kind| spec.plain_peer(kind.address6(), kind.asn()));
    let vipcast = site.vipcast(1, &spec)?;

    for router in &routers {
        // A router without RFC 8950 gets the interface's IPv4 address, as without the option.
        let next_hop = if supports_rfc8950(router.kind()) { node_address6(1) } else { node_address(1) };
        NextHops { ipv4: next_hop, ipv6: node_address6(1) }.wait_at(router)?;

        if router.kind().forwards() {
            expect_traffic_forwarded(site, router)?;
        }
    }

    vipcast.terminate(TIMEOUT)?;
    routers.iter().try_for_each(|router| router.wait_gone(PREFIX, None, TIMEOUT))
}

/// A BGPPeer gets an IPv6 next hop for IPv4 routes only while the link has no IPv4 address. The process is named after
/// the hostname label of its Node, whose other labels must decide.
pub(super) fn declared_peer_on_ipv6_link(cluster: &mut Cluster) -> Result<()> {
    const CABLE: &str = "cable0";
    const ROUTE: &str = "10.90.0.1/32";
    let node = cluster.site.node(1)?.clone();
    let host = cluster.site.host("leaf", 61)?;
    cluster.site.lab.cable(&node, &host, CABLE)?;
    let _cable =
        NetworkChange::ip(&node, &format!("address add fd61::11/64 dev {CABLE} nodad"), &format!("link del {CABLE}"))?;
    host.ip(&format!("address add fd61::1/64 dev {CABLE} nodad"))?;
    let node_ip = "fd61::11".parse()?;
    let neighbors = vec![Neighbor { extended_next_hop: true, ..Neighbor::new(node_ip) }];
    let conf = RouterConfig { neighbors, no_kernel_routes: true, ..RouterConfig::new(RouterKind::Bird) };
    let router = cluster.site.router_on(&host, RouterKind::Bird, conf)?;

    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = installation.api.clone();
    let label_node = |labels| api.merge(&format!("{NODES}/n1"), &json!({"metadata": {"labels": labels}}));
    label_node(json!({"kubernetes.io/hostname": "w1"}))?;
    let rack = json!([{"matchLabels": {"rack": "r1"}}]);
    let peer =
        json!({"myASN": NODE_AS, "peerASN": router.asn(), "peerAddress": "fd61::1", "dualStackAddressFamily": true});
    api.apply(&object("BGPPeer", "leaf", peer))?;
    api.apply(&object("IPAddressPool", "pool", json!({"addresses": [ROUTE]})))?;
    api.apply(&object("BGPAdvertisement", "rack", json!({"nodeSelectors": rack})))?;
    Service::create(&api, "web", &[], &json!({}))?.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let spec = installation.spec(cluster, 1)?.flag("nodeName", "w1");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    router.wait_best(ROUTE, node_ip, TIMEOUT)?;

    host.ip(&format!("address add 10.61.0.1/24 dev {CABLE}"))?;
    node.ip(&format!("address add 10.61.0.11/24 dev {CABLE}"))?;
    router.wait_best(ROUTE, "10.61.0.11".parse()?, TIMEOUT)?;

    label_node(json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""}))?;
    router.wait_gone(ROUTE, None, TIMEOUT)?;
    vipcast.terminate(TIMEOUT)
}

/// The client reaches the IPv4 VIP through this router.
fn expect_traffic_forwarded(site: &Site, router: &Router) -> Result<()> {
    wait_kernel_route(router, site.node(1)?)?;
    site.lab.client_via(router.kind().number())?;
    let probe = Probe::start(&site.lab.client, IpAddr::V4(VIP), PING_INTERVAL)?;
    probe.wait_reply(1, clock::now(), TIMEOUT).map(drop)
}

/// Waits until the router's kernel forwards the IPv4 VIP to an IPv6 address of the node. FRR prefers the link-local
/// one.
fn wait_kernel_route(router: &Router, node: &Host) -> Result<()> {
    let addresses: Vec<IpAddr> = node.addresses(Net::Data.device())?.into_iter().filter(IpAddr::is_ipv6).collect();
    wait::until(&format!("{}'s kernel to forward {VIP} to {}", router.kind(), node.name()), TIMEOUT, || {
        let routes: Value = serde_json::from_str(&router.host().ip(&format!("-j route show {VIP}"))?)?;
        let via = routes.pointer("/0/via/host").and_then(Value::as_str).with_context(|| format!("{routes}"))?;
        ensure!(addresses.contains(&via.parse()?), "the route is {routes}");
        Ok(())
    })
}
