//! Error handling for malformed path attributes (RFC 7606 §3, §7).

use anyhow::Result;

use super::{MALFORMED_LIST, discarded, reach6, refused, route, run_cases, stays_up, two_octet_open, withdrawn};
use super::{MP_REACH, MP_UNREACH, OPTIONAL_ATTRIBUTE, PREFIX, REACH6, as_path, local_pref, next_hop, origin};
use crate::parts::scripted::wire::{attribute, update};
use crate::scenarios::conformance::Case;
use crate::site::Site;

pub(in super::super::super) fn attribute_errors(site: &mut Site) -> Result<()> {
    run_cases(site, &[well_known(), optional(), internal(), two_octet(), multiprotocol(), blocks()].concat())
}

/// An UPDATE in which `attribute` replaces the ORIGIN, `AS_PATH` or `NEXT_HOP` with type `code`.
fn replacing(code: u8, attribute: &[u8]) -> Vec<u8> {
    let other = |other: u8, bytes: Vec<u8>| if other == code { attribute.to_vec() } else { bytes };
    update(&[], &[other(1, origin()), other(2, as_path()), other(3, next_hop())].concat(), PREFIX)
}

fn well_known() -> Vec<Case> {
    let origin = |name, flags, value: &[u8], text| withdrawn(name, replacing(1, &attribute(flags, 1, value)), text);
    let path = |name, flags, value: &[u8], text| withdrawn(name, replacing(2, &attribute(flags, 2, value)), text);
    let hop = |name, flags, value: &[u8], text| withdrawn(name, replacing(3, &attribute(flags, 3, value)), text);
    vec![
        origin("ORIGIN 3", 0x40, &[3], "ORIGIN (1) is malformed, 1 octets: 0x03"),
        origin("ORIGIN of 0 octets", 0x40, &[], "ORIGIN (1) is malformed, 0 octets: 0x"),
        origin("ORIGIN of 2 octets", 0x40, &[0, 0], "ORIGIN (1) is malformed, 2 octets: 0x0000"),
        origin("ORIGIN optional", 0xc0, &[0], "ORIGIN (1) has the wrong flags, 0xc0"),
        origin("ORIGIN not transitive", 0, &[0], "ORIGIN (1) has the wrong flags, 0x00"),
        stays_up("ORIGIN partial", replacing(1, &attribute(0x60, 1, &[0]))),
        stays_up("ORIGIN with an extended length", replacing(1, &attribute(0x50, 1, &[2]))),
        path("AS_PATH of type 0", 0x40, &[0, 1, 0, 0, 253, 252], "AS_PATH (2) is malformed, 6 octets: 0x00010000fdfc"),
        path("AS_PATH of type 5", 0x40, &[5, 1, 0, 0, 253, 252], "AS_PATH (2) is malformed, 6 octets: 0x05010000fdfc"),
        path("AS_PATH of a confederation", 0x40, &[3, 1, 0, 0, 253, 252], {
            "AS_PATH (2) is malformed, 6 octets: 0x03010000fdfc"
        }),
        path("AS_PATH with an empty segment", 0x40, &[2, 0], "AS_PATH (2) is malformed, 2 octets: 0x0200"),
        path("AS_PATH cut off", 0x40, &[2, 2, 0, 0, 253, 252], "AS_PATH (2) is malformed, 6 octets: 0x02020000fdfc"),
        path("AS_PATH with one octet left", 0x40, &[2, 1, 0, 0, 253, 252, 2], {
            "AS_PATH (2) is malformed, 7 octets: 0x02010000fdfc02"
        }),
        path("AS_PATH with AS 0", 0x40, &[2, 1, 0, 0, 0, 0], "AS_PATH (2) is malformed, 6 octets: 0x020100000000"),
        path("AS_PATH optional", 0xc0, &[2, 1, 0, 0, 253, 252], "AS_PATH (2) has the wrong flags, 0xc0"),
        path("AS_PATH empty, from another AS", 0x40, &[], "AS_PATH (2) is malformed, 0 octets: 0x"),
        stays_up("AS_PATH with a set", replacing(2, &attribute(0x40, 2, &[1, 1, 0, 0, 253, 252]))),
        hop("NEXT_HOP of 3 octets", 0x40, &[10, 77, 0], "NEXT_HOP (3) is malformed, 3 octets: 0x0a4d00"),
        hop("NEXT_HOP of 5 octets", 0x40, &[10, 77, 0, 20, 0], "NEXT_HOP (3) is malformed, 5 octets: 0x0a4d001400"),
        hop("NEXT_HOP 0.0.0.0", 0x40, &[0; 4], "NEXT_HOP (3) is malformed, 4 octets: 0x00000000"),
        hop("NEXT_HOP 127.0.0.1", 0x40, &[127, 0, 0, 1], "NEXT_HOP (3) is malformed, 4 octets: 0x7f000001"),
        hop("NEXT_HOP 224.0.0.1", 0x40, &[224, 0, 0, 1], "NEXT_HOP (3) is malformed, 4 octets: 0xe0000001"),
        hop("NEXT_HOP optional", 0x80, &[10, 77, 0, 20], "NEXT_HOP (3) has the wrong flags, 0x80"),
    ]
}

fn optional() -> Vec<Case> {
    let withdraw = |name, flags, code, value: &[u8], text| withdrawn(name, route(&attribute(flags, code, value)), text);
    let discard = |name, flags, code, value: &[u8], text| discarded(name, route(&attribute(flags, code, value)), text);
    let valid = |name, flags, code, value: &[u8]| stays_up(name, route(&attribute(flags, code, value)));
    vec![
        withdraw("MED of 3 octets", 0x80, 4, &[0; 3], "MULTI_EXIT_DISC (4) is malformed, 3 octets: 0x000000"),
        withdraw("MED transitive", 0xc0, 4, &[0; 4], "MULTI_EXIT_DISC (4) has the wrong flags, 0xc0"),
        valid("MED", 0x80, 4, &[0; 4]),
        discard("LOCAL_PREF from another AS", 0x40, 5, &[0; 4], "LOCAL_PREF (5) is not allowed from an external peer"),
        discard("ATOMIC_AGGREGATE of 1 octet", 0x40, 6, &[0], "ATOMIC_AGGREGATE (6) is malformed, 1 octets: 0x00"),
        valid("ATOMIC_AGGREGATE", 0x40, 6, &[]),
        discard("AGGREGATOR of 6 octets", 0xc0, 7, &[1; 6], "AGGREGATOR (7) is malformed, 6 octets: 0x010101010101"),
        valid("AGGREGATOR", 0xc0, 7, &[1; 8]),
        withdraw("COMMUNITIES of 0 octets", 0xc0, 8, &[], "COMMUNITIES (8) is malformed, 0 octets: 0x"),
        withdraw("COMMUNITIES of 3 octets", 0xc0, 8, &[0; 3], "COMMUNITIES (8) is malformed, 3 octets: 0x000000"),
        valid("COMMUNITIES", 0xc0, 8, &[0; 8]),
        discard(
            "ORIGINATOR_ID from another AS",
            0x80,
            9,
            &[1; 4],
            "ORIGINATOR_ID (9) is not allowed from an external peer",
        ),
        discard(
            "CLUSTER_LIST from another AS",
            0x80,
            10,
            &[1; 4],
            "CLUSTER_LIST (10) is not allowed from an external peer",
        ),
        withdraw("EXTENDED_COMMUNITIES of 7 octets", 0xc0, 16, &[0; 7], {
            "EXTENDED_COMMUNITIES (16) is malformed, 7 octets: 0x00000000000000"
        }),
        valid("EXTENDED_COMMUNITIES", 0xc0, 16, &[0; 16]),
        discard("AS4_PATH where both have four octets", 0xc0, 17, &[2, 1, 0, 0, 253, 252], {
            "AS4_PATH (17) is not allowed in a session with four-octet ASNs"
        }),
        withdraw("IPV6_EXTENDED_COMMUNITIES of 8 octets", 0xc0, 25, &[0; 8], {
            "IPV6_EXTENDED_COMMUNITIES (25) is malformed, 8 octets: 0x0000000000000000"
        }),
        withdraw("LARGE_COMMUNITIES of 4 octets", 0xc0, 32, &[0; 4], {
            "LARGE_COMMUNITIES (32) is malformed, 4 octets: 0x00000000"
        }),
        valid("LARGE_COMMUNITIES", 0xc0, 32, &[0; 24]),
        withdraw("ONLY_TO_CUSTOMER of 3 octets", 0xc0, 35, &[0; 3], {
            "ONLY_TO_CUSTOMER (35) is malformed, 3 octets: 0x000000"
        }),
        discard("PREFIX_SID cut off", 0xc0, 40, &[1, 0, 9, 0], "PREFIX_SID (40) is malformed, 4 octets: 0x01000900"),
        valid("unsupported tunnel encapsulation", 0xc0, 23, &[0xff; 9]),
        valid("malformed attribute 28 (CVE-2023-38283)", 0xc0, 28, &[0xff; 3]),
    ]
}

/// Cases with an iBGP peer.
fn internal() -> Vec<Case> {
    let withdraw = |name, attributes: &[Vec<u8>], text| withdrawn(name, route(&attributes.concat()), text).internal();
    vec![
        withdraw("LOCAL_PREF of 3 octets", &[attribute(0x40, 5, &[0; 3])], {
            "LOCAL_PREF (5) is malformed, 3 octets: 0x000000"
        }),
        withdraw("ORIGINATOR_ID of 5 octets", &[local_pref(), attribute(0x80, 9, &[1; 5])], {
            "ORIGINATOR_ID (9) is malformed, 5 octets: 0x0101010101"
        }),
        withdraw("CLUSTER_LIST of 0 octets", &[local_pref(), attribute(0x80, 10, &[])], {
            "CLUSTER_LIST (10) is malformed, 0 octets: 0x"
        }),
        stays_up("ORIGINATOR_ID, CLUSTER_LIST", {
            route(&[local_pref(), attribute(0x80, 9, &[1; 4]), attribute(0x80, 10, &[1; 8])].concat())
        })
        .internal(),
        stays_up("AS_PATH empty", {
            let empty = attribute(0x40, 2, &[]);
            update(&[], &[origin(), empty, next_hop(), local_pref()].concat(), PREFIX)
        })
        .internal(),
    ]
}

/// Cases with a peer that does not support four-octet AS numbers.
fn two_octet() -> Vec<Case> {
    let path = attribute(0x40, 2, &[2, 1, 253, 252]);
    let with = |extra: Vec<u8>| update(&[], &[origin(), path.clone(), next_hop(), extra].concat(), PREFIX);
    vec![
        stays_up("AS_PATH in two octets", with(Vec::new())).open(two_octet_open()),
        withdrawn("AS_PATH in four octets", route(&[]), "AS_PATH (2) is malformed, 6 octets: 0x02010000fdfc")
            .open(two_octet_open()),
        stays_up("AS4_PATH", with(attribute(0xc0, 17, &[2, 1, 0, 1, 0, 0]))).open(two_octet_open()),
        discarded(
            "AS4_PATH malformed",
            with(attribute(0xc0, 17, &[2, 9])),
            "AS4_PATH (17) is malformed, 2 octets: 0x0209",
        )
        .open(two_octet_open()),
        discarded(
            "AS4_AGGREGATOR of 6 octets",
            with(attribute(0xc0, 18, &[1; 6])),
            "AS4_AGGREGATOR (18) is malformed, 6 octets: 0x010101010101",
        )
        .open(two_octet_open()),
    ]
}

fn multiprotocol() -> Vec<Case> {
    let mp = |attribute: &[u8]| update(&[], &[origin(), as_path(), attribute.to_vec()].concat(), &[]);
    let broken = |name, code, value: &[u8]| {
        let attribute = attribute(0x80, code, value);
        refused(name, mp(&attribute), OPTIONAL_ATTRIBUTE, &attribute)
    };
    let hop = |length: u8, hop: &[u8]| [&[0, 2, 1, length], hop, &[0, 0x20, 0x20, 1, 0x0d, 0xb8]].concat();
    let loopback = hop(16, &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
    vec![
        broken("MP_REACH_NLRI of 2 octets", MP_REACH, &[0, 2]),
        broken("MP_REACH_NLRI without a next hop's length", MP_REACH, &[0, 2, 1]),
        broken("MP_REACH_NLRI with a next hop of 4 octets", MP_REACH, &hop(4, &[10, 77, 0, 20])),
        broken("MP_REACH_NLRI with a next hop of 0 octets", MP_REACH, &hop(0, &[])),
        broken("MP_REACH_NLRI with a next hop beyond it", MP_REACH, &hop(250, &[])),
        broken("MP_UNREACH_NLRI of 2 octets", MP_UNREACH, &[0, 2]),
        withdrawn("MP_REACH_NLRI with next hop ::1", mp(&attribute(0x80, MP_REACH, &loopback)), {
            "MP_REACH_NLRI (14) has no usable next hop"
        }),
        withdrawn("MP_REACH_NLRI transitive", mp(&attribute(0xc0, MP_REACH, REACH6)), {
            "MP_REACH_NLRI (14) has the wrong flags, 0xc0"
        }),
        stays_up(
            "MP_REACH_NLRI with an additional link-local next hop",
            mp(&attribute(0x80, MP_REACH, &hop(32, &[0xfd; 32]))),
        ),
        stays_up("MP_REACH_NLRI of an unsupported family", mp(&attribute(0x80, MP_REACH, &[0, 25, 70, 0, 0, 9]))),
        stays_up("MP_UNREACH_NLRI of an unsupported family", mp(&attribute(0x80, MP_UNREACH, &[0, 1, 133, 9]))),
        stays_up("MP_REACH_NLRI last", mp(&reach6())),
    ]
}

/// Errors in the attribute list as a whole (RFC 7606 §4, §5.2).
fn blocks() -> Vec<Case> {
    let with = |attributes: &[u8], nlri: &[u8]| update(&[], attributes, nlri);
    let truncated = "the attribute list is truncated";
    let valid = [origin(), as_path(), next_hop()].concat();
    vec![
        withdrawn(
            "an attribute beyond the block",
            with(&[valid.clone(), vec![0xc0, 77, 9, 1]].concat(), PREFIX),
            truncated,
        ),
        withdrawn(
            "an attribute without its length",
            with(&[valid.clone(), vec![0xc0, 77]].concat(), PREFIX),
            truncated,
        ),
        withdrawn("an extended length cut off", with(&[valid, vec![0xd0, 77, 0]].concat(), PREFIX), truncated),
        refused("a malformed attribute, and no prefix", with(&attribute(0x40, 1, &[9]), &[]), MALFORMED_LIST, &[]),
        refused("attributes that end early, and no prefix", with(&[0x40], &[]), MALFORMED_LIST, &[]),
    ]
}
