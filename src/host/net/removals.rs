//! Watches for address and route changes that affect bound VIPs.

use std::net::IpAddr;

use futures::{Stream, StreamExt, future};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};
use rtnetlink::sys::AsyncSocket as _;
use socket2::SockRef;

use super::local_route::LocalRoute;
use super::mark::{PROTOCOL, address_of, is_node_address};
use super::monitor::filter;
use super::{ANCHOR, Error, drive};

/// Yields each address or local route that is removed from the host. `None` means that all VIPs need verifying. Must be
/// called inside a tokio runtime.
///
/// # Errors
/// If a netlink socket cannot be opened.
pub fn removals() -> Result<impl Stream<Item = Option<IpAddr>> + Send + Unpin + 'static, Error> {
    use MulticastGroup::{Ipv4Ifaddr, Ipv4Route, Ipv6Ifaddr, Ipv6Route};
    let groups = [Ipv4Ifaddr, Ipv6Ifaddr, Ipv4Route, Ipv6Route];
    let (mut connection, _, messages) = rtnetlink::new_multicast_connection(&groups)?;
    let wanted = [
        filter::Match::any(libc::RTM_NEWADDR),
        filter::Match::any(libc::RTM_DELADDR),
        filter::Match::removed_route(PROTOCOL),
    ];
    SockRef::from(connection.socket_mut().socket_ref()).attach_filter(&filter::accepting(&wanted))?;
    drive(connection);
    Ok(messages.filter_map(|(message, _)| future::ready(removal(message.payload))))
}

/// The item that a notification yields, if any.
fn removal(payload: NetlinkPayload<RouteNetlinkMessage>) -> Option<Option<IpAddr>> {
    const VERIFY_ALL: Option<Option<IpAddr>> = Some(None);

    let message = match payload {
        NetlinkPayload::InnerMessage(message) => message,
        // Notifications were lost.
        NetlinkPayload::Overrun(_) => return VERIFY_ALL,
        _ => return None,
    };
    match message {
        // The node's IPv4 addresses determine the scope and order of VIPs.
        RouteNetlinkMessage::NewAddress(message) | RouteNetlinkMessage::DelAddress(message)
            if message.header.family == AddressFamily::Inet && is_node_address(&message) =>
        {
            VERIFY_ALL
        }
        RouteNetlinkMessage::DelAddress(message) => {
            let address = address_of(&message)?;
            // An anchor takes its routes with it.
            if address == ANCHOR { VERIFY_ALL } else { Some(Some(address)) }
        }
        RouteNetlinkMessage::DelRoute(message) => LocalRoute::read(&message).map(|route| Some(route.address)),
        _ => None,
    }
}
