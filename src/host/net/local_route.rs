//! Host routes of type `local`, which make the node accept traffic for a VIP that is on no interface.
//!
//! Like addresses, they carry vipcast's protocol number, and their owner's number as the metric.

use std::net::IpAddr;

use rtnetlink::packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteScope, RouteType};

use super::anchor::Anchor;
use super::interface::LOOPBACK;
use super::mark::PROTOCOL;
use super::netlink::kernel_family;
use super::routes::{destination, host_route};
use super::{Error, dump};
use vipcast_base::ip_version::IpVersion;

/// The lifetime of an IPv6 route in seconds. The announcer refreshes the route whenever it verifies its VIPs, and this
/// covers two such intervals. The route may outlive the lease, because the kernel answers no Neighbor Solicitation for
/// it.
const IPV6_LIFETIME: u32 = 35;

/// The route of one process for one VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LocalRoute {
    pub(super) address: IpAddr,
    /// The number of the process, which is the route's metric.
    pub(super) owner: u32,
}

impl LocalRoute {
    /// Lists the routes of all vipcast processes in one family.
    pub(super) async fn list(version: IpVersion) -> Result<Vec<Self>, Error> {
        let mut filter = RouteMessage::default();
        filter.header.address_family = kernel_family(version);
        filter.header.table = libc::RT_TABLE_LOCAL;
        filter.header.protocol = RouteProtocol::from(PROTOCOL);
        dump::routes(filter, version.host_prefix_length(), |route| Self::read(&route)).await
    }

    /// Returns `None` for another program's route.
    pub(super) fn read(route: &RouteMessage) -> Option<Self> {
        let header = &route.header;
        let is_local = header.table == libc::RT_TABLE_LOCAL && header.kind == RouteType::Local;
        if !is_local || u8::from(header.protocol) != PROTOCOL {
            return None;
        }

        let address = destination(route)?;
        let owner = route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Priority(metric) => Some(*metric),
            _ => None,
        })?;
        Some(Self { address, owner })
    }

    /// The message that identifies the route, as needed to delete it.
    pub(super) fn key(self) -> RouteMessage {
        let mut route = host_route(self.address);
        route.header.table = libc::RT_TABLE_LOCAL;
        route.header.protocol = RouteProtocol::from(PROTOCOL);
        route.header.kind = RouteType::Local;
        route.header.scope = RouteScope::Host;
        route.attributes.push(RouteAttribute::Priority(self.owner));
        route
    }

    /// The message that adds or refreshes the route.
    pub(super) fn message(self, anchor: Anchor) -> RouteMessage {
        let mut route = self.key();
        match self.address {
            IpAddr::V4(_) => route.attributes.push(RouteAttribute::Oif(anchor.index)),
            // An IPv6 route needs an interface that is up, which the anchor is not.
            IpAddr::V6(_) => {
                route.attributes.extend([RouteAttribute::Oif(LOOPBACK), RouteAttribute::Expires(IPV6_LIFETIME)]);
            }
        }
        route
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_marked_local_routes_are_recognized() {
        for address in ["192.0.2.1", "2001:db8::1"] {
            let route = LocalRoute { address: address.parse().unwrap(), owner: 7 };
            let changes: [fn(&mut RouteMessage); 4] = [
                |_| (),
                |message| message.header.protocol = RouteProtocol::Kernel,
                |message| message.header.table = libc::RT_TABLE_MAIN,
                |message| message.header.kind = RouteType::Unicast,
            ];
            let read = changes.map(|change| {
                let mut message = route.message(Anchor { index: 9 });
                change(&mut message);
                LocalRoute::read(&message)
            });
            assert_eq!(read, [Some(route), None, None, None]);
        }
    }
}
