//! Runs the router configurations and the Calico guide of docs/configure/routers.md.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{PREFIX6, peer_name};
use crate::lab::{NODE_AS, Net, VIP, VIP6, node_address, node_address6, node_ipv4};
use crate::parts::bfd;
use crate::parts::readme::{bgp_pod_options, repository_file};
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::manifests::{first_document, kubelet, run};
use crate::support::markdown::{blocks, first_block, leading_arguments};
use crate::wait::TIMEOUT;

const PAGE: &str = "docs/configure/routers.md";

/// The routers that docs/configure/routers.md lists as tested, by the prefix of their section titles.
const ROUTERS: [(&str, RouterKind); 4] = [
    ("FRR", RouterKind::Frr),
    ("BIRD 2", RouterKind::Bird),
    ("OpenBGPD", RouterKind::Openbgpd),
    ("GoBGP", RouterKind::Gobgpd),
];
/// The AS of every router in docs/configure/routers.md.
const ROUTERS_AS: u32 = 65001;
/// An address of the BGP pool in the guide to MetalLB's objects.
const POOL_ADDRESS: &str = "10.88.1.1";
/// Addresses that the documented filters must reject.
const FOREIGN_IPV4: &str = "10.99.0.1";
const FOREIGN_IPV6: &str = "fd99::1";

/// The routers whose documented configuration has BFD, and the detection time that the manual gives.
const BFD_ROUTERS: [RouterKind; 2] = [RouterKind::Frr, RouterKind::Bird];
const BFD_DETECTION: Duration = Duration::from_millis(900);

/// Starts each router with its documented configuration. It must accept both VIPs and filter out other addresses.
pub(super) fn configurations(site: &mut Site) -> Result<()> {
    let text = repository_file(PAGE)?;
    let mut routers = Vec::new();
    let mut spec =
        site.spec(1, &[]).flag("address", format!("{VIP},{VIP6},{POOL_ADDRESS},{FOREIGN_IPV4},{FOREIGN_IPV6}"));
    for (title, kind) in ROUTERS {
        let block = first_block(&text, title).with_context(|| format!("{PAGE} has no configuration for {title}"))?;
        let conf = RouterConfig { text: Some(block.to_owned()), ..RouterConfig::new(kind) };
        routers.push(site.router(kind, if BFD_ROUTERS.contains(&kind) { conf.with_bfd() } else { conf })?);
        spec = spec.plain_peer(kind.address(), ROUTERS_AS);
    }

    let spec = spec.without("bgpHoldTimer").without("bgpKeepAliveInterval").flag("bgpPeerOptions", "*;bfd");
    let vipcast = site.vipcast(1, &spec)?;
    for router in &routers {
        router.wait_best(PREFIX, node_address(1), TIMEOUT)?;
        router.wait_best(&format!("{POOL_ADDRESS}/32"), node_address(1), TIMEOUT)?;
        router.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;

        // vipcast advertises the foreign addresses too, so only the filter keeps them out.
        for prefix in [format!("{FOREIGN_IPV4}/32"), format!("{FOREIGN_IPV6}/128")] {
            let peer = peer_name(router.kind().address());
            vipcast.wait_log(&event("route_advertised").field("peer", peer).field("prefix", &prefix), TIMEOUT)?;
            let paths = router.paths(&prefix)?;
            ensure!(paths.is_empty(), "{} accepted {paths:?}", router.kind());
        }
    }

    for router in routers.iter().filter(|router| BFD_ROUTERS.contains(&router.kind())) {
        let is_fast = |session: &bfd::Session| session.is_up() && session.detection_time == BFD_DETECTION;
        router.wait_bfd(node_address(1), "up", TIMEOUT, is_fast)?;
    }
    Ok(())
}

/// The secondary address that vipcast peers from in the Calico example.
const SOURCE_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 111);

/// Follows the guide for a node whose own address already has a session: vipcast peers from a second address.
pub(super) fn beside_calico(cluster: &mut Cluster) -> Result<()> {
    let add_address = blocks(PAGE, "Calico, Cilium", "sh")?.concat().replace("ens192", Net::Data.device());
    let manifest = format!("manifest pod {}", bgp_pod_options()?);
    let node = cluster.site.node(1)?.clone();

    // The lab runs as root, so a shell function stands in for `sudo`.
    node.exec("sh", &["-euc", &format!("sudo() {{ \"$@\"; }}; {add_address}")])?;

    // The router accepts both of the node's addresses.
    let mut conf = RouterConfig::new(RouterKind::Gobgpd);
    conf.neighbors.push(Neighbor::new(SOURCE_ADDRESS.into()));
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, conf)?;

    // BIRD on the node stands in for Calico.
    let upstream =
        Neighbor { asn: RouterKind::Gobgpd.asn(), dial: true, ..Neighbor::new(RouterKind::Gobgpd.address()) };
    let conf = RouterConfig {
        asn: NODE_AS,
        router_id: node_ipv4(1),
        neighbors: vec![upstream],
        no_kernel_routes: true,
        ..RouterConfig::new(RouterKind::Bird)
    };
    let calico = cluster.site.router_on(&node, RouterKind::Bird, conf)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;

    // The documented pod advertises from the second address, and BIRD's session stays up.
    let mut args = leading_arguments(&manifest);
    args.extend(["--sourceIP".to_owned(), SOURCE_ADDRESS.to_string()]);
    let (yaml, _stderr) = run(&node, &args.iter().map(String::as_str).collect::<Vec<_>>())?;
    let pod = first_document(&yaml)?;
    let _pod = kubelet(cluster, 1)?.start(&pod)?;
    gobgpd.wait_best(PREFIX, SOURCE_ADDRESS.into(), TIMEOUT)?;
    ensure!(calico.session(RouterKind::Gobgpd.address())?.established, "the other program has lost its session");

    // Later scenarios reuse the node.
    node.ip(&format!("address del {SOURCE_ADDRESS}/24 dev {}", Net::Data.device())).map(drop)
}
