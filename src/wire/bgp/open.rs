//! OPEN messages (RFC 4271 §4.2, §6.2), with extended optional parameters (RFC 9072) and 4-octet AS numbers (RFC 6793).
//! The state machine checks the values against the peer's configuration.

use std::net::Ipv4Addr;

use super::notification::error;
use super::{Capability, Notification, Open, capability, header};
use crate::reader::Reader;

/// The placeholder for an AS number that does not fit in two octets (RFC 6793 §9).
pub const AS_TRANS: u16 = 23456;

const VERSION: u8 = 4;
const PARAMETER_CAPABILITIES: u8 = 2;
/// The type and the length of a parameter in the standard encoding.
const PARAMETER_HEADER_LEN: usize = 2;
/// As the first parameter type, this value selects the extended encoding (RFC 9072 §2).
const PARAMETER_EXTENDED: u8 = 255;

/// The maximum number of capabilities stored per OPEN. The standard encoding allows 127, the extended one thousands.
const MAX_CAPABILITIES: usize = 256;

/// Decodes the body of an OPEN.
///
/// # Errors
/// The first rule of RFC 4271 §6.2 that the OPEN breaks.
pub(super) fn decode(body: &[u8]) -> Result<Open, Notification> {
    let malformed = || Notification::plain(error::OPEN_UNSPECIFIC);
    let mut reader = Reader::new(body);
    if reader.u8().ok_or_else(malformed)? != VERSION {
        // The data is a two-octet number (RFC 4271 §6.2), unlike the field.
        return Err(Notification::with_data(error::UNSUPPORTED_VERSION, u16::from(VERSION).to_be_bytes().to_vec()));
    }

    let asn = reader.u16().ok_or_else(malformed)?;
    let hold_time = reader.u16().ok_or_else(malformed)?;
    let id = Ipv4Addr::from(reader.array::<4>().ok_or_else(malformed)?);

    // RFC 7607 §2: AS 0 is reserved.
    if asn == 0 {
        return Err(Notification::plain(error::BAD_PEER_AS));
    }
    // RFC 4271 §4.2: the Hold Time is zero or at least three seconds.
    if matches!(hold_time, 1 | 2) {
        return Err(Notification::plain(error::UNACCEPTABLE_HOLD_TIME));
    }
    // RFC 6286 §2.1: any nonzero value is valid, even if it is not a host address.
    if id.is_unspecified() {
        return Err(Notification::plain(error::BAD_IDENTIFIER));
    }

    let capabilities = decode_parameters(reader)?;
    let asn = four_octet_as(&capabilities).unwrap_or_else(|| u32::from(asn));
    // RFC 7607 §2 forbids the zero in the capability too.
    if asn == 0 {
        return Err(Notification::plain(error::BAD_PEER_AS));
    }
    Ok(Open { asn, hold_time, id, capabilities })
}

/// The AS number from the capability, which takes precedence over My Autonomous System (RFC 6793 §4.1).
fn four_octet_as(capabilities: &[Capability]) -> Option<u32> {
    capabilities.iter().find_map(|capability| match capability {
        Capability::FourOctetAs(asn) => Some(*asn),
        Capability::Multiprotocol(_)
        | Capability::RouteRefresh
        | Capability::ExtendedNextHop
        | Capability::Other { .. } => None,
    })
}

/// Decodes the Optional Parameters, starting at their length field.
fn decode_parameters(reader: Reader<'_>) -> Result<Vec<Capability>, Notification> {
    let malformed = || Notification::plain(error::OPEN_UNSPECIFIC);
    let ParameterList { list, is_extended } = parameter_list(reader).ok_or_else(malformed)?;
    let mut capabilities = Vec::new();
    let mut reader = Reader::new(list);
    while !reader.is_empty() {
        let kind = reader.u8().ok_or_else(malformed)?;
        let value = if is_extended { reader.field16() } else { reader.field8() }.ok_or_else(malformed)?;
        if kind != PARAMETER_CAPABILITIES {
            return Err(Notification::plain(error::UNSUPPORTED_PARAMETER));
        }
        capability::decode_all(value, &mut capabilities, MAX_CAPABILITIES).ok_or_else(malformed)?;
    }
    Ok(capabilities)
}

/// The undecoded Optional Parameters.
struct ParameterList<'a> {
    list: &'a [u8],
    /// Whether each parameter has a two-octet length (RFC 9072).
    is_extended: bool,
}

/// Returns `None` if the list does not match the message length.
fn parameter_list(mut reader: Reader<'_>) -> Option<ParameterList<'_>> {
    let len = reader.u8()?;
    // RFC 9072 §2: with any nonzero length, the type octet alone selects the extended encoding.
    if len != 0 && reader.rest().first() == Some(&PARAMETER_EXTENDED) {
        let _extended_marker = reader.u8()?;
        let list = reader.field16()?;
        if !reader.is_empty() {
            return None;
        }
        return Some(ParameterList { list, is_extended: true });
    }
    let list = reader.rest();
    if list.len() != usize::from(len) {
        return None;
    }
    Some(ParameterList { list, is_extended: false })
}

/// Encodes the body with all capabilities in one parameter, omitting those that exceed its 255 octets.
pub(super) fn encode(open: &Open) -> Vec<u8> {
    let asn = u16::try_from(open.asn).unwrap_or(AS_TRANS);
    let mut body = vec![VERSION];
    body.extend(asn.to_be_bytes());
    body.extend(open.hold_time.to_be_bytes());
    body.extend(open.id.octets());

    let mut value = Vec::new();
    for bytes in open.capabilities.iter().map(capability::encode) {
        // The Optional Parameters Length includes the parameter's two-octet header.
        if PARAMETER_HEADER_LEN + value.len() + bytes.len() <= usize::from(u8::MAX) {
            value.extend(bytes);
        }
    }
    if value.is_empty() {
        body.push(0);
    } else {
        body.extend([
            header::len8(PARAMETER_HEADER_LEN + value.len()),
            PARAMETER_CAPABILITIES,
            header::len8(value.len()),
        ]);
        body.extend(value);
    }
    body
}
