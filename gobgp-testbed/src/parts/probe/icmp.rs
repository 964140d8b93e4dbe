//! The probe's helper process, which sends ICMP echo requests on a raw socket and prints the replies.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use socket2::{Domain, Protocol, Socket, Type};

use crate::clock;
use crate::parts::capture::headers::ipv4;

// The ICMP message types of RFC 792 and RFC 4443 §4.
const ECHO_REQUEST_V4: u8 = 8;
const ECHO_REPLY_V4: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;

// The fields of an echo message. The payload is the send time.
const CHECKSUM: Range<usize> = 2..4;
const IDENTIFIER: Range<usize> = 4..6;
const SEQUENCE: Range<usize> = 6..8;
const SEND_TIME: Range<usize> = 8..16;

/// The size of the receive buffer. It truncates only packets that are too long to be replies to this probe.
const MAX_PACKET_LEN: usize = 2048;

/// The main function of the helper: pings at this interval and prints the replies until it is killed.
///
/// # Errors
/// If raw sockets are not permitted or stdout is closed.
pub fn helper(target: IpAddr, interval: Duration) -> Result<()> {
    let (domain, protocol) = match target {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let mut socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    let sender = socket.try_clone()?;
    // A raw socket also receives the replies to other probes on this host. The identifier tells them apart.
    let id = u16::try_from(std::process::id() & 0xffff)?;
    thread::spawn(move || send_requests(&sender, target, id, interval));

    let mut packet = [0; MAX_PACKET_LEN];
    loop {
        let length = match socket.read(&mut packet) {
            // An ICMP unreachable message surfaces as a socket error, and only means that there is no reply.
            Err(error) if matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => {
                continue;
            }
            other => other?,
        };
        let received = clock::now().as_nanos();
        let reply = packet.get(..length).and_then(|bytes| parse_reply(bytes, target, id));
        if let Some(Echo { sent, ttl, sequence }) = reply {
            // Unbuffered, so that readers see each line immediately.
            writeln!(std::io::stdout(), "{sent} {received} {ttl} {sequence}")?;
        }
    }
}

fn send_requests(socket: &Socket, target: IpAddr, id: u16, interval: Duration) {
    let destination = SocketAddr::new(target, 0).into();
    let mut next_send_at = clock::now();
    for sequence in (0..=u16::MAX).cycle() {
        let sent = u64::try_from(clock::now().as_nanos()).unwrap_or(u64::MAX);
        // A request that cannot be sent counts as lost.
        let _ = socket.send_to(&echo_request(target, id, sequence, sent), &destination);
        next_send_at += interval;
        sleep(next_send_at.saturating_sub(clock::now()));
    }
}

/// An ICMP echo request (RFC 792, RFC 4443 §4.1) whose payload is the send time. For IPv6 the kernel adds the
/// checksum.
fn echo_request(target: IpAddr, id: u16, sequence: u16, sent: u64) -> Vec<u8> {
    let kind = if target.is_ipv4() { ECHO_REQUEST_V4 } else { ECHO_REQUEST_V6 };
    // The code is zero, and so is the checksum while it is computed.
    let mut packet = vec![kind, 0, 0, 0];
    packet.extend(id.to_be_bytes());
    packet.extend(sequence.to_be_bytes());
    packet.extend(sent.to_be_bytes());
    if target.is_ipv4() {
        let checksum = internet_checksum(&packet);
        packet.splice(CHECKSUM, checksum);
    }
    packet
}

/// The checksum of RFC 1071, for an even number of octets.
pub fn internet_checksum(bytes: &[u8]) -> [u8; 2] {
    let (words, _) = bytes.as_chunks::<2>();
    let sum: u32 = words.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    // Adding the carry can carry once more.
    let folded = (sum & 0xffff) + (sum >> 16);
    let folded = folded + (folded >> 16);
    let [.., high, low] = (!folded).to_be_bytes();
    [high, low]
}

/// The fields of an echo reply that the helper prints.
#[derive(Debug, PartialEq, Eq)]
struct Echo {
    /// The send time of the request, in nanoseconds since boot.
    sent: u64,
    /// The TTL of an IPv4 reply. It is 0 for IPv6, whose raw sockets do not deliver the IP header.
    ttl: u8,
    sequence: u16,
}

/// Parses a reply to one of our requests. IPv4 packets include the IP header.
fn parse_reply(packet: &[u8], target: IpAddr, id: u16) -> Option<Echo> {
    if target.is_ipv6() {
        return parse_echo(packet, ECHO_REPLY_V6, id);
    }
    let header_len = ipv4::header_len(packet)?;
    let echo = parse_echo(packet.get(header_len..)?, ECHO_REPLY_V4, id)?;
    Some(Echo { ttl: *packet.get(ipv4::TTL)?, ..echo })
}

/// Parses an ICMP message of this type and identifier. The TTL is not part of it, and stays 0.
fn parse_echo(message: &[u8], kind: u8, id: u16) -> Option<Echo> {
    if *message.first()? != kind || message.get(IDENTIFIER)? != id.to_be_bytes() {
        return None;
    }

    let sequence = u16::from_be_bytes(message.get(SEQUENCE)?.try_into().ok()?);
    let sent = u64::from_be_bytes(message.get(SEND_TIME)?.try_into().ok()?);
    Some(Echo { sent, ttl: 0, sequence })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn echo_request_has_valid_checksum() {
        let packet = echo_request(IpAddr::from([10, 88, 0, 40]), 0x1234, 1, 5);
        assert_eq!(packet, [8, 0, 0xe5, 0xc5, 0x12, 0x34, 0, 1, 0, 0, 0, 0, 0, 0, 0, 5]);
    }

    #[test]
    fn reply_is_matched_by_id() {
        // An IPv4 header of 20 octets, and then an echo reply with the identifier 0x1234.
        let mut packet = vec![0x45; 20];
        packet[ipv4::TTL] = 119;
        packet.extend([0, 0, 0, 0, 0x12, 0x34, 0, 1, 0, 0, 0, 0, 0, 0, 0, 5]);
        let target = IpAddr::from([10, 88, 0, 40]);
        assert_eq!(parse_reply(&packet, target, 0x1234), Some(Echo { sent: 5, ttl: 119, sequence: 1 }));
        assert_eq!(parse_reply(&packet, target, 0x1235), None);
    }
}
