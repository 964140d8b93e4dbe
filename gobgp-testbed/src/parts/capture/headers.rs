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

    pub const TOTAL_LENGTH: usize = 2;
    pub const TTL: usize = 8;
    pub const PROTOCOL: usize = 9;
    pub const SOURCE: usize = 12;
    pub const DESTINATION: usize = 16;

    /// The length of the header, which the first octet gives in 32-bit words.
    pub fn header_len(packet: &[u8]) -> Option<usize> {
        Some(usize::from(packet.first()? & 0x0f) * 4)
    }

    pub fn address(packet: &[u8], at: usize) -> Option<IpAddr> {
        super::read::<4>(packet, at).map(IpAddr::from)
    }
}

/// The IPv6 header (RFC 8200 §3). The constants are offsets.
mod ipv6 {
    use std::net::IpAddr;

    pub const PAYLOAD_LENGTH: usize = 4;
    pub const NEXT_HEADER: usize = 6;
    pub const SOURCE: usize = 8;
    pub const DESTINATION: usize = 24;
    pub const PAYLOAD: usize = 40;

    pub fn address(packet: &[u8], at: usize) -> Option<IpAddr> {
        super::read::<16>(packet, at).map(IpAddr::from)
    }
}

/// The TCP header (RFC 9293 §3.1): the offsets of its fields, and its flags.
pub(super) mod tcp {
    pub const SOURCE_PORT: usize = 0;
    pub const DESTINATION_PORT: usize = 2;
    pub const SEQUENCE: usize = 4;
    pub const DATA_OFFSET: usize = 12;
    pub const FLAGS: usize = 13;

    pub const FIN: u8 = 0x01;
    pub const SYN: u8 = 0x02;
    pub const RESET: u8 = 0x04;
    pub const ACK: u8 = 0x10;

    /// The length of the header, which the data offset gives in 32-bit words.
    pub fn header_len(segment: &[u8]) -> Option<usize> {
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
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub sequence: u32,
    pub flags: u8,
    /// The header and the payload.
    pub bytes: &'a [u8],
    /// The payload alone.
    pub data: &'a [u8],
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
