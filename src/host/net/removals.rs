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
use super::monitor::{Match, filter_accepting, ignoring_bound_vips};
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
    let matches = [Match::any(libc::RTM_NEWADDR), Match::any(libc::RTM_DELADDR), Match::removed_route(PROTOCOL)];
    let program = ignoring_bound_vips(filter_accepting(&matches));
    SockRef::from(connection.socket_mut().socket_ref()).attach_filter(&program)?;
    drive(connection);

    Ok(messages.filter_map(|(message, _)| {
        let item = classify_notification(message.payload).map(Removal::address);
        future::ready(item)
    }))
}

/// The effect of a notification on the bound VIPs.
enum Removal {
    /// This address or its local route was removed.
    Address(IpAddr),
    /// Any VIP may be affected.
    VerifyAll,
}

impl Removal {
    const fn address(self) -> Option<IpAddr> {
        match self {
            Self::Address(address) => Some(address),
            Self::VerifyAll => None,
        }
    }
}

/// Returns `None` if the notification affects no VIP.
fn classify_notification(payload: NetlinkPayload<RouteNetlinkMessage>) -> Option<Removal> {
    let message = match payload {
        NetlinkPayload::InnerMessage(message) => message,
        // Notifications were lost.
        NetlinkPayload::Overrun(_) => return Some(Removal::VerifyAll),
        _ => return None,
    };
    match message {
        // The node's IPv4 addresses determine the scope and order of VIPs.
        RouteNetlinkMessage::NewAddress(message) | RouteNetlinkMessage::DelAddress(message)
            if message.header.family == AddressFamily::Inet && is_node_address(&message) =>
        {
            Some(Removal::VerifyAll)
        }
        RouteNetlinkMessage::DelAddress(message) => {
            let address = address_of(&message)?;
            // An anchor takes its routes with it.
            if address == ANCHOR { Some(Removal::VerifyAll) } else { Some(Removal::Address(address)) }
        }
        RouteNetlinkMessage::DelRoute(message) => {
            LocalRoute::read(&message).map(|route| Removal::Address(route.address))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{expect, ip, isolate};
    use crate::net::testing::parse;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_removed_vip_is_named_and_a_change_that_may_affect_others_has_all_verified() {
        isolate();
        let mut removals = removals().unwrap();
        let cases = [
            ("address", "10.0.0.40/32 dev lo preferred_lft 0", vec![Some("10.0.0.40")]),
            ("address", "fd00::40/128 dev lo preferred_lft 0", vec![Some("fd00::40")]),
            ("route", "local 10.0.0.41 dev lo metric 7", vec![]),
            ("route", "local 10.0.0.42 dev lo metric 7 proto 118", vec![Some("10.0.0.42")]),
            ("address", "10.0.0.1/24 dev lo", vec![None, None]),
            ("address", "127.118.0.1/32 dev lo", vec![None]),
            ("route", "local fd00::42 dev lo metric 7 proto 118", vec![Some("fd00::42")]),
        ];
        for (kind, object, expected) in cases {
            ip(&format!("{kind} add {object}"));
            ip(&format!("{kind} del {object}"));
            for address in expected {
                assert_eq!(expect(object, removals.next()).await, Some(address.map(parse)), "{object}");
            }
        }
    }
}
