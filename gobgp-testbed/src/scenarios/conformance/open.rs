//! Conformance of OPEN handling and FSM errors.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::{AS, Case, Expected, HOLD, ID, OUR_ID, SessionState, good_open, open_with, run_cases};
use crate::parts::scripted::wire::{
    KEEPALIVE, capabilities, capability, open, open_raw, parameter, route_refresh, update,
};
use crate::site::Site;

const UNSPECIFIC: (u8, u8) = (2, 0);
const BAD_VERSION: (u8, u8) = (2, 1);
const BAD_AS: (u8, u8) = (2, 2);
const BAD_IDENTIFIER: (u8, u8) = (2, 3);
const UNSUPPORTED_PARAMETER: (u8, u8) = (2, 4);
const BAD_HOLD_TIME: (u8, u8) = (2, 6);
/// The placeholder in the two-octet field for a four-octet AS number (RFC 6793).
const AS_TRANS: u16 = 23456;

fn refused(name: &'static str, open: Vec<u8>, error: (u8, u8)) -> Case {
    Case::refused(name, SessionState::OpenSent, open, error, &[])
}

fn confirmed(name: &'static str, open: Vec<u8>) -> Case {
    Case::new(name, SessionState::OpenSent, open, Expected::Confirmed)
}

pub(in super::super) fn version(site: &mut Site) -> Result<()> {
    let with = |name, version| {
        let open = open_raw(version, AS, HOLD, ID, &[0]);
        Case::refused(name, SessionState::OpenSent, open, BAD_VERSION, &[0, 4])
    };
    run_cases(site, &[with("0", 0), with("3", 3), with("5", 5), with("255", 255), confirmed("4", good_open(AS))])
}

pub(in super::super) fn peer_as(site: &mut Site) -> Result<()> {
    let field_only = |asn| open(asn, HOLD, ID, &[]);
    let both = |field, asn| open_with(field, HOLD, &capabilities(asn));
    let peer_asn = u32::from(AS);
    run_cases(
        site,
        &[
            refused("wrong AS, no capability", field_only(65021), BAD_AS),
            refused("vipcast's AS, no capability", field_only(65000), BAD_AS),
            refused("AS 0, no capability", field_only(0), BAD_AS),
            refused("AS_TRANS, no capability", field_only(AS_TRANS), BAD_AS),
            refused("correct AS in the field, wrong AS in the capability", both(AS, 65021), BAD_AS),
            refused("correct AS in the field, 0 in the capability", both(AS, 0), BAD_AS),
            refused("0 in the field, correct AS in the capability", both(0, peer_asn), BAD_AS),
            confirmed("correct AS, no capability", field_only(AS)),
            confirmed("correct AS in both", both(AS, peer_asn)),
            confirmed("AS_TRANS in the field, correct AS in the capability", both(AS_TRANS, peer_asn)),
            refused("wrong AS from an iBGP peer", field_only(AS), BAD_AS).internal(),
            confirmed("correct AS from an iBGP peer", field_only(65000)).internal(),
        ],
    )
}

pub(in super::super) fn identifier(site: &mut Site) -> Result<()> {
    let with = |asn, id: Ipv4Addr| open(asn, HOLD, id, &parameter(2, &capabilities(u32::from(asn))));
    run_cases(
        site,
        &[
            refused("0", with(AS, Ipv4Addr::UNSPECIFIED), BAD_IDENTIFIER),
            refused("0 over iBGP", with(65000, Ipv4Addr::UNSPECIFIED), BAD_IDENTIFIER).internal(),
            refused("vipcast's Identifier over iBGP", with(65000, OUR_ID), BAD_IDENTIFIER).internal(),
            confirmed("vipcast's Identifier over eBGP", with(AS, OUR_ID)),
            confirmed("224.0.0.1", with(AS, Ipv4Addr::new(224, 0, 0, 1))),
            confirmed("255.255.255.255", with(AS, Ipv4Addr::BROADCAST)),
            confirmed("0.0.0.1", with(AS, Ipv4Addr::new(0, 0, 0, 1))),
        ],
    )
}

pub(in super::super) fn parameters(site: &mut Site) -> Result<()> {
    let valid = capabilities(AS.into());
    let with = |parameters: &[u8]| open(AS, HOLD, ID, parameters);
    let raw = |rest: &[u8]| open_raw(4, AS, HOLD, ID, rest);
    let with_capability = |code, value: &[u8]| open_with(AS, HOLD, &capability(code, value));
    let separate = [capability(1, &[0, 1, 0, 1]), capability(2, &[]), capability(65, &u32::from(AS).to_be_bytes())];
    let separate: Vec<u8> = separate.iter().flat_map(|capability| parameter(2, capability)).collect();
    run_cases(
        site,
        &[
            refused("type 1, deprecated authentication", with(&parameter(1, &[0])), UNSUPPORTED_PARAMETER),
            refused("type 77", with(&parameter(77, &[])), UNSUPPORTED_PARAMETER),
            refused(
                "type 77 after capabilities",
                with(&[parameter(2, &valid), parameter(77, &[1, 2])].concat()),
                UNSUPPORTED_PARAMETER,
            ),
            refused("a parameter longer than the parameter list", with(&[2, 10, 2, 0]), UNSPECIFIC),
            refused("a parameter without its length", with(&[2]), UNSPECIFIC),
            refused("a parameter list longer than the message", raw(&[10, 2, 2, 2, 0]), UNSPECIFIC),
            refused("a parameter list shorter than the message", raw(&[4, 2, 2, 2, 0, 0]), UNSPECIFIC),
            refused("a list length of 0 followed by data", raw(&[0, 2, 0]), UNSPECIFIC),
            refused("a capability longer than its parameter", open_with(AS, HOLD, &[65, 40, 0, 0]), UNSPECIFIC),
            refused("a capability without its length", open_with(AS, HOLD, &[2, 0, 65]), UNSPECIFIC),
            refused("a family of 3 octets", with_capability(1, &[0, 1, 0]), UNSPECIFIC),
            refused("a family of 5 octets", with_capability(1, &[0, 1, 0, 1, 0]), UNSPECIFIC),
            refused("a four-octet AS of 2", with_capability(65, &[0xfd, 0xfc]), UNSPECIFIC),
            refused("a route refresh with a value", with_capability(2, &[0]), UNSPECIFIC),
            confirmed("no parameters", with(&[])),
            confirmed("an empty parameter", with(&parameter(2, &[]))),
            confirmed("a parameter for each capability", with(&separate)),
            confirmed("capabilities twice", open_with(AS, HOLD, &[valid.clone(), valid].concat())),
            confirmed("an unknown capability", with_capability(200, b"anything")),
            confirmed("graceful restart, extended messages, add-path, roles", {
                let capabilities_list =
                    [capability(64, &[0x40, 120]), capability(6, &[]), capability(69, &[0, 1, 1, 3])].concat();
                open_with(AS, HOLD, &[capabilities_list, capability(9, &[0])].concat())
            }),
            confirmed("an unsupported family", with_capability(1, &[0, 25, 0, 70])),
        ],
    )
}

pub(in super::super) fn hold_time(site: &mut Site) -> Result<()> {
    let with = |seconds| open_with(AS, seconds, &capabilities(AS.into()));
    run_cases(
        site,
        &[
            refused("1", with(1), BAD_HOLD_TIME),
            refused("2", with(2), BAD_HOLD_TIME),
            confirmed("0", with(0)),
            confirmed("3", with(3)),
            confirmed("65535", with(65535)),
        ],
    )
}

/// An OPEN in the extended format of RFC 9072, with `first` as the original one-octet length field.
pub(in super::super) fn form(first: u8, length: usize, list: &[u8]) -> Result<Vec<u8>> {
    Ok(open_raw(4, AS, HOLD, ID, &[&[first, 255], length_prefixed(length, list)?.as_slice()].concat()))
}

fn length_prefixed(length: usize, bytes: &[u8]) -> Result<Vec<u8>> {
    Ok([u16::try_from(length)?.to_be_bytes().as_slice(), bytes].concat())
}

/// RFC 9072 §2: length 255 and type 255 are followed by a two-octet length, and by parameters with two-octet lengths.
pub(in super::super) fn extended_parameters(site: &mut Site) -> Result<()> {
    let raw = |rest: &[u8]| open_raw(4, AS, HOLD, ID, rest);
    let good = capabilities(AS.into());
    let list = |value: &[u8]| length_prefixed(value.len(), value).map(|value| [&[2], value.as_slice()].concat());
    let short = list(&good)?;
    let many: Vec<u8> = (128..150).flat_map(|code| capability(code, b"1234")).collect();
    let long = [list(&[good.clone(), many.repeat(3)].concat())?, list(&good)?].concat();
    let cases = [
        confirmed("with a short list", form(255, short.len(), &short)?),
        confirmed("with a list that needs it", form(255, long.len(), &long)?),
        confirmed("recognized by its type, regardless of the first length", form(7, short.len(), &short)?),
        confirmed("with an empty list", form(255, 0, &[])?),
        refused("its length beyond the message", form(255, short.len() + 1, &short)?, UNSPECIFIC),
        refused("its length short of the message", form(255, short.len() - 1, &short)?, UNSPECIFIC),
        refused("a parameter beyond its end", form(255, 3, &[2, 0, 9])?, UNSPECIFIC),
        refused("a parameter with a length of one octet", form(255, 2, &[2, 0])?, UNSPECIFIC),
        refused("cut off in its length", raw(&[255, 255, 0]), UNSPECIFIC),
        refused("cut off after its type", raw(&[255, 255]), UNSPECIFIC),
        refused("an unknown parameter in it", form(255, 3, &[77, 0, 0])?, UNSUPPORTED_PARAMETER),
        refused("a first length of 0", form(0, short.len(), &short)?, UNSPECIFIC),
    ];
    run_cases(site, &cases)
}

/// In each state, every message type that is not allowed is rejected, whether it is well formed or not.
pub(in super::super) fn unexpected(site: &mut Site) -> Result<()> {
    let mut cases = Vec::new();
    let mut add = |state, subcode, name, bytes: &[u8], kind| {
        cases.push(Case::refused(name, state, bytes.to_vec(), (5, subcode), &[kind]));
    };
    let broken_update = [update(&[], &[], &[]), vec![0xff]].concat();
    let route = update(&[], &[], &[33]);
    let refresh = route_refresh(1, 1);
    for (state, subcode) in [(SessionState::OpenSent, 1), (SessionState::OpenConfirm, 2)] {
        add(state, subcode, "UPDATE", &broken_update, 2);
        add(state, subcode, "UPDATE that is malformed", &route, 2);
        add(state, subcode, "ROUTE-REFRESH", &refresh, 5);
    }
    add(SessionState::OpenSent, 1, "KEEPALIVE", KEEPALIVE, 4);
    add(SessionState::OpenConfirm, 2, "OPEN", &good_open(AS), 1);
    add(SessionState::Established, 3, "OPEN", &good_open(AS), 1);
    add(SessionState::Established, 3, "OPEN that is malformed", &open_raw(9, 0, 1, ID, &[9]), 1);
    run_cases(site, &cases)
}
