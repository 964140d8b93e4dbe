//! Finds the interface or gateway that leads to a destination, from the host's routes and subnets.
//!
//! An *uplink* is the interface of a default route.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use ipnetwork::IpNetwork;
use rtnetlink::Handle;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteType};

use super::address::open_handle;
use super::mark::{address_of, host_prefix_length};
use super::netlink::kernel_family;
use super::{Error, dump};
use vipcast_base::ip_version::IpVersion;

pub(super) const DEFAULT_ROUTE_PREFIX_LENGTH: u8 = 0;

/// Reserved destinations that normally match only a default route. They are looked up; nothing is sent to them.
const UNROUTED_V4: [Ipv4Addr; 2] = [Ipv4Addr::new(240, 0, 0, 1), Ipv4Addr::new(203, 0, 113, 1)];
const UNROUTED_V6: [Ipv6Addr; 2] =
    [Ipv6Addr::new(0x4000, 0, 0, 0, 0, 0, 0, 1), Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 1)];
/// One destination per family whose next hop is the default gateway.
pub const BEYOND_THE_GATEWAY: [IpAddr; 2] = [IpAddr::V4(UNROUTED_V4[0]), IpAddr::V6(UNROUTED_V6[0])];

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
            v4: find_uplink(handle, UNROUTED_V4.map(IpAddr::V4)).await,
            v6: find_uplink(handle, UNROUTED_V6.map(IpAddr::V6)).await,
        }
    }
}

/// The interfaces of all next hops of both default routes. There are none if the kernel cannot be asked.
pub async fn uplinks() -> BTreeSet<u32> {
    let mut indexes = BTreeSet::new();
    let Ok(handle) = open_handle() else { return indexes };
    for destinations in [UNROUTED_V4.map(IpAddr::V4), UNROUTED_V6.map(IpAddr::V6)] {
        let Some(route) = find_default_route(&handle, destinations).await else { continue };
        indexes.extend(links_of(&route));
    }
    indexes
}

/// The interfaces of all next hops of the routes to `destinations`.
pub async fn links_towards(destinations: &[IpAddr]) -> BTreeSet<u32> {
    let mut indexes = BTreeSet::new();
    let Ok(handle) = open_handle() else { return indexes };
    for destination in destinations {
        let Some(route) = find_route(&handle, *destination).await else { continue };
        indexes.extend(links_of(&route));
    }
    indexes
}

pub(super) fn links_of(route: &RouteMessage) -> Vec<u32> {
    let mut indexes = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::MultiPath(hops) => indexes.extend(hops.iter().map(|hop| hop.interface_index)),
            other => indexes.extend(link_of(other)),
        }
    }
    indexes
}

/// The interface of the default route.
async fn find_uplink(handle: &Handle, destinations: [IpAddr; 2]) -> Option<u32> {
    let route = find_default_route(handle, destinations).await?;
    route.attributes.iter().find_map(link_of)
}

/// The second destination is tried if a more specific route covers the first.
async fn find_default_route(handle: &Handle, destinations: [IpAddr; 2]) -> Option<RouteMessage> {
    for destination in destinations {
        if let Some(route) = find_route(handle, destination).await
            && route.header.destination_prefix_length == DEFAULT_ROUTE_PREFIX_LENGTH
        {
            return Some(route);
        }
    }
    None
}

async fn find_route(handle: &Handle, destination: IpAddr) -> Option<RouteMessage> {
    let mut request = route_lookup(destination);
    // The reply is then the matching entry with its prefix length, instead of a host route.
    request.header.flags = RouteFlags::FibMatch;
    // An error means that there is no route.
    handle.route().get(request).execute().try_next().await.ok().flatten()
}

/// The request behind `ip route get`.
pub(super) fn route_lookup(address: IpAddr) -> RouteMessage {
    let mut request = RouteMessage::default();
    request.header.address_family = kernel_family(IpVersion::of(address));
    request.header.destination_prefix_length = host_prefix_length(address);
    request.attributes.push(RouteAttribute::Destination(address.into()));
    request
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
    dump::routes(filter, DEFAULT_ROUTE_PREFIX_LENGTH, Some).await
}

/// The unicast default routes of all tables. The kernel visits every route to find them.
pub(super) async fn all_default_routes() -> Result<Vec<RouteMessage>, Error> {
    let mut routes = default_routes(AddressFamily::Inet, RouteHeader::RT_TABLE_UNSPEC).await?;
    routes.extend(default_routes(AddressFamily::Inet6, RouteHeader::RT_TABLE_UNSPEC).await?);
    Ok(routes)
}

pub(super) fn routers_of(routes: &[RouteMessage]) -> BTreeSet<IpAddr> {
    let mut attributes = Vec::new();
    for attribute in routes.iter().flat_map(|route| &route.attributes) {
        match attribute {
            RouteAttribute::MultiPath(hops) => attributes.extend(hops.iter().flat_map(|hop| &hop.attributes)),
            other => attributes.push(other),
        }
    }
    let routers = attributes.into_iter().filter_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        RouteAttribute::Gateway(RouteAddress::Inet6(v6)) => Some(IpAddr::V6(*v6)),
        _ => None,
    });
    routers.collect()
}

/// The interfaces whose subnet contains the first VIP, longest prefix first.
pub(super) async fn links_in_subnet(vips: &[IpAddr]) -> Result<Vec<u32>, Error> {
    let Some(vip) = vips.first() else { return Ok(Vec::new()) };
    let mut addresses = dump::addresses(kernel_family(IpVersion::of(*vip))).await?;
    addresses.sort_by_key(|message| Reverse(message.header.prefix_len));

    let mut candidates = Vec::new();
    for message in &addresses {
        // Ignore bound VIPs, which may be on the wrong interface.
        let Some(address) = address_of(message).filter(|address| !vips.contains(address)) else { continue };
        let subnet = IpNetwork::new(address, message.header.prefix_len);
        if subnet.is_ok_and(|subnet| subnet.contains(*vip)) {
            candidates.push(message.header.index);
        }
    }
    Ok(candidates)
}

/// The interface in the VIPs' subnet, or else the default route's. If several are in the subnet, the default
/// route's is preferred.
pub(super) async fn default_link(vips: &[IpAddr]) -> Result<Option<u32>, Error> {
    let candidates = links_in_subnet(vips).await?;
    match default_route_link().await? {
        Some(default) if candidates.is_empty() || candidates.contains(&default) => Ok(Some(default)),
        Some(_) | None => Ok(candidates.first().copied()),
    }
}

/// The interface of the first default route of the main table, IPv4 before IPv6.
async fn default_route_link() -> Result<Option<u32>, Error> {
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        for route in default_routes(family, RouteHeader::RT_TABLE_MAIN).await? {
            // Kernels before 4.20 ignore the dump's filter.
            let is_main = route.header.table == RouteHeader::RT_TABLE_MAIN && route.header.kind == RouteType::Unicast;
            if is_main && let Some(link) = route.attributes.iter().find_map(link_of) {
                return Ok(Some(link));
            }
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{ip, isolate};
    use crate::net::testing::{index, lan, parse};

    #[tokio::test]
    #[ignore = "needs root"]
    async fn the_uplinks_are_all_links_of_the_default_routes() {
        isolate();
        let _routers = (lan(0).await, lan(1).await, lan(2).await);
        let [eth0, eth1, eth2] = ["eth0", "eth1", "eth2"].map(index);
        // This route covers the first address that is looked up.
        ip("route add 240.0.0.0/4 via 10.0.2.2");
        assert_eq!(uplinks().await, [].into());
        assert_eq!(links_towards(&["10.0.1.7", "fd02::7", "10.9.0.1"].map(parse)).await, [eth1, eth2].into());
        ip("route add default nexthop via 10.0.0.2 nexthop via 10.0.1.2");
        assert_eq!(uplinks().await, [eth0, eth1].into());
        ip("-6 route add default via fd02::2");
        assert_eq!(uplinks().await, [eth0, eth1, eth2].into());
    }
}
