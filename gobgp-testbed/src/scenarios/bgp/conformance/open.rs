//! Conformance of OPEN handling and FSM errors.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::case::{Case, Expected, SessionState, run_cases};
use super::codes::{
    ADD_PATH, AFI_IPV4, AS_TRANS, CAPABILITIES_PARAMETER, EVPN, EXTENDED_FORMAT, EXTENDED_MESSAGES, FOUR_OCTET_AS,
    GRACEFUL_RESTART, INVALID_IPV4_PREFIX, IPV4_UNICAST, KEEPALIVE_TYPE, MULTIPROTOCOL, REFRESH_CAPABILITY, ROLE,
    SAFI_UNICAST, VERSION,
};
use super::errors::{
    BAD_AS, BAD_HOLD_TIME, BAD_IDENTIFIER, BAD_VERSION, ErrorCode, UNEXPECTED_IN_ESTABLISHED,
    UNEXPECTED_IN_OPEN_CONFIRM, UNEXPECTED_IN_OPEN_SENT, UNSPECIFIC, UNSUPPORTED_PARAMETER,
};
use super::speaker::{
    AS, HOLD, ID, VIPCAST_AS, VIPCAST_ID, good_open, open_with, open_with_hold_time, open_with_identifier,
};
use crate::parts::scripted::wire::{
    KEEPALIVE, OPEN, ROUTE_REFRESH, UPDATE, capabilities, capability, open, open_raw, parameter, route_refresh, update,
};
use crate::site::Site;

/// An AS that is not configured for any peer.
const WRONG_AS: u16 = 65021;
/// A parameter type that is not assigned.
const UNKNOWN_PARAMETER: u8 = 77;
/// The parameter type for authentication, which RFC 4271 has deprecated.
const AUTHENTICATION_PARAMETER: u8 = 1;
/// A capability code that is not assigned.
const UNKNOWN_CAPABILITY: u8 = 200;

/// An OPEN that vipcast must reject with `error`.
fn refused(name: &'static str, open: Vec<u8>, error: ErrorCode) -> Case {
    Case::refused(name, SessionState::OpenSent, open, error, &[])
}

/// An OPEN that vipcast must accept.
pub(crate) fn confirmed(name: &'static str, open: Vec<u8>) -> Case {
    Case::new(name, SessionState::OpenSent, open, Expected::Confirmed)
}

/// An OPEN with valid fixed fields. `rest` starts at the length of the optional parameters.
pub(crate) fn raw_open(rest: &[u8]) -> Vec<u8> {
    open_raw(VERSION, AS, HOLD, ID, rest)
}

/// Only version 4 is accepted (RFC 4271 §6.2).
pub(crate) fn version(site: &mut Site) -> Result<()> {
    let cases = [
        bad_version("0", 0),
        bad_version("3", 3),
        bad_version("5", 5),
        bad_version("255", 255),
        confirmed("4", good_open(AS)),
    ];
    run_cases(site, &cases)
}

/// The NOTIFICATION must name version 4 as the supported one (RFC 4271 §6.2).
fn bad_version(name: &'static str, version: u8) -> Case {
    let open = open_raw(version, AS, HOLD, ID, &[0]);
    Case::refused(name, SessionState::OpenSent, open, BAD_VERSION, &[0, VERSION])
}

/// The AS must be the configured one. The four-octet capability takes precedence over the two-octet field (RFC 6793).
pub(crate) fn peer_as(site: &mut Site) -> Result<()> {
    let peer_asn = u32::from(AS);

    run_cases(
        site,
        &[
            refused("wrong AS, no capability", field_only(WRONG_AS), BAD_AS),
            refused("vipcast's AS, no capability", field_only(VIPCAST_AS), BAD_AS),
            refused("AS 0, no capability", field_only(0), BAD_AS),
            refused("AS_TRANS, no capability", field_only(AS_TRANS), BAD_AS),
            refused(
                "correct AS in the field, wrong AS in the capability",
                field_and_capability(AS, WRONG_AS.into()),
                BAD_AS,
            ),
            refused("correct AS in the field, 0 in the capability", field_and_capability(AS, 0), BAD_AS),
            refused("0 in the field, correct AS in the capability", field_and_capability(0, peer_asn), BAD_AS),
            confirmed("correct AS, no capability", field_only(AS)),
            confirmed("correct AS in both", field_and_capability(AS, peer_asn)),
            confirmed("AS_TRANS in the field, correct AS in the capability", field_and_capability(AS_TRANS, peer_asn)),
            refused("wrong AS from an iBGP peer", field_only(AS), BAD_AS).internal(),
            confirmed("correct AS from an iBGP peer", field_only(VIPCAST_AS)).internal(),
        ],
    )
}

/// An OPEN that gives its AS only in the two-octet field.
fn field_only(asn: u16) -> Vec<u8> {
    open(asn, HOLD, ID, &[])
}

/// An OPEN that gives one AS in the two-octet field, and another in the four-octet capability.
fn field_and_capability(in_field: u16, in_capability: u32) -> Vec<u8> {
    open_with(in_field, HOLD, &capabilities(in_capability))
}

/// Any non-zero BGP Identifier is valid, except vipcast's own from an iBGP peer (RFC 6286 §2.2).
pub(crate) fn identifier(site: &mut Site) -> Result<()> {
    run_cases(
        site,
        &[
            refused("0", open_with_identifier(AS, Ipv4Addr::UNSPECIFIED), BAD_IDENTIFIER),
            refused("0 over iBGP", open_with_identifier(VIPCAST_AS, Ipv4Addr::UNSPECIFIED), BAD_IDENTIFIER).internal(),
            refused("vipcast's Identifier over iBGP", open_with_identifier(VIPCAST_AS, VIPCAST_ID), BAD_IDENTIFIER)
                .internal(),
            confirmed("vipcast's Identifier over eBGP", open_with_identifier(AS, VIPCAST_ID)),
            confirmed("224.0.0.1", open_with_identifier(AS, Ipv4Addr::new(224, 0, 0, 1))),
            confirmed("255.255.255.255", open_with_identifier(AS, Ipv4Addr::BROADCAST)),
            confirmed("0.0.0.1", open_with_identifier(AS, Ipv4Addr::new(0, 0, 0, 1))),
        ],
    )
}

fn with_parameters(parameters: &[u8]) -> Vec<u8> {
    open(AS, HOLD, ID, parameters)
}

fn with_capability(code: u8, value: &[u8]) -> Vec<u8> {
    open_with(AS, HOLD, &capability(code, value))
}

/// Unknown parameters and inconsistent lengths are errors, and unknown capabilities are ignored (RFC 5492).
pub(crate) fn parameters(site: &mut Site) -> Result<()> {
    run_cases(site, &[refused_parameters(), accepted_parameters()].concat())
}

/// In the raw octets, each parameter and each capability is a type, a length and a value.
fn refused_parameters() -> Vec<Case> {
    let usual_parameter = parameter(CAPABILITIES_PARAMETER, &capabilities(AS.into()));
    vec![
        refused(
            "type 1, deprecated authentication",
            with_parameters(&parameter(AUTHENTICATION_PARAMETER, &[0])),
            UNSUPPORTED_PARAMETER,
        ),
        refused("type 77", with_parameters(&parameter(UNKNOWN_PARAMETER, &[])), UNSUPPORTED_PARAMETER),
        refused(
            "type 77 after capabilities",
            with_parameters(&[usual_parameter, parameter(UNKNOWN_PARAMETER, &[1, 2])].concat()),
            UNSUPPORTED_PARAMETER,
        ),
        refused(
            "a parameter longer than the parameter list",
            with_parameters(&[CAPABILITIES_PARAMETER, 10, REFRESH_CAPABILITY, 0]),
            UNSPECIFIC,
        ),
        refused("a parameter without its length", with_parameters(&[CAPABILITIES_PARAMETER]), UNSPECIFIC),
        refused(
            "a parameter list longer than the message",
            raw_open(&[10, CAPABILITIES_PARAMETER, 2, REFRESH_CAPABILITY, 0]),
            UNSPECIFIC,
        ),
        refused(
            "a parameter list shorter than the message",
            raw_open(&[4, CAPABILITIES_PARAMETER, 2, REFRESH_CAPABILITY, 0, 0]),
            UNSPECIFIC,
        ),
        refused("a list length of 0 followed by data", raw_open(&[0, CAPABILITIES_PARAMETER, 0]), UNSPECIFIC),
        refused("a capability longer than its parameter", open_with(AS, HOLD, &[FOUR_OCTET_AS, 40, 0, 0]), UNSPECIFIC),
        refused(
            "a capability without its length",
            open_with(AS, HOLD, &[REFRESH_CAPABILITY, 0, FOUR_OCTET_AS]),
            UNSPECIFIC,
        ),
        refused("a family of 3 octets", with_capability(MULTIPROTOCOL, &[0, 1, 0]), UNSPECIFIC),
        refused("a family of 5 octets", with_capability(MULTIPROTOCOL, &[0, 1, 0, 1, 0]), UNSPECIFIC),
        refused("a four-octet AS of 2", with_capability(FOUR_OCTET_AS, &AS.to_be_bytes()), UNSPECIFIC),
        refused("a route refresh with a value", with_capability(REFRESH_CAPABILITY, &[0]), UNSPECIFIC),
    ]
}

fn accepted_parameters() -> Vec<Case> {
    let usual_capabilities = capabilities(AS.into());
    vec![
        confirmed("no parameters", with_parameters(&[])),
        confirmed("an empty parameter", with_parameters(&parameter(CAPABILITIES_PARAMETER, &[]))),
        confirmed("a parameter for each capability", with_parameters(&separate_parameters())),
        confirmed("capabilities twice", open_with(AS, HOLD, &usual_capabilities.repeat(2))),
        confirmed("an unknown capability", with_capability(UNKNOWN_CAPABILITY, b"anything")),
        confirmed("graceful restart, extended messages, add-path, roles", open_with(AS, HOLD, &other_features())),
        confirmed("an unsupported family", with_capability(MULTIPROTOCOL, EVPN)),
    ]
}

/// Three capabilities, each in a parameter of its own.
fn separate_parameters() -> Vec<u8> {
    let capabilities = [
        capability(MULTIPROTOCOL, IPV4_UNICAST),
        capability(REFRESH_CAPABILITY, &[]),
        capability(FOUR_OCTET_AS, &u32::from(AS).to_be_bytes()),
    ];
    capabilities.iter().flat_map(|capability| parameter(CAPABILITIES_PARAMETER, capability)).collect()
}

/// Well-formed capabilities for features that routers commonly offer.
fn other_features() -> Vec<u8> {
    [
        // A restart time of 120 s, with notification support.
        capability(GRACEFUL_RESTART, &[0x40, 120]),
        capability(EXTENDED_MESSAGES, &[]),
        // IPv4 unicast, in both directions.
        capability(ADD_PATH, &[0, 1, 1, 3]),
        // Provider.
        capability(ROLE, &[0]),
    ]
    .concat()
}

/// The hold time must be 0 or at least 3 s (RFC 4271 §6.2).
pub(crate) fn hold_time(site: &mut Site) -> Result<()> {
    run_cases(
        site,
        &[
            refused("1", open_with_hold_time(1), BAD_HOLD_TIME),
            refused("2", open_with_hold_time(2), BAD_HOLD_TIME),
            confirmed("0", open_with_hold_time(0)),
            confirmed("3", open_with_hold_time(3)),
            confirmed("65535", open_with_hold_time(65535)),
        ],
    )
}

/// An OPEN in the extended format of RFC 9072. `first` is the original one-octet length field, and `length` the length
/// that is claimed for `list`.
pub(crate) fn extended_open(first: u8, length: usize, list: &[u8]) -> Result<Vec<u8>> {
    let parameters = length_prefixed(length, list)?;
    Ok(raw_open(&[&[first, EXTENDED_FORMAT], parameters.as_slice()].concat()))
}

fn length_prefixed(length: usize, bytes: &[u8]) -> Result<Vec<u8>> {
    Ok([u16::try_from(length)?.to_be_bytes().as_slice(), bytes].concat())
}

/// A capabilities parameter with a two-octet length.
fn extended_parameter(value: &[u8]) -> Result<Vec<u8>> {
    let value = length_prefixed(value.len(), value)?;
    Ok([&[CAPABILITIES_PARAMETER], value.as_slice()].concat())
}

/// RFC 9072 §2: length 255 and type 255 are followed by a two-octet length, and by parameters with two-octet lengths.
pub(crate) fn extended_parameters(site: &mut Site) -> Result<()> {
    let usual_capabilities = capabilities(AS.into());
    let short_list = extended_parameter(&usual_capabilities)?;

    // 22 unknown capabilities of 6 octets, repeated three times, exceed what a one-octet length can express.
    let unknown_capabilities: Vec<u8> = (128..150).flat_map(|code| capability(code, b"1234")).collect();
    let long_parameter = extended_parameter(&[usual_capabilities, unknown_capabilities.repeat(3)].concat())?;
    let long_list = [long_parameter, short_list.clone()].concat();

    let cases = [
        confirmed("with a short list", extended_open(EXTENDED_FORMAT, short_list.len(), &short_list)?),
        confirmed("with a list that needs it", extended_open(EXTENDED_FORMAT, long_list.len(), &long_list)?),
        confirmed(
            "recognized by its type, regardless of the first length",
            extended_open(7, short_list.len(), &short_list)?,
        ),
        confirmed("with an empty list", extended_open(EXTENDED_FORMAT, 0, &[])?),
        refused(
            "its length beyond the message",
            extended_open(EXTENDED_FORMAT, short_list.len() + 1, &short_list)?,
            UNSPECIFIC,
        ),
        refused(
            "its length short of the message",
            extended_open(EXTENDED_FORMAT, short_list.len() - 1, &short_list)?,
            UNSPECIFIC,
        ),
        refused(
            "a parameter beyond its end",
            extended_open(EXTENDED_FORMAT, 3, &[CAPABILITIES_PARAMETER, 0, 9])?,
            UNSPECIFIC,
        ),
        refused(
            "a parameter with a length of one octet",
            extended_open(EXTENDED_FORMAT, 2, &[CAPABILITIES_PARAMETER, 0])?,
            UNSPECIFIC,
        ),
        refused("cut off in its length", raw_open(&[EXTENDED_FORMAT, EXTENDED_FORMAT, 0]), UNSPECIFIC),
        refused("cut off after its type", raw_open(&[EXTENDED_FORMAT, EXTENDED_FORMAT]), UNSPECIFIC),
        refused(
            "an unknown parameter in it",
            extended_open(EXTENDED_FORMAT, 3, &[UNKNOWN_PARAMETER, 0, 0])?,
            UNSUPPORTED_PARAMETER,
        ),
        refused("a first length of 0", extended_open(0, short_list.len(), &short_list)?, UNSPECIFIC),
    ];
    run_cases(site, &cases)
}

/// In each state, every message type that is not allowed is rejected, whether it is well formed or not.
pub(crate) fn unexpected(site: &mut Site) -> Result<()> {
    // An empty UPDATE, followed by one stray octet.
    let broken_update = [update(&[], &[], &[]), vec![0xff]].concat();
    let invalid_prefix_update = update(&[], &[], INVALID_IPV4_PREFIX);
    let refresh = route_refresh(AFI_IPV4, SAFI_UNICAST);
    // Version 9, AS 0, a hold time of 1 s, and a parameter list that is missing.
    let malformed_open = open_raw(9, 0, 1, ID, &[9]);

    let mut cases = Vec::new();
    for state in [SessionState::OpenSent, SessionState::OpenConfirm] {
        cases.extend([
            fsm_error(state, "UPDATE", &broken_update, UPDATE),
            fsm_error(state, "UPDATE that is malformed", &invalid_prefix_update, UPDATE),
            fsm_error(state, "ROUTE-REFRESH", &refresh, ROUTE_REFRESH),
        ]);
    }
    cases.extend([
        fsm_error(SessionState::OpenSent, "KEEPALIVE", KEEPALIVE, KEEPALIVE_TYPE),
        fsm_error(SessionState::OpenConfirm, "OPEN", &good_open(AS), OPEN),
        fsm_error(SessionState::Established, "OPEN", &good_open(AS), OPEN),
        fsm_error(SessionState::Established, "OPEN that is malformed", &malformed_open, OPEN),
    ]);
    run_cases(site, &cases)
}

/// The NOTIFICATION must quote the type of the unexpected message (RFC 6608 §4).
fn fsm_error(state: SessionState, name: &'static str, bytes: &[u8], message_type: u8) -> Case {
    Case::refused(name, state, bytes.to_vec(), unexpected_in(state), &[message_type])
}

/// The error for a message that is not allowed in `state`.
fn unexpected_in(state: SessionState) -> ErrorCode {
    match state {
        SessionState::OpenSent => UNEXPECTED_IN_OPEN_SENT,
        SessionState::OpenConfirm => UNEXPECTED_IN_OPEN_CONFIRM,
        SessionState::Established => UNEXPECTED_IN_ESTABLISHED,
    }
}
