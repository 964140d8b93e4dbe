//! Lists the kernel's links, addresses and routes, filtered in the kernel as far as it allows.

use std::io;
use std::net::IpAddr;

use rtnetlink::packet_core::Parseable as _;
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::link::{LinkAttribute, LinkExtentMask, LinkMessage};
use rtnetlink::packet_route::route::{RouteHeader, RouteMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::error::{Error, refused};
use super::links::parse_link;
use super::mark::address_of;
use super::netlink::Socket;

/// Lists all links, keeping what `select` extracts.
pub(super) async fn links<T: Send + 'static>(select: fn(&LinkMessage) -> Option<T>) -> Result<Vec<T>, Error> {
    run_dump("interfaces", link_dump_request(), move |payload| select(&LinkMessage::parse(payload).ok()?)).await
}

/// Lists the names of all links, and then their altnames. Blocks.
pub fn link_names() -> io::Result<Vec<String>> {
    let select = |payload: &[u8]| parse_link(&LinkMessage::parse(payload).ok()?);
    let links = Socket::open(NETLINK_ROUTE)?.dump(link_dump_request(), select)?;
    let names = links.iter().map(|(_, link)| &link.name);
    let altnames = links.iter().flat_map(|(_, link)| link.names().skip(1));
    Ok(names.chain(altnames).cloned().collect())
}

fn link_dump_request() -> RouteNetlinkMessage {
    let mut filter = LinkMessage::default();
    filter.attributes.push(LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats]));
    RouteNetlinkMessage::GetLink(filter)
}

/// Lists the addresses of one family, or all with `Unspec`, in the kernel's order.
pub(super) async fn addresses(family: AddressFamily) -> Result<Vec<AddressMessage>, Error> {
    select_addresses(family, Some).await
}

/// Lists all addresses, including VIPs, each with the index of its link.
pub async fn interface_addresses() -> Result<Vec<(IpAddr, u32)>, Error> {
    select_addresses(AddressFamily::Unspec, |message| Some((address_of(&message)?, message.header.index))).await
}

/// Like [`addresses`], keeping only what `select` extracts.
pub(super) async fn select_addresses<T: Send + 'static>(
    family: AddressFamily,
    select: fn(AddressMessage) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let mut filter = AddressMessage::default();
    filter.header.family = family;
    run_dump("addresses", RouteNetlinkMessage::GetAddress(filter), move |payload| {
        select(AddressMessage::parse(payload).ok()?)
    })
    .await
}

/// Lists the routes that match the family, table, protocol and type set in `filter`, keeping what `select` extracts.
/// The kernel cannot filter by prefix length, so other routes are skipped before their attributes are parsed.
pub(super) async fn routes<T: Send + 'static>(
    filter: RouteMessage,
    prefix_length: u8,
    select: impl Fn(RouteMessage) -> Option<T> + Send + 'static,
) -> Result<Vec<T>, Error> {
    let select = move |payload: &[u8]| {
        let header = RouteHeader::parse(payload).ok()?;
        if header.destination_prefix_length != prefix_length {
            return None;
        }
        select(RouteMessage::parse(payload).ok()?)
    };
    run_dump("routes", RouteNetlinkMessage::GetRoute(filter), select).await
}

/// Runs a dump on a blocking thread. `objects` names what is listed, for the error message.
async fn run_dump<T: Send + 'static>(
    objects: &'static str,
    filter: RouteNetlinkMessage,
    select: impl Fn(&[u8]) -> Option<T> + Send + 'static,
) -> Result<Vec<T>, Error> {
    let mut socket = Socket::open(NETLINK_ROUTE)?;
    match tokio::task::spawn_blocking(move || socket.dump(filter, select)).await.map_err(io::Error::other)? {
        Ok(items) => Ok(items),
        // A routing table does not exist until it has a route.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(refused("list", objects, &error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{ip, isolate};

    #[test]
    fn the_names_of_all_links_precede_the_altnames() {
        isolate();
        ip("link add eth0 type veth peer name eth1");
        ip("link property add dev lo altname local");
        let mut names = link_names().unwrap();
        // The kernel may create the fallback devices of tunnels in each namespace.
        names.retain(|name| name.starts_with("lo") || name == "eth0");
        assert_eq!(names, ["lo", "eth0", "local"]);
    }
}
