//! Builds UPDATEs, and the cases that send them on an established session. The submodules list the cases.

mod attributes;
mod structure;

pub(in crate::scenarios) use attributes::attribute_errors;
pub(in crate::scenarios) use structure::{duplicates, framing, mandatory, nlri, unknown_well_known};

use super::case::Outcome;
use super::codes::{IPV4_UNICAST, IPV6_UNICAST, MULTIPROTOCOL, REFRESH_CAPABILITY};
use super::errors::{ErrorCode, OPTIONAL_ATTRIBUTE};
use super::speaker::ID;
use super::{AS, Case, Expected, HOLD, SessionState, open_with};
use crate::parts::scripted::wire::{attribute, capability, update};

/// 203.0.113.0/24 as encoded in an UPDATE.
pub(in crate::scenarios) const NLRI: &[u8] = &[24, 203, 0, 113];
/// The value of an `MP_REACH_NLRI` for 2001:db8::/32 with next hop fd77::20.
const REACH6: &[u8] = b"\x00\x02\x01\x10\xfd\x77\0\0\0\0\0\0\0\0\0\0\0\0\0\x20\x00\x20\x20\x01\x0d\xb8";

// Attribute flags (RFC 4271 §4.3). A well-known attribute has only the transitive bit.
pub(in crate::scenarios) const WELL_KNOWN: u8 = 0x40;
pub(in crate::scenarios) const OPTIONAL: u8 = 0x80;
pub(in crate::scenarios) const OPTIONAL_TRANSITIVE: u8 = 0xc0;
pub(in crate::scenarios) const PARTIAL: u8 = 0x20;
pub(in crate::scenarios) const EXTENDED_LENGTH: u8 = 0x10;

// Attribute type codes, from the IANA registry.
pub(in crate::scenarios) const ORIGIN: u8 = 1;
pub(in crate::scenarios) const AS_PATH: u8 = 2;
pub(in crate::scenarios) const NEXT_HOP: u8 = 3;
const MED: u8 = 4;
const LOCAL_PREF: u8 = 5;
const ATOMIC_AGGREGATE: u8 = 6;
const AGGREGATOR: u8 = 7;
const COMMUNITIES: u8 = 8;
const ORIGINATOR_ID: u8 = 9;
const CLUSTER_LIST: u8 = 10;
pub(in crate::scenarios) const MP_REACH: u8 = 14;
pub(in crate::scenarios) const MP_UNREACH: u8 = 15;
const EXTENDED_COMMUNITIES: u8 = 16;
pub(in crate::scenarios) const AS4_PATH: u8 = 17;
const AS4_AGGREGATOR: u8 = 18;
pub(in crate::scenarios) const TUNNEL_ENCAPSULATION: u8 = 23;
pub(in crate::scenarios) const IPV6_EXTENDED_COMMUNITIES: u8 = 25;
pub(in crate::scenarios) const ENTROPY_LABEL: u8 = 28;
pub(in crate::scenarios) const LINK_STATE: u8 = 29;
const LARGE_COMMUNITIES: u8 = 32;
pub(in crate::scenarios) const ONLY_TO_CUSTOMER: u8 = 35;
pub(in crate::scenarios) const PREFIX_SID: u8 = 40;
/// A type code that is not assigned.
pub(super) const UNKNOWN_TYPE: u8 = 77;

/// ORIGIN IGP.
pub(in crate::scenarios) fn origin() -> Vec<u8> {
    attribute(WELL_KNOWN, ORIGIN, &[0])
}

/// An `AS_PATH` that consists of AS 65020, encoded in four octets.
pub(in crate::scenarios) fn as_path() -> Vec<u8> {
    attribute(WELL_KNOWN, AS_PATH, b"\x02\x01\x00\x00\xfd\xfc")
}

/// A `NEXT_HOP` with the scripted speaker's address.
pub(in crate::scenarios) fn next_hop() -> Vec<u8> {
    attribute(WELL_KNOWN, NEXT_HOP, &ID.octets())
}

fn local_pref() -> Vec<u8> {
    attribute(WELL_KNOWN, LOCAL_PREF, &[0, 0, 0, 100])
}

fn reach6() -> Vec<u8> {
    attribute(OPTIONAL, MP_REACH, REACH6)
}

/// An UPDATE for [`NLRI`] with exactly these attributes.
fn route_with(attributes: &[Vec<u8>]) -> Vec<u8> {
    update(&[], &attributes.concat(), NLRI)
}

/// An UPDATE with these attributes and no IPv4 prefix.
fn without_nlri(attributes: &[Vec<u8>]) -> Vec<u8> {
    update(&[], &attributes.concat(), &[])
}

/// An UPDATE for [`NLRI`] with the mandatory attributes followed by `extra`.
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
    route_with(&[first.to_vec(), two_octet_path(), next_hop()])
}

/// Like [`as_path`], encoded in two octets.
fn two_octet_path() -> Vec<u8> {
    attribute(WELL_KNOWN, AS_PATH, &[2, 1, 253, 252])
}

/// The value of an `MP_REACH_NLRI` for 2001:db8::/32 with this next hop.
pub(in crate::scenarios) fn reach_value(hop: &[u8; 16]) -> Vec<u8> {
    [&[0, 2, 1, 16], hop.as_slice(), &[0, 0x20, 0x20, 1, 0x0d, 0xb8]].concat()
}

/// An OPEN without four-octet AS numbers.
pub(in crate::scenarios) fn two_octet_open() -> Vec<u8> {
    let families = [
        capability(MULTIPROTOCOL, IPV4_UNICAST),
        capability(MULTIPROTOCOL, IPV6_UNICAST),
        capability(REFRESH_CAPABILITY, &[]),
    ]
    .concat();
    open_with(AS, HOLD, &families)
}

/// The NOTIFICATION must quote the malformed multiprotocol attribute.
fn multiprotocol_refused(name: &'static str, malformed: &[u8]) -> Case {
    let send = without_nlri(&[origin(), as_path(), malformed.to_vec()]);
    refused(name, send, OPTIONAL_ATTRIBUTE, malformed)
}
