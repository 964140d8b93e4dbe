//! Error handling for the structure of an UPDATE: its lengths, its set of attributes and its prefixes.

use anyhow::Result;

use super::{
    EXTENDED_LENGTH, INVALID_ORIGIN, MP_REACH, MP_UNREACH, NLRI, NLRI6, OPTIONAL, OPTIONAL_TRANSITIVE, ORIGIN, PARTIAL,
    REACH6, UNKNOWN_TYPE, WELL_KNOWN, as_path, discarded, ipv6_value, local_pref, multiprotocol_refused, next_hop,
    origin, reach6, refused, route, route_to, route_with, route6, stays_up, withdrawn, without_nlri,
};
use crate::parts::scripted::wire::{UPDATE, attribute, message, update};
use crate::scenarios::bgp::conformance::case::{Case, run_cases};
use crate::scenarios::bgp::conformance::errors::{INVALID_NETWORK, MALFORMED_LIST, UNKNOWN_WELL_KNOWN};
use crate::site::Site;

/// The two length fields of an UPDATE must fit the message (RFC 7606 §4).
///
/// Each raw body is a two-octet length, the withdrawn routes, another two-octet length and the attributes.
pub(crate) fn framing(site: &mut Site) -> Result<()> {
    let cases = [
        refused("withdrawn routes longer than the message", message(UPDATE, &[0, 9, 0, 0]), MALFORMED_LIST, &[]),
        refused("withdrawn routes over the attributes' length", message(UPDATE, &[0, 1, 0, 0]), MALFORMED_LIST, &[]),
        refused("withdrawn routes of 65535", message(UPDATE, &[255, 255, 0, 0]), MALFORMED_LIST, &[]),
        refused("attributes longer than the message", message(UPDATE, &[0, 0, 0, 1]), MALFORMED_LIST, &[]),
        refused("attributes of 65535", message(UPDATE, &[0, 0, 255, 255, 0]), MALFORMED_LIST, &[]),
        refused("both", message(UPDATE, &[0, 2, 8, 10, 0, 9]), MALFORMED_LIST, &[]),
        stays_up("a route", route(&[])),
        stays_up("a withdrawal", update(NLRI, &[], &[])),
        stays_up("both in one", update(NLRI, &[origin(), as_path(), next_hop()].concat(), NLRI)),
        stays_up("an IPv6 route", route6()),
        stays_up("an End-of-RIB", update(&[], &[], &[])),
    ];
    run_cases(site, &cases)
}

/// A route without a mandatory attribute is treated as withdrawn (RFC 7606 §3).
pub(crate) fn mandatory(site: &mut Site) -> Result<()> {
    let cases = [
        withdrawn("no attributes at all", route_with(&[]), "ORIGIN (1) is missing"),
        withdrawn("no ORIGIN", route_with(&[as_path(), next_hop()]), "ORIGIN (1) is missing"),
        withdrawn("no AS_PATH", route_with(&[origin(), next_hop()]), "AS_PATH (2) is missing"),
        withdrawn("no NEXT_HOP", route_with(&[origin(), as_path()]), "NEXT_HOP (3) is missing"),
        withdrawn(
            "no LOCAL_PREF over iBGP",
            route_with(&[origin(), as_path(), next_hop()]),
            "LOCAL_PREF (5) is missing",
        )
        .internal(),
        stays_up("all attributes over iBGP", route_with(&[origin(), as_path(), next_hop(), local_pref()])).internal(),
        withdrawn("no ORIGIN of an IPv6 route", without_nlri(&[as_path(), reach6()]), "ORIGIN (1) is missing"),
        withdrawn("no AS_PATH of an IPv6 route", without_nlri(&[origin(), reach6()]), "AS_PATH (2) is missing"),
        stays_up("no NEXT_HOP of an IPv6 route", route6()),
        stays_up("no attributes in a withdrawal", update(NLRI, &[], &[])),
    ];
    run_cases(site, &cases)
}

/// Only the first copy of an attribute counts, but a repeated multiprotocol attribute ends the session (RFC 7606 §3).
pub(crate) fn duplicates(site: &mut Site) -> Result<()> {
    let withdrawal = unreach(NLRI6);
    let cases = [
        discarded("ORIGIN", route(&origin()), "ORIGIN (1) appears twice"),
        discarded(
            "ORIGIN, and the second one is malformed",
            route(&attribute(WELL_KNOWN, ORIGIN, &[INVALID_ORIGIN])),
            "ORIGIN (1) appears twice",
        ),
        discarded("AS_PATH", route(&as_path()), "AS_PATH (2) appears twice"),
        discarded(
            "an unknown one",
            route(&attribute(OPTIONAL_TRANSITIVE, UNKNOWN_TYPE, &[1]).repeat(2)),
            "attribute 77 appears twice",
        ),
        refused("MP_REACH_NLRI", without_nlri(&[origin(), as_path(), reach6(), reach6()]), MALFORMED_LIST, &[]),
        refused("MP_UNREACH_NLRI", without_nlri(&[withdrawal.clone(), withdrawal]), MALFORMED_LIST, &[]),
    ];
    run_cases(site, &cases)
}

/// An unknown attribute ends the session unless it is optional (RFC 4271 §6.3).
pub(crate) fn unknown_well_known(site: &mut Site) -> Result<()> {
    let cases = [
        unknown_refused("transitive, as well-known ones are", WELL_KNOWN, &[1, 2, 3]),
        unknown_refused("without any flag", 0, &[]),
        unknown_refused("with an extended length", WELL_KNOWN | EXTENDED_LENGTH, &[0; 300]),
        stays_up("an optional one", route(&attribute(OPTIONAL, UNKNOWN_TYPE, &[1, 2, 3]))),
        stays_up("an optional transitive one", route(&attribute(OPTIONAL_TRANSITIVE, UNKNOWN_TYPE, &[1, 2, 3]))),
        stays_up(
            "an optional transitive one that is partial",
            route(&attribute(OPTIONAL_TRANSITIVE | PARTIAL, UNKNOWN_TYPE, &[])),
        ),
    ];
    run_cases(site, &cases)
}

/// The NOTIFICATION must quote the unknown attribute.
fn unknown_refused(name: &'static str, flags: u8, value: &[u8]) -> Case {
    let unknown_attribute = attribute(flags, UNKNOWN_TYPE, value);
    refused(name, route(&unknown_attribute), UNKNOWN_WELL_KNOWN, &unknown_attribute)
}

/// A prefix that cannot be parsed ends the session (RFC 7606 §5.3).
///
/// A prefix is its length in bits, followed by as many octets as those bits need.
pub(crate) fn nlri(site: &mut Site) -> Result<()> {
    let cases = [
        refused("33 bits", route_to(&[33, 10, 0, 0, 0, 0]), INVALID_NETWORK, &[]),
        refused("255 bits", route_to(&[255]), INVALID_NETWORK, &[]),
        refused("cut off", route_to(&[24, 10, 0]), INVALID_NETWORK, &[]),
        refused("the second cut off", route_to(&[8, 10, 32, 10]), INVALID_NETWORK, &[]),
        refused("33 bits withdrawn", update(&[33, 10, 0, 0, 0, 0], &[], &[]), INVALID_NETWORK, &[]),
        refused("cut off withdrawn", update(&[32, 10, 0], &[], &[]), INVALID_NETWORK, &[]),
        multiprotocol_refused("129 bits of IPv6", &reach(&[129])),
        multiprotocol_refused("IPv6 cut off", &reach(&[64, 0x20, 1])),
        multiprotocol_refused("129 bits of IPv6 withdrawn", &unreach(&[129])),
        multiprotocol_refused("IPv6 withdrawn cut off", &unreach(&[64, 0x20, 1])),
        stays_up("0 bits", route_to(&[0])),
        stays_up("host bits set", route_to(&[7, 11])),
        stays_up("0 bits of IPv6", without_nlri(&[origin(), as_path(), reach(&[0])])),
    ];
    run_cases(site, &cases)
}

/// An `MP_REACH_NLRI` for these IPv6 prefixes, with the next hop of [`REACH6`].
fn reach(prefixes: &[u8]) -> Vec<u8> {
    // AFI, SAFI, the next hop with its length, and a reserved octet.
    const FIXED_LENGTH: usize = 21;
    let fixed_fields = REACH6.get(..FIXED_LENGTH).unwrap_or_default();
    attribute(OPTIONAL, MP_REACH, &[fixed_fields, prefixes].concat())
}

/// An `MP_UNREACH_NLRI` for these IPv6 prefixes.
fn unreach(prefixes: &[u8]) -> Vec<u8> {
    attribute(OPTIONAL, MP_UNREACH, &ipv6_value(prefixes))
}
