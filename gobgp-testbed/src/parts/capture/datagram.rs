//! Captured IPv4 UDP datagrams.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;

use super::Capture;
use super::headers::{ETHERNET_HEADER_LEN, ETHERTYPE_IPV4, ETHERTYPE_OFFSET, ipv4, read_u16};
use super::pcap::frames;
use crate::clock;

/// The IP protocol number of UDP.
const PROTOCOL_UDP: u8 = 17;
/// The offset of the destination port in a UDP header.
const DESTINATION_PORT_OFFSET: usize = 2;

/// A UDP datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Datagram {
    /// The capture time, on the clock of [`clock::now`].
    pub at: Duration,
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The receiver's port.
    pub port: u16,
    /// The TTL at the point of capture.
    pub ttl: u8,
}

impl Capture {
    /// All UDP datagrams over IPv4 since the start, oldest first.
    ///
    /// # Errors
    /// As [`Capture::events`].
    pub fn datagrams(&self) -> Result<Vec<Datagram>> {
        let file = self.read_file()?;
        let mut datagrams = Vec::new();
        for (timestamp, frame) in frames(&file)? {
            datagrams.extend(parse_datagram(clock::from_wall(timestamp), frame));
        }
        Ok(datagrams)
    }
}

/// Returns `None` unless the frame carries UDP over IPv4.
fn parse_datagram(at: Duration, frame: &[u8]) -> Option<Datagram> {
    let packet = frame.get(ETHERNET_HEADER_LEN..)?;
    if read_u16(frame, ETHERTYPE_OFFSET)? != ETHERTYPE_IPV4 || *packet.get(ipv4::PROTOCOL)? != PROTOCOL_UDP {
        return None;
    }

    Some(Datagram {
        at,
        from: ipv4::address(packet, ipv4::SOURCE)?,
        to: ipv4::address(packet, ipv4::DESTINATION)?,
        port: read_u16(packet, ipv4::header_len(packet)? + DESTINATION_PORT_OFFSET)?,
        ttl: *packet.get(ipv4::TTL)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::capture::headers::PROTOCOL_TCP;

    #[test]
    fn parses_only_udp() {
        let frame = |protocol| {
            // Ethernet: two MAC addresses and the type.
            let mut frame = vec![0; 12];
            frame.extend([0x08, 0x00]);
            // IPv4 with TTL 62.
            frame.extend([0x45, 0, 0, 28, 0, 0, 0, 0, 62, protocol, 0, 0]);
            frame.extend([10, 77, 0, 11, 10, 78, 0, 1]);
            // UDP to port 4784, without a payload.
            frame.extend([0xc0, 0, 0x12, 0xb0, 0, 8, 0, 0]);
            frame
        };
        let at = Duration::from_secs(1);
        let expected = Datagram { at, from: [10, 77, 0, 11].into(), to: [10, 78, 0, 1].into(), port: 4784, ttl: 62 };
        assert_eq!(parse_datagram(at, &frame(PROTOCOL_UDP)), Some(expected));
        assert_eq!(parse_datagram(at, &frame(PROTOCOL_TCP)), None);
    }
}
