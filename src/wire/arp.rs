//! ARP for IPv4 over Ethernet (RFC 826), with the probes and announcements of RFC 5227. Pure.

use std::fmt;
use std::net::Ipv4Addr;

use super::reader::Reader;

/// An Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac(pub [u8; 6]);

impl Mac {
    /// The all-zero target address of a request.
    pub const UNKNOWN: Self = Self([0; 6]);
    /// The broadcast address.
    pub const BROADCAST: Self = Self([0xff; 6]);
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

/// The ARP opcode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// An ARP Request.
    Request,
    /// An ARP Reply.
    Reply,
}

/// An ARP packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The ARP opcode.
    pub operation: Operation,
    /// The sender hardware and protocol addresses.
    pub sender: (Mac, Ipv4Addr),
    /// The target hardware and protocol addresses.
    pub target: (Mac, Ipv4Addr),
}

/// The length of an ARP packet, in octets.
pub const LENGTH: usize = 28;

/// Ethernet, IPv4, and the lengths of their addresses.
const HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const OPCODE_REQUEST: u16 = 1;
const OPCODE_REPLY: u16 = 2;

impl Packet {
    /// An ARP Probe, which tests whether `address` is in use without claiming it (RFC 5227 §2.1.1).
    #[must_use]
    pub const fn probe(mac: Mac, address: Ipv4Addr) -> Self {
        let sender = (mac, Ipv4Addr::UNSPECIFIED);
        Self { operation: Operation::Request, sender, target: (Mac::UNKNOWN, address) }
    }

    /// An ARP Announcement (gratuitous ARP) for `address` (RFC 5227 §2.3). A request updates existing cache entries,
    /// but some routers accept only a reply.
    #[must_use]
    pub const fn announcement(operation: Operation, mac: Mac, address: Ipv4Addr) -> Self {
        let target = match operation {
            Operation::Request => Mac::UNKNOWN,
            Operation::Reply => mac,
        };
        Self { operation, sender: (mac, address), target: (target, address) }
    }

    /// Encodes the packet.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let operation = match self.operation {
            Operation::Request => OPCODE_REQUEST,
            Operation::Reply => OPCODE_REPLY,
        };
        let mut bytes = HEADER.to_vec();
        bytes.extend(operation.to_be_bytes());
        for (mac, address) in [self.sender, self.target] {
            bytes.extend(mac.0);
            bytes.extend(address.octets());
        }
        bytes
    }

    /// Decodes a packet, ignoring padding. Returns `None` unless it is a complete Ethernet/IPv4 request or reply.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        if reader.array() != Some(HEADER) {
            return None;
        }
        let operation = match reader.u16()? {
            OPCODE_REQUEST => Operation::Request,
            OPCODE_REPLY => Operation::Reply,
            _ => return None,
        };
        let sender = (Mac(reader.array()?), Ipv4Addr::from(reader.array::<4>()?));
        let target = (Mac(reader.array()?), Ipv4Addr::from(reader.array::<4>()?));
        Some(Self { operation, sender, target })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0x4d, 0x0b]);

    #[test]
    fn packets_follow_rfc_826() {
        let address = Ipv4Addr::new(192, 0, 2, 7);
        let hex = |packet: Packet| packet.encode().iter().map(|octet| format!("{octet:02x}")).collect::<String>();
        let packets = [
            Packet::probe(MAC, address),
            Packet::announcement(Operation::Request, MAC, address),
            Packet::announcement(Operation::Reply, MAC, address),
        ];
        let expected = [
            "0001 0800 06 04 0001 020000004d0b 00000000 000000000000 c0000207",
            "0001 0800 06 04 0001 020000004d0b c0000207 000000000000 c0000207",
            "0001 0800 06 04 0002 020000004d0b c0000207 020000004d0b c0000207",
        ];
        assert_eq!(packets.map(hex), expected.map(|text| text.replace(' ', "")));
        for packet in packets {
            assert_eq!(Packet::decode(&[packet.encode(), vec![0; 18]].concat()), Some(packet));
        }
        assert_eq!(MAC.to_string(), "02:00:00:00:4d:0b");
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_discarded(bytes: Vec<u8>) {
            let _ = Packet::decode(&bytes);
            let packet = Packet::decode(&[&HEADER[..], &bytes].concat());
            prop_assert!(packet.is_none_or(|packet| [&HEADER[..], &bytes].concat().starts_with(&packet.encode())));
        }
    }
}
