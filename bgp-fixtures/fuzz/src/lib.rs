//! The fuzz targets. Each is a function that feeds arbitrary bytes to a decoder and panics if an invariant is violated.
//!
//! The binaries in `fuzz_targets/` run them under libFuzzer. vipcast's `tests/fuzz.rs` includes this file and runs them as
//! a smoke test, which needs no fuzzer.

mod option_seeds;
pub mod seeds;

use vipcast_settings::options::OPTIONS;
use vipcast_settings::{Command, HostFacts, RawConfig, check};
use vipcast_wire::arp::{LENGTH, Mac, Packet};
use vipcast_wire::bgp::{
    Capability, HEADER_LEN, Inbox, MAX_LEN, Message, MessageType, Notification, Open, Outcome, Outgoing, Session,
    decode, encode, frame_len,
};
use vipcast_wire::dhcp::Client;
use vipcast_wire::dhcp::message::{Reply, ReplyKind};
use vipcast_wire::udp::Datagram;
use vipcast_wire::{bfd, ndp};

/// A fuzz target.
pub struct Target {
    /// The name of its binary and of its corpus directory.
    pub name: &'static str,
    /// Checks one input.
    pub run: fn(&[u8]),
}

/// All fuzz targets.
pub const TARGETS: &[Target] = &[
    Target { name: "message", run: message },
    Target { name: "open", run: open },
    Target { name: "update", run: update },
    Target { name: "notification", run: notification },
    Target { name: "stream", run: stream },
    Target { name: "text", run: text },
    Target { name: "bfd", run: bfd },
    Target { name: "ndp", run: ndp },
    Target { name: "arp", run: arp },
    Target { name: "dhcp", run: dhcp },
];

/// The DHCP decoder ignores replies to other clients and transactions, so the target and its seeds share these values.
const DHCP_CLIENT_MAC: Mac = Mac([2, 0, 0, 0, 0, 7]);
const DHCP_TRANSACTION_ID: u32 = 0x0012_3456;

/// Every combination of the session parameters that affect the encoding of BGP messages.
const SESSIONS: [Session; 4] = [
    Session { four_octet_as: true, ibgp: false },
    Session { four_octet_as: true, ibgp: true },
    Session { four_octet_as: false, ibgp: false },
    Session { four_octet_as: false, ibgp: true },
];

/// Fuzzes a expected BGP message, including its header.
pub fn message(bytes: &[u8]) {
    if let Ok(Some(length)) = frame_len(bytes) {
        assert!((HEADER_LEN..=MAX_LEN).contains(&length) && length <= bytes.len(), "a message of {length} octets");
        for session in SESSIONS {
            check_frame(&bytes[..length], &session);
        }
    }
    // The decoder must also cope with input that `frame_len` has not delimited.
    for session in SESSIONS {
        check_frame(bytes, &session);
    }
}

/// Fuzzes the body of an OPEN.
pub fn open(body: &[u8]) {
    check_body(MessageType::Open, body);
}

/// Fuzzes the body of an UPDATE.
pub fn update(body: &[u8]) {
    check_body(MessageType::Update, body);
}

/// Fuzzes the body of a NOTIFICATION.
pub fn notification(body: &[u8]) {
    check_body(MessageType::Notification, body);
}

/// Prepends a valid header, so that every input reaches the decoder for `kind`.
fn check_body(kind: MessageType, body: &[u8]) {
    let body = &body[..body.len().min(MAX_LEN - HEADER_LEN)];
    let length = u16::try_from(HEADER_LEN + body.len()).unwrap_or(u16::MAX);
    let marker = [0xff; 16];
    let mut frame = marker.to_vec();
    frame.extend(length.to_be_bytes());
    frame.push(kind.octet());
    frame.extend(body);
    for session in SESSIONS {
        check_frame(&frame, &session);
    }
}

/// Decodes a frame. Any error text must be loggable, and a message that vipcast can also send must round-trip.
fn check_frame(frame: &[u8], session: &Session) {
    let decoded = decode(frame, session);
    let outgoing = match &decoded {
        Err(notification) | Ok(Message::Notification(notification)) => {
            assert_loggable(&notification.to_string());
            Some(Outgoing::Notification(notification.clone()))
        }
        Ok(Message::Update(update)) => {
            if let Outcome::AttributeDiscard(text) | Outcome::TreatAsWithdraw(text) = &update.outcome {
                assert_loggable(text);
            }
            None
        }
        Ok(Message::Open(open)) if is_encodable(open) => Some(Outgoing::Open(open.clone())),
        Ok(Message::Open(_)) => None,
        Ok(Message::Keepalive) => Some(Outgoing::Keepalive),
        Ok(Message::RouteRefresh(family)) => family.map(Outgoing::RouteRefresh),
    };
    let Some(outgoing) = outgoing else { return };
    let bytes = encode(&outgoing, session);
    assert_eq!(frame_len(&bytes), Ok(Some(bytes.len())), "{outgoing:?}");
    let expected = decoded.unwrap_or_else(Message::Notification);
    assert_eq!(decode(&bytes, session), Ok(expected), "{outgoing:?}");
}

/// Whether the capabilities fit in the single optional parameter that vipcast sends.
fn is_encodable(open: &Open) -> bool {
    /// The optional parameters have at most 255 octets, of which the parameter's type and length take two.
    const MAX_CAPABILITIES_LEN: usize = 253;
    let length: usize = open.capabilities.iter().map(encoded_len).sum();
    length <= MAX_CAPABILITIES_LEN
}

/// The length of a capability on the wire, including its code and length octets (RFC 5492 §4).
fn encoded_len(capability: &Capability) -> usize {
    match capability {
        Capability::Multiprotocol(_) | Capability::FourOctetAs(_) => 6,
        Capability::ExtendedNextHop => 8,
        Capability::RouteRefresh => 2,
        Capability::Other { value, .. } => 2 + value.len(),
    }
}

/// Text derived from network input must stay on one log line of bounded length.
fn assert_loggable(text: &str) {
    const MAX_TEXT_LEN: usize = 3000;
    assert!(!text.contains(char::is_control) && text.len() < MAX_TEXT_LEN, "{text:?}");
}

/// Fuzzes BGP framing. A TCP stream must yield the same frames and the same error however it is segmented.
pub fn stream(bytes: &[u8]) {
    /// Covers every offset in the longest message and in the header that follows it.
    const MAX_SPLIT_OFFSET: usize = MAX_LEN + HEADER_LEN;
    let expected = read_frames([bytes]);
    assert_eq!(read_frames(bytes.chunks(1)), expected, "octet by octet");
    for offset in 0..=bytes.len().min(MAX_SPLIT_OFFSET) {
        let (head, tail) = bytes.split_at(offset);
        assert_eq!(read_frames([head, tail]), expected, "split at {offset}");
    }
}

/// Returns the frames of a stream that arrives in these segments, and the framing error that ends it, if any.
fn read_frames<'a>(segments: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Vec<u8>>, Option<Notification>) {
    let mut inbox = Inbox::default();
    let mut frames = Vec::new();
    for segment in segments {
        inbox.push(segment);
        loop {
            match inbox.next_frame() {
                Ok(Some(frame)) => frames.push(frame.to_vec()),
                Ok(None) => break,
                Err(error) => return (frames, Some(error)),
            }
        }
    }
    (frames, None)
}

/// Fuzzes a BFD control packet. An accepted packet must round-trip.
pub fn bfd(bytes: &[u8]) {
    match bfd::decode(bytes) {
        Ok(packet) => assert_eq!(bfd::decode(&packet.encode()), Ok(packet)),
        Err(discard) => assert_loggable(&discard.to_string()),
    }
}

/// Fuzzes an ICMPv6 message. An accepted message must pass the hop limit, code and length checks of RFC 4861 §6.1 and
/// §7.1, and its fields must match the octets at their offsets.
pub fn ndp(bytes: &[u8]) {
    for hop_limit in [None, Some(0), Some(254), Some(255)] {
        let Some(message) = ndp::decode(bytes, hop_limit) else { continue };
        assert_eq!(bytes[1], 0, "accepted an undefined ICMP code");
        let icmp_type = bytes[0];
        match message {
            ndp::Message::EchoReply { identifier, sequence } => {
                assert_eq!((icmp_type, u16_at(bytes, 4), u16_at(bytes, 6)), (ndp::ECHO_REPLY, identifier, sequence));
            }
            ndp::Message::RouterSolicitation => {
                assert_eq!((icmp_type, hop_limit), (ndp::ROUTER_SOLICITATION, Some(255)));
                assert!(bytes.len() >= 8, "{} octets", bytes.len());
            }
            ndp::Message::RouterAdvertisement { lifetime } => {
                let actual = (icmp_type, u64::from(u16_at(bytes, 6)), hop_limit);
                assert_eq!(actual, (ndp::ROUTER_ADVERTISEMENT, lifetime.as_secs(), Some(255)));
                assert!(bytes.len() >= 16, "{} octets", bytes.len());
            }
            ndp::Message::NeighborAdvertisement { target, mac, .. } => {
                assert_eq!((icmp_type, hop_limit), (ndp::NEIGHBOR_ADVERTISEMENT, Some(255)));
                assert_eq!(bytes[8..24], target.octets());
                if let Some(mac) = mac {
                    // The target link-layer address option has type 2 and a length of one 8-octet unit.
                    assert_eq!(bytes[24..26], [2, 1]);
                    assert_eq!(bytes[26..32], mac.0);
                }
            }
        }
    }
}

fn u16_at(bytes: &[u8], offset: usize) -> u16 {
    u16::from_be_bytes([bytes[offset], bytes[offset + 1]])
}

/// Fuzzes an ARP packet. An accepted packet must encode to the same octets, without any padding.
pub fn arp(bytes: &[u8]) {
    if let Some(packet) = Packet::decode(bytes) {
        assert_eq!(packet.encode(), bytes[..LENGTH]);
    }
}

/// Fuzzes an IP packet sent to a DHCP client. The datagram must round-trip, and a server's error text must be loggable.
pub fn dhcp(packet: &[u8]) {
    let Some(datagram) = Datagram::decode(packet) else { return };
    assert_eq!(Datagram::decode(&datagram.encode()), Some(datagram));
    let client = Client { name: "api".to_owned(), mac: DHCP_CLIENT_MAC };
    for is_v6 in [false, true] {
        let reply = Reply::decode(&client, is_v6, DHCP_TRANSACTION_ID, datagram.payload);
        let Some(Reply { kind, .. }) = reply else { continue };
        if let ReplyKind::Nak(reason) | ReplyKind::NoBinding(reason) | ReplyKind::Empty(reason) = kind {
            assert_loggable(&reason);
        }
    }
}

/// Fuzzes option parsing with `flag value` lines. Every error and warning must be a single line.
pub fn text(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let raw = raw_config(text);
    let findings = match check(&raw, Command::Manager, &HostFacts::default()) {
        Ok(checked) => checked.warnings,
        Err(errors) => {
            assert!(!errors.0.is_empty());
            errors.0
        }
    };
    for finding in findings.iter().chain(&raw.conflicts()) {
        let message = finding.to_string();
        assert!(!message.contains(char::is_control), "{message:?}");
    }
}

/// Applies `flag value` lines on top of a valid configuration. Unknown flags and malformed lines are skipped.
fn raw_config(text: &str) -> RawConfig {
    const VALID_FLAGS: &[(&str, &str)] = &[
        ("bgp", "true"),
        ("controlplane", "true"),
        ("address", "10.88.0.40"),
        ("nodeName", "n1"),
        ("bgppeers", "10.0.0.1:65001"),
    ];
    let overrides: Vec<(&str, &str)> = text.lines().filter_map(|line| line.split_once(' ')).collect();
    let mut flags: Vec<(&str, &str)> = VALID_FLAGS.to_vec();
    flags.retain(|(flag, _)| !overrides.iter().any(|(overridden, _)| overridden == flag));
    flags.extend(overrides);

    let mut options = Vec::new();
    for (flag, value) in flags {
        if let Some(spec) = OPTIONS.iter().copied().find(|spec| spec.flag == flag) {
            options.push((spec, value.to_owned()));
        }
    }
    RawConfig::new(options, Vec::new())
}
