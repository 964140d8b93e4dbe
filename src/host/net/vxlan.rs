//! VXLAN-GPE interfaces between nodes, and the routes through them.
//!
//! Such an interface carries IP packets without an Ethernet header, and each route names its remote node. There are no
//! neighbor or forwarding entries.

mod gate;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnetwork::IpNetwork;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelLink, GetLink, GetRoute, NewAddress, NewLink, SetLink};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage, AddressScope};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{
    RouteAttribute, RouteIp6Tunnel, RouteIp6TunnelFlags, RouteIpTunnel, RouteIpTunnelFlags, RouteLwEnCapType,
    RouteLwTunnelEncap, RouteMessage, RouteProtocol, RouteType,
};

pub(super) use self::gate::ADMITTED;
use super::interface::{link_lookup, set_ipv4_option};
use super::mark::PROTOCOL;
use super::netlink::{Socket, kernel_family};
use super::step::ignore_missing;
use vipcast_base::ip_version::IpVersion;

/// What the kernel needs for a tunnel, as shown in errors.
pub(super) const REQUIRES: &str = "CONFIG_LWTUNNEL and the modules vxlan, sch_ingress and cls_bpf";
/// From linux/ip.h.
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
/// Loose mode is the highest value, so it overrides `all.rp_filter`.
const RP_FILTER_LOOSE: u32 = 2;
/// The VXLAN Network Identifier.
const VNI: u64 = 118;
/// The TTL or hop limit of the outer packets.
const TTL: u8 = 64;
/// `TUNNEL_CSUM`: IPv6 requires the UDP checksum, and receive offload depends on it.
const CHECKSUM: u16 = 1;

/// The outer addresses of tunnelled packets, of one family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Hop {
    pub from: IpAddr,
    pub to: IpAddr,
}

impl Hop {
    /// The first of the `destinations` for which there is a source of the same family.
    pub fn between<'a>(sources: impl Iterator<Item = &'a IpAddr> + Clone, destinations: &[IpAddr]) -> Option<Self> {
        destinations.iter().find_map(|&to| {
            let &from = sources.clone().find(|from| from.is_ipv4() == to.is_ipv4())?;
            Some(Self { from, to })
        })
    }
}

/// A tunnel interface.
#[derive(Clone, Copy, Debug)]
pub(super) struct Device {
    pub(super) name: &'static str,
    /// `rp_filter` drops all packets on an interface without an IPv4 address. This one is never a source or a node IP.
    pub(super) address: Ipv4Addr,
}

impl Device {
    /// Creates the interface in metadata mode, in which each route names its remote node.
    pub(super) fn create(self, socket: &mut Socket, port: u16) -> io::Result<()> {
        let data =
            vec![InfoVxlan::CollectMetadata(true), InfoVxlan::Gpe, InfoVxlan::Learning(false), InfoVxlan::Port(port)];
        let mut link = link_lookup(self.name);
        let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(data))];
        link.attributes.push(LinkAttribute::LinkInfo(info));
        socket.create(NewLink(link))
    }

    /// Sets the [`gate`], the address, the reverse-path filter and the MTU, and brings the interface up. Returns its index.
    ///
    /// The main table routes no packet's source through the tunnel, so a strict reverse-path filter would drop them all.
    pub(super) fn configure(self, socket: &mut Socket, mtu: u16) -> io::Result<u32> {
        let index = self.index(socket)?;
        gate::install(socket, index)?;

        let mut address = AddressMessage::default();
        address.header.family = AddressFamily::Inet;
        address.header.index = index;
        address.header.prefix_len = IpVersion::V4.host_prefix_length();
        address.header.scope = AddressScope::Host;
        address.attributes.push(AddressAttribute::Local(self.address.into()));
        socket.replace(NewAddress(address))?;

        let mut link = set_ipv4_option(self.name, IPV4_DEVCONF_RP_FILTER, RP_FILTER_LOOSE);
        link.header.flags = LinkFlags::Up;
        link.header.change_mask = LinkFlags::Up;
        link.attributes.push(LinkAttribute::Mtu(mtu.into()));
        socket.execute(SetLink(link))?;
        Ok(index)
    }

    pub(super) fn index(self, socket: &mut Socket) -> io::Result<u32> {
        Ok(find(socket, link_lookup(self.name))?.header.index)
    }

    /// Tests whether the kernel has VXLAN, by a request that lacks the mandatory settings.
    pub(super) fn check(socket: &mut Socket) -> io::Result<()> {
        let mut link = LinkMessage::default();
        link.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(InfoKind::Vxlan)]));
        match socket.create(NewLink(link)) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
            result => result,
        }
    }

    /// Whether the interface exists and uses this UDP port.
    pub(super) fn exists(self, socket: &mut Socket, port: u16) -> bool {
        let Ok(link) = find(socket, link_lookup(self.name)) else { return false };
        let has_port = |info: &LinkInfo| matches!(info, LinkInfo::Data(InfoData::Vxlan(data)) if data.contains(&InfoVxlan::Port(port)));
        link.attributes
            .iter()
            .any(|attribute| matches!(attribute, LinkAttribute::LinkInfo(all) if all.iter().any(has_port)))
    }

    pub(super) fn delete(self, socket: &mut Socket) -> io::Result<()> {
        // A lookup needs no capability, so a process that never uses the tunnel reports no error.
        let result = match find(socket, link_lookup(self.name)) {
            Ok(_) => socket.execute(DelLink(link_lookup(self.name))),
            Err(error) => Err(error),
        };
        ignore_missing(result)
    }
}

fn find(socket: &mut Socket, lookup: LinkMessage) -> io::Result<LinkMessage> {
    socket.get(GetLink(lookup))?.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The largest inner packet that fits the interface towards a node; `None` if the node is unreachable.
pub(super) fn path_mtu(socket: &mut Socket, hop: Hop) -> Option<u16> {
    const UDP_HEADER: u16 = 8;
    const VXLAN_HEADER: u16 = 8;

    let mut lookup = LinkMessage::default();
    lookup.header.index = interface_towards(socket, hop.to)?;
    let link = find(socket, lookup).ok()?;
    let mtu = link.attributes.into_iter().find_map(|attribute| match attribute {
        LinkAttribute::Mtu(mtu) => Some(mtu),
        _ => None,
    })?;

    let overhead = IpVersion::of(hop.to).header_length() + UDP_HEADER + VXLAN_HEADER;
    u16::try_from(mtu).unwrap_or(u16::MAX).checked_sub(overhead)
}

/// The index of the interface through which `node` is routed.
fn interface_towards(socket: &mut Socket, node: IpAddr) -> Option<u32> {
    let route: RouteMessage = socket.get(GetRoute(route_to(node.into()))).ok()??;
    route.attributes.into_iter().find_map(|attribute| match attribute {
        RouteAttribute::Oif(index) => Some(index),
        _ => None,
    })
}

/// Identifies a route through the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RouteKey {
    pub(super) table: u32,
    pub(super) destination: IpNetwork,
}

fn route_to(destination: IpNetwork) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = kernel_family(IpVersion::of(destination.ip()));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::testing::parse;

    #[test]
    fn a_hop_leads_to_the_first_destination_whose_family_this_node_has() {
        let [v4, v6, other_v4, other_v6] = ["10.0.0.1", "fd00::1", "10.0.0.2", "fd00::2"].map(parse);
        assert_eq!(Hop::between([v4, v6].iter(), &[other_v6, other_v4]), Some(Hop { from: v6, to: other_v6 }));
        assert_eq!(Hop::between([v4].iter(), &[other_v6, other_v4]), Some(Hop { from: v4, to: other_v4 }));
        assert_eq!(Hop::between([v4].iter(), &[other_v6]), None);
    }
}
