//! Conformance of UPDATE handling.

mod attributes;

use anyhow::Result;

pub(in crate::scenarios) use attributes::attribute_errors;

use super::case::Outcome;
use super::errors::{ErrorCode, INVALID_NETWORK, MALFORMED_LIST, OPTIONAL_ATTRIBUTE, UNKNOWN_WELL_KNOWN};
use super::speaker::{MULTIPROTOCOL, REFRESH_CAPABILITY};
use super::{AS, Case, Expected, HOLD, SessionState, open_with, run_cases};
use crate::parts::scripted::wire::{UPDATE, attribute, capability, message, update};
use crate::site::Site;

/// 203.0.113.0/24.
const PREFIX: &[u8] = &[24, 203, 0, 113];
/// The value of an `MP_REACH_NLRI` for 2001:db8::/32 with next hop fd77::20.
const REACH6: &[u8] = b"\x00\x02\x01\x10\xfd\x77\0\0\0\0\0\0\0\0\0\0\0\0\0\x20\x00\x20\x20\x01\x0d\xb8";

// Attribute flags (RFC 4271 §4.3). A well-known attribute has only the transitive bit.
pub(in crate::scenarios) const WELL_KNOWN: u8 = 0x40;
pub(in crate::scenarios) const OPTIONAL: u8 = 0x80;
pub(in crate::scenarios) const OPTIONAL_TRANSITIVE: u8 = 0xc0;
pub(in crate::scenarios) const PARTIAL: u8 = 0x20;
pub(in crate::scenarios) const EXTENDED_LENGTH: u8 = 0x10;

// Attribute type codes.
pub(in crate::scenarios) const ORIGIN: u8 = 1;
pub(in crate::scenarios) const AS_PATH: u8 = 2;
pub(in crate::scenarios) const NEXT_HOP: u8 = 3;
const LOCAL_PREF: u8 = 5;
pub(in crate::scenarios) const MP_REACH: u8 = 14;
pub(in crate::scenarios) const MP_UNREACH: u8 = 15;
const UNKNOWN_TYPE: u8 = 77;

pub(in crate::scenarios) fn origin() -> Vec<u8> {
    attribute(WELL_KNOWN, ORIGIN, &[0])
}

/// An `AS_PATH` that consists of AS 65020, encoded in four octets.
pub(in crate::scenarios) fn as_path() -> Vec<u8> {
    attribute(WELL_KNOWN, AS_PATH, b"\x02\x01\x00\x00\xfd\xfc")
}

pub(in crate::scenarios) fn next_hop() -> Vec<u8> {
    attribute(WELL_KNOWN, NEXT_HOP, &[10, 77, 0, 20])
}

fn local_pref() -> Vec<u8> {
    attribute(WELL_KNOWN, LOCAL_PREF, &[0, 0, 0, 100])
}

fn reach6() -> Vec<u8> {
    attribute(OPTIONAL, MP_REACH, REACH6)
}

/// An UPDATE for [`PREFIX`] with exactly these attributes.
fn route_with(attributes: &[Vec<u8>]) -> Vec<u8> {
    update(&[], &attributes.concat(), PREFIX)
}

/// An UPDATE with these attributes and no IPv4 prefix.
fn without_nlri(attributes: &[Vec<u8>]) -> Vec<u8> {
    update(&[], &attributes.concat(), &[])
}

/// An UPDATE for [`PREFIX`] with the mandatory attributes followed by `extra`.
pub(in crate::scenarios) fn route(extra: &[u8]) -> Vec<u8> {
    route_with(&[origin(), as_path(), next_hop(), extra.to_vec()])
}

/// An UPDATE for `prefix` with only the mandatory attributes.
pub(in crate::scenarios) fn route_to(prefix: &[u8]) -> Vec<u8> {
    update(&[], &[origin(), as_path(), next_hop()].concat(), prefix)
}

/// An UPDATE with one IPv6 route.
pub(in crate::scenarios) fn route6() -> Vec<u8> {
    without_nlri(&[origin(), as_path(), reach6()])
}

/// A case in which vipcast ends the established session with a NOTIFICATION.
pub(in crate::scenarios) fn refused(name: &'static str, send: Vec<u8>, error: ErrorCode, data: &[u8]) -> Case {
    Case::refused(name, SessionState::Established, send, error, data)
}

/// A case in which the session stays up and no error is logged.
pub(in crate::scenarios) fn stays_up(name: &'static str, send: Vec<u8>) -> Case {
    Case::new(name, SessionState::Established, send, Expected::StaysUp)
}

/// A case in which the session stays up and the routes are treated as withdrawn, with `text` as the reason.
pub(in crate::scenarios) fn withdrawn(name: &'static str, send: Vec<u8>, text: &'static str) -> Case {
    Case::new(name, SessionState::Established, send, Expected::Logged(Outcome::Withdrawn, text))
}

/// A case in which the session stays up and an attribute is discarded, with `text` as the reason.
pub(in crate::scenarios) fn discarded(name: &'static str, send: Vec<u8>, text: &'static str) -> Case {
    Case::new(name, SessionState::Established, send, Expected::Logged(Outcome::Discarded, text))
}

/// An UPDATE from a peer without four-octet AS numbers. `first` precedes `AS_PATH` and must include ORIGIN.
pub(in crate::scenarios) fn two_octet_route(first: &[u8]) -> Vec<u8> {
    let path = attribute(WELL_KNOWN, AS_PATH, &[2, 1, 253, 252]);
    route_with(&[first.to_vec(), path, next_hop()])
}

/// The value of an `MP_REACH_NLRI` for 2001:db8::/32 with this next hop.
pub(in crate::scenarios) fn reach_value(hop: &[u8; 16]) -> Vec<u8> {
    [&[0, 2, 1, 16], hop.as_slice(), &[0, 0x20, 0x20, 1, 0x0d, 0xb8]].concat()
}

/// An OPEN without four-octet AS numbers.
pub(in crate::scenarios) fn two_octet_open() -> Vec<u8> {
    let families = [
        capability(MULTIPROTOCOL, &[0, 1, 0, 1]),
        capability(MULTIPROTOCOL, &[0, 2, 0, 1]),
        capability(REFRESH_CAPABILITY, &[]),
    ]
    .concat();
    open_with(AS, HOLD, &families)
}

/// The two length fields of an UPDATE must fit the message (RFC 7606 §4).
pub(in crate::scenarios) fn framing(site: &mut Site) -> Result<()> {
    let cases = [
        refused("withdrawn routes longer than the message", message(UPDATE, &[0, 9, 0, 0]), MALFORMED_LIST, &[]),
        refused("withdrawn routes over the attributes' length", message(UPDATE, &[0, 1, 0, 0]), MALFORMED_LIST, &[]),
        refused("withdrawn routes of 65535", message(UPDATE, &[255, 255, 0, 0]), MALFORMED_LIST, &[]),
        refused("attributes longer than the message", message(UPDATE, &[0, 0, 0, 1]), MALFORMED_LIST, &[]),
        refused("attributes of 65535", message(UPDATE, &[0, 0, 255, 255, 0]), MALFORMED_LIST, &[]),
        refused("both", message(UPDATE, &[0, 2, 8, 10, 0, 9]), MALFORMED_LIST, &[]),
        stays_up("a route", route(&[])),
        stays_up("a withdrawal", update(PREFIX, &[], &[])),
        stays_up("both in one", update(PREFIX, &[origin(), as_path(), next_hop()].concat(), PREFIX)),
        stays_up("an IPv6 route", route6()),
        stays_up("an End-of-RIB", update(&[], &[], &[])),
    ];
    run_cases(site, &cases)
}

/// A route without a mandatory attribute is treated as withdrawn (RFC 7606 §3).
pub(in crate::scenarios) fn mandatory(site: &mut Site) -> Result<()> {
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
        stays_up("no attributes in a withdrawal", update(PREFIX, &[], &[])),
    ];
    run_cases(site, &cases)
}

/// Only the first copy of an attribute counts, but a repeated multiprotocol attribute ends the session (RFC 7606 §3).
pub(in crate::scenarios) fn duplicates(site: &mut Site) -> Result<()> {
    let withdrawal = unreach(b"\x20\x20\x01\x0d\xb8");
    let cases = [
        discarded("ORIGIN", route(&origin()), "ORIGIN (1) appears twice"),
        discarded(
            "ORIGIN, and the second one is malformed",
            route(&attribute(WELL_KNOWN, ORIGIN, &[9])),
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
pub(in crate::scenarios) fn unknown_well_known(site: &mut Site) -> Result<()> {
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
    let unknown = attribute(flags, UNKNOWN_TYPE, value);
    refused(name, route(&unknown), UNKNOWN_WELL_KNOWN, &unknown)
}

/// A prefix that cannot be parsed ends the session (RFC 7606 §5.3).
pub(in crate::scenarios) fn nlri(site: &mut Site) -> Result<()> {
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
    let fixed = REACH6.get(..FIXED_LENGTH).unwrap_or_default();
    attribute(OPTIONAL, MP_REACH, &[fixed, prefixes].concat())
}

/// An `MP_UNREACH_NLRI` for these IPv6 prefixes.
fn unreach(prefixes: &[u8]) -> Vec<u8> {
    attribute(OPTIONAL, MP_UNREACH, &[&[0, 2, 1], prefixes].concat())
}

/// The NOTIFICATION must quote the malformed multiprotocol attribute.
fn multiprotocol_refused(name: &'static str, malformed: &[u8]) -> Case {
    let send = without_nlri(&[origin(), as_path(), malformed.to_vec()]);
    refused(name, send, OPTIONAL_ATTRIBUTE, malformed)
}
