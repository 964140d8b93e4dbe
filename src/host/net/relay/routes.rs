//! The routes through the relay's tunnel. Each node has two *gateways* per family: reserved addresses that appear in no
//! packet, and only select a route.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rtnetlink::packet_route::RouteNetlinkMessage::{DelRule, NewRoute, NewRule};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMetric};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{MTU, Plan};
use crate::net::mark::PROTOCOL;
use crate::net::netlink::{Socket, kernel_family};
use crate::net::step::ignore_existing;
use crate::net::vxlan::{Hop, RouteKey, encapsulated_route, path_mtu};
use vipcast_base::ip_version::IpVersion;
use vipcast_wire::udp::octets;

/// The routing table, and the priority of its rule. Both precede those of egress.
const TABLE: u32 = 117_999;
const PRIORITY: u32 = 1177;
/// The networks of the gateways: a part of the reserved 240.0.0.0/4, and the discard prefix (RFC 6666).
const GATEWAYS_V4: (Ipv4Addr, u8) = (Ipv4Addr::new(240, 0, 0, 0), 5);
const GATEWAYS_V6: (Ipv6Addr, u8) = (Ipv6Addr::new(0x100, 0, 0, 0, 0, 0, 0, 0), 64);
/// The bits of a gateway that identify the node.
const NODE_BITS: u32 = 26;
const IPV6_MIN_MTU: u16 = 1280;

/// What a route does with a packet that does not fit the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::net) enum Oversize {
    /// Sends its source an ICMP error with the MTU.
    Report,
    /// Fragments the outer packet.
    Fragment,
}

/// The gateway that leads packets of `family` to a node.
pub(in crate::net) fn gateway(hop: Hop, family: IpVersion, oversize: Oversize) -> IpAddr {
    let hash = octets(hop.to).into_iter().fold(0_u32, |hash, octet| hash.wrapping_mul(257).wrapping_add(octet.into()));
    let kind = u32::from(oversize == Oversize::Fragment);
    let host = (kind << NODE_BITS) | (hash % (1 << NODE_BITS));
    match family {
        IpVersion::V4 => Ipv4Addr::from_bits(GATEWAYS_V4.0.to_bits() | host).into(),
        IpVersion::V6 => Ipv6Addr::from_bits(GATEWAYS_V6.0.to_bits() | u128::from(host)).into(),
    }
}

/// Adds the routes to each peer in each family in use. Unused routes do no harm, and go with the interface `index`.
pub(super) fn add(socket: &mut Socket, plan: &Plan, index: u32) -> io::Result<()> {
    /// `1 << RTAX_MTU`. The tunnel would otherwise lower the route's MTU to avoid fragments.
    const LOCK_MTU: u32 = 4;

    let addresses = plan.received.iter().map(SocketAddr::ip).chain(plan.peers.iter().map(|hop| hop.to));
    for family in BTreeSet::from_iter(addresses.map(IpVersion::of)) {
        ignore_existing(socket.create(NewRule(policy_rule(family))))?;
        for &hop in &plan.peers {
            let fitting = path_mtu(socket, hop).unwrap_or(MTU).clamp(IPV6_MIN_MTU, MTU);
            // Linux does not fragment the outer packets of an IPv6 tunnel.
            let largest = if hop.to.is_ipv4() { MTU } else { fitting };
            for (oversize, mtu) in [(Oversize::Report, fitting), (Oversize::Fragment, largest)] {
                let key = RouteKey { table: TABLE, destination: gateway(hop, family, oversize).into() };
                let mut route = encapsulated_route(key, index, hop);
                let metrics = vec![RouteMetric::Lock(LOCK_MTU), RouteMetric::Mtu(mtu.into())];
                route.attributes.push(RouteAttribute::Metrics(metrics));
                socket.replace(NewRoute(route))?;
            }
        }
    }
    Ok(())
}

/// Removes the policy rules, including those of earlier releases. One that remains has no effect without its routes.
pub(super) fn remove_rules(socket: &mut Socket) {
    for family in IpVersion::ALL {
        while socket.execute(DelRule(any_policy_rule(family))).is_ok() {}
    }
}

/// `to GATEWAYS lookup TABLE`. Other destinations in that network have no route there, and continue with the next rule.
fn policy_rule(family: IpVersion) -> RuleMessage {
    let (network, length) = match family {
        IpVersion::V4 => (GATEWAYS_V4.0.into(), GATEWAYS_V4.1),
        IpVersion::V6 => (GATEWAYS_V6.0.into(), GATEWAYS_V6.1),
    };
    let mut rule = any_policy_rule(family);
    rule.header.dst_len = length;
    rule.attributes.push(RuleAttribute::Destination(network));
    rule
}

fn any_policy_rule(family: IpVersion) -> RuleMessage {
    use RuleAttribute::{Priority, Protocol, Table};
    let mut rule = RuleMessage::default();
    rule.header.family = kernel_family(family);
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![Priority(PRIORITY), Protocol(PROTOCOL.into()), Table(TABLE)];
    rule
}

#[cfg(test)]
mod tests {
    use ipnetwork::IpNetwork;

    use super::*;

    #[test]
    fn the_nodes_of_a_subnet_have_distinct_gateways_that_the_policy_rule_covers() {
        let ipv4 = (0..=u16::MAX).map(|host| IpAddr::from(Ipv4Addr::from_bits(0x0a4d_0000 | u32::from(host))));
        let ipv6 = (0..=u16::MAX).map(|host| IpAddr::from([0xfd77, 0, 0, 0, 0, 0, 0, host]));
        let cases = [(Vec::from_iter(ipv4), IpVersion::V6, "100::/64"), (ipv6.collect(), IpVersion::V4, "240.0.0.0/5")];
        for (nodes, family, network) in cases {
            let network: IpNetwork = network.parse().unwrap();
            let both =
                |to| [Oversize::Report, Oversize::Fragment].map(|kind| gateway(Hop { from: to, to }, family, kind));
            let gateways: BTreeSet<IpAddr> = nodes.iter().copied().flat_map(both).collect();
            assert_eq!(gateways.len(), 2 * nodes.len());
            assert!(gateways.iter().all(|gateway| network.contains(*gateway)));
        }
    }
}
