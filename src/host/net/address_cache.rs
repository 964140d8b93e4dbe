//! A copy of the host's addresses and of vipcast's local routes, so that binding one address does not list all.
//!
//! The kernel queues a notification before it acknowledges a change, so reading the queue brings the copy up to date.
//! Nothing reads it in between. If it overflows, or a change is not reported in full, the copy is loaded again.

mod table;

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::net::IpAddr;

use libc::{RTM_DELADDR, RTM_DELROUTE, RTM_NEWADDR, RTM_NEWROUTE};
use rtnetlink::packet_core::{NetlinkBuffer, Parseable as _};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::AddressMessage;
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use socket2::SockRef;

pub(super) use self::table::Record;
use self::table::{AddressTable, Outdated};
use super::ip_version::IpVersion;
use super::local_route::LocalRoute;
use super::mark::PROTOCOL;
use super::monitor::filter::{Match, accepting};
use super::{ANCHOR, Error, dump};

/// Each notification is a datagram of a few hundred bytes.
const BUFFER_SIZE: usize = 4096;
/// More than a receive buffer holds. The limit ends the loop under a flood.
const MAX_NOTIFICATIONS: usize = 2000;

/// A copy of the kernel's addresses and local routes, with the socket that queues their later changes.
#[derive(Debug)]
pub(super) struct AddressCache {
    socket: Socket,
    table: AddressTable,
}

impl AddressCache {
    /// Subscribes and then lists, so that no change is missed. `owner` is the number of this process.
    pub(super) async fn load(owner: u32) -> Result<Self, Error> {
        let socket = subscribe()?;
        Ok(Self { socket, table: AddressTable::new(owner, list().await?) })
    }

    /// Applies the queued notifications without blocking. Returns `None` if the copy has to be loaded again.
    pub(super) fn refresh(mut self) -> Option<Self> {
        let mut buffer = [0; BUFFER_SIZE];
        for _ in 0..MAX_NOTIFICATIONS {
            let result = (&*SockRef::from(&self.socket)).read(&mut buffer);
            match result {
                Ok(length) => {
                    let datagram = buffer.get(..length)?;
                    self.apply(datagram).ok()?;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Some(self),
                // Notifications may have been lost, as when the queue overflows.
                Err(_) => return None,
            }
        }
        None
    }

    /// The records of these addresses, and of the node's addresses that decide how they are bound.
    pub(super) fn select(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Record> {
        self.table.select(addresses)
    }

    fn apply(&mut self, datagram: &[u8]) -> Result<(), Outdated> {
        let message = NetlinkBuffer::new_checked(datagram).map_err(|_| Outdated)?;
        let kind = message.message_type();
        let record = if matches!(kind, RTM_NEWADDR | RTM_DELADDR) {
            let address = AddressMessage::parse(message.payload()).map_err(|_| Outdated)?;
            Record::of_address(&address)
        } else {
            // The socket filter passes only addresses and routes.
            let route = RouteMessage::parse(message.payload()).map_err(|_| Outdated)?;
            LocalRoute::read(&route).map(Record::of_route)
        };
        match record {
            Some(record) if matches!(kind, RTM_NEWADDR | RTM_NEWROUTE) => self.table.add(record),
            Some(record) => self.table.remove(&record),
            None => Ok(()),
        }
    }
}

fn subscribe() -> io::Result<Socket> {
    use libc::{RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV6_ROUTE};

    let matches = [
        Match::any(RTM_NEWADDR),
        Match::any(RTM_DELADDR),
        Match::route(RTM_NEWROUTE, PROTOCOL),
        Match::route(RTM_DELROUTE, PROTOCOL),
    ];
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.set_non_blocking(true)?;
    SockRef::from(&socket).attach_filter(&accepting(&matches))?;
    socket.bind_auto()?;
    for group in [RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_ROUTE] {
        socket.add_membership(group)?;
    }
    Ok(socket)
}

/// Lists the addresses on all interfaces in the kernel's order, and the local routes of all vipcast processes.
pub(super) async fn list() -> Result<Vec<Record>, Error> {
    let mut records = dump::select_addresses(AddressFamily::Unspec, |message| Record::of_address(&message)).await?;
    let mut routes = LocalRoute::list(IpVersion::V6).await?;
    // For IPv4 the kernel also walks the main table, and without an anchor there is no route to find.
    if records.iter().any(|record| record.address == ANCHOR) {
        routes.extend(LocalRoute::list(IpVersion::V4).await?);
    }
    records.extend(routes.into_iter().map(Record::of_route));
    Ok(records)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refresh_does_not_wait_for_notifications() {
        let localhost = IpAddr::from([127, 0, 0, 1]);
        let cache = AddressCache::load(1).await.unwrap().refresh().unwrap();
        assert!(cache.select(&[localhost].into()).iter().any(|record| record.address == localhost));
    }
}
