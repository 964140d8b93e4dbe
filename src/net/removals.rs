//! Watches for address changes that affect bound VIPs.

use std::net::IpAddr;

use futures::{Stream, StreamExt, future};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage};

use super::mark::{address_of, is_node_address};
use super::{ANCHOR, Error, drive};

/// Yields each address that is removed from the host. `None` means that all VIPs need verifying: notifications were lost,
/// an anchor took its routes with it, or an IPv4 address of the node changed, which affects their scope and order.
/// Must be called inside a tokio runtime.
///
/// # Errors
/// If a netlink socket cannot be opened.
pub fn removals() -> Result<impl Stream<Item = Option<IpAddr>> + Send + Unpin + 'static, Error> {
    let groups = [MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];
    let (connection, _, messages) = rtnetlink::new_multicast_connection(&groups)?;
    drive(connection);
    Ok(messages.filter_map(|(message, _)| {
        future::ready(match message.payload {
            NetlinkPayload::InnerMessage(
                RouteNetlinkMessage::NewAddress(message) | RouteNetlinkMessage::DelAddress(message),
            ) if message.header.family == AddressFamily::Inet && is_node_address(&message) => Some(None),
            NetlinkPayload::InnerMessage(RouteNetlinkMessage::DelAddress(message)) => {
                address_of(&message).map(|address| (address != ANCHOR).then_some(address))
            }
            NetlinkPayload::Overrun(_) => Some(None),
            _ => None,
        })
    }))
}
