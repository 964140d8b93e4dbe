//! The message header: marker, length, type (RFC 4271 §4.1, checked as §6.1 says).

use super::Notification;
use super::notification::error;

/// The header length in octets.
pub const HEADER_LEN: usize = 19;

/// The maximum message length, including the header. Extended messages (RFC 8654) are not supported.
pub const MAX_LEN: usize = 4096;

const MARKER: [u8; 16] = [0xff; 16];

// The shortest valid messages, including the header (RFC 4271 §4, RFC 2918 §3).
const MIN_OPEN_LEN: usize = 29;
const MIN_UPDATE_LEN: usize = 23;
const MIN_NOTIFICATION_LEN: usize = 21;
const MIN_ROUTE_REFRESH_LEN: usize = 23;

/// The message type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MessageType {
    /// RFC 4271 §4.2.
    Open = 1,
    /// RFC 4271 §4.3.
    Update = 2,
    /// RFC 4271 §4.5.
    Notification = 3,
    /// RFC 4271 §4.4.
    Keepalive = 4,
    /// RFC 2918 §3.
    RouteRefresh = 5,
}

impl MessageType {
    /// The octet on the wire.
    #[must_use]
    pub const fn octet(self) -> u8 {
        self as u8
    }

    /// The name used in the RFCs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Open => "OPEN",
            Self::Update => "UPDATE",
            Self::Notification => "NOTIFICATION",
            Self::Keepalive => "KEEPALIVE",
            Self::RouteRefresh => "ROUTE-REFRESH",
        }
    }

    const fn from_octet(octet: u8) -> Option<Self> {
        match octet {
            1 => Some(Self::Open),
            2 => Some(Self::Update),
            3 => Some(Self::Notification),
            4 => Some(Self::Keepalive),
            5 => Some(Self::RouteRefresh),
            _ => None,
        }
    }

    /// RFC 4271 §6.1, RFC 2918 §3: a ROUTE-REFRESH may be longer, with the filters of RFC 5291.
    const fn is_valid_length(self, len: usize) -> bool {
        match self {
            Self::Open => len >= MIN_OPEN_LEN,
            Self::Update => len >= MIN_UPDATE_LEN,
            Self::RouteRefresh => len >= MIN_ROUTE_REFRESH_LEN,
            Self::Notification => len >= MIN_NOTIFICATION_LEN,
            Self::Keepalive => len == HEADER_LEN,
        }
    }
}

/// The type of the message at the start of `bytes`, or `None` if the header is incomplete or the type is unknown.
///
/// Check this before reporting an error from [`frame_len`] or [`decode`](super::decode): an error in a NOTIFICATION
/// must not be answered (RFC 4271 §6.4).
#[must_use]
pub fn message_type(bytes: &[u8]) -> Option<MessageType> {
    bytes.get(HEADER_LEN - 1).and_then(|&octet| MessageType::from_octet(octet))
}

/// The length of the message at the start of `buf`, or `None` if it is incomplete.
///
/// # Errors
/// Returns the NOTIFICATION to send (RFC 4271 §6.1) as early as possible: Connection Not Synchronized at the first
/// invalid marker octet, and Bad Message Length or Bad Message Type once the header is complete.
pub fn frame_len(buf: &[u8]) -> Result<Option<usize>, Notification> {
    if buf.iter().zip(MARKER).any(|(&octet, expected)| octet != expected) {
        return Err(Notification::plain(error::CONNECTION_NOT_SYNCHRONIZED));
    }
    let Some(&[high, low, octet]) = buf.get(MARKER.len()..HEADER_LEN).and_then(<[u8]>::first_chunk) else {
        return Ok(None);
    };
    let declared = u16::from_be_bytes([high, low]);
    let len = usize::from(declared);
    if !(HEADER_LEN..=MAX_LEN).contains(&len) {
        return Err(bad_length(declared));
    }

    let Some(kind) = MessageType::from_octet(octet) else {
        return Err(Notification::with_data(error::BAD_MESSAGE_TYPE, vec![octet]));
    };
    if !kind.is_valid_length(len) {
        return Err(bad_length(declared));
    }
    if buf.len() < len {
        return Ok(None);
    }
    Ok(Some(len))
}

/// Splits a complete message into its type and body.
pub(super) fn split(frame: &[u8]) -> Result<(MessageType, &[u8]), Notification> {
    let is_complete = frame_len(frame)? == Some(frame.len());
    match (message_type(frame), frame.get(HEADER_LEN..)) {
        (Some(kind), Some(body)) if is_complete => Ok((kind, body)),
        // Reachable only if the caller did not frame the stream with `frame_len`.
        _ => Err(bad_length(u16::try_from(frame.len()).unwrap_or(u16::MAX))),
    }
}

/// RFC 4271 §6.1: the data is the erroneous Length field.
fn bad_length(declared: u16) -> Notification {
    Notification::with_data(error::BAD_MESSAGE_LENGTH, declared.to_be_bytes().to_vec())
}

/// Prepends the header to a body of at most `MAX_LEN - HEADER_LEN` octets.
pub(super) fn frame(kind: MessageType, body: &[u8]) -> Vec<u8> {
    let len = HEADER_LEN + body.len();
    debug_assert!(len <= MAX_LEN, "{kind:?} of {len} octets");
    let mut frame = Vec::with_capacity(len);
    frame.extend(MARKER);
    frame.extend(len16(len));
    frame.push(kind.octet());
    frame.extend(body);
    frame
}

/// A length that is known to fit two octets.
pub(super) fn len16(len: usize) -> [u8; 2] {
    u16::try_from(len).unwrap_or(u16::MAX).to_be_bytes()
}

/// A length that is known to fit one octet.
pub(super) fn len8(len: usize) -> u8 {
    u8::try_from(len).unwrap_or(u8::MAX)
}
