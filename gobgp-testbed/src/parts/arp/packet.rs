//! Encodes and decodes ARP for Ethernet and IPv4 (RFC 826).

use std::net::Ipv4Addr;

use socket2::{SockAddr, SockAddrStorage};

use crate::lab::{Net, node_by_host_number};

const ETH_P_ARP: u16 = 0x0806;
/// Ethernet, IPv4, and the lengths of their addresses.
const HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
/// The length of an ARP packet for Ethernet and IPv4 (RFC 826).
pub(super) const PACKET_LEN: usize = 28;
// The low octets of the operation codes. Their high octets are zero.
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
const MAC_LEN: u8 = 6;
/// The first octet of the lab's MAC addresses.
const LOCALLY_ADMINISTERED: u8 = 2;

/// An ARP packet from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The node's number.
    pub node: u8,
    /// The packet's purpose.
    pub kind: Kind,
}

/// The purpose of an ARP packet, with the address that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A gratuitous request or reply.
    Announcement(Ipv4Addr),
    /// A request without a sender address.
    Probe(Ipv4Addr),
    /// A reply to a request.
    Reply(Ipv4Addr),
}

/// A request for `target` from the host with this number on `net`.
pub(super) fn encode_request(net: Net, host_number: u8, target: Ipv4Addr) -> Vec<u8> {
    // The lab derives a host's MAC address from its network and number.
    let sender_ip = net.v4(host_number).octets();
    let [_, network, ..] = sender_ip;
    let sender_mac = [LOCALLY_ADMINISTERED, 0, 0, 0, network, host_number];
    let target_mac = [0; 6];
    [&HEADER[..], &[0, REQUEST], &sender_mac, &sender_ip, &target_mac, &target.octets()].concat()
}

/// Returns `None` for ordinary requests, and for packets that are not from a node.
pub(super) fn decode(bytes: [u8; PACKET_LEN]) -> Option<Packet> {
    // After the header follow the operation, the sender's MAC and IP address, and the target's.
    let body = bytes.get(HEADER.len()..)?;
    let (&[_, operation], rest) = body.split_first_chunk::<2>()?;
    let (sender_mac, rest) = rest.split_first_chunk::<6>()?;
    let sender = Ipv4Addr::from(*rest.first_chunk::<4>()?);
    let target = Ipv4Addr::from(*rest.last_chunk::<4>()?);

    // RFC 5227 §2.3 and §2.1.1: an announcement is about the sender's own address, and a probe has no sender address.
    let kind = if sender == target {
        Kind::Announcement(sender)
    } else if operation == REQUEST && sender.is_unspecified() {
        Kind::Probe(target)
    } else if operation == REPLY {
        Kind::Reply(sender)
    } else {
        return None;
    };

    // The last octet of a MAC address is the host number.
    let node = node_by_host_number(*sender_mac.last()?)?;
    Some(Packet { node, kind })
}

/// The `sockaddr_ll` for broadcasting ARP on the link with this index.
#[expect(unsafe_code, reason = "socket2 does not support sockaddr_ll")]
pub(super) fn broadcast_address(index: u32) -> SockAddr {
    const AF_PACKET: u16 = 17;
    const LENGTH: u8 = 20;

    let family = AF_PACKET.to_ne_bytes();
    let protocol = ETH_P_ARP.to_be_bytes();
    let index = index.to_ne_bytes();
    let hardware_and_packet_type = [0; 3];
    // The field for the address has eight octets.
    let padded_broadcast_mac = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0];
    let bytes = [&family[..], &protocol, &index, &hardware_and_packet_type, &[MAC_LEN], &padded_broadcast_mac].concat();

    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: the storage is larger than a `sockaddr_ll`, and any bytes are valid in it.
    unsafe { storage.view_as::<[u8; LENGTH as usize]>() }.copy_from_slice(&bytes);
    // SAFETY: the storage holds a `sockaddr_ll` of this length.
    unsafe { SockAddr::new(storage, LENGTH.into()) }
}
