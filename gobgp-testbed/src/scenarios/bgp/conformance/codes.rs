//! Lengths and code points of BGP, written independently of vipcast's own.
//!
//! NOTIFICATION codes are in [`super::errors`], and those of path attributes in [`super::update`].

pub(crate) use crate::parts::scripted::wire::CAPABILITIES_PARAMETER;

// The layout of messages (RFC 4271 §4, RFC 2918 §3).
pub(super) const MARKER_LENGTH: usize = 16;
pub(crate) const TYPE_OFFSET: usize = 18;
pub(crate) const HEADER_LENGTH: usize = 19;
pub(crate) const MIN_OPEN_LENGTH: usize = 29;
pub(crate) const MIN_UPDATE_LENGTH: usize = 23;
pub(crate) const MIN_ROUTE_REFRESH_LENGTH: usize = 23;
pub(crate) const MAX_LENGTH: usize = 4096;

/// The only version of the protocol that vipcast speaks.
pub(crate) const VERSION: u8 = 4;
/// The type code of a KEEPALIVE. `wire::KEEPALIVE` is the whole message.
pub(crate) const KEEPALIVE_TYPE: u8 = 4;
/// The first message type after the known ones, which are 1 to 5.
pub(crate) const UNKNOWN_MESSAGE: u8 = 6;
/// The placeholder in a two-octet field for a four-octet AS number (RFC 6793).
pub(crate) const AS_TRANS: u16 = 23456;
/// The hold time that turns KEEPALIVEs and the hold timer off (RFC 4271 §4.2).
pub(crate) const NO_HOLD_TIME: u16 = 0;
/// The shortest hold time other than [`NO_HOLD_TIME`], in seconds.
pub(crate) const MIN_HOLD_TIME: u16 = 3;
/// A prefix in an UPDATE that claims 33 bits, one more than IPv4 has.
pub(crate) const INVALID_IPV4_PREFIX: &[u8] = &[33];

/// As both the length of the parameter list and its first type, selects two-octet lengths (RFC 9072 §2).
pub(crate) const EXTENDED_FORMAT: u8 = 255;

// Capability codes, from the IANA registry.
pub(crate) const MULTIPROTOCOL: u8 = 1;
pub(super) const REFRESH_CAPABILITY: u8 = 2;
pub(super) const EXTENDED_MESSAGES: u8 = 6;
pub(super) const ROLE: u8 = 9;
pub(crate) const GRACEFUL_RESTART: u8 = 64;
pub(super) const FOUR_OCTET_AS: u8 = 65;
pub(crate) const DYNAMIC_CAPABILITY: u8 = 67;
pub(super) const ADD_PATH: u8 = 69;
pub(crate) const SOFTWARE_VERSION: u8 = 75;

// Address families, from the IANA registries.
pub(crate) const AFI_IPV4: u16 = 1;
pub(crate) const AFI_IPV6: u16 = 2;
pub(crate) const AFI_L2VPN: u16 = 25;
pub(crate) const AFI_LINK_STATE: u16 = 16388;
pub(crate) const SAFI_UNICAST: u8 = 1;
pub(crate) const SAFI_LABELED: u8 = 4;
pub(crate) const SAFI_EVPN: u8 = 70;
pub(crate) const SAFI_LINK_STATE: u8 = 71;
pub(super) const SAFI_VPN: u8 = 128;
pub(crate) const SAFI_FLOWSPEC: u8 = 133;

// Values of the multiprotocol capability: a two-octet AFI, a reserved octet and the SAFI (RFC 4760 §8).
pub(crate) const IPV4_UNICAST: &[u8] = &[0, 1, 0, SAFI_UNICAST];
pub(crate) const IPV6_UNICAST: &[u8] = &[0, 2, 0, SAFI_UNICAST];
pub(super) const EVPN: &[u8] = &[0, 25, 0, SAFI_EVPN];
