//! The configuration of a *host router*: a BIRD on a node that advertises the node's pod network, as Calico's does.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use super::layout::{HostPeer, HostRouter, Layout};

/// Where [`HostRouter::OnlyPeer`] accepts vipcast's session, and the source address of that session.
pub(super) fn session_addresses(layout: &Layout, node: u8) -> (Ipv4Addr, Ipv4Addr) {
    match layout.host_peer {
        HostPeer::Loopback => (Ipv4Addr::LOCALHOST, Ipv4Addr::new(127, 0, 0, 2)),
        HostPeer::NodeAddress => (layout.node_address(node), layout.node_address(node)),
    }
}

/// The hop limit, at both ends, of a session from the node address. That address is on `lo` and not on the link.
pub(super) const MULTIHOP_TTL: u8 = 2;

/// A node's pod network. Calico allocates blocks of this size.
pub(super) fn pod_network(node: u8) -> String {
    format!("10.244.{node}.0/26")
}

/// An address in [`pod_network`].
pub(super) const fn pod_address(node: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 244, node, 1)
}

/// BIRD's configuration. It installs no routes, because the node's default route leads to all pods.
pub(super) fn config(layout: &Layout, role: HostRouter, node: u8) -> String {
    let asn = layout.external_as(node);
    let node_address = layout.node_address(node);
    // BIRD's default delays before a connection attempt would take up to several minutes.
    let hold_time = if layout.has_ordinary_policy { String::new() } else { format!("hold time {};", layout.hold) };
    let timers = format!("{hold_time} connect delay time 1; connect retry time 1; error wait time 1, 2;");
    // The blackhole route only gives BGP a prefix to export.
    let mut text = format!(
        "log stderr all;\nrouter id {node_address};\nprotocol device {{ scan time 1; }}\n\
         protocol static pods {{ ipv4; route {} blackhole; }}\n",
        pod_network(node)
    );

    // One session with each leaf. The next hop is the link address, wherever the session comes from.
    for leaf in layout.leaves_in(layout.rack_of(node)) {
        let link = layout.link(node, leaf);
        let (source, hops) = match role {
            HostRouter::BesideVipcast => (node_address, format!("multihop {MULTIHOP_TTL}")),
            HostRouter::OnlyPeer => (link.address, "direct".to_owned()),
        };
        let _ = writeln!(
            text,
            "protocol bgp peer{} {{ local {source} as {asn}; neighbor {} as {}; {hops}; {timers}\n\
             ipv4 {{ import none; export all; next hop address {}; }}; }}",
            leaf.number(),
            link.gateway,
            layout.leaf_asn(leaf),
            link.address,
        );
    }

    // The session with vipcast, whose routes are then exported to the leaves.
    if role == HostRouter::OnlyPeer {
        let (listen, source) = session_addresses(layout, node);
        let _ = writeln!(
            text,
            "protocol bgp peer0 {{ local {listen} as {asn}; neighbor {source} as {}; multihop; passive; {timers}\n\
             ipv4 {{ import all; export none; }}; }}",
            layout.local_as(node)
        );
    }
    text
}
