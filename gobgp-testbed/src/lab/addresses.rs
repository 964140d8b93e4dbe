//! The lab's address plan: its networks, and the addresses and TTL of each node.
//!
//! The [parent module](super) has a diagram, and defines host numbers and node numbers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use crate::host::Host;

/// The number of nodes that every lab has.
pub(super) const NODES: u8 = 3;
/// The number of nodes after [`Lab::add_node`](super::Lab::add_node).
pub(super) const MAX_NODES: u8 = 4;
/// Node `n` has the default TTL `n` × 10 + 100, so the client can identify the node that answers a ping.
const NODE_TTL_STEP: u8 = 10;
const NODE_TTL_BASE: u8 = 100;
/// Host numbers up to this one are not used for nodes.
const NODE_HOST_BASE: u8 = 10;

/// The networks to which every node is connected.
pub(super) const NODE_NETS: [Net; 2] = [Net::Data, Net::Management];

/// One of the lab's networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Net {
    /// Nodes and routers: BGP and the traffic to the VIP.
    Data,
    /// Nodes, etcd and the testbed's own API calls.
    Management,
    /// The client and the routers that forward.
    Client,
    /// Behind the middle router.
    Far,
}

impl Net {
    pub(super) const ALL: [Self; 4] = [Self::Data, Self::Management, Self::Client, Self::Far];

    /// The second octet of the network's IPv4 addresses, which also appears in its IPv6 prefix and device names.
    fn octet(self) -> u8 {
        match self {
            Self::Data => 77,
            Self::Management => 78,
            Self::Client => 79,
            Self::Far => 80,
        }
    }

    pub(crate) fn bridge(self) -> String {
        format!("br{}", self.octet())
    }

    /// The device of every host on this network.
    #[must_use]
    pub fn device(self) -> &'static str {
        match self {
            Self::Data => "data0",
            Self::Management => "mgmt0",
            Self::Client => "client0",
            Self::Far => "far0",
        }
    }

    /// `10.<net>.0.<number>`.
    #[must_use]
    pub fn v4(self, number: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.octet(), 0, number)
    }

    /// `fd<net>::<number>`, both written in decimal digits.
    #[must_use]
    pub fn v6(self, number: u8) -> Ipv6Addr {
        Ipv6Addr::new(0xfd00 + binary_coded_decimal(self.octet()), 0, 0, 0, 0, 0, 0, binary_coded_decimal(number))
    }

    /// The name of the bridge port at the other end of a host's device.
    pub(super) fn port(self, host: &Host) -> String {
        format!("{}-{}", host.name(), self.octet())
    }

    /// Hosts with the same number get the same MAC address, so neighbor caches stay valid across scenarios.
    pub(crate) fn mac(self, number: u8) -> String {
        format!("02:00:00:00:{:02x}:{number:02x}", self.octet())
    }
}

/// The value whose hexadecimal digits are the decimal digits of `number`: 0x77 for 77.
fn binary_coded_decimal(number: u8) -> u16 {
    let hundreds = u16::from(number / 100);
    let tens = u16::from(number / 10 % 10);
    let ones = u16::from(number % 10);
    hundreds * 0x100 + tens * 0x10 + ones
}

/// The TTL with which node `number` sends its packets.
pub(super) const fn default_ttl(number: u8) -> u8 {
    NODE_TTL_BASE + NODE_TTL_STEP * number
}

/// The node that sent a packet which arrived with this TTL over at most nine routers.
#[must_use]
pub fn node_by_ttl(ttl: u8) -> Option<u8> {
    // Each router has decremented the TTL, so round up.
    let number = ttl.checked_sub(NODE_TTL_BASE)?.div_ceil(NODE_TTL_STEP);
    if (1..=MAX_NODES).contains(&number) { Some(number) } else { None }
}

/// The host number of node `number` on the data and management networks.
#[must_use]
pub const fn node_host_number(number: u8) -> u8 {
    NODE_HOST_BASE + number
}

/// The numbers of the three nodes that every lab has.
pub(crate) const fn node_numbers() -> RangeInclusive<u8> {
    1..=NODES
}

/// The node, of the three that every lab has, with this host number.
pub(crate) fn node_by_host_number(host_number: u8) -> Option<u8> {
    node_numbers().find(|node| node_host_number(*node) == host_number)
}

/// The node after this one among the three that every lab has: n2 after n1, and n1 after n3.
#[must_use]
pub const fn next_node(number: u8) -> u8 {
    number % NODES + 1
}

/// The IPv4 address of node `number` on the data network, which is also its router ID.
#[must_use]
pub fn node_ipv4(number: u8) -> Ipv4Addr {
    Net::Data.v4(node_host_number(number))
}

/// The BGP address of node `number`.
#[must_use]
pub fn node_address(number: u8) -> IpAddr {
    IpAddr::V4(node_ipv4(number))
}

/// The IPv6 address of node `number`.
#[must_use]
pub fn node_address6(number: u8) -> IpAddr {
    IpAddr::V6(Net::Data.v6(node_host_number(number)))
}

/// A node's address on the management network, which its API server and its etcd member use.
pub(crate) fn management_address(number: u8) -> Ipv4Addr {
    Net::Management.v4(node_host_number(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_use_decimal_host_numbers() {
        assert_eq!(Net::Data.v4(11).to_string(), "10.77.0.11");
        assert_eq!(Net::Data.v6(11).to_string(), "fd77::11");
        assert_eq!(Net::Far.v6(9).to_string(), "fd80::9");
    }

    #[test]
    fn ttl_identifies_the_node() {
        let nodes = [255, 138, 130, 129, 121, 120, 119, 110, 101, 100, 64].map(node_by_ttl);
        let none = None;
        assert_eq!(nodes, [none, Some(4), Some(3), Some(3), Some(3), Some(2), Some(2), Some(1), Some(1), none, none]);
    }
}
