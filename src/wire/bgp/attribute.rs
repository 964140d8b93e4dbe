//! Path attribute encoding (RFC 4271 §4.3), validation and error handling (RFC 7606 §3, §7).

use super::notification::error;
use super::{ErrorCode, Notification, Session, header, multiprotocol};
use crate::hex::Hex;
use crate::reader::Reader;

// Attribute type codes, from the IANA registry "BGP Path Attributes".
pub(super) const ORIGIN: u8 = 1;
pub(super) const AS_PATH: u8 = 2;
pub(super) const NEXT_HOP: u8 = 3;
pub(super) const MULTI_EXIT_DISC: u8 = 4;
pub(super) const LOCAL_PREF: u8 = 5;
const ATOMIC_AGGREGATE: u8 = 6;
const AGGREGATOR: u8 = 7;
pub(super) const COMMUNITIES: u8 = 8;
const ORIGINATOR_ID: u8 = 9;
const CLUSTER_LIST: u8 = 10;
pub(super) const MP_REACH_NLRI: u8 = 14;
pub(super) const MP_UNREACH_NLRI: u8 = 15;
pub(super) const EXTENDED_COMMUNITIES: u8 = 16;
pub(super) const AS4_PATH: u8 = 17;
const AS4_AGGREGATOR: u8 = 18;
const IPV6_EXTENDED_COMMUNITIES: u8 = 25;
pub(super) const LARGE_COMMUNITIES: u8 = 32;
const ONLY_TO_CUSTOMER: u8 = 35;
const PREFIX_SID: u8 = 40;

// Attribute flags (RFC 4271 §4.3).
const OPTIONAL: u8 = 0x80;
const TRANSITIVE: u8 = 0x40;
const EXTENDED_LENGTH: u8 = 0x10;

const WELL_KNOWN: u8 = TRANSITIVE;
const OPTIONAL_TRANSITIVE: u8 = OPTIONAL | TRANSITIVE;

// Path segment types (RFC 4271 §4.3, RFC 5065 §3).
const AS_SET: u8 = 1;
const AS_SEQUENCE: u8 = 2;
const AS_CONFED_SET: u8 = 4;

/// The maximum number of ASNs sent in a path: two full segments, which fit in a message with either ASN encoding.
pub(super) const MAX_AS_PATH: usize = 510;

// The octets of an AS number without and with RFC 6793, and of an IPv4 address.
const SHORT_ASN_LEN: usize = 2;
const LONG_ASN_LEN: usize = 4;
const IPV4_LEN: usize = 4;

// The octets of one community of each kind.
pub(super) const COMMUNITY_LEN: usize = 4;
pub(super) const EXTENDED_COMMUNITY_LEN: usize = 8;
pub(super) const LARGE_COMMUNITY_LEN: usize = 12;
const IPV6_EXTENDED_COMMUNITY_LEN: usize = 20;

/// One attribute of a received UPDATE.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attribute<'a> {
    flags: u8,
    pub(super) code: u8,
    pub(super) value: &'a [u8],
    /// The complete attribute, for the Data field of a NOTIFICATION.
    raw: &'a [u8],
}

/// The handling of an attribute error, in increasing order of severity (RFC 7606 §2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum AttributeError {
    /// Attribute discard.
    Discard(String),
    /// Treat-as-withdraw.
    Withdraw(String),
    /// Session reset.
    Reset(Notification),
}

/// The handling that RFC 7606 §7 specifies for a malformed attribute.
#[derive(Clone, Copy)]
enum ErrorHandling {
    Discard,
    Withdraw,
}

/// What the RFCs specify for a recognized attribute.
struct Spec {
    name: &'static str,
    /// The required Optional and Transitive flags.
    flags: u8,
    handling: ErrorHandling,
}

/// Returns `None` for an unrecognized attribute.
const fn spec_of(code: u8) -> Option<Spec> {
    use ErrorHandling::{Discard, Withdraw};
    Some(match code {
        ORIGIN => Spec { name: "ORIGIN", flags: WELL_KNOWN, handling: Withdraw },
        AS_PATH => Spec { name: "AS_PATH", flags: WELL_KNOWN, handling: Withdraw },
        NEXT_HOP => Spec { name: "NEXT_HOP", flags: WELL_KNOWN, handling: Withdraw },
        MULTI_EXIT_DISC => Spec { name: "MULTI_EXIT_DISC", flags: OPTIONAL, handling: Withdraw },
        LOCAL_PREF => Spec { name: "LOCAL_PREF", flags: WELL_KNOWN, handling: Withdraw },
        ATOMIC_AGGREGATE => Spec { name: "ATOMIC_AGGREGATE", flags: WELL_KNOWN, handling: Discard },
        AGGREGATOR => Spec { name: "AGGREGATOR", flags: OPTIONAL_TRANSITIVE, handling: Discard },
        COMMUNITIES => Spec { name: "COMMUNITIES", flags: OPTIONAL_TRANSITIVE, handling: Withdraw },
        ORIGINATOR_ID => Spec { name: "ORIGINATOR_ID", flags: OPTIONAL, handling: Withdraw },
        CLUSTER_LIST => Spec { name: "CLUSTER_LIST", flags: OPTIONAL, handling: Withdraw },
        MP_REACH_NLRI => Spec { name: "MP_REACH_NLRI", flags: OPTIONAL, handling: Withdraw },
        MP_UNREACH_NLRI => Spec { name: "MP_UNREACH_NLRI", flags: OPTIONAL, handling: Withdraw },
        EXTENDED_COMMUNITIES => Spec { name: "EXTENDED_COMMUNITIES", flags: OPTIONAL_TRANSITIVE, handling: Withdraw },
        AS4_PATH => Spec { name: "AS4_PATH", flags: OPTIONAL_TRANSITIVE, handling: Discard },
        AS4_AGGREGATOR => Spec { name: "AS4_AGGREGATOR", flags: OPTIONAL_TRANSITIVE, handling: Discard },
        IPV6_EXTENDED_COMMUNITIES => {
            Spec { name: "IPV6_EXTENDED_COMMUNITIES", flags: OPTIONAL_TRANSITIVE, handling: Withdraw }
        }
        LARGE_COMMUNITIES => Spec { name: "LARGE_COMMUNITIES", flags: OPTIONAL_TRANSITIVE, handling: Withdraw },
        ONLY_TO_CUSTOMER => Spec { name: "ONLY_TO_CUSTOMER", flags: OPTIONAL_TRANSITIVE, handling: Withdraw },
        PREFIX_SID => Spec { name: "PREFIX_SID", flags: OPTIONAL_TRANSITIVE, handling: Discard },
        _ => return None,
    })
}

/// The name of an attribute in logs: `LOCAL_PREF (5)`, `attribute 77`.
pub(super) fn label(code: u8) -> String {
    match spec_of(code) {
        Some(Spec { name, .. }) => format!("{name} ({code})"),
        None => format!("attribute {code}"),
    }
}

impl<'a> Attribute<'a> {
    /// Reads the next attribute. Returns `None` if it is truncated (RFC 7606 §4).
    pub(super) fn take(reader: &mut Reader<'a>) -> Option<Self> {
        let mut ahead = *reader;
        let flags = ahead.u8()?;
        let code = ahead.u8()?;
        let value = if flags & EXTENDED_LENGTH == 0 { ahead.field8() } else { ahead.field16() }?;
        let raw = reader.take(reader.rest().len() - ahead.rest().len())?;
        Some(Self { flags, code, value, raw })
    }

    /// Builds a NOTIFICATION with this attribute as its data.
    pub(super) fn to_notification(self, error: ErrorCode) -> Notification {
        Notification::with_data(error, self.raw.to_vec())
    }

    /// Validates the flags and value. For the two multiprotocol attributes, only the flags are checked here.
    pub(super) fn check(&self, session: &Session) -> Result<(), AttributeError> {
        let Some(spec) = spec_of(self.code) else { return self.check_unknown() };
        let name = label(self.code);
        if let Some(reason) = self.discard_reason(session) {
            return Err(AttributeError::Discard(format!("{name} {reason}")));
        }

        // RFC 7606 §3(c). The Partial bit is not checked.
        if self.flags & OPTIONAL_TRANSITIVE != spec.flags {
            return Err(AttributeError::Withdraw(format!("{name} has the wrong flags, 0x{:02x}", self.flags)));
        }
        if self.is_well_formed(session) {
            return Ok(());
        }
        let text = format!("{name} is malformed, {} octets: {}", self.value.len(), Hex(self.value));
        Err(match spec.handling {
            ErrorHandling::Discard => AttributeError::Discard(text),
            ErrorHandling::Withdraw => AttributeError::Withdraw(text),
        })
    }

    /// An unrecognized well-known attribute is an error (RFC 4271 §6.3). Unrecognized optional attributes are ignored,
    /// because routes are never propagated.
    fn check_unknown(&self) -> Result<(), AttributeError> {
        if self.flags & OPTIONAL == 0 {
            return Err(AttributeError::Reset(self.to_notification(error::UNRECOGNIZED_WELL_KNOWN)));
        }
        Ok(())
    }

    /// Returns the reason if this session must discard the attribute regardless of its value.
    fn discard_reason(&self, session: &Session) -> Option<&'static str> {
        match self.code {
            // RFC 7606 §7.5, §7.9, §7.10
            LOCAL_PREF | ORIGINATOR_ID | CLUSTER_LIST if !session.ibgp => Some("is not allowed from an external peer"),
            // RFC 6793 §4.1
            AS4_PATH | AS4_AGGREGATOR if session.four_octet_as => {
                Some("is not allowed in a session with four-octet ASNs")
            }
            _ => None,
        }
    }

    /// Checks the length and content of the value (RFC 7606 §7).
    fn is_well_formed(&self, session: &Session) -> bool {
        let asn_len = if session.four_octet_as { LONG_ASN_LEN } else { SHORT_ASN_LEN };
        let len = self.value.len();
        let list_of = |size| len != 0 && len.is_multiple_of(size);
        match self.code {
            // IGP, EGP or INCOMPLETE.
            ORIGIN => matches!(self.value, [0..=2]),
            // An external peer prepends its own AS, so its path is never empty.
            AS_PATH => path_is_well_formed(self.value, asn_len, AS_SEQUENCE) && (session.ibgp || len != 0),
            NEXT_HOP => <[u8; IPV4_LEN]>::try_from(self.value).is_ok_and(|hop| !multiprotocol::is_martian(hop.into())),
            MULTI_EXIT_DISC | LOCAL_PREF | ORIGINATOR_ID | ONLY_TO_CUSTOMER => len == size_of::<u32>(),
            ATOMIC_AGGREGATE => len == 0,
            // An AS number, which may not be 0 (RFC 7607 §2), followed by an IPv4 address.
            AGGREGATOR => len == asn_len + IPV4_LEN && !begins_with_as_zero(self.value, asn_len),
            AS4_AGGREGATOR => len == LONG_ASN_LEN + IPV4_LEN && !begins_with_as_zero(self.value, LONG_ASN_LEN),
            // RFC 6793 §6: confederation segments do not make this one malformed, and it may not be empty.
            AS4_PATH => path_is_well_formed(self.value, LONG_ASN_LEN, AS_CONFED_SET) && len != 0,
            COMMUNITIES => list_of(COMMUNITY_LEN),
            CLUSTER_LIST => list_of(size_of::<u32>()),
            EXTENDED_COMMUNITIES => list_of(EXTENDED_COMMUNITY_LEN),
            LARGE_COMMUNITIES => list_of(LARGE_COMMUNITY_LEN),
            IPV6_EXTENDED_COMMUNITIES => list_of(IPV6_EXTENDED_COMMUNITY_LEN),
            PREFIX_SID => tlvs_fit(self.value),
            // The caller parses the multiprotocol attributes.
            _ => true,
        }
    }
}

/// RFC 7606 §7.2: known segment types, whole segments, none of them empty; and no AS 0 (RFC 7607 §2).
///
/// The segment types are AS_SET (1), AS_SEQUENCE (2) and the confederation types (3, 4). This speaker is never a
/// confederation member.
fn path_is_well_formed(value: &[u8], asn_len: usize, max_segment_type: u8) -> bool {
    let mut reader = Reader::new(value);
    while !reader.is_empty() {
        let Some([kind, count]) = reader.array() else { return false };
        let Some(asns) = reader.take(usize::from(count) * asn_len) else { return false };

        let is_known = (AS_SET..=max_segment_type).contains(&kind);
        let has_as_zero = asns.chunks_exact(asn_len).any(|asn| begins_with_as_zero(asn, asn_len));
        if !is_known || count == 0 || has_as_zero {
            return false;
        }
    }
    true
}

fn begins_with_as_zero(value: &[u8], asn_len: usize) -> bool {
    value.iter().take(asn_len).all(|&octet| octet == 0)
}

/// Whether the value consists of complete TLVs with a one-octet type and a two-octet length (RFC 8669 §6).
fn tlvs_fit(value: &[u8]) -> bool {
    let mut reader = Reader::new(value);
    while !reader.is_empty() {
        let Some(_kind) = reader.u8() else { return false };
        let Some(_value) = reader.field16() else { return false };
    }
    true
}

/// Octets that [`push`] appends for a value of this length.
pub(super) const fn encoded_len(len: usize) -> usize {
    // The header has the flags, the type code, and a length of one or two octets.
    if len > u8::MAX as usize { 4 + len } else { 3 + len }
}

/// Appends a recognized attribute with its flags, using Extended Length if needed.
pub(super) fn push(out: &mut Vec<u8>, code: u8, value: &[u8]) {
    let flags = spec_of(code).map_or(OPTIONAL, |spec| spec.flags);
    match u8::try_from(value.len()) {
        Ok(len) => out.extend([flags, code, len]),
        Err(_) => {
            out.extend([flags | EXTENDED_LENGTH, code]);
            out.extend(header::len16(value.len()));
        }
    }
    out.extend(value);
}

/// The value of a path of one AS_SEQUENCE, in segments of at most 255; ASNs beyond [`MAX_AS_PATH`] are left out.
pub(super) fn encode_path(path: &[u32], asn: impl Fn(u32) -> Vec<u8>) -> Vec<u8> {
    let mut value = Vec::new();
    for segment in path.get(..MAX_AS_PATH).unwrap_or(path).chunks(usize::from(u8::MAX)) {
        value.extend([AS_SEQUENCE, header::len8(segment.len())]);
        value.extend(segment.iter().copied().flat_map(&asn));
    }
    value
}
