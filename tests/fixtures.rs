//! Replays the messages captured from real routers in `bgp-fixtures/`. Each must decode to the summary in its `means`
//! field and encode back to an equivalent message. The README there describes the file format.

#![expect(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a panic fails the test")]

#[path = "../bgp-fixtures/format.rs"]
#[expect(unreachable_pub, reason = "the testbed and the fuzz targets include it too")]
mod format;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use bytes::Bytes;
use format::{Fixture, read_all};
use ipnetwork::IpNetwork;
use rustbgpd_wire::{AsPathSegment, ParsedUpdate, PathAttribute, decode_message};
use vipcast_wire::bgp::{
    Capability, Communities, Community, Family, Message, NextHop, Notification, Origin, Outcome, Outgoing,
    ReceivedUpdate, Route, Session, Update, decode, encode, frame_len,
};

fn fixtures(kind: &str) -> Vec<Fixture> {
    read_all(Path::new("bgp-fixtures")).into_iter().filter(|fixture| fixture.value("kind") == kind).collect()
}

fn session(fixture: &Fixture) -> Session {
    match fixture.value("session") {
        "external, four-octet AS" => Session { four_octet_as: true, ibgp: false },
        "internal, four-octet AS" => Session { four_octet_as: true, ibgp: true },
        other => panic!("{}: session {other:?}", fixture.name),
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|octet| format!("{octet:02x}")).collect()
}

/// The suffix that marks a route with a loopback next hop in `means`. OpenBGPD 7.7 sends such IPv6 routes over IPv4, and
/// vipcast treats them as withdrawn (RFC 4271 §6.3, RFC 7606 §7.11).
const LOOPBACK_NEXT_HOP: &str = " by way of nobody";

/// Formats a message like a `means` field. UPDATEs show prefix counts, because vipcast does not keep received prefixes.
fn describe(message: &Message) -> String {
    match message {
        Message::Open(open) => {
            let capabilities: Vec<String> = open.capabilities.iter().map(describe_capability).collect();
            let capabilities = capabilities.join(" ");
            format!("OPEN as {} hold {} id {} capabilities [{capabilities}]", open.asn, open.hold_time, open.id)
        }
        Message::Update(ReceivedUpdate { announced, withdrawn, outcome }) => {
            let suffix = match outcome {
                Outcome::Accepted => "",
                Outcome::TreatAsWithdraw(reason) if reason == "MP_REACH_NLRI (14) has no usable next hop" => {
                    LOOPBACK_NEXT_HOP
                }
                other => panic!("{other:?}"),
            };
            format!("UPDATE announces {announced} withdraws {withdrawn}{suffix}")
        }
        Message::Notification(notification) => {
            let Notification { code, subcode, data } = notification;
            match notification.text() {
                Some(text) => format!("NOTIFICATION {code}/{subcode} {text:?}"),
                None if data.is_empty() => format!("NOTIFICATION {code}/{subcode}"),
                None => format!("NOTIFICATION {code}/{subcode} 0x{}", hex(data)),
            }
        }
        Message::Keepalive => "KEEPALIVE".to_owned(),
        Message::RouteRefresh(Some(Family::Ipv4Unicast)) => "ROUTE-REFRESH ipv4".to_owned(),
        Message::RouteRefresh(Some(Family::Ipv6Unicast)) => "ROUTE-REFRESH ipv6".to_owned(),
        Message::RouteRefresh(None) => "ROUTE-REFRESH other".to_owned(),
    }
}

/// Formats a capability as `code=value`, with the value in hexadecimal.
fn describe_capability(capability: &Capability) -> String {
    match capability {
        Capability::Multiprotocol(Family::Ipv4Unicast) => "1=00010001".to_owned(),
        Capability::Multiprotocol(Family::Ipv6Unicast) => "1=00020001".to_owned(),
        Capability::RouteRefresh => "2=".to_owned(),
        Capability::ExtendedNextHop => "5=000100010002".to_owned(),
        Capability::FourOctetAs(asn) => format!("65={asn:08x}"),
        Capability::Other { code, value } => format!("{code}={}", hex(value)),
    }
}

/// Parses the list `LABEL [PREFIX ...]` in a `means` field. A missing list is empty.
fn expected_prefixes(summary: &str, label: &str) -> Vec<String> {
    let Some((_, rest)) = summary.split_once(&format!("{label} [")) else { return Vec::new() };
    let (list, _) = rest.split_once(']').unwrap();
    list.split_whitespace().map(str::to_owned).collect()
}

/// Replaces the prefix lists in a `means` field with their lengths, to match [`describe`].
fn with_prefix_counts(summary: &str) -> String {
    if !summary.starts_with("UPDATE") {
        return summary.to_owned();
    }
    let announced = expected_prefixes(summary, "announces").len();
    let withdrawn = expected_prefixes(summary, "withdraws").len();
    let suffix = if summary.ends_with(LOOPBACK_NEXT_HOP) { LOOPBACK_NEXT_HOP } else { "" };
    format!("UPDATE announces {announced} withdraws {withdrawn}{suffix}")
}

#[test]
fn every_message_decodes_as_documented() {
    let messages = fixtures("message");
    for fixture in &messages {
        let bytes = &fixture.bytes;
        assert_eq!(frame_len(bytes), Ok(Some(bytes.len())), "{}", fixture.name);
        let message = decode(bytes, &session(fixture)).unwrap_or_else(|error| panic!("{}: {error}", fixture.name));
        assert_eq!(describe(&message), with_prefix_counts(fixture.value("means")), "{}", fixture.name);
    }
}

#[test]
fn every_router_has_the_expected_fixtures() {
    let messages = fixtures("message");
    let mut actual: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (router, name) in messages.iter().filter_map(|fixture| fixture.name.split_once('/')) {
        actual.entry(router).or_default().insert(name.trim_end_matches(".txt"));
    }
    let mut expected: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (router, extra_messages) in EXTRA_MESSAGES {
        let names = COMMON_MESSAGES.iter().chain(extra_messages).copied().collect();
        expected.insert(router, names);
    }
    assert_eq!(actual, expected);
}

/// The messages that `testbed fixtures` captures from every router.
const COMMON_MESSAGES: &[&str] = &[
    "open",
    "keepalive",
    "announce-ipv4",
    "announce-ipv4-internal",
    "announce-ipv6",
    "announce-ipv6-over-ipv6",
    "withdraw-ipv4",
    "withdraw-ipv6",
    "shutdown",
    "hold-timer-expired",
    "bad-peer-as",
];

/// Messages that only some routers send: gobgpd cannot request a route refresh, and not all send End-of-RIB.
const EXTRA_MESSAGES: [(&str, &[&str]); 5] = [
    ("bird", &["route-refresh", "end-of-rib-ipv4", "end-of-rib-ipv6"]),
    ("exabgp", &["route-refresh", "end-of-rib-ipv4"]),
    ("frr", &["route-refresh"]),
    ("gobgpd", &[]),
    ("openbgpd", &["route-refresh"]),
];

#[test]
fn messages_other_than_updates_round_trip() {
    for fixture in fixtures("message") {
        let session = session(&fixture);
        let outgoing = match decode(&fixture.bytes, &session).unwrap() {
            Message::Update(_) => continue,
            Message::Open(open) => Outgoing::Open(open),
            Message::Notification(notification) => Outgoing::Notification(notification),
            Message::Keepalive => Outgoing::Keepalive,
            Message::RouteRefresh(family) => Outgoing::RouteRefresh(family.unwrap()),
        };
        let bytes = encode(&outgoing, &session);
        // Some routers put each capability in a separate parameter, so OPENs are equivalent but not identical.
        if !matches!(outgoing, Outgoing::Open(_)) {
            assert_eq!(bytes, fixture.bytes, "{}", fixture.name);
        }
        assert_eq!(describe(&decode(&bytes, &session).unwrap()), fixture.value("means"), "{}", fixture.name);
    }
}

/// Decodes an UPDATE with rustbgpd-wire. Sorts the attributes, because their order on the wire differs between senders.
fn decode_independently(bytes: &[u8]) -> ParsedUpdate {
    let decoded = decode_message(&mut Bytes::copy_from_slice(bytes), rustbgpd_wire::MAX_MESSAGE_LEN).unwrap();
    let rustbgpd_wire::Message::Update(update) = decoded else { panic!("{decoded:?}") };
    let four_octet_as = true;
    let add_path = false;
    let mut parsed = update.parse(four_octet_as, add_path, &[]).unwrap();
    parsed.attributes.sort_by_key(|attribute| format!("{attribute:?}"));
    parsed
}

/// The prefixes that an UPDATE announces and withdraws.
#[derive(Debug, PartialEq)]
struct Prefixes {
    announced: Vec<String>,
    withdrawn: Vec<String>,
}

/// Collects the prefixes from an UPDATE's IPv4 fields and its multiprotocol attributes.
fn prefixes(update: &ParsedUpdate) -> Prefixes {
    let mut announced: Vec<String> = update.announced.iter().map(|entry| entry.prefix.to_string()).collect();
    let mut withdrawn: Vec<String> = update.withdrawn.iter().map(|entry| entry.prefix.to_string()).collect();
    for attribute in &update.attributes {
        match attribute {
            PathAttribute::MpReachNlri(mp) => {
                announced.extend(mp.announced.iter().map(|entry| entry.prefix.to_string()))
            }
            PathAttribute::MpUnreachNlri(mp) => {
                withdrawn.extend(mp.withdrawn.iter().map(|entry| entry.prefix.to_string()))
            }
            _ => {}
        }
    }
    Prefixes { announced, withdrawn }
}

/// Converts an UPDATE with exactly one prefix to vipcast's representation.
fn to_update(parsed: &ParsedUpdate) -> Update {
    let Prefixes { announced, withdrawn } = prefixes(parsed);
    match (announced.as_slice(), withdrawn.as_slice()) {
        ([prefix], []) => Update::Announce(to_route(prefix.parse().unwrap(), parsed)),
        ([], [prefix]) => Update::Withdraw(prefix.parse().unwrap()),
        other => panic!("expected exactly one prefix, got {other:?}"),
    }
}

/// Converts an UPDATE's path attributes. Panics on an attribute that vipcast cannot send.
fn to_route(prefix: IpNetwork, parsed: &ParsedUpdate) -> Route {
    let mut as_path = Vec::new();
    let mut med = None;
    let mut local_pref = None;
    let mut next_hop = None;
    let mut communities = Vec::new();
    for attribute in &parsed.attributes {
        match attribute {
            PathAttribute::Origin(rustbgpd_wire::Origin::Igp) => {}
            PathAttribute::AsPath(path) => match path.segments.as_slice() {
                [] => {}
                [AsPathSegment::AsSequence(asns)] => as_path.clone_from(asns),
                other => panic!("{other:?}"),
            },
            PathAttribute::NextHop(address) => next_hop = Some(NextHop::V4(*address)),
            PathAttribute::MpReachNlri(mp) => {
                let IpAddr::V6(global) = mp.next_hop else { panic!("{mp:?}") };
                next_hop = Some(NextHop::V6 { global, link_local: mp.link_local_next_hop });
            }
            PathAttribute::Med(value) => med = Some(*value),
            PathAttribute::LocalPref(value) => local_pref = Some(*value),
            PathAttribute::Communities(values) => communities.extend(values.iter().copied().map(Community::Standard)),
            PathAttribute::LargeCommunities(values) => communities.extend(values.iter().map(|large| {
                Community::Large { asn: large.global_admin, first: large.local_data1, second: large.local_data2 }
            })),
            other => panic!("{other:?}"),
        }
    }
    let communities: Communities = communities.into_iter().collect();
    let next_hop = next_hop.unwrap();
    Route { prefix, origin: Origin::Igp, next_hop, as_path, med, local_pref, communities }
}

#[test]
fn reencoded_routes_match_an_independent_codec() {
    /// The `announce-*` and `withdraw-*` entries of `COMMON_MESSAGES`.
    const UPDATES_PER_ROUTER: usize = 6;
    let mut updates = fixtures("message");
    updates.retain(|fixture| fixture.value("means").starts_with("UPDATE announces"));
    assert_eq!(updates.len(), EXTRA_MESSAGES.len() * UPDATES_PER_ROUTER);

    for fixture in &updates {
        let summary = fixture.value("means");
        let expected = Prefixes {
            announced: expected_prefixes(summary, "announces"),
            withdrawn: expected_prefixes(summary, "withdraws"),
        };
        let captured = decode_independently(&fixture.bytes);
        assert_eq!(prefixes(&captured), expected, "{}", fixture.name);

        let bytes = encode(&Outgoing::Update(to_update(&captured)), &session(fixture));
        let reencoded = decode_independently(&bytes);
        assert_eq!(prefixes(&reencoded), expected, "{}", fixture.name);
        // ExaBGP sends path attributes with a withdrawal, where they have no meaning.
        if expected.withdrawn.is_empty() {
            assert_eq!(reencoded, captured, "{}", fixture.name);
        }
    }
}

/// The length of a TCP header without options.
const TCP_FIXED_HEADER_LEN: usize = 20;

/// The length of a segment's TCP header with options, from its data offset field.
fn tcp_header_len(segment: &[u8]) -> usize {
    usize::from(segment[12] >> 4) * 4
}

fn address_octets(address: &str) -> Vec<u8> {
    match address.parse().unwrap() {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// The TCP pseudo-header of a captured segment (RFC 793 §3.1, RFC 8200 §8.1).
fn pseudo_header(fixture: &Fixture) -> Vec<u8> {
    const PROTOCOL_TCP: u8 = 6;
    let source = address_octets(fixture.value("source"));
    let destination = address_octets(fixture.value("destination"));
    let is_ipv4 = source.len() == 4;
    let mut header = [source, destination].concat();
    if is_ipv4 {
        header.extend([0, PROTOCOL_TCP]);
        header.extend(u16::try_from(fixture.bytes.len()).unwrap().to_be_bytes());
    } else {
        header.extend(u32::try_from(fixture.bytes.len()).unwrap().to_be_bytes());
        header.extend([0, 0, 0, PROTOCOL_TCP]);
    }
    header
}

/// Computes the TCP-MD5 digest of a captured segment under `key` (RFC 2385 §2.0).
fn compute_digest(fixture: &Fixture, key: &str) -> [u8; 16] {
    const CHECKSUM: std::ops::Range<usize> = 16..18;
    let segment = &fixture.bytes;
    // The digest covers the header without its options and with a checksum of zero.
    let mut header = segment[..TCP_FIXED_HEADER_LEN].to_vec();
    header[CHECKSUM].fill(0);

    let mut input = pseudo_header(fixture);
    input.extend(header);
    input.extend(&segment[tcp_header_len(segment)..]);
    input.extend(key.as_bytes());
    md5::compute(input).0
}

/// Extracts the digest from a segment's TCP-MD5 option (RFC 2385 §3.0).
fn received_digest(segment: &[u8]) -> [u8; 16] {
    const NO_OPERATION: u8 = 1;
    const MD5_SIGNATURE: u8 = 19;
    const MD5_SIGNATURE_LEN: u8 = 18;
    let mut options = &segment[TCP_FIXED_HEADER_LEN..tcp_header_len(segment)];
    loop {
        match options {
            [NO_OPERATION, rest @ ..] => options = rest,
            [MD5_SIGNATURE, MD5_SIGNATURE_LEN, digest @ ..] => return digest[..16].try_into().unwrap(),
            [_, length, ..] => options = &options[usize::from(*length)..],
            _ => panic!("no MD5 option in {options:02x?}"),
        }
    }
}

#[test]
fn only_the_correct_md5_key_verifies() {
    let segments = fixtures("segment");
    for fixture in &segments {
        let signing_key = fixture.value("signed-with");
        for key in [fixture.value("key"), signing_key, "correct-hors", "correct-horse ", "Correct-horse", ""] {
            let verifies = compute_digest(fixture, key) == received_digest(&fixture.bytes);
            assert_eq!(verifies, key == signing_key, "{} with key {key:?}", fixture.name);
        }
    }

    // Each of the five routers has two segments over IPv4, one over IPv6, and one signed with the wrong key.
    assert_eq!(segments.len(), 20);
    let wrongly_signed = segments.iter().filter(|fixture| fixture.value("key") != fixture.value("signed-with"));
    assert_eq!(wrongly_signed.count(), 5);
}
