//! Parses the Ethernet, IP and TCP headers of a captured frame.

use std::net::{IpAddr, SocketAddr};

pub(super) const ETHERTYPE_OFFSET: usize = 12;
pub(super) const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;
pub(super) const ETHERNET_HEADER_LEN: usize = 14;

/// The IP protocol number of TCP.
pub(super) const PROTOCOL_TCP: u8 = 6;

/// The IPv4 header (RFC 791 §3.1). The constants are offsets.
pub(in crate::parts) mod ipv4 {
    use std::net::IpAddr;

    pub(in crate::parts) const TOTAL_LENGTH: usize = 2;
    pub(in crate::parts) const TTL: usize = 8;
    pub(in crate::parts) const PROTOCOL: usize = 9;
    pub(in crate::parts) const SOURCE: usize = 12;
    pub(in crate::parts) const DESTINATION: usize = 16;

    /// The length of the header, which the first octet gives in 32-bit words.
    pub(in crate::parts) fn header_len(packet: &[u8]) -> Option<usize> {
        Some(usize::from(packet.first()? & 0x0f) * 4)
    }

    pub(in crate::parts) fn address(packet: &[u8], at: usize) -> Option<IpAddr> {
        super::read::<4>(packet, at).map(IpAddr::from)
    }
}

/// The IPv6 header (RFC 8200 §3). The constants are offsets.
mod ipv6 {
    use std::net::IpAddr;

    pub(super) const PAYLOAD_LENGTH: usize = 4;
    pub(super) const NEXT_HEADER: usize = 6;
    pub(super) const SOURCE: usize = 8;
    pub(super) const DESTINATION: usize = 24;
    pub(super) const PAYLOAD: usize = 40;

    pub(super) fn address(packet: &[u8], at: usize) -> Option<IpAddr> {
        super::read::<16>(packet, at).map(IpAddr::from)
    }
}

/// The TCP header (RFC 9293 §3.1): the offsets of its fields, and its flags.
pub(super) mod tcp {
    pub(in crate::parts::capture) const SOURCE_PORT: usize = 0;
    pub(in crate::parts::capture) const DESTINATION_PORT: usize = 2;
    pub(in crate::parts::capture) const SEQUENCE: usize = 4;
    pub(in crate::parts::capture) const DATA_OFFSET: usize = 12;
    pub(in crate::parts::capture) const FLAGS: usize = 13;

    pub(in crate::parts::capture) const FIN: u8 = 0x01;
    pub(in crate::parts::capture) const SYN: u8 = 0x02;
    pub(in crate::parts::capture) const RESET: u8 = 0x04;
    pub(in crate::parts::capture) const ACK: u8 = 0x10;

    /// The length of the header, which the data offset gives in 32-bit words.
    pub(in crate::parts::capture) fn header_len(segment: &[u8]) -> Option<usize> {
        Some(usize::from(segment.get(DATA_OFFSET)? >> 4) * 4)
    }
}

/// An IP packet that carries TCP.
struct TcpPacket<'a> {
    source: IpAddr,
    destination: IpAddr,
    /// Ends where the IP header says, because Ethernet pads short frames.
    payload: &'a [u8],
}

impl<'a> TcpPacket<'a> {
    fn parse_ipv4(packet: &'a [u8]) -> Option<Self> {
        if *packet.get(ipv4::PROTOCOL)? != PROTOCOL_TCP {
            return None;
        }
        let total_len = usize::from(read_u16(packet, ipv4::TOTAL_LENGTH)?);
        Some(Self {
            source: ipv4::address(packet, ipv4::SOURCE)?,
            destination: ipv4::address(packet, ipv4::DESTINATION)?,
            payload: packet.get(ipv4::header_len(packet)?..total_len)?,
        })
    }

    fn parse_ipv6(packet: &'a [u8]) -> Option<Self> {
        if *packet.get(ipv6::NEXT_HEADER)? != PROTOCOL_TCP {
            return None;
        }
        let payload_len = usize::from(read_u16(packet, ipv6::PAYLOAD_LENGTH)?);
        Some(Self {
            source: ipv6::address(packet, ipv6::SOURCE)?,
            destination: ipv6::address(packet, ipv6::DESTINATION)?,
            payload: packet.get(ipv6::PAYLOAD..ipv6::PAYLOAD + payload_len)?,
        })
    }
}

/// A TCP segment with its endpoints.
pub(super) struct Segment<'a> {
    pub(in crate::parts::capture) from: SocketAddr,
    pub(in crate::parts::capture) to: SocketAddr,
    pub(in crate::parts::capture) sequence: u32,
    pub(in crate::parts::capture) flags: u8,
    /// The header and the payload.
    pub(in crate::parts::capture) bytes: &'a [u8],
    /// The payload alone.
    pub(in crate::parts::capture) data: &'a [u8],
}

impl<'a> Segment<'a> {
    /// The TCP segment in an Ethernet frame, or `None` for any other protocol.
    pub(super) fn parse(frame: &'a [u8]) -> Option<Self> {
        let packet = frame.get(ETHERNET_HEADER_LEN..)?;
        let packet = match read_u16(frame, ETHERTYPE_OFFSET)? {
            ETHERTYPE_IPV4 => TcpPacket::parse_ipv4(packet)?,
            ETHERTYPE_IPV6 => TcpPacket::parse_ipv6(packet)?,
            _ => return None,
        };

        let bytes = packet.payload;
        Some(Self {
            from: SocketAddr::new(packet.source, read_u16(bytes, tcp::SOURCE_PORT)?),
            to: SocketAddr::new(packet.destination, read_u16(bytes, tcp::DESTINATION_PORT)?),
            sequence: u32::from_be_bytes(read(bytes, tcp::SEQUENCE)?),
            flags: *bytes.get(tcp::FLAGS)?,
            bytes,
            data: bytes.get(tcp::header_len(bytes)?..)?,
        })
    }
}

/// The `N` octets at this offset.
pub(super) fn read<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..at + N)?.try_into().ok()
}

/// The 16-bit field in network byte order at this offset.
pub(super) fn read_u16(bytes: &[u8], at: usize) -> Option<u16> {
    read(bytes, at).map(u16::from_be_bytes)
}
