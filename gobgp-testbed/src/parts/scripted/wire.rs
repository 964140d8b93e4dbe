//! Builds valid and malformed BGP messages (RFC 4271 §4), and splits received ones into their fields.

use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};

/// The message type of OPEN (RFC 4271 §4.2).
pub const OPEN: u8 = 1;
/// The message type of UPDATE (RFC 4271 §4.3).
pub const UPDATE: u8 = 2;
/// The message type of NOTIFICATION (RFC 4271 §4.5).
pub const NOTIFICATION: u8 = 3;
/// The message type of ROUTE-REFRESH (RFC 2918).
pub const ROUTE_REFRESH: u8 = 5;

pub(crate) const MARKER: [u8; 16] = [0xff; 16];
/// The length of the marker, the length field and the type (RFC 4271 §4.1).
const HEADER_LEN: usize = 19;
const MAX_MESSAGE_LEN: usize = 4096;
const BGP_VERSION: u8 = 4;
/// The flag of a path attribute whose length has two octets.
const EXTENDED_LENGTH: u8 = 0x10;

const CAPABILITY_MULTIPROTOCOL: u8 = 1;
const CAPABILITY_ROUTE_REFRESH: u8 = 2;
const CAPABILITY_FOUR_OCTET_AS: u8 = 65;
// The values of the multiprotocol capability: AFI, a reserved octet and SAFI (RFC 4760 §8).
const IPV4_UNICAST: [u8; 4] = [0, 1, 0, 1];
const IPV6_UNICAST: [u8; 4] = [0, 2, 0, 1];

/// A complete KEEPALIVE message.
pub const KEEPALIVE: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x00\x13\x04";

/// A complete End-of-RIB message for IPv4 unicast (RFC 4724 §2).
pub const END_OF_RIB: &[u8] =
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\x00\x17\x02\x00\x00\x00\x00";

/// A complete End-of-RIB message for IPv6 unicast: an `MP_UNREACH_NLRI` without a prefix.
pub const END_OF_RIB6: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\
    \x00\x1d\x02\x00\x00\x00\x06\x80\x0f\x03\x00\x02\x01";

/// A received message.
#[derive(Clone, PartialEq, Eq)]
pub struct Message {
    /// When its last byte was read, on the clock of [`crate::clock::now`].
    pub at: Duration,
    /// The message type.
    pub kind: u8,
    /// The bytes after the header.
    pub body: Vec<u8>,
    /// The whole message, including the header.
    pub bytes: Vec<u8>,
}

impl Message {
    /// Parses the first message in `bytes`, and returns it with its length. Returns `None` if it is incomplete.
    pub(super) fn parse(bytes: &[u8], at: Duration) -> Result<Option<(Self, usize)>> {
        let Some(&[high, low, kind]) = bytes.get(MARKER.len()..HEADER_LEN) else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes([high, low]));
        let has_marker = bytes.starts_with(&MARKER);
        ensure!(has_marker && (HEADER_LEN..=MAX_MESSAGE_LEN).contains(&length), "not a BGP message: {bytes:02x?}");

        let Some(message) = bytes.get(..length) else { return Ok(None) };
        let body = message.get(HEADER_LEN..).unwrap_or_default().to_vec();
        Ok(Some((Self { at, kind, body, bytes: message.to_vec() }, length)))
    }
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a message of type {}: {:02x?}", self.kind, self.body)
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A message with its marker and length.
#[must_use]
pub fn message(kind: u8, body: &[u8]) -> Vec<u8> {
    header(HEADER_LEN + body.len(), kind, body)
}

/// A message whose header claims this length, regardless of the body.
#[must_use]
pub fn header(length: usize, kind: u8, body: &[u8]) -> Vec<u8> {
    [&MARKER, len16(length).as_slice(), &[kind], body].concat()
}

/// An OPEN with these optional parameters, preceded by their length.
#[must_use]
pub fn open(asn: u16, hold: u16, id: Ipv4Addr, parameters: &[u8]) -> Vec<u8> {
    let with_length = [&[len8(parameters.len())], parameters].concat();
    open_raw(BGP_VERSION, asn, hold, id, &with_length)
}

/// An OPEN in which `rest` follows the fixed fields verbatim.
#[must_use]
pub fn open_raw(version: u8, asn: u16, hold: u16, id: Ipv4Addr, rest: &[u8]) -> Vec<u8> {
    let fixed = [&[version], asn.to_be_bytes().as_slice(), &hold.to_be_bytes(), &id.octets()].concat();
    message(OPEN, &[&fixed, rest].concat())
}

/// The type of the optional parameter that holds capabilities (RFC 5492 §4).
pub(crate) const CAPABILITIES_PARAMETER: u8 = 2;

/// An optional parameter.
#[must_use]
pub fn parameter(kind: u8, value: &[u8]) -> Vec<u8> {
    [&[kind, len8(value.len())], value].concat()
}

/// A capability (RFC 5492), which has the same format as an optional parameter.
#[must_use]
pub fn capability(code: u8, value: &[u8]) -> Vec<u8> {
    parameter(code, value)
}

/// The usual capabilities: IPv4 and IPv6 unicast, route refresh and a four-octet AS.
#[must_use]
pub fn capabilities(asn: u32) -> Vec<u8> {
    [
        capability(CAPABILITY_MULTIPROTOCOL, &IPV4_UNICAST),
        capability(CAPABILITY_MULTIPROTOCOL, &IPV6_UNICAST),
        capability(CAPABILITY_ROUTE_REFRESH, &[]),
        capability(CAPABILITY_FOUR_OCTET_AS, &asn.to_be_bytes()),
    ]
    .concat()
}

/// An UPDATE with correct length fields.
#[must_use]
pub fn update(withdrawn: &[u8], attributes: &[u8], nlri: &[u8]) -> Vec<u8> {
    let parts = [&len16(withdrawn.len()), withdrawn, &len16(attributes.len()), attributes, nlri];
    message(UPDATE, &parts.concat())
}

/// A path attribute. Its length has two octets if the Extended Length flag is set.
#[must_use]
pub fn attribute(flags: u8, code: u8, value: &[u8]) -> Vec<u8> {
    let length = if flags & EXTENDED_LENGTH == 0 { vec![len8(value.len())] } else { len16(value.len()).to_vec() };
    [&[flags, code], length.as_slice(), value].concat()
}

/// A NOTIFICATION.
#[must_use]
pub fn notification(code: u8, subcode: u8, data: &[u8]) -> Vec<u8> {
    message(NOTIFICATION, &[&[code, subcode], data].concat())
}

/// A ROUTE-REFRESH.
#[must_use]
pub fn route_refresh(afi: u16, safi: u8) -> Vec<u8> {
    let [high, low] = afi.to_be_bytes();
    message(ROUTE_REFRESH, &[high, low, 0, safi])
}

/// Splits a field that starts with a two-octet length off `bytes`. Returns its value and the remainder.
pub(crate) fn split_field(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<2>()?;
    rest.split_at_checked(usize::from(u16::from_be_bytes(*length)))
}

/// Splits the value of a path attribute off `bytes`, which starts with its length. Returns it and the remainder.
pub(crate) fn split_attribute_value(flags: u8, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    if flags & EXTENDED_LENGTH != 0 {
        return split_field(bytes);
    }
    let (length, rest) = bytes.split_first()?;
    rest.split_at_checked(usize::from(*length))
}

fn len16(length: usize) -> [u8; 2] {
    u16::try_from(length).unwrap_or(u16::MAX).to_be_bytes()
}

fn len8(length: usize) -> u8 {
    u8::try_from(length).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected bytes are those that four router implementations send for this route.
    #[test]
    fn update_matches_real_routers() {
        let path = attribute(0x40, 2, b"\x02\x01\x00\x00\xfd\xe9");
        let attributes = [attribute(0x40, 1, &[0]), path, attribute(0x40, 3, &[127, 0, 0, 1])].concat();
        let bytes = update(&[], &attributes, b"\x20\x0a\x63\x00\x01");
        let body =
            b"\0\0\0\x14\x40\x01\x01\0\x40\x02\x06\x02\x01\0\0\xfd\xe9\x40\x03\x04\x7f\0\0\x01\x20\x0a\x63\0\x01";
        assert_eq!(bytes, [&[0xff; 16], b"\x00\x30\x02".as_slice(), body].concat());
    }

    #[test]
    fn parses_only_complete_messages() {
        let bytes = [KEEPALIVE, END_OF_RIB].concat();
        let at = Duration::from_secs(1);
        let keepalive = Message { at, kind: 4, body: Vec::new(), bytes: KEEPALIVE.to_vec() };
        assert_eq!(Message::parse(&bytes, at).unwrap(), Some((keepalive, 19)));
        assert_eq!(Message::parse(&KEEPALIVE[..18], at).unwrap(), None);
        assert!(Message::parse(&[0; 19], at).is_err());
    }
}
