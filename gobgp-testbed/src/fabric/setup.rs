//! Creates the hosts, links, static routes and routers of a fabric.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::rc::Rc;

use anyhow::Result;

use super::host_router;
use super::layout::{Attachment, HostRouter, Layout, Leaf, SPINE_AS};
use crate::host::Host;
use crate::lab::Net;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::Site;

/// The spine's host number on the client network.
const SPINE_HOST: u8 = 9;
/// The longest keepalive interval of the fabric's routers, in seconds. A router detects a half-open session when it
/// sends its next KEEPALIVE.
const MAX_KEEPALIVE: u16 = 2;

/// Starts the spine, with a link for each leaf, and routes the client through it.
pub(super) fn start_spine(site: &mut Site, layout: &Layout) -> Result<Rc<Router>> {
    let host = site.lab.forwarding_host("spine", &[(Net::Client, SPINE_HOST)])?;
    let mut neighbors = Vec::new();
    for leaf in layout.leaves() {
        let device = leaf.name();
        site.lab.connect(&host, &device, &leaf.name())?;
        add_transit_address(&host, &device, leaf.spine_address())?;
        if let Some(network) = layout.routed_links(leaf) {
            host.ip(&format!("route add {network} via {}", leaf.uplink_address()))?;
        }
        neighbors.push(transit_neighbor(leaf.uplink_address(), layout.leaf_asn(leaf)));
    }

    // A dual-homed node's address is reachable through both leaves of its rack.
    for node in layout.nodes() {
        let Some(address) = layout.loopback(node) else { continue };
        let leaves = layout.leaves_in(layout.rack_of(node));
        let next_hops: Vec<String> =
            leaves.iter().map(|leaf| format!("nexthop via {}", leaf.uplink_address())).collect();
        host.ip(&format!("route add {address} {}", next_hops.join(" ")))?;
    }

    site.lab.client_via(SPINE_HOST)?;
    site.router_on(&host, layout.kind, router_config(layout, SPINE_AS, Net::Client.v4(SPINE_HOST), neighbors))
}

/// Starts a leaf, with links to the spine and for its nodes.
pub(super) fn start_leaf(site: &mut Site, layout: &Layout, leaf: Leaf) -> Result<Rc<Router>> {
    let host = if layout.attachment == Attachment::SharedLan {
        site.lab.forwarding_host(&leaf.name(), &[(Net::Data, leaf.host_number())])?
    } else {
        let host = site.lab.forwarding_host(&leaf.name(), &[])?;
        add_downlinks(site, layout, leaf, &host)?;
        host
    };

    site.lab.connect(&host, "spine", &leaf.name())?;
    add_transit_address(&host, "spine", leaf.uplink_address())?;
    host.ip(&format!("route add default via {}", leaf.spine_address()))?;

    // The leaf connects to the spine, and the nodes connect to the leaf.
    let mut neighbors = vec![Neighbor { dial: true, ..transit_neighbor(leaf.spine_address(), SPINE_AS) }];
    for node in layout.nodes_in(leaf.rack) {
        let address = layout.link(node, leaf).address;
        let asn = layout.external_as(node);
        neighbors.push(Neighbor { asn, bfd: layout.bfd, ..Neighbor::new(address.into()) });
        if layout.host_router == Some(HostRouter::BesideVipcast) {
            // The host router has a session of its own, from the node address.
            let multihop = Some(host_router::MULTIHOP_TTL);
            neighbors.push(Neighbor { asn, multihop, ..Neighbor::new(layout.node_address(node).into()) });
        }
    }
    let conf = router_config(layout, layout.leaf_asn(leaf), Net::Data.v4(leaf.host_number()), neighbors);
    site.router_on(&host, layout.kind, RouterConfig { restarts_gracefully: layout.restarts_gracefully, ..conf })
}

/// Addresses one end of a link between two routers, and turns delayed ACKs off on it.
///
/// BIRD 2.0 leaves Nagle's algorithm on, so an UPDATE could wait 40 ms for the ACK of the previous one. Links to nodes
/// keep delayed ACKs, because vipcast must cope with them.
fn add_transit_address(router: &Host, device: &str, address: Ipv4Addr) -> Result<()> {
    router.ip(&format!("address add {address}/24 dev {device}"))?;
    let subnet = address & Ipv4Addr::new(255, 255, 255, 0);
    router.ip(&format!("route change {subnet}/24 dev {device} proto kernel scope link src {address} quickack 1"))?;
    Ok(())
}

/// Connects a leaf to the links of its nodes. Nodes that share a subnet share one link.
fn add_downlinks(site: &Site, layout: &Layout, leaf: Leaf, host: &Host) -> Result<()> {
    let mut connected_segments = BTreeSet::new();
    for node in layout.nodes_in(leaf.rack) {
        let link = layout.link(node, leaf);
        let is_new_segment = connected_segments.insert(link.segment.clone());
        if is_new_segment {
            site.lab.connect(host, &link.segment, &link.segment)?;
            host.ip(&format!("address add {}/{} dev {}", link.gateway, link.prefix, link.segment))?;
        }
        if let Some(address) = layout.loopback(node) {
            host.ip(&format!("route add {address} via {}", link.address))?;
        }
    }
    Ok(())
}

/// Routes a node through its leaves, and starts its host router.
pub(super) fn attach_node(site: &mut Site, layout: &Layout, number: u8) -> Result<()> {
    let host = site.node(number)?.clone();
    if layout.attachment == Attachment::SharedLan {
        let link = layout.link(number, Leaf::first(layout.rack_of(number)));
        host.ip(&format!("route replace default via {}", link.gateway))?;
    } else {
        site.lab.rewire(&host, number, layout.wiring(number))?;
    }

    if let Some(role) = layout.host_router {
        // The node answers in place of its pods.
        host.ip(&format!("route replace local {} dev lo", host_router::pod_network(number)))?;
        let text = Some(host_router::config(layout, role, number));
        site.router_on(&host, RouterKind::Bird, RouterConfig { text, ..RouterConfig::new(RouterKind::Bird) })?;
    }
    Ok(())
}

fn router_config(layout: &Layout, asn: u32, router_id: Ipv4Addr, neighbors: Vec<Neighbor>) -> RouterConfig {
    // RFC 4271 §10 suggests a third of the hold time.
    let keepalive = Some(MAX_KEEPALIVE.min(layout.hold / 3));
    let Layout { hold, has_ordinary_policy, .. } = *layout;
    RouterConfig { asn, router_id, hold, has_ordinary_policy, keepalive, neighbors, ..RouterConfig::new(layout.kind) }
}

/// A neighbor entry for another router, to which the nodes' routes are exported.
fn transit_neighbor(address: Ipv4Addr, asn: u32) -> Neighbor {
    Neighbor { asn, transit: true, ..Neighbor::new(address.into()) }
}
