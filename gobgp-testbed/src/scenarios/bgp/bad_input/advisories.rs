//! Malformed messages constructed from advisories about other BGP parsers.
//!
//! Each case names its advisory. vipcast must react as the RFCs prescribe, and must not crash. A number without a unit
//! after "of" in a name is a length in octets.

use std::net::Ipv6Addr;

use anyhow::Result;

use crate::parts::scripted::wire::{
    OPEN, ROUTE_REFRESH, UPDATE, attribute, capabilities, capability, header, message, route_refresh, update,
};
use crate::scenarios::bgp::conformance::case::{Case, SessionState, run_cases};
use crate::scenarios::bgp::conformance::codes::{
    AFI_IPV4, AFI_L2VPN, AFI_LINK_STATE, CAPABILITIES_PARAMETER, DYNAMIC_CAPABILITY, EXTENDED_FORMAT, GRACEFUL_RESTART,
    INVALID_IPV4_PREFIX, MULTIPROTOCOL, NO_HOLD_TIME, SAFI_EVPN, SAFI_FLOWSPEC, SAFI_LABELED, SAFI_LINK_STATE,
    SOFTWARE_VERSION, UNKNOWN_MESSAGE, VERSION,
};
use crate::scenarios::bgp::conformance::errors::{
    BAD_LENGTH, BAD_TYPE, ErrorCode, MALFORMED_LIST, OPTIONAL_ATTRIBUTE, UNEXPECTED_IN_OPEN_SENT, UNKNOWN_WELL_KNOWN,
    UNSPECIFIC,
};
use crate::scenarios::bgp::conformance::open::{confirmed, extended_open, raw_open};
use crate::scenarios::bgp::conformance::speaker::{AS, HOLD, open_with, open_with_hold_time};
use crate::scenarios::bgp::conformance::update::{
    AS_CONFED_SEQUENCE, AS_PATH, AS_SEQUENCE, AS4_PATH, ENTROPY_LABEL, EXTENDED_LENGTH, INVALID_ORIGIN,
    IPV6_EXTENDED_COMMUNITIES, LINK_STATE, MP_REACH, MP_UNREACH, NEXT_HOP, NLRI, NLRI6, ONLY_TO_CUSTOMER, OPTIONAL,
    OPTIONAL_TRANSITIVE, ORIGIN, PARTIAL, PREFIX_SID, TUNNEL_ENCAPSULATION, WELL_KNOWN, as_path, discarded,
    family_value, ipv6_value, next_hop, origin, reach_value, refused, route, route6, stays_up, two_octet_open,
    two_octet_route, withdrawn,
};
use crate::site::Site;

/// An attribute type that is not assigned.
const UNASSIGNED: u8 = 99;
/// A length field that claims more octets than follow it.
const EXCESSIVE_LENGTH: u8 = 200;

/// Advisories about headers, OPEN messages and capabilities.
pub(crate) fn opens(site: &mut Site) -> Result<()> {
    run_cases(site, &[header_cases(), parameter_cases()?, other_speaker_cases()].concat())
}

/// Messages with an invalid type or length in place of the OPEN.
fn header_cases() -> Vec<Case> {
    vec![
        open_refused("CVE-2023-46565: type 0 before the OPEN", message(0, &[]), BAD_TYPE, &[0]),
        open_refused(
            "GO-2024-3124: type 6 before the OPEN",
            message(UNKNOWN_MESSAGE, &[]),
            BAD_TYPE,
            &[UNKNOWN_MESSAGE],
        ),
        bad_length("CVE-2025-43970: a length below the header's", 18, &[]),
        bad_length("CVE-2025-43971: an OPEN of the header alone", 19, &[]),
        bad_length("CVE-2025-43972: the largest possible length", 65535, &[VERSION]),
    ]
}

/// Advisories about the optional parameters of an OPEN.
///
/// A capability is a code, a length and a value. vipcast ignores the value of one that it does not use, so such a
/// capability is only an error if it overruns the OPEN.
fn parameter_cases() -> Result<Vec<Case>> {
    Ok(vec![
        confirmed(
            "CVE-2025-43973: software version longer than its capability",
            open_with_extra_capability(capability(SOFTWARE_VERSION, &[EXCESSIVE_LENGTH, b'x'])),
        ),
        confirmed(
            "CVE-2023-41361: software version without a value",
            open_with_extra_capability(capability(SOFTWARE_VERSION, &[])),
        ),
        malformed_open(
            "CVE-2023-41361: software version beyond the OPEN",
            open_with_extra_capability(vec![SOFTWARE_VERSION, EXCESSIVE_LENGTH, 9, b'x']),
        ),
        malformed_open(
            "CVE-2022-37032: a capability beyond its bounds",
            open_with_extra_capability(vec![GRACEFUL_RESTART, 255, 0, 1]),
        ),
        malformed_open(
            "CVE-2022-36440: extended parameters, shorter than their header",
            raw_open(&[EXTENDED_FORMAT, EXTENDED_FORMAT, 0, 1, CAPABILITIES_PARAMETER]),
        ),
        malformed_open(
            "CVE-2022-40302: extended parameters without a length",
            raw_open(&[EXTENDED_FORMAT, EXTENDED_FORMAT]),
        ),
        malformed_open(
            "CVE-2022-40318: an extended parameter of one octet",
            extended_open(EXTENDED_FORMAT, 1, &[CAPABILITIES_PARAMETER])?,
        ),
        malformed_open(
            "CVE-2022-43681: an extended parameter of two octets",
            extended_open(EXTENDED_FORMAT, 2, &[CAPABILITIES_PARAMETER, 0])?,
        ),
        malformed_open("CVE-2022-43681: the OPEN ends after the first length", raw_open(&[EXTENDED_FORMAT])),
        malformed_open(
            "CVE-2024-31949: a family of no octets",
            open_with_extra_capability(capability(MULTIPROTOCOL, &[])),
        ),
        confirmed(
            "CVE-2024-31949: graceful restart of odd length",
            open_with_extra_capability(capability(GRACEFUL_RESTART, &[0x40, 1, 0])),
        ),
        confirmed(
            "CVE-2024-31949: dynamic capabilities of no octets",
            open_with_extra_capability(capability(DYNAMIC_CAPABILITY, &[])),
        ),
    ])
}

/// Bugs in smaller BGP implementations, which have no advisory number.
fn other_speaker_cases() -> Vec<Case> {
    vec![
        confirmed("corebgp: hold time 0", open_with_hold_time(NO_HOLD_TIME)),
        bad_length("bio-rd, holo: lengths of 0", 0, &[]),
        open_refused(
            "rustbgpd: an UPDATE before the OPEN",
            update(&[], &[WELL_KNOWN], INVALID_IPV4_PREFIX),
            UNEXPECTED_IN_OPEN_SENT,
            &[UPDATE],
        ),
    ]
}

/// A message, sent in place of the OPEN, that vipcast must answer with a NOTIFICATION.
fn open_refused(name: &'static str, bytes: Vec<u8>, error: ErrorCode, data: &[u8]) -> Case {
    Case::refused(name, SessionState::OpenSent, bytes, error, data)
}

fn malformed_open(name: &'static str, bytes: Vec<u8>) -> Case {
    open_refused(name, bytes, UNSPECIFIC, &[])
}

/// An OPEN with an invalid length in its header. The NOTIFICATION must quote that length (RFC 4271 §6.1).
fn bad_length(name: &'static str, length: u16, body: &[u8]) -> Case {
    open_refused(name, header(length.into(), OPEN, body), BAD_LENGTH, &length.to_be_bytes())
}

/// A valid OPEN with `extra` after its capabilities.
fn open_with_extra_capability(extra: Vec<u8>) -> Vec<u8> {
    open_with(AS, HOLD, &[capabilities(AS.into()), extra].concat())
}

/// Advisories about UPDATE and ROUTE-REFRESH messages.
pub(crate) fn updates(site: &mut Site) -> Result<()> {
    run_cases(site, &[gobgp_cases(), frr_attribute_cases(), frr_multiprotocol_cases(), bird_and_size_cases()].concat())
}

/// An UPDATE with `hop` as the value of `NEXT_HOP`.
fn with_next_hop(hop: &[u8]) -> Vec<u8> {
    update(&[], &[origin(), as_path(), attribute(WELL_KNOWN, NEXT_HOP, hop)].concat(), NLRI)
}

/// Advisories about GoBGP.
fn gobgp_cases() -> Vec<Case> {
    let unknown_attribute = attribute(WELL_KNOWN, UNASSIGNED, &[1]);
    let confederation = attribute(WELL_KNOWN, AS_PATH, &[AS_CONFED_SEQUENCE, 0]);
    // The path is AS 65536, which needs four octets.
    let as4_first = [origin(), attribute(OPTIONAL_TRANSITIVE, AS4_PATH, &[AS_SEQUENCE, 1, 0, 1, 0, 0])].concat();
    vec![
        withdrawn("CVE-2026-30405: NEXT_HOP of 0", with_next_hop(&[]), "NEXT_HOP (3) is malformed, 0 octets: 0x"),
        withdrawn(
            "CVE-2026-30405: NEXT_HOP of 3",
            with_next_hop(&[10, 77, 0]),
            "NEXT_HOP (3) is malformed, 3 octets: 0x0a4d00",
        ),
        withdrawn(
            "CVE-2026-37461: an IPv6 extended community of 1",
            route(&attribute(OPTIONAL_TRANSITIVE, IPV6_EXTENDED_COMMUNITIES, &[0])),
            "IPV6_EXTENDED_COMMUNITIES (25) is malformed, 1 octets: 0x00",
        ),
        refused(
            "CVE-2026-37462: lengths that underflow",
            message(UPDATE, &[0, 3, 0, 0, 0xff, 0xff]),
            MALFORMED_LIST,
            &[],
        ),
        refused(
            "CVE-2026-41642: an unknown well-known attribute",
            route(&unknown_attribute),
            UNKNOWN_WELL_KNOWN,
            &unknown_attribute,
        ),
        stays_up("CVE-2026-41643: AS4_PATH before AS_PATH", two_octet_route(&as4_first)).open(two_octet_open()),
        stays_up("CVE-2026-42285: a refresh of an unnegotiated family", route_refresh(AFI_LINK_STATE, SAFI_LINK_STATE)),
        withdrawn(
            "GHSA-frrj-87jh-2772: an empty confederation in the path",
            update(&[], &[origin(), confederation, next_hop()].concat(), NLRI),
            "AS_PATH (2) is malformed, 2 octets: 0x0300",
        ),
        withdrawn(
            "gobgp #3392: ORIGIN not transitive",
            update(&[], &[attribute(0, ORIGIN, &[0]), as_path(), next_hop()].concat(), NLRI),
            "ORIGIN (1) has the wrong flags, 0x00",
        ),
    ]
}

/// Advisories about path attributes and ROUTE-REFRESH, mostly in FRR.
fn frr_attribute_cases() -> Vec<Case> {
    let ipv6_eor = attribute(OPTIONAL, MP_UNREACH, &ipv6_value(&[]));
    // The last attribute claims 20 octets, and has 2.
    let overrun = [origin(), as_path(), next_hop(), vec![OPTIONAL_TRANSITIVE, TUNNEL_ENCAPSULATION, 20, 0, 1]].concat();
    vec![
        stays_up(
            "CVE-2023-38802: malformed tunnel encapsulation",
            route(&attribute(OPTIONAL_TRANSITIVE, TUNNEL_ENCAPSULATION, &[0, 0xff, 0xff, 0xff])),
        ),
        stays_up(
            "CVE-2023-38283: malformed attribute 28",
            route(&attribute(OPTIONAL_TRANSITIVE, ENTROPY_LABEL, &[0xff])),
        ),
        stays_up(
            "CVE-2023-40457: empty attribute 28",
            route(&attribute(OPTIONAL_TRANSITIVE | PARTIAL, ENTROPY_LABEL, &[])),
        ),
        stays_up(
            "CVE-2023-4481: malformed attribute 29",
            route(&attribute(OPTIONAL_TRANSITIVE, LINK_STATE, &[4, 0xff, 0xff, 0])),
        ),
        withdrawn("CVE-2023-41358: prefixes and no attributes", update(&[], &[], NLRI), "ORIGIN (1) is missing"),
        // After IPv4 unicast come the time to refresh, and the type and length of the filters (RFC 5291 §4).
        stays_up(
            "CVE-2023-41360: filters beyond the refresh",
            message(ROUTE_REFRESH, &[0, 1, 0, 1, 1, 64, 0xff, 0xff]),
        ),
        stays_up("CVE-2023-41360: filters without a length", message(ROUTE_REFRESH, &[0, 1, 0, 1, 1])),
        withdrawn(
            "CVE-2023-46753: only an unknown transitive attribute",
            update(&[], &attribute(OPTIONAL_TRANSITIVE, UNASSIGNED, &[1]), NLRI),
            "ORIGIN (1) is missing",
        ),
        stays_up("CVE-2023-47234: IPv6 withdrawn, and nothing mandatory", {
            update(&[], &attribute(OPTIONAL, MP_UNREACH, &ipv6_value(NLRI6)), &[])
        }),
        stays_up(
            "CVE-2023-47235: End-of-RIB with an unknown attribute",
            update(&[], &[ipv6_eor.clone(), attribute(OPTIONAL_TRANSITIVE, UNASSIGNED, &[])].concat(), &[]),
        ),
        // RFC 7606 §5.2: the receiver cannot be sure that the UPDATE carried no route.
        refused(
            "CVE-2023-47235: End-of-RIB with a malformed attribute",
            update(&[], &[attribute(WELL_KNOWN, ORIGIN, &[INVALID_ORIGIN]), ipv6_eor].concat(), &[]),
            MALFORMED_LIST,
            &[],
        ),
        discarded(
            "CVE-2024-31948: malformed Prefix-SID",
            route(&attribute(OPTIONAL_TRANSITIVE, PREFIX_SID, &[1, 0])),
            "PREFIX_SID (40) is malformed, 2 octets: 0x0100",
        ),
        withdrawn(
            "CVE-2024-44070: an attribute longer than what is left",
            update(&[], &overrun, NLRI),
            "the attribute list is truncated",
        ),
    ]
}

/// Advisories about `MP_REACH_NLRI`, mostly in FRR.
///
/// The family is followed by the length of the next hop, the next hop, a reserved octet and the prefixes. vipcast
/// ignores a family that it does not support, however malformed the rest is.
fn frr_multiprotocol_cases() -> Vec<Case> {
    let multicast_hop = reach_value(&Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1).octets());
    let overflowing_flowspec = family_value(AFI_IPV4, SAFI_FLOWSPEC, &[0, 0, 0xff, 0xff]);
    let overflowing_labels = family_value(AFI_IPV4, SAFI_LABELED, &[4, 10, 77, 0, 20, 0, 0xff, 0]);
    // From 240 octets on, a flowspec rule has a two-octet length that starts with 0xf (RFC 8955 §4.1).
    let long_flowspec = family_value(AFI_IPV4, SAFI_FLOWSPEC, &[&[0, 0, 0xf0, 0xf0], [3; 240].as_slice()].concat());
    let short_evpn = family_value(AFI_L2VPN, SAFI_EVPN, &[4, 10, 77, 0, 20, 0, 2, 1, 0]);
    vec![
        stays_up("CVE-2023-38406: flowspec that overflows", mp_reach(&overflowing_flowspec)),
        stays_up("CVE-2023-38407: labelled unicast that overflows", mp_reach(&overflowing_labels)),
        stays_up("CVE-2026-37457: flowspec of 240 octets", mp_reach(&long_flowspec)),
        stays_up("CVE-2026-5107: EVPN with a wrong length", mp_reach(&short_evpn)),
        malformed_mp_reach("CVE-2023-46752: MP_REACH_NLRI of 0", &[]),
        malformed_mp_reach("CVE-2023-46752: MP_REACH_NLRI of 3", &ipv6_value(&[])),
        malformed_mp_reach("CVE-2023-46752: MP_REACH_NLRI of 4, next hop beyond", &ipv6_value(&[16])),
        malformed_mp_reach("CVE-2018-16230 (tcpdump): next hop of 255", &ipv6_value(&[255, 0, 0])),
        withdrawn(
            "CVE-2026-37458: a multicast next hop",
            mp_reach(&multicast_hop),
            "MP_REACH_NLRI (14) has no usable next hop",
        ),
        withdrawn(
            "CVE-2026-37458: the next hop ::",
            mp_reach(&reach_value(&[0; 16])),
            "MP_REACH_NLRI (14) has no usable next hop",
        ),
        stays_up("an IPv6 route, after all these", route6()),
    ]
}

/// An UPDATE with `value` as the value of `MP_REACH_NLRI`.
fn mp_reach(value: &[u8]) -> Vec<u8> {
    let attributes = [origin(), as_path(), attribute(OPTIONAL | EXTENDED_LENGTH, MP_REACH, value)].concat();
    update(&[], &attributes, &[])
}

/// The NOTIFICATION must quote the malformed `MP_REACH_NLRI`.
fn malformed_mp_reach(name: &'static str, value: &[u8]) -> Case {
    refused(name, mp_reach(value), OPTIONAL_ATTRIBUTE, &attribute(OPTIONAL | EXTENDED_LENGTH, MP_REACH, value))
}

/// An UPDATE whose `AS_PATH` has this many segments of 255 ASes.
fn with_long_path(segments: usize) -> Vec<u8> {
    let numbers = u32::from(AS).to_be_bytes().repeat(u8::MAX.into());
    let segment = [&[AS_SEQUENCE, u8::MAX], numbers.as_slice()].concat();
    let path = attribute(WELL_KNOWN | EXTENDED_LENGTH, AS_PATH, &segment.repeat(segments));
    update(&[], &[origin(), path, next_hop()].concat(), NLRI)
}

/// Bugs in BIRD, and messages near the size limit.
fn bird_and_size_cases() -> Vec<Case> {
    vec![
        // RFC 9234 §5 requires treat-as-withdraw here, not attribute discard.
        withdrawn(
            "BIRD <= 2.0.8: ONLY_TO_CUSTOMER of 3",
            route(&attribute(OPTIONAL_TRANSITIVE, ONLY_TO_CUSTOMER, &[0; 3])),
            "ONLY_TO_CUSTOMER (35) is malformed, 3 octets: 0x000000",
        ),
        stays_up("BIRD 3.3.2: a path of 765 ASes", with_long_path(3)),
        stays_up(
            "an attribute of 3000 octets",
            route(&attribute(OPTIONAL_TRANSITIVE | EXTENDED_LENGTH, UNASSIGNED, &[0xff; 3000])),
        ),
        stays_up("a thousand prefixes", {
            let prefixes = NLRI.repeat(1000);
            update(&[], &[origin(), as_path(), next_hop()].concat(), &prefixes)
        }),
    ]
}
