//! Error handling for malformed path attributes (RFC 7606 §3, §7).
//!
//! A case has a name, the UPDATE that the peer sends, and the reason that vipcast must log. If only the length of a
//! value matters, its octets are arbitrary.

use std::net::Ipv6Addr;

use anyhow::Result;

use super::{
    AGGREGATOR, AS_CONFED_SEQUENCE, AS_PATH, AS_SEQUENCE, AS_SET, AS4_AGGREGATOR, AS4_PATH, ATOMIC_AGGREGATE,
    CLUSTER_LIST, COMMUNITIES, ENTROPY_LABEL, EXTENDED_COMMUNITIES, EXTENDED_LENGTH, IGP, INCOMPLETE, INVALID_ORIGIN,
    IPV6_EXTENDED_COMMUNITIES, LARGE_COMMUNITIES, LOCAL_PREF, MED, MP_REACH, MP_UNREACH, NEXT_HOP, NLRI,
    ONLY_TO_CUSTOMER, OPTIONAL, OPTIONAL_TRANSITIVE, ORIGIN, ORIGINATOR_ID, PARTIAL, PREFIX_SID, REACH6,
    TUNNEL_ENCAPSULATION, UNKNOWN_TYPE, WELL_KNOWN, as_path, discarded, family_value, ipv6_value, local_pref,
    multiprotocol_refused, next_hop, origin, reach_value_claiming, reach6, refused, route, route_with, segment,
    stays_up, two_octet_open, two_octet_path, withdrawn, without_nlri,
};
use crate::parts::scripted::wire::{attribute, update};
use crate::scenarios::bgp::conformance::case::{Case, run_cases};
use crate::scenarios::bgp::conformance::codes::{AFI_IPV4, AFI_IPV6, AFI_L2VPN, SAFI_EVPN, SAFI_FLOWSPEC};
use crate::scenarios::bgp::conformance::errors::MALFORMED_LIST;
use crate::scenarios::bgp::conformance::speaker::ID;
use crate::site::Site;

/// Each malformed attribute withdraws the route, is discarded or ends the session, as RFC 7606 prescribes for its type.
pub(crate) fn attribute_errors(site: &mut Site) -> Result<()> {
    let groups = [
        origin_cases(),
        as_path_cases(),
        next_hop_cases(),
        optional_cases(),
        extension_cases(),
        ibgp_cases(),
        two_octet_cases(),
        multiprotocol_cases(),
        attribute_list_cases(),
    ];
    run_cases(site, &groups.concat())
}

/// An UPDATE in which the ORIGIN, `AS_PATH` or `NEXT_HOP` has these flags and this value.
fn route_replacing(flags: u8, code: u8, value: &[u8]) -> Vec<u8> {
    let replacement = attribute(flags, code, value);
    let mut attributes = Vec::new();
    for (other_code, valid_attribute) in [(ORIGIN, origin()), (AS_PATH, as_path()), (NEXT_HOP, next_hop())] {
        attributes.extend_from_slice(if other_code == code { &replacement } else { &valid_attribute });
    }
    update(&[], &attributes, NLRI)
}

/// A valid UPDATE with one more attribute.
fn route_adding(flags: u8, code: u8, value: &[u8]) -> Vec<u8> {
    route(&attribute(flags, code, value))
}

/// A well-known attribute with a malformed value, which withdraws the route.
fn malformed(name: &'static str, code: u8, value: &[u8], reason: &'static str) -> Case {
    withdrawn(name, route_replacing(WELL_KNOWN, code, value), reason)
}

fn origin_cases() -> Vec<Case> {
    vec![
        malformed("ORIGIN 3", ORIGIN, &[3], "ORIGIN (1) is malformed, 1 octets: 0x03"),
        malformed("ORIGIN of 0 octets", ORIGIN, &[], "ORIGIN (1) is malformed, 0 octets: 0x"),
        malformed("ORIGIN of 2 octets", ORIGIN, &[0, 0], "ORIGIN (1) is malformed, 2 octets: 0x0000"),
        withdrawn(
            "ORIGIN optional",
            route_replacing(OPTIONAL_TRANSITIVE, ORIGIN, &[IGP]),
            "ORIGIN (1) has the wrong flags, 0xc0",
        ),
        withdrawn("ORIGIN not transitive", route_replacing(0, ORIGIN, &[IGP]), "ORIGIN (1) has the wrong flags, 0x00"),
        stays_up("ORIGIN partial", route_replacing(WELL_KNOWN | PARTIAL, ORIGIN, &[IGP])),
        stays_up(
            "ORIGIN with an extended length",
            route_replacing(WELL_KNOWN | EXTENDED_LENGTH, ORIGIN, &[INCOMPLETE]),
        ),
    ]
}

/// The peer is external, so its path must be neither empty nor that of a confederation.
fn as_path_cases() -> Vec<Case> {
    vec![
        malformed("AS_PATH of type 0", AS_PATH, &segment(0, 1), "AS_PATH (2) is malformed, 6 octets: 0x00010000fdfc"),
        malformed("AS_PATH of type 5", AS_PATH, &segment(5, 1), "AS_PATH (2) is malformed, 6 octets: 0x05010000fdfc"),
        malformed(
            "AS_PATH of a confederation",
            AS_PATH,
            &segment(AS_CONFED_SEQUENCE, 1),
            "AS_PATH (2) is malformed, 6 octets: 0x03010000fdfc",
        ),
        malformed(
            "AS_PATH with an empty segment",
            AS_PATH,
            &[AS_SEQUENCE, 0],
            "AS_PATH (2) is malformed, 2 octets: 0x0200",
        ),
        malformed(
            "AS_PATH cut off",
            AS_PATH,
            &segment(AS_SEQUENCE, 2),
            "AS_PATH (2) is malformed, 6 octets: 0x02020000fdfc",
        ),
        malformed(
            "AS_PATH with one octet left",
            AS_PATH,
            &[segment(AS_SEQUENCE, 1), vec![AS_SEQUENCE]].concat(),
            "AS_PATH (2) is malformed, 7 octets: 0x02010000fdfc02",
        ),
        malformed(
            "AS_PATH with AS 0",
            AS_PATH,
            &[AS_SEQUENCE, 1, 0, 0, 0, 0],
            "AS_PATH (2) is malformed, 6 octets: 0x020100000000",
        ),
        withdrawn(
            "AS_PATH optional",
            route_replacing(OPTIONAL_TRANSITIVE, AS_PATH, &segment(AS_SEQUENCE, 1)),
            "AS_PATH (2) has the wrong flags, 0xc0",
        ),
        malformed("AS_PATH empty, from another AS", AS_PATH, &[], "AS_PATH (2) is malformed, 0 octets: 0x"),
        stays_up("AS_PATH with a set", route_replacing(WELL_KNOWN, AS_PATH, &segment(AS_SET, 1))),
    ]
}

fn next_hop_cases() -> Vec<Case> {
    vec![
        malformed("NEXT_HOP of 3 octets", NEXT_HOP, &[10, 77, 0], "NEXT_HOP (3) is malformed, 3 octets: 0x0a4d00"),
        malformed(
            "NEXT_HOP of 5 octets",
            NEXT_HOP,
            &[10, 77, 0, 20, 0],
            "NEXT_HOP (3) is malformed, 5 octets: 0x0a4d001400",
        ),
        malformed("NEXT_HOP 0.0.0.0", NEXT_HOP, &[0; 4], "NEXT_HOP (3) is malformed, 4 octets: 0x00000000"),
        malformed("NEXT_HOP 127.0.0.1", NEXT_HOP, &[127, 0, 0, 1], "NEXT_HOP (3) is malformed, 4 octets: 0x7f000001"),
        malformed("NEXT_HOP 224.0.0.1", NEXT_HOP, &[224, 0, 0, 1], "NEXT_HOP (3) is malformed, 4 octets: 0xe0000001"),
        withdrawn(
            "NEXT_HOP optional",
            route_replacing(OPTIONAL, NEXT_HOP, &ID.octets()),
            "NEXT_HOP (3) has the wrong flags, 0x80",
        ),
    ]
}

/// The other attributes of RFC 4271, communities and route reflection.
fn optional_cases() -> Vec<Case> {
    vec![
        withdrawn(
            "MED of 3 octets",
            route_adding(OPTIONAL, MED, &[0; 3]),
            "MULTI_EXIT_DISC (4) is malformed, 3 octets: 0x000000",
        ),
        withdrawn(
            "MED transitive",
            route_adding(OPTIONAL_TRANSITIVE, MED, &[0; 4]),
            "MULTI_EXIT_DISC (4) has the wrong flags, 0xc0",
        ),
        stays_up("MED", route_adding(OPTIONAL, MED, &[0; 4])),
        discarded(
            "LOCAL_PREF from another AS",
            route_adding(WELL_KNOWN, LOCAL_PREF, &[0; 4]),
            "LOCAL_PREF (5) is not allowed from an external peer",
        ),
        discarded(
            "ATOMIC_AGGREGATE of 1 octet",
            route_adding(WELL_KNOWN, ATOMIC_AGGREGATE, &[0]),
            "ATOMIC_AGGREGATE (6) is malformed, 1 octets: 0x00",
        ),
        stays_up("ATOMIC_AGGREGATE", route_adding(WELL_KNOWN, ATOMIC_AGGREGATE, &[])),
        discarded(
            "AGGREGATOR of 6 octets",
            route_adding(OPTIONAL_TRANSITIVE, AGGREGATOR, &[1; 6]),
            "AGGREGATOR (7) is malformed, 6 octets: 0x010101010101",
        ),
        stays_up("AGGREGATOR", route_adding(OPTIONAL_TRANSITIVE, AGGREGATOR, &[1; 8])),
        withdrawn(
            "COMMUNITIES of 0 octets",
            route_adding(OPTIONAL_TRANSITIVE, COMMUNITIES, &[]),
            "COMMUNITIES (8) is malformed, 0 octets: 0x",
        ),
        withdrawn(
            "COMMUNITIES of 3 octets",
            route_adding(OPTIONAL_TRANSITIVE, COMMUNITIES, &[0; 3]),
            "COMMUNITIES (8) is malformed, 3 octets: 0x000000",
        ),
        stays_up("COMMUNITIES", route_adding(OPTIONAL_TRANSITIVE, COMMUNITIES, &[0; 8])),
        discarded(
            "ORIGINATOR_ID from another AS",
            route_adding(OPTIONAL, ORIGINATOR_ID, &[1; 4]),
            "ORIGINATOR_ID (9) is not allowed from an external peer",
        ),
        discarded(
            "CLUSTER_LIST from another AS",
            route_adding(OPTIONAL, CLUSTER_LIST, &[1; 4]),
            "CLUSTER_LIST (10) is not allowed from an external peer",
        ),
    ]
}

/// Optional transitive attributes from later RFCs.
fn extension_cases() -> Vec<Case> {
    vec![
        withdrawn(
            "EXTENDED_COMMUNITIES of 7 octets",
            route_adding(OPTIONAL_TRANSITIVE, EXTENDED_COMMUNITIES, &[0; 7]),
            "EXTENDED_COMMUNITIES (16) is malformed, 7 octets: 0x00000000000000",
        ),
        stays_up("EXTENDED_COMMUNITIES", route_adding(OPTIONAL_TRANSITIVE, EXTENDED_COMMUNITIES, &[0; 16])),
        discarded(
            "AS4_PATH where both have four octets",
            route_adding(OPTIONAL_TRANSITIVE, AS4_PATH, &segment(AS_SEQUENCE, 1)),
            "AS4_PATH (17) is not allowed in a session with four-octet ASNs",
        ),
        withdrawn(
            "IPV6_EXTENDED_COMMUNITIES of 8 octets",
            route_adding(OPTIONAL_TRANSITIVE, IPV6_EXTENDED_COMMUNITIES, &[0; 8]),
            "IPV6_EXTENDED_COMMUNITIES (25) is malformed, 8 octets: 0x0000000000000000",
        ),
        withdrawn(
            "LARGE_COMMUNITIES of 4 octets",
            route_adding(OPTIONAL_TRANSITIVE, LARGE_COMMUNITIES, &[0; 4]),
            "LARGE_COMMUNITIES (32) is malformed, 4 octets: 0x00000000",
        ),
        stays_up("LARGE_COMMUNITIES", route_adding(OPTIONAL_TRANSITIVE, LARGE_COMMUNITIES, &[0; 24])),
        withdrawn(
            "ONLY_TO_CUSTOMER of 3 octets",
            route_adding(OPTIONAL_TRANSITIVE, ONLY_TO_CUSTOMER, &[0; 3]),
            "ONLY_TO_CUSTOMER (35) is malformed, 3 octets: 0x000000",
        ),
        discarded(
            "PREFIX_SID cut off",
            route_adding(OPTIONAL_TRANSITIVE, PREFIX_SID, &[1, 0, 9, 0]),
            "PREFIX_SID (40) is malformed, 4 octets: 0x01000900",
        ),
        stays_up(
            "unsupported tunnel encapsulation",
            route_adding(OPTIONAL_TRANSITIVE, TUNNEL_ENCAPSULATION, &[0xff; 9]),
        ),
        stays_up(
            "malformed attribute 28 (CVE-2023-38283)",
            route_adding(OPTIONAL_TRANSITIVE, ENTROPY_LABEL, &[0xff; 3]),
        ),
    ]
}

/// Cases with an iBGP peer.
fn ibgp_cases() -> Vec<Case> {
    let long_originator = [local_pref(), attribute(OPTIONAL, ORIGINATOR_ID, &[1; 5])].concat();
    let empty_clusters = [local_pref(), attribute(OPTIONAL, CLUSTER_LIST, &[])].concat();
    let reflector_attributes =
        [local_pref(), attribute(OPTIONAL, ORIGINATOR_ID, &[1; 4]), attribute(OPTIONAL, CLUSTER_LIST, &[1; 8])]
            .concat();
    let empty_path = attribute(WELL_KNOWN, AS_PATH, &[]);

    let cases = [
        withdrawn(
            "LOCAL_PREF of 3 octets",
            route_adding(WELL_KNOWN, LOCAL_PREF, &[0; 3]),
            "LOCAL_PREF (5) is malformed, 3 octets: 0x000000",
        ),
        withdrawn(
            "ORIGINATOR_ID of 5 octets",
            route(&long_originator),
            "ORIGINATOR_ID (9) is malformed, 5 octets: 0x0101010101",
        ),
        withdrawn("CLUSTER_LIST of 0 octets", route(&empty_clusters), "CLUSTER_LIST (10) is malformed, 0 octets: 0x"),
        stays_up("ORIGINATOR_ID, CLUSTER_LIST", route(&reflector_attributes)),
        stays_up("AS_PATH empty", route_with(&[origin(), empty_path, next_hop(), local_pref()])),
    ];
    cases.into_iter().map(Case::internal).collect()
}

/// An UPDATE with two-octet AS numbers in its `AS_PATH`, followed by `extra`.
fn two_octet_update(extra: Vec<u8>) -> Vec<u8> {
    route_with(&[origin(), two_octet_path(), next_hop(), extra])
}

/// Cases with a peer that does not support four-octet AS numbers.
fn two_octet_cases() -> Vec<Case> {
    // The path is AS 65536, which needs four octets.
    let valid_path = attribute(OPTIONAL_TRANSITIVE, AS4_PATH, &[AS_SEQUENCE, 1, 0, 1, 0, 0]);
    let truncated_path = attribute(OPTIONAL_TRANSITIVE, AS4_PATH, &[AS_SEQUENCE, 9]);
    let short_aggregator = attribute(OPTIONAL_TRANSITIVE, AS4_AGGREGATOR, &[1; 6]);

    let cases = [
        stays_up("AS_PATH in two octets", two_octet_update(Vec::new())),
        withdrawn("AS_PATH in four octets", route(&[]), "AS_PATH (2) is malformed, 6 octets: 0x02010000fdfc"),
        stays_up("AS4_PATH", two_octet_update(valid_path)),
        discarded(
            "AS4_PATH malformed",
            two_octet_update(truncated_path),
            "AS4_PATH (17) is malformed, 2 octets: 0x0209",
        ),
        discarded(
            "AS4_AGGREGATOR of 6 octets",
            two_octet_update(short_aggregator),
            "AS4_AGGREGATOR (18) is malformed, 6 octets: 0x010101010101",
        ),
    ];
    cases.into_iter().map(|case| case.open(two_octet_open())).collect()
}

/// An UPDATE that ends with this multiprotocol attribute.
fn update_carrying(multiprotocol: Vec<u8>) -> Vec<u8> {
    without_nlri(&[origin(), as_path(), multiprotocol])
}

/// An `MP_REACH_NLRI` for 2001:db8::/32 that declares a next hop of `length` octets.
fn reach_via(length: u8, hop: &[u8]) -> Vec<u8> {
    attribute(OPTIONAL, MP_REACH, &reach_value_claiming(length, hop))
}

/// The session ends if the prefixes cannot be located (RFC 7606 §7.11). An unsupported family is ignored, however
/// malformed its value is.
fn multiprotocol_cases() -> Vec<Case> {
    let loopback = reach_via(16, &Ipv6Addr::LOCALHOST.octets());
    let transitive_reach = attribute(OPTIONAL_TRANSITIVE, MP_REACH, REACH6);
    let evpn = attribute(OPTIONAL, MP_REACH, &family_value(AFI_L2VPN, SAFI_EVPN, &[0, 0, 9]));
    let flowspec = attribute(OPTIONAL, MP_UNREACH, &family_value(AFI_IPV4, SAFI_FLOWSPEC, &[9]));

    vec![
        multiprotocol_refused("MP_REACH_NLRI of 2 octets", &attribute(OPTIONAL, MP_REACH, &AFI_IPV6.to_be_bytes())),
        multiprotocol_refused(
            "MP_REACH_NLRI without a next hop's length",
            &attribute(OPTIONAL, MP_REACH, &ipv6_value(&[])),
        ),
        multiprotocol_refused("MP_REACH_NLRI with a next hop of 4 octets", &reach_via(4, &ID.octets())),
        multiprotocol_refused("MP_REACH_NLRI with a next hop of 0 octets", &reach_via(0, &[])),
        multiprotocol_refused("MP_REACH_NLRI with a next hop beyond it", &reach_via(250, &[])),
        multiprotocol_refused("MP_UNREACH_NLRI of 2 octets", &attribute(OPTIONAL, MP_UNREACH, &AFI_IPV6.to_be_bytes())),
        withdrawn(
            "MP_REACH_NLRI with next hop ::1",
            update_carrying(loopback),
            "MP_REACH_NLRI (14) has no usable next hop",
        ),
        withdrawn(
            "MP_REACH_NLRI transitive",
            update_carrying(transitive_reach),
            "MP_REACH_NLRI (14) has the wrong flags, 0xc0",
        ),
        stays_up("MP_REACH_NLRI with an additional link-local next hop", update_carrying(reach_via(32, &[0xfd; 32]))),
        stays_up("MP_REACH_NLRI of an unsupported family", update_carrying(evpn)),
        stays_up("MP_UNREACH_NLRI of an unsupported family", update_carrying(flowspec)),
        stays_up("MP_REACH_NLRI last", update_carrying(reach6())),
    ]
}

/// Errors in the attribute list as a whole (RFC 7606 §4, §5.2).
fn attribute_list_cases() -> Vec<Case> {
    let reason = "the attribute list is truncated";
    let bad_origin = attribute(WELL_KNOWN, ORIGIN, &[INVALID_ORIGIN]);
    vec![
        withdrawn("an attribute beyond the block", route(&[OPTIONAL_TRANSITIVE, UNKNOWN_TYPE, 9, 1]), reason),
        withdrawn("an attribute without its length", route(&[OPTIONAL_TRANSITIVE, UNKNOWN_TYPE]), reason),
        withdrawn(
            "an extended length cut off",
            route(&[OPTIONAL_TRANSITIVE | EXTENDED_LENGTH, UNKNOWN_TYPE, 0]),
            reason,
        ),
        refused("a malformed attribute, and no prefix", without_nlri(&[bad_origin]), MALFORMED_LIST, &[]),
        refused("attributes that end early, and no prefix", update(&[], &[WELL_KNOWN], &[]), MALFORMED_LIST, &[]),
    ]
}
