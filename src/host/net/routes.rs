//! Host routes in a kernel routing table, for a routing daemon on the node to advertise.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};

use super::address::Addresses;
use super::error::ESRCH;
use super::mark::host_prefix_length;
use super::netlink::kernel_family;
use super::{Error, dump};
use vipcast_base::ip_version::IpVersion;

/// A kernel routing table and the attributes of vipcast's routes in it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The table ID.
    pub id: u32,
    /// The routing protocol number that identifies the routes.
    pub protocol: u8,
    /// Whether the routes have type `local` instead of `unicast`.
    pub is_local: bool,
}

impl Table {
    /// Lists the host routes with our protocol.
    ///
    /// # Errors
    /// When the kernel does not list them.
    pub async fn list(&self, host: &Addresses) -> Result<BTreeSet<IpAddr>, Error> {
        let mut destinations = BTreeSet::new();
        for version in IpVersion::ALL {
            let table = self.clone();
            let select = move |route| if table.is_ours(&route) { destination(&route) } else { None };
            let result =
                dump::routes(self.dump_filter(kernel_family(version)), version.host_prefix_length(), select).await;
            let addresses = result.map_err(|error| host.failures().record(error))?;
            destinations.extend(addresses);
        }
        Ok(destinations)
    }

    fn dump_filter(&self, family: AddressFamily) -> RouteMessage {
        let mut filter = RouteMessage::default();
        filter.header.address_family = family;
        filter.header.protocol = RouteProtocol::from(self.protocol);
        filter.attributes.push(RouteAttribute::Table(self.id));
        filter
    }

    fn is_ours(&self, route: &RouteMessage) -> bool {
        table_of(route) == self.id && u8::from(route.header.protocol) == self.protocol
    }

    /// Like [`Self::add`], but calls `is_owned` just before each request, and skips the address if that is false.
    /// Returns the addresses that the kernel has rejected, each with its error.
    pub async fn add_each(
        &self,
        host: &Addresses,
        addresses: &[IpAddr],
        mut is_owned: impl FnMut(IpAddr) -> bool,
    ) -> Result<Vec<(IpAddr, Error)>, Error> {
        let host = host.reopened()?;
        let index = host.index().await?;
        let mut rejections = Vec::new();
        for address in addresses {
            if !is_owned(*address) {
                continue;
            }
            let route = self.route_message(*address, Some(index));
            // The request fails if the route exists, so that another program's route is never replaced.
            let result = host.handle().route().add(route).execute().await;
            if let Err(error) = result.map_err(host.on_rejection("add the route to", address)) {
                rejections.push((*address, error));
            }
        }
        Ok(rejections)
    }

    /// Removes these routes.
    ///
    /// # Errors
    /// The first error from the kernel.
    pub async fn remove(&self, host: &Addresses, addresses: &[IpAddr]) -> Result<(), Error> {
        // The socket that is already open serves a process that has run out of file descriptors.
        let reopened = host.reopened().ok();
        let host = reopened.as_ref().unwrap_or(host);
        for address in addresses {
            let mut route = self.route_message(*address, None);
            // Match any type and scope, because kube-vip's routes use a different scope.
            route.header.kind = RouteType::Unspec;
            route.header.scope = RouteScope::NoWhere;
            match host.handle().route().del(route).execute().await {
                // The route is already gone.
                Err(rtnetlink::Error::NetlinkError(e)) if e.raw_code() == ESRCH => {}
                result => result.map_err(host.on_rejection("remove the route to", address))?,
            }
        }
        Ok(())
    }

    /// The message for the host route to `address`. A removal needs no interface `index`.
    fn route_message(&self, address: IpAddr, index: Option<u32>) -> RouteMessage {
        let mut route = host_route(address);
        route.header.protocol = RouteProtocol::from(self.protocol);
        if self.is_local {
            route.header.kind = RouteType::Local;
            route.header.scope = RouteScope::Host;
        } else {
            route.header.kind = RouteType::Unicast;
            route.header.scope = RouteScope::Link;
        }
        route.header.table = u8::try_from(self.id).unwrap_or(RouteHeader::RT_TABLE_UNSPEC);
        route.attributes.push(RouteAttribute::Table(self.id));
        route.attributes.extend(index.map(RouteAttribute::Oif));
        route
    }
}

/// The message for the host route to `address`, which the caller completes.
pub(super) fn host_route(address: IpAddr) -> RouteMessage {
    let length = host_prefix_length(address);
    match address {
        IpAddr::V4(v4) => RouteMessageBuilder::<Ipv4Addr>::new().destination_prefix(v4, length).build(),
        IpAddr::V6(v6) => RouteMessageBuilder::<Ipv6Addr>::new().destination_prefix(v6, length).build(),
    }
}

/// The ID of a route's table. The header has room only for IDs up to 255, so the attribute takes precedence.
pub(super) fn table_of(route: &RouteMessage) -> u32 {
    let attribute = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Table(id) => Some(*id),
        _ => None,
    });
    attribute.unwrap_or_else(|| route.header.table.into())
}

/// The destination of a host route, or `None` for any other route.
pub(super) fn destination(route: &RouteMessage) -> Option<IpAddr> {
    let address = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        RouteAttribute::Destination(RouteAddress::Inet6(v6)) => Some(IpAddr::V6(*v6)),
        _ => None,
    })?;
    let is_host_route = route.header.destination_prefix_length == host_prefix_length(address);
    if is_host_route { Some(address) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_kernel_filters_by_table_and_protocol() {
        let list_routes = async |id, protocol| {
            let filter = Table { id, protocol, is_local: true }.dump_filter(AddressFamily::Inet);
            dump::routes(filter, 32, |route| destination(&route)).await.unwrap()
        };
        let local = u32::from(libc::RT_TABLE_LOCAL);
        let kernel = libc::RTPROT_KERNEL;
        assert!(list_routes(local, kernel).await.contains(&Ipv4Addr::LOCALHOST.into()));
        let unused_protocol = 248;
        let missing_table = 987_654;
        assert_eq!(list_routes(local, unused_protocol).await.len(), 0);
        assert_eq!(list_routes(missing_table, kernel).await.len(), 0);
    }
}
