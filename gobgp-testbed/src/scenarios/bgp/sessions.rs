//! Scenario 7: address families, AS numbers, iBGP, multihop, ports and source addresses.
//!
//! Each scenario runs against every kind of router, and compares the whole path that they receive. A leader's MED and
//! `LOCAL_PREF` follow from the stale routes, so the expected values are read from the Lease as a [`Fence`].

use std::net::IpAddr;
use std::rc::Rc;
use std::slice;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::expect::{Fence, LO, NetworkChange, PREFIX6, SessionWatch, external, fence, wait_leader_route, wait_paths};
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6};
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// Starts one router of each kind, configured by `conf`.
fn start_routers(cluster: &mut Cluster, conf: impl Fn(RouterKind) -> RouterConfig) -> Result<Vec<Rc<Router>>> {
    RouterKind::ALL.into_iter().map(|kind| cluster.site.router(kind, conf(kind))).collect()
}

fn neighbors(addresses: &[IpAddr]) -> Vec<Neighbor> {
    addresses.iter().copied().map(Neighbor::new).collect()
}

/// Adds one router of each kind as a peer. All of them are in the AS `asn`.
fn with_all_peers(mut spec: VipcastSpec, asn: u32) -> VipcastSpec {
    for kind in RouterKind::ALL {
        spec = spec.plain_peer(kind.address(), asn);
    }
    spec
}

/// Starts vipcast on a node and waits until it holds the Lease.
fn start_leader(cluster: &mut Cluster, number: u8, spec: &VipcastSpec) -> Result<(Rc<Process>, Fence)> {
    let vipcast = cluster.site.vipcast(number, spec)?;
    cluster.wait_holder(&format!("n{number}"), TIMEOUT)?;
    let fence = fence(cluster)?;
    Ok((vipcast, fence))
}

/// Waits until `path` is the only path to its prefix on every router.
fn wait_everywhere(routers: &[Rc<Router>], path: &BgpPath) -> Result<()> {
    routers.iter().try_for_each(|router| wait_paths(router, &path.prefix, slice::from_ref(path)))
}

/// Both VIPs over sessions of one family, then of the other: each route has a next hop of its own family.
pub(super) fn families(cluster: &mut Cluster) -> Result<()> {
    // n1 peers over IPv6 only, and n2 over IPv4 only.
    let n1_address = node_address6(1);
    let n2_address = node_address(2);
    let routers = start_routers(cluster, |kind| RouterConfig {
        neighbors: neighbors(&[n1_address, n2_address]),
        ..RouterConfig::new(kind)
    })?;
    for (number, local_address) in [(1, n1_address), (2, n2_address)] {
        let mut spec = cluster.spec(number, &[])?.flag("address", format!("{VIP},{VIP6}"));
        for kind in RouterKind::ALL {
            let router = if local_address.is_ipv6() { kind.address6() } else { kind.address() };
            spec = spec.plain_peer(router, kind.asn());
        }

        let (vipcast, fence) = start_leader(cluster, number, &spec)?;
        let path4 = external(node_address(number), Some(fence.med));
        let path6 = BgpPath { prefix: PREFIX6.to_owned(), next_hop: node_address6(number), ..path4.clone() };
        wait_everywhere(&routers, &path4)?;
        wait_everywhere(&routers, &path6)?;
        cluster.site.node(number)?.expect_bound(LO, IpAddr::V6(VIP6))?;

        // A shutdown withdraws both families.
        vipcast.terminate(TIMEOUT)?;
        for router in &routers {
            router.wait_gone(PREFIX, None, TIMEOUT)?;
            router.wait_gone(PREFIX6, None, TIMEOUT)?;
        }
        cluster.site.node(number)?.expect_unbound(LO, IpAddr::V6(VIP6))?;
    }
    Ok(())
}

/// Uses 4-octet AS numbers on both ends, then on the router only.
pub(super) fn four_octet_as(cluster: &mut Cluster) -> Result<()> {
    const NODE_AS4: u32 = 4_200_000_001;
    const ROUTER_AS4: u32 = 4_200_000_002;
    let peers = vec![Neighbor { asn: NODE_AS4, ..Neighbor::new(node_address(1)) }, Neighbor::new(node_address(2))];

    let routers = start_routers(cluster, |kind| RouterConfig {
        asn: ROUTER_AS4,
        neighbors: peers.clone(),
        ..RouterConfig::new(kind)
    })?;
    for (number, asn) in [(1, NODE_AS4), (2, NODE_AS)] {
        let spec = cluster.spec(number, &[])?.flag("localAS", asn);
        let spec = with_all_peers(spec, ROUTER_AS4);
        let (vipcast, fence) = start_leader(cluster, number, &spec)?;
        let expected = BgpPath { as_path: vec![asn], ..external(node_address(number), Some(fence.med)) };
        wait_everywhere(&routers, &expected)?;
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}

/// Over iBGP, the AS path is empty and `LOCAL_PREF` is part of the fence.
pub(super) fn ibgp(cluster: &mut Cluster) -> Result<()> {
    let routers = start_routers(cluster, |kind| RouterConfig { asn: NODE_AS, ..RouterConfig::new(kind) })?;
    let spec = with_all_peers(cluster.spec(1, &[])?, NODE_AS);
    let (_vipcast, fence) = start_leader(cluster, 1, &spec)?;
    let expected = BgpPath {
        as_path: Vec::new(),
        local_pref: Some(fence.local_pref),
        ..external(node_address(1), Some(fence.med))
    };
    wait_everywhere(&routers, &expected)
}

/// Sets a non-default router port through both of kube-vip's flags, `--bgppeers` and `--peerAddress`.
pub(super) fn port(cluster: &mut Cluster) -> Result<()> {
    const PORT: u16 = 1790;
    let routers = start_routers(cluster, |kind| RouterConfig { port: PORT, ..RouterConfig::new(kind) })?;
    let mut spec = cluster.spec(1, &[])?;
    for kind in [RouterKind::Gobgpd, RouterKind::Frr, RouterKind::Openbgpd] {
        // The fields are address, AS, password, multihop and port.
        spec = spec.peer_text(format!("{}:{}::false:{PORT}", kind.address(), kind.asn()));
    }

    let spec = spec
        .flag("peerAddress", format!("{}:{PORT}", RouterKind::Bird.address()))
        .flag("peerAS", RouterKind::Bird.asn());
    let (_vipcast, fence) = start_leader(cluster, 1, &spec)?;
    let expected = external(node_address(1), Some(fence.med));
    wait_everywhere(&routers, &expected)
}

/// A router two hops away is reachable only with `multihop`.
pub(super) fn multihop(cluster: &mut Cluster) -> Result<()> {
    /// The TTL of the router's packets. Any value above one reaches the node.
    const ROUTER_TTL: u8 = 5;

    let (_middle, far_router) = cluster.site.lab.far_host()?;
    let address = IpAddr::V4(Net::Far.v4(1));
    for kind in RouterKind::ALL {
        let peers = vec![Neighbor { multihop: Some(ROUTER_TTL), ..Neighbor::new(node_address(1)) }];
        let router =
            cluster.site.router_on(&far_router, kind, RouterConfig { neighbors: peers, ..RouterConfig::new(kind) })?;
        let single_hop_spec = cluster.spec(1, &[])?.plain_peer(address, kind.asn());
        let (vipcast, _) = start_leader(cluster, 1, &single_hop_spec)?;

        // Without the option, the connection fails and the log says why.
        let session = SessionWatch::from_start(&vipcast, address);
        let reason = session.wait_failure()?;
        let expected =
            "connect: No route to host (os error 113); the peer is not directly connected, and multihop is off";
        ensure!(reason == expected, "{kind}: {reason:?}");
        session.never_up()?;
        vipcast.terminate(TIMEOUT)?;

        // The last field of the peer turns multihop on.
        let multihop_spec = cluster.spec(1, &[])?.peer_text(format!("{address}:{}::true", kind.asn()));
        let (vipcast, _) = start_leader(cluster, 1, &multihop_spec)?;
        wait_leader_route(cluster, &router, 1)?;
        vipcast.terminate(TIMEOUT)?;
        router.stop()?;
    }
    Ok(())
}

/// `--sourceIP` makes a secondary address the session's local address and the next hop.
pub(super) fn source_ip(cluster: &mut Cluster) -> Result<()> {
    const SECONDARY_HOST: u8 = 111;

    let secondary = Net::Data.v4(SECONDARY_HOST);
    let node = cluster.site.node(1)?.clone();
    let _address = NetworkChange::address(&node, &format!("{secondary}/24"), Net::Data.device())?;
    let routers = start_routers(cluster, |kind| RouterConfig {
        neighbors: neighbors(&[secondary.into()]),
        ..RouterConfig::new(kind)
    })?;
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let spec = cluster.spec(1, &peers)?.flag("sourceIP", secondary);
    let (_vipcast, fence) = start_leader(cluster, 1, &spec)?;
    let expected = external(secondary.into(), Some(fence.med));
    wait_everywhere(&routers, &expected)
}

/// The node's routes to the routers use the wrong interface, and `--sourceIF` overrides them.
pub(super) fn source_if(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let mut detours = Vec::new();
    for kind in RouterKind::ALL {
        let detour = format!("{} dev {}", kind.address(), Net::Management.device());
        detours.push(NetworkChange::ip(&node, &format!("route add {detour}"), &format!("route del {detour}"))?);
    }

    let routers = start_routers(cluster, RouterConfig::new)?;
    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();

    // Without the flag, no session comes up.
    let (vipcast, _) = start_leader(cluster, 1, &cluster.spec(1, &peers)?)?;
    for kind in RouterKind::ALL {
        let session = SessionWatch::from_start(&vipcast, kind.address());
        session.wait_failure()?;
        session.never_up()?;
    }

    vipcast.terminate(TIMEOUT)?;

    let spec = cluster.spec(1, &peers)?.flag("sourceIF", Net::Data.device());
    let (_vipcast, fence) = start_leader(cluster, 1, &spec)?;
    let expected = external(node_address(1), Some(fence.med));
    wait_everywhere(&routers, &expected)
}
