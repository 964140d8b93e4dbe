//! Conformance of message header and NOTIFICATION handling.

use anyhow::Result;

use super::case::{Case, Expected, SessionState, run_cases};
use super::codes::{HEADER_LENGTH, KEEPALIVE_TYPE, MARKER_LENGTH, MAX_LENGTH, MIN_UPDATE_LENGTH, UNKNOWN_MESSAGE};
use super::errors::{BAD_LENGTH, BAD_TYPE, NOT_SYNCHRONIZED, SHUTDOWN};
use super::speaker::{AS, HOLD, ID};
use super::update::{EXTENDED_LENGTH, OPTIONAL_TRANSITIVE, UNKNOWN_TYPE};
use crate::parts::scripted::wire::{self, KEEPALIVE, NOTIFICATION, OPEN, ROUTE_REFRESH, UPDATE, header, message};
use crate::site::Site;

/// Headers are checked in every state in which vipcast reads messages.
const STATES: [SessionState; 3] = [SessionState::OpenSent, SessionState::OpenConfirm, SessionState::Established];

/// The error code of a Cease (RFC 4271 §4.5).
const CEASE: u8 = 6;

/// The marker must be all ones in every state. vipcast rejects it at the first wrong octet (RFC 4271 §6.1).
pub(crate) fn marker(site: &mut Site) -> Result<()> {
    let zero_marker = [&[0; MARKER_LENGTH], KEEPALIVE.get(MARKER_LENGTH..).unwrap_or_default()].concat();

    let mut cases = Vec::new();
    for state in STATES {
        cases.extend([
            Case::refused("the first octet is 0", state, corrupt_keepalive(0, 0), NOT_SYNCHRONIZED, &[]),
            Case::refused(
                "the last octet is 0xfe",
                state,
                corrupt_keepalive(MARKER_LENGTH - 1, 0xfe),
                NOT_SYNCHRONIZED,
                &[],
            ),
            Case::refused("all zeros", state, zero_marker.clone(), NOT_SYNCHRONIZED, &[]),
            Case::refused("a single wrong octet", state, vec![0x7f], NOT_SYNCHRONIZED, &[]),
        ]);
    }
    run_cases(site, &cases)
}

/// A KEEPALIVE with one octet replaced.
fn corrupt_keepalive(offset: usize, octet: u8) -> Vec<u8> {
    let mut bytes = KEEPALIVE.to_vec();
    if let Some(byte) = bytes.get_mut(offset) {
        *byte = octet;
    }
    bytes
}

/// Each message type has a minimum and a maximum length (RFC 4271 §6.1).
///
/// A KEEPALIVE has exactly 19 octets. An OPEN has at least 29, and an UPDATE or ROUTE-REFRESH at least 23. No message
/// has more than 4096.
pub(crate) fn length(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for state in STATES {
        cases.extend([
            bad_length("0", state, 0, KEEPALIVE_TYPE),
            bad_length("18", state, 18, KEEPALIVE_TYPE),
            bad_length("KEEPALIVE of 20", state, 20, KEEPALIVE_TYPE),
            bad_length("KEEPALIVE of 4096", state, 4096, KEEPALIVE_TYPE),
            bad_length("OPEN of 28", state, 28, OPEN),
            bad_length("UPDATE of 22", state, 22, UPDATE),
            bad_length("UPDATE of 19", state, 19, UPDATE),
            bad_length("ROUTE-REFRESH of 22", state, 22, ROUTE_REFRESH),
            bad_length("OPEN of 4097", state, 4097, OPEN),
            bad_length("UPDATE of 4097", state, 4097, UPDATE),
            bad_length("UPDATE of 65535", state, 65535, UPDATE),
        ]);
    }

    // An unknown attribute fills the message. Its flags, type and extended length take 4 octets.
    let filler =
        wire::attribute(OPTIONAL_TRANSITIVE | EXTENDED_LENGTH, UNKNOWN_TYPE, &[0; MAX_LENGTH - MIN_UPDATE_LENGTH - 4]);
    let largest_update = wire::update(&[], &filler, &[]);
    // IPv4 unicast, refresh immediately, and an empty list of prefix filters (type 64).
    let refresh_with_filters = message(ROUTE_REFRESH, &[0, 1, 0, 1, 1, 64, 0, 0]);
    cases.extend([
        Case::new("OPEN of 29", SessionState::OpenSent, wire::open(AS, HOLD, ID, &[]), Expected::Confirmed),
        Case::new("UPDATE of 23", SessionState::Established, wire::update(&[], &[], &[]), Expected::StaysUp),
        Case::new("UPDATE of 4096", SessionState::Established, largest_update, Expected::StaysUp),
        Case::new(
            "ROUTE-REFRESH of 27, with filters (RFC 5291)",
            SessionState::Established,
            refresh_with_filters,
            Expected::StaysUp,
        ),
    ]);
    run_cases(site, &cases)
}

/// A message of zeros whose length is invalid for its type. The NOTIFICATION must quote the length (RFC 4271 §6.1).
fn bad_length(name: &'static str, state: SessionState, length: u16, kind: u8) -> Case {
    let body_length = usize::from(length).saturating_sub(HEADER_LENGTH).min(MAX_LENGTH);
    let bytes = header(length.into(), kind, &vec![0; body_length]);
    Case::refused(name, state, bytes, BAD_LENGTH, &length.to_be_bytes())
}

/// The NOTIFICATION for an unknown message type quotes that type (RFC 4271 §6.1).
pub(crate) fn kind(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for state in STATES {
        for (name, kind) in [("0", 0), ("6", UNKNOWN_MESSAGE), ("255", 255)] {
            cases.push(Case::refused(name, state, message(kind, &[]), BAD_TYPE, &[kind]));
        }
        let with_body = message(UNKNOWN_MESSAGE, &[0; 100]);
        cases.push(Case::refused("6, with a body", state, with_body, BAD_TYPE, &[UNKNOWN_MESSAGE]));
    }
    run_cases(site, &cases)
}

/// A NOTIFICATION is never answered, however malformed it is (RFC 4271 §6.4).
pub(crate) fn notification_error(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    for state in STATES {
        for (name, bytes) in [
            ("length 20, below the minimum", header(20, NOTIFICATION, &[CEASE])),
            ("length 19", header(19, NOTIFICATION, &[])),
            ("length 4097", header(4097, NOTIFICATION, &[CEASE, 2])),
            ("an unknown code", wire::notification(99, 1, &[])),
            ("an unknown subcode", wire::notification(CEASE, 200, b"abc")),
            ("code 0", wire::notification(0, 0, &[])),
            // The first octet of the data is the length of the text (RFC 9003 §2).
            ("a text that is longer than the message", SHUTDOWN.notification(b"\xffshort")),
            ("a text that is not UTF-8", SHUTDOWN.notification(b"\x02\xff\xfe")),
            ("a valid NOTIFICATION", SHUTDOWN.notification(b"\x04gone")),
        ] {
            cases.push(Case::new(name, state, bytes, Expected::ClosedSilently));
        }
    }
    run_cases(site, &cases)
}
