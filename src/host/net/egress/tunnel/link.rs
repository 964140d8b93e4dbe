//! Creates, configures and removes the tunnel interface, and finds its MTU.

use std::io;
use std::net::IpAddr;

use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelLink, GetLink, GetRoute, NewAddress, NewLink, SetLink};
use rtnetlink::packet_route::address::{AddressAttribute, AddressMessage, AddressScope};
use rtnetlink::packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage};

use super::ADDRESS;
use super::route::route_to;
use crate::host::net::egress::{Hop, NAME};
use crate::host::net::interface::{link_lookup, set_ipv4_option};
use crate::host::net::ip_version::IpVersion;
use crate::host::net::netlink::Socket;
use crate::host::net::step::ignore_missing;

/// From linux/ip.h.
const IPV4_DEVCONF_RP_FILTER: u16 = 8;
/// Loose mode is the highest value, so it overrides `all.rp_filter`.
const RP_FILTER_LOOSE: u32 = 2;

/// Creates the interface in metadata mode, in which each route names its remote node.
pub(super) fn create(socket: &mut Socket, port: u16) -> io::Result<()> {
    let data =
        vec![InfoVxlan::CollectMetadata(true), InfoVxlan::Gpe, InfoVxlan::Learning(false), InfoVxlan::Port(port)];
    let mut link = link_lookup(NAME);
    let info = vec![LinkInfo::Kind(InfoKind::Vxlan), LinkInfo::Data(InfoData::Vxlan(data))];
    link.attributes.push(LinkAttribute::LinkInfo(info));
    socket.create(NewLink(link))
}

/// Sets the address, the reverse-path filter and the MTU, and brings the interface up. Returns its index.
///
/// The main table routes no packet's source through the tunnel, so a strict reverse-path filter would drop them all.
pub(super) fn configure(socket: &mut Socket, mtu: u16) -> io::Result<u32> {
    let index = find(socket, link_lookup(NAME))?.header.index;

    let mut address = AddressMessage::default();
    address.header.family = AddressFamily::Inet;
    address.header.index = index;
    address.header.prefix_len = IpVersion::V4.host_prefix_length();
    address.header.scope = AddressScope::Host;
    address.attributes.push(AddressAttribute::Local(ADDRESS.into()));
    socket.replace(NewAddress(address))?;

    let mut link = set_ipv4_option(NAME, IPV4_DEVCONF_RP_FILTER, RP_FILTER_LOOSE);
    link.header.flags = LinkFlags::Up;
    link.header.change_mask = LinkFlags::Up;
    link.attributes.push(LinkAttribute::Mtu(mtu.into()));
    socket.execute(SetLink(link))?;
    Ok(index)
}

pub(super) fn exists(socket: &mut Socket) -> bool {
    find(socket, link_lookup(NAME)).is_ok()
}

pub(super) fn delete(socket: &mut Socket) -> io::Result<()> {
    // A lookup needs no capability, so a process that never uses the tunnel reports no error.
    let result = match find(socket, link_lookup(NAME)) {
        Ok(_) => socket.execute(DelLink(link_lookup(NAME))),
        Err(error) => Err(error),
    };
    ignore_missing(result)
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
