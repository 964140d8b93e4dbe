//! The default route in each network's routing table.

use std::io::ErrorKind;
use std::net::IpAddr;

use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRoute, GetRoute, NewRoute};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType, RouteVia,
};

use super::Network;
use super::gateways::{DefaultRoute, next_hops};
use super::pass::SyncPass;
use super::slot::Slot;
use crate::net::StepError;
use crate::net::mark::PROTOCOL;
use crate::net::netlink::kernel_family;
use crate::net::routes::table_of;
use vipcast_base::ip_version::IpVersion;

/// The default route that a network's table should have.
struct DesiredRoute<'a> {
    slot: Slot,
    network: &'a Network,
    /// `None` on a point-to-point link.
    gateway: Option<IpAddr>,
}

impl DesiredRoute<'_> {
    fn matches(&self, slot: Slot, hop: &DefaultRoute) -> bool {
        self.slot == slot && self.network.index == hop.index && self.gateway == hop.gateway
    }
}

/// Makes the tables of `networks` hold exactly their default routes, and empties the tables of exited processes.
pub(super) fn synchronize_routes(sync: &mut SyncPass<'_>, networks: &[(Slot, Network)]) -> Result<(), StepError> {
    for version in IpVersion::ALL {
        // Each installed route either satisfies a desired one or is removed. The remaining ones are added.
        let mut missing_routes = desired_routes(version, networks);
        for (slot, route) in list_routes(sync, version)? {
            let hops = next_hops(version, &route);
            if let Some(hop) = hops.first()
                && missing_routes.iter().any(|desired| desired.matches(slot, hop))
            {
                missing_routes.retain(|desired| !desired.matches(slot, hop));
            } else {
                remove(sync, version, slot);
            }
        }

        for route in missing_routes {
            add(sync, version, &route);
        }
    }
    Ok(())
}

/// One route for each network that has a gateway of this IP version.
fn desired_routes(version: IpVersion, networks: &[(Slot, Network)]) -> Vec<DesiredRoute<'_>> {
    let mut routes = Vec::new();
    for (slot, network) in networks {
        if let Some(&gateway) = network.gateways.get(&version) {
            routes.push(DesiredRoute { slot: *slot, network, gateway });
        }
    }
    routes
}

fn add(sync: &mut SyncPass<'_>, version: IpVersion, route: &DesiredRoute<'_>) {
    let DesiredRoute { slot, network, gateway } = *route;
    let step = format!("add the {version} default route through {} to table {}", network.name, slot.table());
    let result = sync.socket.create(NewRoute(default_route(version, slot, network.index, gateway)));
    sync.record(step, result);
}

fn remove(sync: &mut SyncPass<'_>, version: IpVersion, slot: Slot) {
    let mut route = in_table(version, slot);
    // Match any scope.
    route.header.scope = RouteScope::NoWhere;
    let step = format!("remove the {version} route from table {}", slot.table());
    sync.remove_unless_foreign(slot, step, DelRoute(route));
}

/// The routes of all vipcast processes.
fn list_routes(sync: &mut SyncPass<'_>, version: IpVersion) -> Result<Vec<(Slot, RouteMessage)>, StepError> {
    match sync.socket.dump(GetRoute(base_route(version)), |payload| parse_own_route(version, payload)) {
        // A routing table does not exist until it has a route.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(StepError::routing(format!("list the {version} routes"))),
    }
}

fn parse_own_route(version: IpVersion, payload: &[u8]) -> Option<(Slot, RouteMessage)> {
    let route = RouteMessage::parse(payload).ok()?;
    if u8::from(route.header.protocol) != PROTOCOL || route.header.address_family != kernel_family(version) {
        return None;
    }
    let table = table_of(&route);
    Some((Slot::of_table(table)?, route))
}

fn base_route(version: IpVersion) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = kernel_family(version);
    route.header.protocol = RouteProtocol::from(PROTOCOL);
    route
}

fn in_table(version: IpVersion, slot: Slot) -> RouteMessage {
    let mut route = base_route(version);
    route.attributes.push(RouteAttribute::Table(slot.table()));
    route
}

fn default_route(version: IpVersion, slot: Slot, index: u32, gateway: Option<IpAddr>) -> RouteMessage {
    let mut route = in_table(version, slot);
    route.header.kind = RouteType::Unicast;
    route.attributes.push(RouteAttribute::Oif(index));
    let Some(gateway) = gateway else { return route };
    // The gateway need not be in one of the interface's subnets.
    route.header.flags = RouteFlags::Onlink;
    route.attributes.push(match (gateway, version) {
        (IpAddr::V4(v4), _) => RouteAttribute::Gateway(RouteAddress::Inet(v4)),
        (IpAddr::V6(v6), IpVersion::V6) => RouteAttribute::Gateway(RouteAddress::Inet6(v6)),
        // An unnumbered link has an IPv6 next hop for IPv4 too.
        (IpAddr::V6(v6), IpVersion::V4) => RouteAttribute::Via(RouteVia::Inet6(v6)),
    });
    route
}
