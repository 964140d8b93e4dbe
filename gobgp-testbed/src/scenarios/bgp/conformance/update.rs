//! Builds UPDATEs, and the cases that send them on an established session. The submodules list the cases.

pub(crate) mod attributes;
pub(crate) mod structure;

use super::case::{Case, Expected, Outcome, SessionState};
use super::codes::{AFI_IPV6, IPV4_UNICAST, IPV6_UNICAST, MULTIPROTOCOL, REFRESH_CAPABILITY, SAFI_UNICAST};
use super::errors::{ErrorCode, OPTIONAL_ATTRIBUTE};
use super::speaker::{AS, HOLD, ID, open_with};
use crate::parts::scripted::wire::{attribute, capability, update};

/// 203.0.113.0/24 as encoded in an UPDATE.
pub(crate) const NLRI: &[u8] = &[24, 203, 0, 113];
/// 2001:db8::/32 as encoded in a multiprotocol attribute.
pub(crate) const NLRI6: &[u8] = &[32, 0x20, 0x01, 0x0d, 0xb8];
/// The value of an `MP_REACH_NLRI` for 2001:db8::/32 with next hop fd77::20.
const REACH6: &[u8] = b"\x00\x02\x01\x10\xfd\x77\0\0\0\0\0\0\0\0\0\0\0\0\0\x20\x00\x20\x20\x01\x0d\xb8";

// Attribute flags (RFC 4271 §4.3). A well-known attribute has only the transitive bit.
pub(crate) const WELL_KNOWN: u8 = 0x40;
pub(crate) const OPTIONAL: u8 = 0x80;
pub(crate) const OPTIONAL_TRANSITIVE: u8 = 0xc0;
pub(crate) const PARTIAL: u8 = 0x20;
pub(crate) const EXTENDED_LENGTH: u8 = 0x10;

// Attribute type codes, from the IANA registry.
pub(crate) const ORIGIN: u8 = 1;
pub(crate) const AS_PATH: u8 = 2;
pub(crate) const NEXT_HOP: u8 = 3;
const MED: u8 = 4;
const LOCAL_PREF: u8 = 5;
const ATOMIC_AGGREGATE: u8 = 6;
const AGGREGATOR: u8 = 7;
const COMMUNITIES: u8 = 8;
const ORIGINATOR_ID: u8 = 9;
const CLUSTER_LIST: u8 = 10;
pub(crate) const MP_REACH: u8 = 14;
pub(crate) const MP_UNREACH: u8 = 15;
const EXTENDED_COMMUNITIES: u8 = 16;
pub(crate) const AS4_PATH: u8 = 17;
const AS4_AGGREGATOR: u8 = 18;
pub(crate) const TUNNEL_ENCAPSULATION: u8 = 23;
pub(crate) const IPV6_EXTENDED_COMMUNITIES: u8 = 25;
pub(crate) const ENTROPY_LABEL: u8 = 28;
pub(crate) const LINK_STATE: u8 = 29;
const LARGE_COMMUNITIES: u8 = 32;
pub(crate) const ONLY_TO_CUSTOMER: u8 = 35;
pub(crate) const PREFIX_SID: u8 = 40;
/// A type code that is not assigned.
pub(super) const UNKNOWN_TYPE: u8 = 77;

// Values of ORIGIN (RFC 4271 §4.3).
const IGP: u8 = 0;
const INCOMPLETE: u8 = 2;
pub(crate) const INVALID_ORIGIN: u8 = 9;

// Types of `AS_PATH` segments (RFC 4271 §4.3, RFC 5065 §3). A segment is its type, a count and that many ASes.
const AS_SET: u8 = 1;
pub(crate) const AS_SEQUENCE: u8 = 2;
pub(crate) const AS_CONFED_SEQUENCE: u8 = 3;

/// A segment that claims `count` ASes, and contains only [`AS`], encoded in four octets.
fn segment(kind: u8, count: u8) -> Vec<u8> {
    [[kind, count].as_slice(), &u32::from(AS).to_be_bytes()].concat()
}

/// ORIGIN IGP.
pub(crate) fn origin() -> Vec<u8> {
    attribute(WELL_KNOWN, ORIGIN, &[IGP])
}

/// An `AS_PATH` that consists of [`AS`], encoded in four octets.
pub(crate) fn as_path() -> Vec<u8> {
    attribute(WELL_KNOWN, AS_PATH, &segment(AS_SEQUENCE, 1))
}

/// A `NEXT_HOP` with the scripted speaker's address.
pub(crate) fn next_hop() -> Vec<u8> {
    attribute(WELL_KNOWN, NEXT_HOP, &ID.octets())
}

fn local_pref() -> Vec<u8> {
    attribute(WELL_KNOWN, LOCAL_PREF, &100_u32.to_be_bytes())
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
pub(crate) fn route(extra: &[u8]) -> Vec<u8> {
    route_with(&[origin(), as_path(), next_hop(), extra.to_vec()])
}

/// An UPDATE for `prefix` with only the mandatory attributes.
pub(super) fn route_to(prefix: &[u8]) -> Vec<u8> {
    update(&[], &[origin(), as_path(), next_hop()].concat(), prefix)
}

/// An UPDATE with one IPv6 route.
pub(crate) fn route6() -> Vec<u8> {
    without_nlri(&[origin(), as_path(), reach6()])
}

/// A case in which vipcast ends the established session with a NOTIFICATION.
pub(crate) fn refused(name: &'static str, bytes: Vec<u8>, error: ErrorCode, data: &[u8]) -> Case {
    Case::refused(name, SessionState::Established, bytes, error, data)
}

/// A case in which the session stays up and no error is logged.
pub(crate) fn stays_up(name: &'static str, bytes: Vec<u8>) -> Case {
    Case::new(name, SessionState::Established, bytes, Expected::StaysUp)
}

/// A case in which the session stays up and the routes are treated as withdrawn, with `reason` in the log.
pub(crate) fn withdrawn(name: &'static str, bytes: Vec<u8>, reason: &'static str) -> Case {
    Case::new(name, SessionState::Established, bytes, Expected::Logged(Outcome::Withdrawn, reason))
}

/// A case in which the session stays up and an attribute is discarded, with `reason` in the log.
pub(crate) fn discarded(name: &'static str, bytes: Vec<u8>, reason: &'static str) -> Case {
    Case::new(name, SessionState::Established, bytes, Expected::Logged(Outcome::Discarded, reason))
}

/// An UPDATE from a peer without four-octet AS numbers. `first` precedes `AS_PATH` and must include ORIGIN.
pub(crate) fn two_octet_route(first: &[u8]) -> Vec<u8> {
    route_with(&[first.to_vec(), two_octet_path(), next_hop()])
}

/// Like [`as_path`], encoded in two octets.
fn two_octet_path() -> Vec<u8> {
    attribute(WELL_KNOWN, AS_PATH, &[[AS_SEQUENCE, 1], AS.to_be_bytes()].concat())
}

/// The value of a multiprotocol attribute: a two-octet AFI, the SAFI and `rest` (RFC 4760 §3, §4).
pub(crate) fn family_value(afi: u16, safi: u8, rest: &[u8]) -> Vec<u8> {
    [afi.to_be_bytes().as_slice(), &[safi], rest].concat()
}

/// Like [`family_value`], for IPv6 unicast.
pub(crate) fn ipv6_value(rest: &[u8]) -> Vec<u8> {
    family_value(AFI_IPV6, SAFI_UNICAST, rest)
}

/// The value of an `MP_REACH_NLRI` for [`NLRI6`] with this next hop.
pub(crate) fn reach_value(hop: &[u8; 16]) -> Vec<u8> {
    reach_value_claiming(16, hop)
}

/// Like [`reach_value`], claiming that the next hop has `length` octets.
fn reach_value_claiming(length: u8, hop: &[u8]) -> Vec<u8> {
    const RESERVED: u8 = 0;
    ipv6_value(&[&[length], hop, &[RESERVED], NLRI6].concat())
}

/// An OPEN without four-octet AS numbers.
pub(crate) fn two_octet_open() -> Vec<u8> {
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
    let bytes = without_nlri(&[origin(), as_path(), malformed.to_vec()]);
    refused(name, bytes, OPTIONAL_ATTRIBUTE, malformed)
}
