//! A copy of the host's addresses and of vipcast's local routes, so that binding one address does not list all.
//!
//! The kernel queues a notification before it acknowledges a change, so reading the queue brings the copy up to date.
//! Nothing reads it in between. If it overflows, or a change is not reported in full, the copy is loaded again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::net::IpAddr;

use libc::{RTM_DELADDR, RTM_DELROUTE, RTM_NEWADDR, RTM_NEWROUTE};
use rtnetlink::packet_core::{NetlinkBuffer, Parseable as _};
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, AddressScope};
use rtnetlink::packet_route::route::RouteMessage;
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;
use socket2::SockRef;

use super::listed::AddressEntry;
use super::local_route::LocalRoute;
use super::mark::{
    PROTOCOL, address_of, has_foreign_lifetime, is_host, is_never_source, is_node_address, metric, owner_of,
};
use super::monitor::{Match, filter_accepting};
use super::{ANCHOR, Error, dump};
use vipcast_base::ip_version::IpVersion;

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
    SockRef::from(&socket).attach_filter(&filter_accepting(&matches))?;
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

/// All records by address.
#[derive(Debug)]
struct AddressTable {
    /// The number of this process.
    owner: u32,
    records: BTreeMap<IpAddr, Vec<Record>>,
    /// The node's own addresses by interface and IP version, and then by position.
    node_addresses: BTreeMap<(u32, IpVersion), BTreeMap<usize, IpAddr>>,
    /// The addresses with a record that [is in a subnet](Record::is_in_subnet).
    subnets: BTreeSet<IpAddr>,
    /// The position for the next new address. Positions only order the records, so they may have gaps.
    next_position: usize,
}

impl AddressTable {
    /// `records` is in the kernel's order.
    fn new(owner: u32, records: Vec<Record>) -> Self {
        let mut table = Self {
            owner,
            records: BTreeMap::new(),
            node_addresses: BTreeMap::new(),
            subnets: BTreeSet::new(),
            next_position: records.len(),
        };
        for (position, record) in records.into_iter().enumerate() {
            table.insert(record, position);
        }
        table
    }

    /// Adds or updates a record. Fails if its position in the kernel's list cannot be derived.
    fn add(&mut self, record: Record) -> Result<(), Outdated> {
        // Records do not store the peer, so those of a point-to-point link cannot be told apart.
        if record.has_peer {
            return Err(Outdated);
        }
        let stored = self.take(&record);

        // The kernel appends an IPv4 address only if its scope is global. The position of this process's own does not
        // matter here, because they are verified against a new list.
        let has_narrow_scope = record.address.is_ipv4() && record.entry.scope != AddressScope::Universe;
        let may_have_moved = stored.is_none() || record.entry.is_node_address;
        let is_own = record.metric == Some(self.owner);
        if has_narrow_scope && may_have_moved && !is_own {
            return Err(Outdated);
        }

        // An update keeps its position, and a new address comes last.
        let position = stored.map_or(self.next_position, |stored| stored.entry.position);
        self.insert(record, position);
        self.next_position += 1;
        Ok(())
    }

    /// Removes a record. Fails if the kernel may have removed more than it reported.
    fn remove(&mut self, record: &Record) -> Result<(), Outdated> {
        // The kernel removes the routes of an anchor without reporting them.
        if record.has_peer || record.address == ANCHOR {
            return Err(Outdated);
        }
        self.take(record);
        Ok(())
    }

    /// The records of `addresses`, of the first other node address of each interface, and of the node's subnets.
    /// The first node address decides the placement of a VIP, and the subnets decide its prefix length.
    fn select(&self, addresses: &BTreeSet<IpAddr>) -> Vec<Record> {
        let interfaces = self.node_addresses.values();
        let first_node_addresses =
            interfaces.filter_map(|by_position| by_position.values().find(|address| !addresses.contains(address)));
        let keys: BTreeSet<&IpAddr> = addresses.iter().chain(first_node_addresses).chain(&self.subnets).collect();
        let records = keys.into_iter().filter_map(|address| self.records.get(address));
        records.flatten().copied().collect()
    }

    fn insert(&mut self, mut record: Record, position: usize) {
        record.entry.position = position;
        if record.entry.is_node_address {
            self.node_addresses.entry(interface_key(&record)).or_default().insert(position, record.address);
        }
        if record.is_in_subnet() {
            self.subnets.insert(record.address);
        }
        // Nearly every address has one record.
        self.records.entry(record.address).or_insert_with(|| Vec::with_capacity(1)).push(record);
    }

    /// Removes and returns the known version of a record.
    fn take(&mut self, record: &Record) -> Option<Record> {
        let records = self.records.get_mut(&record.address)?;
        let index = records.iter().position(|stored| stored.is_same(record))?;
        let stored = records.remove(index);
        if !records.iter().any(Record::is_in_subnet) {
            self.subnets.remove(&record.address);
        }
        if records.is_empty() {
            self.records.remove(&record.address);
        }

        let interface = interface_key(&stored);
        if let Some(by_position) = self.node_addresses.get_mut(&interface) {
            by_position.remove(&stored.entry.position);
            if by_position.is_empty() {
                self.node_addresses.remove(&interface);
            }
        }
        Some(stored)
    }
}

/// A notification does not describe its change in full, so everything has to be listed again.
#[derive(Debug, PartialEq, Eq)]
struct Outdated;

/// What the kernel says about an address on one interface, or about one local route.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) address: IpAddr,
    /// Only the fields that depend neither on the configuration nor on which processes are running.
    pub(super) entry: AddressEntry,
    /// The vipcast that has marked it.
    pub(super) owner: Option<u32>,
    /// Holds the owner's number even on kernels that do not store the rest of the mark.
    pub(super) metric: Option<u32>,
    /// Whether it is a /32 or /128.
    pub(super) is_host: bool,
    pub(super) is_deprecated: bool,
    /// Whether its lifetime shows that neither vipcast nor kube-vip has bound it.
    pub(super) has_foreign_lifetime: bool,
    /// Whether it belongs to a point-to-point link, which can have it once for each peer.
    has_peer: bool,
}

impl Record {
    pub(super) fn of_address(message: &AddressMessage) -> Option<Self> {
        let address = address_of(message)?;
        let is_secondary = message.header.flags.contains(AddressHeaderFlags::Secondary);
        let entry = AddressEntry {
            index: message.header.index,
            length: message.header.prefix_len,
            scope: message.header.scope,
            is_node_address: is_node_address(message),
            is_never_source: is_never_source(message),
            is_primary: address.is_ipv4() && !is_host(message) && !is_secondary,
            has_lifetime: !message.header.flags.contains(AddressHeaderFlags::Permanent),
            ..AddressEntry::default()
        };
        let is_peer =
            |attribute: &AddressAttribute| matches!(attribute, AddressAttribute::Address(ip) if *ip != address);
        Some(Self {
            address,
            entry,
            owner: owner_of(message),
            metric: metric(message),
            is_host: is_host(message),
            is_deprecated: message.header.flags.contains(AddressHeaderFlags::Deprecated),
            has_foreign_lifetime: has_foreign_lifetime(message),
            has_peer: message.attributes.iter().any(is_peer),
        })
    }

    fn of_route(route: LocalRoute) -> Self {
        Self {
            address: route.address,
            entry: AddressEntry { route_of: Some(route.owner), ..AddressEntry::default() },
            owner: Some(route.owner),
            metric: Some(route.owner),
            is_host: true,
            is_deprecated: false,
            has_foreign_lifetime: false,
            has_peer: false,
        }
    }

    /// Whether both describe the same kernel object, given that the addresses are equal.
    fn is_same(&self, other: &Self) -> bool {
        self.entry.index == other.entry.index
            && self.entry.length == other.entry.length
            && self.entry.route_of == other.entry.route_of
    }

    /// Whether it gives the node an IPv4 subnet, in which a VIP may have a shorter prefix than /32.
    const fn is_in_subnet(&self) -> bool {
        self.address.is_ipv4() && !self.is_host && !self.is_deprecated && self.owner.is_none()
    }
}

const fn interface_key(record: &Record) -> (u32, IpVersion) {
    (record.entry.index, IpVersion::of(record.address))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use rand::{RngExt as _, SeedableRng as _};

    use super::*;
    use crate::net::interface::LOOPBACK;

    #[tokio::test]
    async fn a_refresh_does_not_wait_for_notifications() {
        let localhost = IpAddr::from([127, 0, 0, 1]);
        let cache = AddressCache::load(1).await.unwrap().refresh().unwrap();
        assert!(cache.select(&[localhost].into()).iter().any(|record| record.address == localhost));
    }

    const OWNER: u32 = 7;
    // Interface indexes.
    const ETH: u32 = 2;
    const IPVS: u32 = 3;

    fn ip(number: u32) -> IpAddr {
        Ipv4Addr::from_bits(0x0a00_0000 + number).into()
    }

    fn message(address: IpAddr, length: u8, index: u32) -> AddressMessage {
        let mut message = AddressMessage::default();
        message.header.index = index;
        message.header.prefix_len = length;
        message.attributes.push(AddressAttribute::Local(address));
        message
    }

    fn record(number: u32, length: u8, index: u32) -> Record {
        Record::of_address(&message(ip(number), length, index)).unwrap()
    }

    #[test]
    fn a_lookup_among_thousands_of_addresses_returns_a_few() {
        // The node's address, and the Service addresses of kube-proxy in IPVS mode.
        let records = [record(1, 24, ETH)].into_iter().chain((10..5000).map(|number| record(number, 32, IPVS)));
        let table = AddressTable::new(OWNER, records.collect());
        let selected =
            |number| -> Vec<_> { table.select(&[ip(number)].into()).iter().map(|record| record.address).collect() };
        // Each lookup also returns the first other address of both interfaces.
        assert_eq!(selected(77), [1, 10, 77].map(ip));
        assert_eq!(selected(10), [1, 10, 11].map(ip));
    }

    #[test]
    fn changes_that_are_not_reported_in_full_outdate_the_table() {
        let mut table = AddressTable::new(OWNER, Vec::new());
        let with_host_scope = |address, metric: Option<u32>| {
            let mut message = message(address, 32, LOOPBACK);
            message.header.scope = AddressScope::Host;
            message.attributes.extend(metric.map(AddressAttribute::RoutePriority));
            Record::of_address(&message).unwrap()
        };
        assert_eq!(table.add(with_host_scope(ip(1), Some(OWNER))), Ok(()));
        assert_eq!(table.add(with_host_scope(ip(2), None)), Err(Outdated));

        let anchor = with_host_scope(ANCHOR, None);
        let mut table = AddressTable::new(OWNER, vec![anchor]);
        assert_eq!(table.add(anchor), Ok(()));
        assert_eq!(table.remove(&anchor), Err(Outdated));
    }

    #[test]
    fn notifications_give_the_same_table_as_a_new_list() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut listed: Vec<Record> = Vec::new();
        let mut table = AddressTable::new(OWNER, Vec::new());
        for step in 0..2000 {
            let number = random.random_range(0..6);
            let changed = match random.random_range(0..4) {
                0 => Record::of_route(LocalRoute { address: ip(number), owner: random.random_range(1..3) }),
                1 => record(number, 24, random.random_range(ETH..=IPVS)),
                _ => record(number, 32, random.random_range(ETH..=IPVS)),
            };
            let is_changed = |stored: &Record| stored.address == changed.address && stored.is_same(&changed);
            if random.random_bool(0.3) {
                table.add(changed).unwrap();
                if !listed.iter().any(is_changed) {
                    listed.push(changed);
                }
            } else {
                table.remove(&changed).unwrap();
                listed.retain(|stored| !is_changed(stored));
            }

            let query = BTreeSet::from([ip(random.random_range(0..6))]);
            let selected = |table: &AddressTable| -> Vec<_> {
                let mut records = table.select(&query);
                records.sort_by_key(|record| record.entry.position);
                records
                    .iter()
                    .map(|record| (record.address, record.entry.index, record.entry.length, record.owner))
                    .collect()
            };
            assert_eq!(selected(&table), selected(&AddressTable::new(OWNER, listed.clone())), "step {step}");
        }
    }
}
