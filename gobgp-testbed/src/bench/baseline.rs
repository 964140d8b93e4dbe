//! The baseline of the BGP benchmarks: gobgpd on a node, in place of vipcast.

use std::net::IpAddr;

use crate::lab::{NODE_AS, node_ipv4};
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};

/// The MED with which gobgpd originates the VIP.
pub(super) const MED: u32 = 7;

/// The configuration for gobgpd on node `number`. Like vipcast, it connects to its peers, which are all in `peer_as`.
pub(super) fn conf(number: u8, peers: &[IpAddr], peer_as: u32) -> RouterConfig {
    let neighbors = peers.iter().map(|peer| Neighbor { asn: peer_as, dial: true, ..Neighbor::new(*peer) }).collect();
    RouterConfig { asn: NODE_AS, router_id: node_ipv4(number), neighbors, ..RouterConfig::new(RouterKind::Gobgpd) }
}
