//! Reads the host's default routes, which name the gateway of each network.

use std::net::IpAddr;

use rtnetlink::packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage, RouteType, RouteVia};

use crate::net::mark::PROTOCOL;
use crate::net::netlink::kernel_family;
use crate::net::routing::DEFAULT_ROUTE_PREFIX_LENGTH;
use crate::net::{Error, dump};
use vipcast_base::ip_version::IpVersion;

/// One next hop of a default route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefaultRoute {
    pub version: IpVersion,
    /// Whether it is in the main table and applies to all source addresses.
    pub is_main: bool,
    pub metric: u32,
    /// The index of the outgoing interface.
    pub index: u32,
    /// `None` on a point-to-point link.
    pub gateway: Option<IpAddr>,
}

/// The default routes of all tables except vipcast's own.
pub async fn default_routes() -> Result<Vec<DefaultRoute>, Error> {
    let mut defaults = Vec::new();
    for version in IpVersion::ALL {
        let mut filter = RouteMessage::default();
        filter.header.address_family = kernel_family(version);
        filter.header.kind = RouteType::Unicast;

        let routes = dump::routes(filter, DEFAULT_ROUTE_PREFIX_LENGTH, move |route| foreign_next_hops(version, &route));
        defaults.extend(routes.await?.into_iter().flatten());
    }
    Ok(defaults)
}

/// The next hops of another program's unicast route. Kernels before 4.20 ignore the dump's filter, so this repeats it.
fn foreign_next_hops(version: IpVersion, route: &RouteMessage) -> Option<Vec<DefaultRoute>> {
    let RouteHeader { address_family, kind, protocol, .. } = route.header;
    if address_family != kernel_family(version) || kind != RouteType::Unicast || u8::from(protocol) == PROTOCOL {
        return None;
    }
    Some(next_hops(version, route))
}

/// One entry for an ordinary route, and one per next hop for a multipath route.
pub(super) fn next_hops(version: IpVersion, route: &RouteMessage) -> Vec<DefaultRoute> {
    let is_main = route.header.table == RouteHeader::RT_TABLE_MAIN && route.header.source_prefix_length == 0;
    let mut metric = 0;
    let mut hops = Vec::new();
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Priority(value) => metric = *value,
            RouteAttribute::Oif(index) => hops.push((*index, gateway(&route.attributes))),
            RouteAttribute::MultiPath(paths) => {
                hops.extend(paths.iter().map(|hop| (hop.interface_index, gateway(&hop.attributes))));
            }
            _ => {}
        }
    }
    hops.into_iter().map(|(index, gateway)| DefaultRoute { version, is_main, metric, index, gateway }).collect()
}

fn gateway(attributes: &[RouteAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(v4)) => Some(IpAddr::V4(*v4)),
        RouteAttribute::Gateway(RouteAddress::Inet6(v6)) | RouteAttribute::Via(RouteVia::Inet6(v6)) => {
            Some(IpAddr::V6(*v6))
        }
        _ => None,
    })
}
