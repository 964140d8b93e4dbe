//! Keeps one default route per IP version in each network's table.

use std::io::ErrorKind;
use std::net::IpAddr;

use rtnetlink::packet_core::{NLM_F_CREATE, NLM_F_EXCL, Parseable as _};
use rtnetlink::packet_route::RouteNetlinkMessage::{DelRoute, GetRoute, NewRoute};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType, RouteVia,
};

use super::defaults::next_hops;
use super::{Error, IpVersion, Kernel, Network, PROTOCOL, Slot};

pub(super) fn synchronize(kernel: &mut Kernel<'_>, networks: &[(Slot, Network)]) -> Result<(), Error> {
    for version in IpVersion::ALL {
        let mut missing: Vec<_> = networks
            .iter()
            .filter_map(|(slot, network)| Some((*slot, network, *network.gateways.get(&version)?)))
            .collect();

        for (slot, route) in list(kernel, version)? {
            let hop = next_hops(version, &route).first().map(|hop| (slot, hop.index, hop.gateway));
            let count = missing.len();
            missing.retain(|(slot, network, gateway)| Some((*slot, network.index, *gateway)) != hop);
            if missing.len() == count {
                let mut any = in_table(version, slot);
                any.header.scope = RouteScope::NoWhere;
                let what = format!("remove the {version} route from table {}", slot.table());
                kernel.remove_unless_foreign(slot, what, DelRoute(any));
            }
        }

        for (slot, network, gateway) in missing {
            let what = format!("add the {version} default route through {} to table {}", network.name, slot.table());
            kernel.change(what, NewRoute(default(version, slot, network.index, gateway)), NLM_F_CREATE | NLM_F_EXCL);
        }
    }
    Ok(())
}

/// The routes of all vipcast processes.
fn list(kernel: &mut Kernel<'_>, version: IpVersion) -> Result<Vec<(Slot, RouteMessage)>, Error> {
    match kernel.socket.dump(GetRoute(marked(version)), |payload| parse_own_route(version, payload)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(Error::routing(format!("list the {version} routes"))),
    }
}

fn parse_own_route(version: IpVersion, payload: &[u8]) -> Option<(Slot, RouteMessage)> {
    let route = RouteMessage::parse(payload).ok()?;
    if u8::from(route.header.protocol) != PROTOCOL || route.header.address_family != version.family() {
        return None;
    }
    let table = route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Table(id) => Some(*id),
        _ => None,
    })?;
    Some((Slot::of_table(table)?, route))
}

fn marked(version: IpVersion) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = version.family();
    route.header.protocol = RouteProtocol::from(PROTOCOL);
    route
}

fn in_table(version: IpVersion, slot: Slot) -> RouteMessage {
    let mut route = marked(version);
    route.attributes.push(RouteAttribute::Table(slot.table()));
    route
}

fn default(version: IpVersion, slot: Slot, index: u32, gateway: Option<IpAddr>) -> RouteMessage {
    let mut route = in_table(version, slot);
    route.header.kind = RouteType::Unicast;
    route.attributes.push(RouteAttribute::Oif(index));
    let Some(gateway) = gateway else { return route };
    // The gateway need not be in one of the interface's subnets.
    route.header.flags = RouteFlags::Onlink;
    route.attributes.push(match (gateway, version) {
        (IpAddr::V4(v4), _) => RouteAttribute::Gateway(RouteAddress::Inet(v4)),
        (IpAddr::V6(v6), IpVersion::V6) => RouteAttribute::Gateway(RouteAddress::Inet6(v6)),
        (IpAddr::V6(v6), IpVersion::V4) => RouteAttribute::Via(RouteVia::Inet6(v6)),
    });
    route
}
