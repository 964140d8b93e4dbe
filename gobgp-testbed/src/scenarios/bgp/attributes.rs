//! Scenario 36: per-peer and per-VIP communities, metrics and prepends, checked on four routers.

use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use anyhow::Result;

use crate::expect::{PREFIX6, external, wait_paths};
use crate::lab::{NODE_AS, VIP, VIP6, node_address, node_address6};
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};

/// The only node that runs vipcast.
const NODE: u8 = 1;

/// A second VIP without per-VIP options.
const PLAIN_VIP: Ipv4Addr = Ipv4Addr::new(10, 88, 0, 41);
const PLAIN_PREFIX: &str = "10.88.0.41/32";

/// Starts all four routers with [`NODE`] as their peer. `asn` gives each router's AS number.
fn start_routers(site: &mut Site, asn: impl Fn(RouterKind) -> u32) -> Result<Vec<Rc<Router>>> {
    let neighbors = vec![Neighbor::new(node_address(NODE))];
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        let config = RouterConfig { asn: asn(kind), neighbors: neighbors.clone(), ..RouterConfig::new(kind) };
        routers.push(site.router(kind, config)?);
    }
    Ok(routers)
}

/// Starts vipcast with these per-peer and per-VIP options.
fn start_vipcast(site: &mut Site, asn: impl Fn(RouterKind) -> u32, peers: &[String], vips: &[String]) -> Result<()> {
    let mut spec = site
        .spec(NODE, &[])
        .flag("address", format!("{VIP},{PLAIN_VIP},{VIP6}"))
        .flag("bgpPeerOptions", peers.join(","))
        .flag("vipOptions", vips.join(","));
    for kind in RouterKind::ALL {
        spec = spec.plain_peer(kind.address(), asn(kind));
    }
    site.vipcast(NODE, &spec).map(drop)
}

/// The communities for the peer in `asn`: a standard, a large and an extended one.
fn peer_communities(asn: u32) -> [String; 3] {
    [format!("{asn}:1"), format!("{asn}:1:2"), format!("rt:{asn}:3")]
}

/// Returns `path` with the VIP's communities and those configured for the peer in `asn`.
fn with_communities(path: BgpPath, vip_communities: &[&str], asn: u32) -> BgpPath {
    let vip_communities = vip_communities.iter().map(|&community| community.to_owned());
    let communities = vip_communities.chain(peer_communities(asn)).collect();
    BgpPath { communities, ..path }
}

/// Per-peer and per-VIP communities of every type and notation are merged without duplicates.
pub(super) fn communities(site: &mut Site) -> Result<()> {
    /// 65002:1 is also configured for the peer in that AS, which must receive it only once.
    const IPV4_COMMUNITIES: &str =
        "no-export no-peer 65000:40 65002:1 4200000001:40:1 rt:4200000001:40 rt:10.0.0.1:40 soo:65000:40";
    /// `NO_ADVERTISE` (RFC 1997), given by number.
    const IPV6_COMMUNITY: &str = "65535:65282";
    let routers = start_routers(site, RouterKind::asn)?;
    let peer_options =
        RouterKind::ALL.map(|kind| format!("{};community={}", kind.address(), peer_communities(kind.asn()).join(" ")));
    let vips = [format!("{VIP};community={IPV4_COMMUNITIES}"), format!("{VIP6};community={IPV6_COMMUNITY}")];
    start_vipcast(site, RouterKind::asn, &peer_options, &vips)?;

    // Routers show the well-known communities by number: `no-export` is 65535:65281, and `no-peer` 65535:65284.
    let ipv4_communities = [
        "65535:65281",
        "65535:65284",
        "65000:40",
        "65002:1",
        "4200000001:40:1",
        "rt:4200000001:40",
        "rt:10.0.0.1:40",
        "soo:65000:40",
    ];
    for router in &routers {
        let asn = router.kind().asn();
        let route = external(node_address(NODE), None);
        let expected = with_communities(route.clone(), &ipv4_communities, asn);
        wait_paths(router, PREFIX, &[expected])?;

        let plain_path = BgpPath { prefix: PLAIN_PREFIX.to_owned(), ..route.clone() };
        wait_paths(router, PLAIN_PREFIX, &[with_communities(plain_path, &[], asn)])?;

        let ipv6_path = BgpPath { prefix: PREFIX6.to_owned(), next_hop: node_address6(NODE), ..route };
        wait_paths(router, PREFIX6, &[with_communities(ipv6_path, &[IPV6_COMMUNITY], asn)])?;
    }
    Ok(())
}

/// The attributes by which an eBGP peer ranks a route.
#[derive(Clone, Copy)]
struct Metrics {
    med: u32,
    /// How many extra copies of the node's AS the path has.
    prepends: u32,
}

impl Metrics {
    /// Different values for each router, so that a route with another peer's metrics is noticed.
    fn for_peer(kind: RouterKind) -> Self {
        let number = u32::from(kind.number());
        Self { med: 50 + number, prepends: number }
    }

    /// Formats the metrics for `--bgpPeerOptions` or `--vipOptions`.
    fn options(self) -> String {
        format!("med={};prepend={}", self.med, self.prepends)
    }
}

/// On eBGP, a VIP's MED and prepends take precedence over the peer's, and LOCAL_PREF is not sent.
pub(super) fn metrics(site: &mut Site) -> Result<()> {
    const VIP_METRICS: Metrics = Metrics { med: 7, prepends: 2 };
    /// An explicit 0 must take precedence too.
    const VIP6_METRICS: Metrics = Metrics { med: 0, prepends: 0 };

    let routers = start_routers(site, RouterKind::asn)?;
    let peer_options =
        RouterKind::ALL.map(|kind| format!("{};{};local-pref=500", kind.address(), Metrics::for_peer(kind).options()));
    let vips = [format!("{VIP};{}", VIP_METRICS.options()), format!("{VIP6};{}", VIP6_METRICS.options())];
    start_vipcast(site, RouterKind::asn, &peer_options, &vips)?;

    for router in &routers {
        let peer_metrics = Metrics::for_peer(router.kind());
        wait_paths(router, PREFIX, &[prepended_path(PREFIX, node_address(NODE), VIP_METRICS)])?;
        wait_paths(router, PLAIN_PREFIX, &[prepended_path(PLAIN_PREFIX, node_address(NODE), peer_metrics)])?;
        wait_paths(router, PREFIX6, &[prepended_path(PREFIX6, node_address6(NODE), VIP6_METRICS)])?;
    }
    Ok(())
}

/// An eBGP path with these metrics.
fn prepended_path(prefix: &str, next_hop: IpAddr, Metrics { med, prepends }: Metrics) -> BgpPath {
    let as_path = (0..=prepends).map(|_| NODE_AS).collect();
    BgpPath { prefix: prefix.to_owned(), as_path, ..external(next_hop, Some(med)) }
}

/// A different `LOCAL_PREF` for each router.
fn peer_local_pref(kind: RouterKind) -> u32 {
    200 + u32::from(kind.number())
}

/// On iBGP, LOCAL_PREF is sent and prepends are ignored.
pub(super) fn inside_the_as(site: &mut Site) -> Result<()> {
    const VIP_LOCAL_PREF: u32 = 7;
    const VIP_MED: u32 = 9;
    let routers = start_routers(site, |_| NODE_AS)?;
    let peer_options =
        RouterKind::ALL.map(|kind| format!("{};local-pref={};prepend=3", kind.address(), peer_local_pref(kind)));
    // The options of the VIP take precedence over those of the peer.
    let vips = [format!("{VIP};local-pref={VIP_LOCAL_PREF};med={VIP_MED}")];
    start_vipcast(site, |_| NODE_AS, &peer_options, &vips)?;

    for router in &routers {
        let vip_path = external(node_address(NODE), Some(VIP_MED));
        wait_paths(router, PREFIX, &[over_ibgp(vip_path, VIP_LOCAL_PREF)])?;

        let plain_path = BgpPath { prefix: PLAIN_PREFIX.to_owned(), ..external(node_address(NODE), None) };
        wait_paths(router, PLAIN_PREFIX, &[over_ibgp(plain_path, peer_local_pref(router.kind()))])?;
    }
    Ok(())
}

/// Returns `path` as an iBGP peer receives it.
fn over_ibgp(path: BgpPath, local_pref: u32) -> BgpPath {
    BgpPath { as_path: Vec::new(), local_pref: Some(local_pref), ..path }
}
