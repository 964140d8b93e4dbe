//! Looks up interfaces by name, subnet and default route.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::net::UnixDatagram;

use futures::TryStreamExt;
use ipnetwork::IpNetwork;
use rtnetlink::Handle;
use rtnetlink::packet_core::{DefaultNla, Emitable as _, NLA_F_NESTED, Parseable as _};
use rtnetlink::packet_route::link::{LinkAttribute, LinkMessage};
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteType};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use rustix::net::netdevice::{index_to_name, name_to_index};

use super::mark::{address_of, host_prefix_length};
use super::{Error, dump, netlink};

/// Reserved destinations that normally match only a default route. They are looked up; nothing is sent to them.
const UNROUTED_V4: [Ipv4Addr; 2] = [Ipv4Addr::new(240, 0, 0, 1), Ipv4Addr::new(203, 0, 113, 1)];
const UNROUTED_V6: [Ipv6Addr; 2] =
    [Ipv6Addr::new(0x4000, 0, 0, 0, 0, 0, 0, 1), Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1)];
/// One destination per family whose next hop is the default gateway.
pub(crate) const BEYOND_THE_GATEWAY: [IpAddr; 2] = [IpAddr::V4(UNROUTED_V4[0]), IpAddr::V6(UNROUTED_V6[0])];

/// The interfaces of the default routes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Uplinks {
    pub(super) v4: Option<u32>,
    pub(super) v6: Option<u32>,
}

impl Uplinks {
    /// Uses route lookups, not a dump, so that a large routing table does not slow down a failover.
    pub(super) async fn find(handle: &Handle) -> Self {
        Self {
            v4: uplink(handle, UNROUTED_V4.map(IpAddr::V4)).await,
            v6: uplink(handle, UNROUTED_V6.map(IpAddr::V6)).await,
        }
    }
}

async fn uplink(handle: &Handle, destinations: [IpAddr; 2]) -> Option<u32> {
    for destination in destinations {
        let mut request = route_lookup(destination);
        request.header.flags = RouteFlags::FibMatch;
        // An error means that there is no route.
        if let Ok(Some(route)) = handle.route().get(request).execute().try_next().await
            && route.header.destination_prefix_length == 0
        {
            return route.attributes.iter().find_map(link_of);
        }
    }
    None
}

/// The request behind `ip route get`.
pub(super) fn route_lookup(address: IpAddr) -> RouteMessage {
    let mut request = RouteMessage::default();
    request.header.address_family = family_of(address);
    request.header.destination_prefix_length = host_prefix_length(address);
    request.attributes.push(RouteAttribute::Destination(match address {
        IpAddr::V4(v4) => RouteAddress::Inet(v4),
        IpAddr::V6(v6) => RouteAddress::Inet6(v6),
    }));
    request
}

pub(super) const fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

/// Resolves an interface altname to the primary name, which socket options, `/proc` and `/sys` need. Any other name is
/// returned unchanged, so that a missing interface is reported by the operation that uses it.
pub(crate) fn primary_name(name: &str) -> String {
    resolve_name(name).unwrap_or_else(|| name.to_owned())
}

fn resolve_name(name: &str) -> Option<String> {
    if name.len() < libc::IFNAMSIZ {
        // Unlike netlink, these ioctls do not wait for the kernel's RTNL lock.
        let socket = UnixDatagram::unbound().ok()?;
        let index = name_to_index(&socket, name).ok()?;
        return index_to_name(&socket, index).ok();
    }

    let request = RouteNetlinkMessage::GetLink(link_lookup(name));
    let mut link = None;
    let mut socket = netlink::Socket::open(NETLINK_ROUTE).ok()?;
    socket.request(request, 0, |payload| link = LinkMessage::parse(payload).ok()).ok()?;
    link_name(&link?).cloned()
}

/// A request for a link by name or altname. IFLA_IFNAME matches both, but only up to 15 bytes.
pub(super) fn link_lookup(name: &str) -> LinkMessage {
    let mut request = LinkMessage::default();
    request.attributes.push(if name.len() < libc::IFNAMSIZ {
        LinkAttribute::IfName(name.to_owned())
    } else {
        LinkAttribute::Other(DefaultNla::new(libc::IFLA_ALT_IFNAME, name.bytes().chain([0]).collect()))
    });
    request
}

/// Sets an `IPV4_DEVCONF_*` option. It uses netlink, because /proc/sys is read-only in an unprivileged container.
pub(super) fn set_ipv4_option(interface: &str, option: u16, value: u32) -> LinkMessage {
    // From linux/socket.h and linux/if_link.h.
    const AF_INET: u16 = 2;
    const IFLA_INET_CONF: u16 = 1;

    let setting = DefaultNla::new(option, value.to_ne_bytes().to_vec());
    let configuration = nest(IFLA_INET_CONF, &setting);
    let family = nest(AF_INET, &configuration);

    let mut link = link_lookup(interface);
    link.attributes.push(LinkAttribute::Other(nest(libc::IFLA_AF_SPEC, &family)));
    link
}

fn nest(kind: u16, inner: &DefaultNla) -> DefaultNla {
    let mut bytes = vec![0; inner.buffer_len()];
    inner.emit(&mut bytes);
    DefaultNla::new(kind | NLA_F_NESTED, bytes)
}

pub(super) fn link_name(link: &LinkMessage) -> Option<&String> {
    link.attributes.iter().find_map(|a| if let LinkAttribute::IfName(name) = a { Some(name) } else { None })
}

pub(super) fn name_of(links: &[(u32, String)], index: u32) -> Option<&str> {
    let (_, name) = links.iter().find(|(known, _)| *known == index)?;
    Some(name)
}

pub(super) fn names(links: Vec<(u32, String)>) -> Vec<String> {
    links.into_iter().map(|(_, name)| name).collect()
}

pub(super) async fn links() -> Result<Vec<(u32, String)>, Error> {
    dump::links(|link| Some((link.header.index, link_name(link)?.clone()))).await
}

/// The output interface of a route; for a multipath route, the first.
fn link_of(attribute: &RouteAttribute) -> Option<u32> {
    match attribute {
        RouteAttribute::Oif(index) => Some(*index),
        RouteAttribute::MultiPath(hops) => hops.first().map(|hop| hop.interface_index),
        _ => None,
    }
}

/// The unicast default routes of one family in one table, or in all with `RT_TABLE_UNSPEC`.
async fn default_routes(family: AddressFamily, table: u8) -> Result<Vec<RouteMessage>, Error> {
    let mut filter = RouteMessage::default();
    filter.header.address_family = family;
    filter.header.table = table;
    filter.header.kind = RouteType::Unicast;
    dump::routes(filter, 0, Some).await
}

/// The routers of this host's default routes.
///
/// # Errors
/// When the kernel does not list its routes.
pub async fn gateways() -> Result<BTreeSet<IpAddr>, Error> {
    let mut found = BTreeSet::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let routes = default_routes(family, RouteHeader::RT_TABLE_UNSPEC).await?;
        let attributes = routes.iter().flat_map(|route| &route.attributes);
        found.extend(attributes.filter_map(|attribute| match attribute {
            RouteAttribute::Gateway(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
            RouteAttribute::Gateway(RouteAddress::Inet6(v6)) => Some(IpAddr::V6(*v6)),
            _ => None,
        }));
    }
    Ok(found)
}

/// The interfaces whose subnet contains the first VIP, longest prefix first.
pub(super) async fn links_near(vips: &[IpAddr]) -> Result<Vec<u32>, Error> {
    let Some(first) = vips.first() else { return Ok(Vec::new()) };
    let mut all = dump::addresses(family_of(*first)).await?;
    all.sort_by_key(|message| Reverse(message.header.prefix_len));

    let mut near = Vec::new();
    for message in &all {
        // Ignore bound VIPs, which may be on the wrong interface.
        let Some(own) = address_of(message).filter(|own| !vips.contains(own)) else { continue };
        let subnet = IpNetwork::new(own, message.header.prefix_len);
        if subnet.is_ok_and(|subnet| subnet.contains(*first)) {
            near.push(message.header.index);
        }
    }
    Ok(near)
}

/// The interface in the VIPs' subnet, or else the default route's.
pub(super) async fn default_link(vips: &[IpAddr]) -> Result<Option<u32>, Error> {
    let near = links_near(vips).await?;
    match default_route_link().await? {
        Some(default) if near.is_empty() || near.contains(&default) => Ok(Some(default)),
        Some(_) | None => Ok(near.first().copied()),
    }
}

/// The interface of the first default route of the main table, IPv4 before IPv6.
async fn default_route_link() -> Result<Option<u32>, Error> {
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        for route in default_routes(family, RouteHeader::RT_TABLE_MAIN).await? {
            let is_main = route.header.table == RouteHeader::RT_TABLE_MAIN && route.header.kind == RouteType::Unicast;
            if is_main && let Some(link) = route.attributes.iter().find_map(link_of) {
                return Ok(Some(link));
            }
        }
    }
    Ok(None)
}
