//! The netlink messages for routes through the tunnel, each of which carries its own VXLAN encapsulation.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteIp6Tunnel, RouteIp6TunnelFlags, RouteIpTunnel, RouteIpTunnelFlags, RouteLwEnCapType,
    RouteLwTunnelEncap, RouteMessage, RouteProtocol, RouteType,
};

use crate::host::net::egress::Hop;
use crate::host::net::ip_version::IpVersion;
use crate::host::net::mark::PROTOCOL;

/// The VXLAN Network Identifier.
const VNI: u64 = 118;
/// The TTL or hop limit of the outer packets.
const TTL: u8 = 64;
/// `TUNNEL_CSUM`: IPv6 requires the UDP checksum, and receive offload depends on it.
const CHECKSUM: u16 = 1;

/// Identifies a route through the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RouteKey {
    pub(super) table: u32,
    pub(super) destination: IpNetwork,
}

pub(super) fn route_to(destination: IpNetwork) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = IpVersion::of(destination.ip()).family();
    route.header.destination_prefix_length = destination.prefix();
    route.attributes.push(RouteAttribute::Destination(destination.ip().into()));
    route
}

/// The message that identifies the route, as needed to delete it.
pub(super) fn selector(key: RouteKey) -> RouteMessage {
    let mut route = route_to(key.destination);
    route.header.protocol = RouteProtocol::from(PROTOCOL);
    route.header.kind = RouteType::Unicast;
    route.attributes.push(RouteAttribute::Table(key.table));
    route
}

/// The route through interface `index`, with the outer addresses of `hop`.
pub(super) fn encapsulated_route(key: RouteKey, index: u32, hop: Hop) -> RouteMessage {
    let mut route = selector(key);
    let (kind, encapsulation) = match (hop.from, hop.to) {
        (IpAddr::V4(from), IpAddr::V4(to)) => (RouteLwEnCapType::Ip, encapsulation_v4(from, to)),
        (from, to) => (RouteLwEnCapType::Ip6, encapsulation_v6(to_ipv6(from), to_ipv6(to))),
    };

    let encapsulation = RouteAttribute::Encap(encapsulation);
    route.attributes.extend([RouteAttribute::Oif(index), RouteAttribute::EncapType(kind), encapsulation]);
    route
}

fn encapsulation_v4(from: Ipv4Addr, to: Ipv4Addr) -> Vec<RouteLwTunnelEncap> {
    use RouteIpTunnel::{Destination, Flags, Id, Source, Ttl};

    let flags = Flags(RouteIpTunnelFlags::from_bits_retain(CHECKSUM));
    let attributes = [Id(VNI), Source(from), Destination(to), Ttl(TTL), flags];
    attributes.map(RouteLwTunnelEncap::Ip).into()
}

fn encapsulation_v6(from: Ipv6Addr, to: Ipv6Addr) -> Vec<RouteLwTunnelEncap> {
    use RouteIp6Tunnel::{Destination, Flags, Hoplimit, Id, Source};

    let flags = Flags(RouteIp6TunnelFlags::from_bits_retain(CHECKSUM));
    let attributes = [Id(VNI), Source(from), Destination(to), Hoplimit(TTL), flags];
    attributes.map(RouteLwTunnelEncap::Ip6).into()
}

fn to_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(v4) => v4.to_ipv6_mapped(),
        IpAddr::V6(v6) => v6,
    }
}
