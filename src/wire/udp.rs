//! Encodes and decodes UDP datagrams with their IP headers (RFC 768, 791, 8200), for use on packet sockets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::reader::Reader;

/// The IP protocol number of UDP.
pub const UDP: u8 = 17;
/// The IPv4 TTL and the IPv6 hop limit.
const HOP_LIMIT: u8 = 64;
const UDP_HEADER_LENGTH: usize = 8;
/// The length of an IPv4 header without options.
const IPV4_HEADER_LENGTH: u16 = 20;
/// Version 4, a header of five 32-bit words, and TOS 0.
const IPV4_FIRST_WORD: u16 = 0x4500;
/// Version 6 and traffic class 0.
const IPV6_FIRST_WORD: u16 = 0x6000;
/// The IPv4 DF flag.
const DONT_FRAGMENT: u16 = 0x4000;
/// The IPv4 MF flag and fragment offset.
const FRAGMENT_MASK: u16 = 0x3fff;

/// A UDP datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram<'a> {
    /// The source, in the same address family as the destination.
    pub from: SocketAddr,
    /// The destination.
    pub to: SocketAddr,
    /// The UDP payload.
    pub payload: &'a [u8],
}

impl<'a> Datagram<'a> {
    /// Encodes the packet, starting with the IP header.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let length = u16::try_from(UDP_HEADER_LENGTH + self.payload.len()).unwrap_or(u16::MAX);
        let addresses = [octets(self.from.ip()), octets(self.to.ip())].concat();

        // The pseudo-headers of IPv4 and IPv6 sum to the same value as this layout.
        let pseudo_header = [&addresses[..], &[0, UDP], &length.to_be_bytes()].concat();
        let sum = match checksum(&[&pseudo_header, &self.udp_header(length, 0), self.payload].concat()) {
            // Zero means that there is no checksum (RFC 768).
            0 => u16::MAX,
            sum => sum,
        };

        let ip_header = match self.to {
            SocketAddr::V4(_) => {
                let header_sum = checksum(&ipv4_header(length, &addresses, 0));
                ipv4_header(length, &addresses, header_sum)
            }
            SocketAddr::V6(_) => ipv6_header(length, &addresses),
        };
        [&ip_header, &self.udp_header(length, sum), self.payload].concat()
    }

    fn udp_header(&self, length: u16, checksum: u16) -> Vec<u8> {
        [self.from.port(), self.to.port(), length, checksum].map(u16::to_be_bytes).concat()
    }

    /// Decodes a packet that starts with an IP header. Returns `None` if it is truncated, fragmented or not UDP.
    /// Checksums are not verified, because checksum offload leaves them unset on virtual links.
    #[must_use]
    pub fn decode(packet: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(packet);
        let first = reader.u8()?;
        let version = first >> 4;
        let ipv4_header_words = first & 0x0f;
        let (from, to) = match version {
            4 => decode_ipv4_header(&mut reader, ipv4_header_words)?,
            6 => decode_ipv6_header(&mut reader)?,
            _ => return None,
        };
        let from = SocketAddr::new(from, reader.u16()?);
        let to = SocketAddr::new(to, reader.u16()?);
        let length = usize::from(reader.u16()?).checked_sub(UDP_HEADER_LENGTH)?;
        let _checksum = reader.u16()?;
        Some(Self { from, to, payload: reader.take(length)? })
    }
}

fn ipv4_header(udp_length: u16, addresses: &[u8], checksum: u16) -> Vec<u8> {
    let total_length = IPV4_HEADER_LENGTH + udp_length;
    let identification = 0;
    let ttl_and_protocol = u16::from_be_bytes([HOP_LIMIT, UDP]);
    let words = [IPV4_FIRST_WORD, total_length, identification, DONT_FRAGMENT, ttl_and_protocol, checksum];
    [&words.map(u16::to_be_bytes).concat(), addresses].concat()
}

fn ipv6_header(udp_length: u16, addresses: &[u8]) -> Vec<u8> {
    let flow_label = 0;
    let words = [IPV6_FIRST_WORD, flow_label, udp_length, u16::from_be_bytes([UDP, HOP_LIMIT])];
    [&words.map(u16::to_be_bytes).concat(), addresses].concat()
}

/// Reads an IPv4 header of `words` 32-bit words, after its first octet. Returns the source and destination.
fn decode_ipv4_header(reader: &mut Reader<'_>, words: u8) -> Option<(IpAddr, IpAddr)> {
    let _service_length_and_id = reader.take(5)?;
    let fragment = reader.u16()?;
    let [_ttl, protocol] = reader.array()?;
    let _checksum = reader.u16()?;
    let source = Ipv4Addr::from(reader.array::<4>()?);
    let destination = Ipv4Addr::from(reader.array::<4>()?);
    let header_length = usize::from(words) * size_of::<u32>();
    let _options = reader.take(header_length.checked_sub(IPV4_HEADER_LENGTH.into())?)?;

    if fragment & FRAGMENT_MASK != 0 || protocol != UDP {
        return None;
    }
    Some((source.into(), destination.into()))
}

/// Reads an IPv6 header, after its first octet. Returns the source and destination.
fn decode_ipv6_header(reader: &mut Reader<'_>) -> Option<(IpAddr, IpAddr)> {
    let _flow_and_length = reader.take(5)?;
    let [next_header, _hop_limit] = reader.array()?;
    let source = Ipv6Addr::from(reader.array::<16>()?);
    let destination = Ipv6Addr::from(reader.array::<16>()?);

    if next_header != UDP {
        return None;
    }
    Some((source.into(), destination.into()))
}

pub fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(v4) => v4.octets().to_vec(),
        IpAddr::V6(v6) => v6.octets().to_vec(),
    }
}

/// The Internet checksum (RFC 1071).
pub fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| match *pair {
        [high, low] => u16::from_be_bytes([high, low]),
        [high] => u16::from_be_bytes([high, 0]),
        _ => 0,
    });
    let mut sum: u64 = words.map(u64::from).sum();
    // One's complement addition adds the carries back in.
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn packets_match_captures_from_the_kernel() {
        let hex = |from: &str, to: &str| {
            let datagram = Datagram { from: from.parse().unwrap(), to: to.parse().unwrap(), payload: b"abc" };
            let packet = datagram.encode();
            assert_eq!(Datagram::decode(&packet), Some(datagram));
            packet.iter().map(|octet| format!("{octet:02x}")).collect::<String>()
        };
        assert_eq!(
            hex("0.0.0.0:68", "255.255.255.255:67"),
            "4500001f0000400040113acf00000000ffffffff00440043000b3aef616263"
        );
        assert_eq!(
            hex("[fe80::1]:546", "[ff02::1:2]:547"),
            "60000000000b1140fe800000000000000000000000000001ff02000000000000000000000001000202220223000b39a9616263"
        );
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_or_discarded(bytes: Vec<u8>) {
            let _ = Datagram::decode(&bytes);
            let datagram = Datagram { from: "192.0.2.1:1".parse()?, to: "192.0.2.2:2".parse()?, payload: &bytes };
            let packet = datagram.encode();
            prop_assert_eq!(Datagram::decode(&packet), Some(datagram));
        }
    }
}
