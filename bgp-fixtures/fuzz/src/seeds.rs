//! The initial corpus of each fuzz target: captured messages for BGP, and sample packets for the other protocols.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::path::Path;

#[path = "../../format.rs"]
mod format;

use vipcast_wire::bgp::HEADER_LEN;
use vipcast_wire::udp::Datagram;

use super::{DHCP_CLIENT_MAC, DHCP_TRANSACTION_ID, option_seeds};

/// One input in a target's initial corpus.
pub struct Seed {
    /// The name of the fuzz target.
    pub target: &'static str,
    /// The file name in the corpus directory.
    pub name: String,
    /// The input.
    pub bytes: Vec<u8>,
}

impl Seed {
    fn new(target: &'static str, name: &str, bytes: &[u8]) -> Self {
        Self { target, name: name.to_owned(), bytes: bytes.to_vec() }
    }
}

/// Messages as a raw ICMPv6 socket receives them (RFC 4861 §4.1, §4.2, §4.4; RFC 4443 §4.2). The first is a router
/// advertisement from FRR 8.4.
const ICMPV6: &[(&str, &[u8])] = &[
    ("frr", &[134, 0, 0x12, 0x34, 64, 0, 0, 30, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0xa6, 0xc9, 0x67, 0xc8, 0x65, 0xc8]),
    // A router advertisement with a prefix option (§4.6.2) after the link-layer address option.
    (
        "prefix",
        &[
            134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 2, 0, 0, 0, 0, 1, 3, 4, 64, 0xc0, 0, 0, 14, 16, 0,
            0, 7, 8, 0, 0, 0, 0, 0xfd, 0x77, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
        ],
    ),
    ("solicitation", &[133, 0, 0, 0, 0, 0, 0, 0, 1, 1, 2, 0, 0, 0, 0, 1]),
    ("reply", &[129, 0, 0, 0, 0x12, 0x34, 0, 2, 1, 2, 3, 4]),
    (
        "neighbour",
        &[136, 0, 0, 0, 0x20, 0, 0, 0, 0xfd, 0x88, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x40, 2, 1, 2, 0, 0, 0, 0, 1],
    ),
];

/// A gratuitous ARP request with trailing Ethernet padding, and a reply (RFC 826).
const ARP: &[(&str, &[u8])] = &[
    (
        "request",
        &[0, 1, 8, 0, 6, 4, 0, 1, 2, 0, 0, 0, 0, 1, 10, 88, 0, 40, 0, 0, 0, 0, 0, 0, 10, 88, 0, 40, 0, 0, 0, 0],
    ),
    ("reply", &[0, 1, 8, 0, 6, 4, 0, 2, 2, 0, 0, 0, 0, 1, 10, 88, 0, 40, 2, 0, 0, 0, 0, 2, 10, 88, 0, 1]),
];

/// Returns the seeds of all targets. `fixtures` is the path of `bgp-fixtures/`.
pub fn all(fixtures: &Path) -> Vec<Seed> {
    let mut seeds = bgp_seeds(fixtures);
    for (index, input) in option_seeds::INPUTS.iter().enumerate() {
        seeds.push(Seed::new("text", &index.to_string(), input.as_bytes()));
    }
    seeds.extend(bfd_seeds());
    seeds.extend(ICMPV6.iter().map(|(name, bytes)| Seed::new("ndp", name, bytes)));
    seeds.extend(dhcp_seeds());
    seeds.extend(ARP.iter().map(|(name, bytes)| Seed::new("arp", name, bytes)));
    seeds
}

/// Each captured message seeds `message`, and its body seeds the target for its type. The concatenated messages of each
/// router seed `stream`.
fn bgp_seeds(fixtures: &Path) -> Vec<Seed> {
    let mut seeds = Vec::new();
    let mut streams: BTreeMap<String, Vec<u8>> = BTreeMap::new();
    for fixture in format::read_all(fixtures) {
        if fixture.value("kind") != "message" {
            continue;
        }
        let (router, _) = fixture.name.split_once('/').unwrap();
        streams.entry(router.to_owned()).or_default().extend(&fixture.bytes);

        let name = fixture.name.replace('/', "-");
        let message_type = fixture.bytes[HEADER_LEN - 1];
        if let Some(target) = body_target(message_type) {
            seeds.push(Seed::new(target, &name, &fixture.bytes[HEADER_LEN..]));
        }
        seeds.push(Seed::new("message", &name, &fixture.bytes));
    }
    seeds.extend(streams.iter().map(|(router, stream)| Seed::new("stream", router, stream)));
    seeds
}

/// The target that fuzzes the body of a BGP message type (RFC 4271 §4.1), if there is one.
fn body_target(message_type: u8) -> Option<&'static str> {
    match message_type {
        1 => Some("open"),
        2 => Some("update"),
        3 => Some("notification"),
        _ => None,
    }
}

/// BFD control packets (RFC 5880 §4.1) in the states Down, Init and Up, one of them with an authentication section.
fn bfd_seeds() -> [Seed; 4] {
    const DOWN: u8 = 0x40;
    const INIT: u8 = 0x80;
    const UP: u8 = 0xc0;
    const POLL: u8 = 0x20;
    const AUTHENTICATED: u8 = 0x04;
    [
        Seed::new("bfd", "down", &bfd_packet(DOWN, &[])),
        Seed::new("bfd", "init", &bfd_packet(INIT, &[])),
        Seed::new("bfd", "poll", &bfd_packet(UP | POLL, &[])),
        Seed::new("bfd", "key", &bfd_packet(UP | AUTHENTICATED, &[1; 8])),
    ]
}

fn bfd_packet(state_and_flags: u8, authentication: &[u8]) -> Vec<u8> {
    const VERSION_1: u8 = 0x20;
    const DETECT_MULTIPLIER: u8 = 3;
    const MANDATORY_LEN: usize = 24;
    const INTERVAL_MICROS: u32 = 50_000;
    let length = u8::try_from(MANDATORY_LEN + authentication.len()).unwrap();
    let mut packet = vec![VERSION_1, state_and_flags, DETECT_MULTIPLIER, length];
    packet.extend([0, 0, 0, 1]); // My Discriminator
    packet.extend([0, 0, 0, 2]); // Your Discriminator
    packet.extend(INTERVAL_MICROS.to_be_bytes()); // Desired Min TX Interval
    packet.extend(INTERVAL_MICROS.to_be_bytes()); // Required Min RX Interval
    packet.extend([0; 4]); // Required Min Echo RX Interval
    packet.extend(authentication);
    packet
}

/// A DHCPOFFER, a DHCPACK and a DHCPNAK (options from RFC 2132 §9), and a DHCPv6 Advertise.
fn dhcp_seeds() -> [Seed; 4] {
    const OFFER: &[u8] = &[53, 1, 2];
    const ACK: &[u8] = &[53, 1, 5];
    const NAK: &[u8] = &[53, 1, 6];
    const SERVER_ID: &[u8] = &[54, 4, 10, 0, 0, 1];
    const LEASE_TIME: &[u8] = &[51, 4, 0, 0, 14, 16];
    const ERROR_MESSAGE: &[u8] = &[56, 4, b'n', b'o', b'n', b'e'];
    [
        Seed::new("dhcp", "offer", &dhcpv4_reply(&[OFFER, SERVER_ID, LEASE_TIME])),
        Seed::new("dhcp", "lease", &dhcpv4_reply(&[ACK, SERVER_ID, LEASE_TIME])),
        Seed::new("dhcp", "refusal", &dhcpv4_reply(&[NAK, ERROR_MESSAGE])),
        Seed::new("dhcp", "advertisement", &dhcpv6_advertise()),
    ]
}

/// An IP packet with a server's reply (RFC 2131 §2) that assigns 10.0.0.9.
fn dhcpv4_reply(options: &[&[u8]]) -> Vec<u8> {
    const FIXED_FIELDS_LEN: usize = 236;
    const MAGIC_COOKIE: [u8; 4] = [99, 130, 83, 99];
    const END_OPTION: u8 = 255;
    let mut reply: Vec<u8> = vec![2, 1, 6, 0]; // op (BOOTREPLY), htype (Ethernet), hlen, hops
    reply.extend(DHCP_TRANSACTION_ID.to_be_bytes());
    reply.extend([0; 8]); // secs, flags, ciaddr
    reply.extend([10, 0, 0, 9]); // yiaddr
    reply.extend([0; 8]); // siaddr, giaddr
    reply.extend(DHCP_CLIENT_MAC.0);
    reply.resize(FIXED_FIELDS_LEN, 0);
    reply.extend(MAGIC_COOKIE);
    reply.extend(options.concat());
    reply.push(END_OPTION);

    let from = ([10, 0, 0, 1], 67).into();
    let to = ([10, 0, 0, 9], 68).into();
    Datagram { from, to, payload: &reply }.encode()
}

/// An IP packet with an Advertise (RFC 8415 §18.3.9) that offers fd00::9.
fn dhcpv6_advertise() -> Vec<u8> {
    const ADVERTISE: u8 = 2;
    let mut message = vec![ADVERTISE];
    message.extend(&DHCP_TRANSACTION_ID.to_be_bytes()[1..]); // DHCPv6 transaction IDs have three octets.
    message.extend([0, 1, 0, 10, 0, 3, 0, 1]); // Client Identifier: a DUID-LL for Ethernet
    message.extend(DHCP_CLIENT_MAC.0);
    message.extend([0, 2, 0, 1, 7]); // Server Identifier
    message.extend([0, 3, 0, 40, 0, 0, 0, 0, 0, 0, 0, 30, 0, 0, 0, 48]); // IA_NA: IAID, T1, T2
    message.extend([0, 5, 0, 24]); // IA Address, nested in the IA_NA
    message.extend(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 9).octets());
    message.extend([0, 0, 0, 60, 0, 0, 0, 120]); // Preferred and valid lifetimes

    let from = ([0xfe80, 0, 0, 0, 0, 0, 0, 1], 547).into();
    let to = ([0xfe80, 0, 0, 0, 0, 0, 0, 9], 546).into();
    Datagram { from, to, payload: &message }.encode()
}
