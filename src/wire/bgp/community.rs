//! Communities: standard (RFC 1997), extended (RFC 4360, RFC 5668) and large (RFC 8092), as text and as a set.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;
use std::sync::Arc;

use super::attribute::{COMMUNITY_LEN, EXTENDED_COMMUNITY_LEN, LARGE_COMMUNITY_LEN};

/// Names of the registry "BGP Well-known Communities", with the document that gives each its meaning.
const WELL_KNOWN: [(&str, u32); 9] = [
    ("graceful-shutdown", 0xffff_0000),   // RFC 8326
    ("accept-own", 0xffff_0001),          // RFC 7611
    ("llgr-stale", 0xffff_0006),          // RFC 9494
    ("no-llgr", 0xffff_0007),             // RFC 9494
    ("blackhole", 0xffff_029a),           // RFC 7999
    ("no-export", 0xffff_ff01),           // RFC 1997
    ("no-advertise", 0xffff_ff02),        // RFC 1997
    ("no-export-subconfed", 0xffff_ff03), // RFC 1997
    ("no-peer", 0xffff_ff04),             // RFC 3765
];
/// Those of them that cannot make a route attract more traffic, or a router drop it.
const NARROWING: [&str; 6] =
    ["graceful-shutdown", "no-llgr", "no-export", "no-advertise", "no-export-subconfed", "no-peer"];

/// The Type octet of an extended community, which selects the Global Administrator format (RFC 7153 §5.1).
const TWO_OCTET_AS: u8 = 0;
const IPV4_ADDRESS: u8 = 1;
const FOUR_OCTET_AS: u8 = 2;
/// The bit in the Type octet that confines a community to the AS (RFC 4360 §2).
const NON_TRANSITIVE: u8 = 0x40;

/// The Sub-Type octets of a route target and of a route origin (RFC 4360 §4, §5).
const ROUTE_TARGET: u8 = 2;
const ROUTE_ORIGIN: u8 = 3;

/// The Sub-Type octet of the link bandwidth.
const LINK_BANDWIDTH: u8 = 4;
/// The bandwidth that stands for a weight of 1: 1 Mbit/s, in bytes per second.
const BANDWIDTH_PER_WEIGHT: f32 = 125_000.0;
/// The highest weight. FRR 8 keeps the bandwidth in 32 bits, and itself sends at most this many Mbit/s.
const MAX_WEIGHT: u16 = 25_600;

/// A community, ordered by attribute type code and then by value.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Community {
    /// RFC 1997: written `65000:1`, or by its well-known name.
    Standard(u32),
    /// RFC 4360: written `rt:65000:1`, `soo:192.0.2.1:1` or `rt:4200000001:1`. `rt:65000L:1` forces the four-octet AS
    /// format. Other types use sixteen hexadecimal digits: `ext:4004fde800000001`.
    Extended([u8; 8]),
    /// RFC 8092: written `65000:1:2`.
    Large {
        /// Global Administrator.
        asn: u32,
        /// Local Data Part 1.
        first: u32,
        /// Local Data Part 2.
        second: u32,
    },
}

impl Community {
    /// Marks a route that is about to be withdrawn (RFC 8326 §4).
    pub const GRACEFUL_SHUTDOWN: Self = Self::Standard(0xffff_0000);

    /// The link bandwidth that gives a path this weight in an ECMP group. It has the transitive form, which also
    /// reaches eBGP peers.
    pub fn link_bandwidth(local_as: u32, weight: u32) -> Self {
        let [a, b] = u16::try_from(local_as).unwrap_or(super::open::AS_TRANS).to_be_bytes();
        let weight = u16::try_from(weight).unwrap_or(MAX_WEIGHT).min(MAX_WEIGHT);
        let [c, d, e, f] = (f32::from(weight) * BANDWIDTH_PER_WEIGHT).to_be_bytes();
        Self::Extended([TWO_OCTET_AS, LINK_BANDWIDTH, a, b, c, d, e, f])
    }

    /// Whether the community may leave the AS. Only extended communities can be non-transitive (RFC 4360 §6).
    #[must_use]
    pub const fn is_transitive(self) -> bool {
        match self {
            Self::Extended([kind, ..]) => kind & NON_TRANSITIVE == 0,
            Self::Standard(_) | Self::Large { .. } => true,
        }
    }

    /// Whether it is a well-known community that only limits where a route goes, or how much it is preferred.
    pub fn only_narrows(self) -> bool {
        let mut names = WELL_KNOWN.iter().filter(|(_, number)| self == Self::Standard(*number)).map(|(name, _)| name);
        names.any(|name| NARROWING.contains(name))
    }

    /// The encoded length in octets.
    const fn len(self) -> usize {
        match self {
            Self::Standard(_) => COMMUNITY_LEN,
            Self::Extended(_) => EXTENDED_COMMUNITY_LEN,
            Self::Large { .. } => LARGE_COMMUNITY_LEN,
        }
    }
}

impl fmt::Display for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Standard(number) => match WELL_KNOWN.iter().find(|(_, known)| *known == number) {
                Some((name, _)) => f.write_str(name),
                None => write!(f, "{}:{}", number >> 16, number & 0xffff),
            },
            Self::Extended(octets) => fmt_extended(octets, f),
            Self::Large { asn, first, second } => write!(f, "{asn}:{first}:{second}"),
        }
    }
}

/// Formats a route target or route origin as `PREFIX:GLOBAL:LOCAL`, and any other extended community in hexadecimal.
fn fmt_extended(octets: [u8; 8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let [kind, subtype, value @ ..] = octets;
    let prefix = match subtype {
        ROUTE_TARGET => Some("rt"),
        ROUTE_ORIGIN => Some("soo"),
        _ => None,
    };
    match (kind, prefix) {
        (TWO_OCTET_AS, Some(prefix)) => {
            let [high, low, local @ ..] = value;
            write!(f, "{prefix}:{}:{}", u16::from_be_bytes([high, low]), u32::from_be_bytes(local))
        }
        (IPV4_ADDRESS, Some(prefix)) => {
            let [global @ .., high, low] = value;
            write!(f, "{prefix}:{}:{}", Ipv4Addr::from(global), u16::from_be_bytes([high, low]))
        }
        (FOUR_OCTET_AS, Some(prefix)) => {
            let [global @ .., high, low] = value;
            let asn = u32::from_be_bytes(global);
            // Without the suffix, a small AS number would parse as the two-octet format.
            let suffix = if u16::try_from(asn).is_ok() { "L" } else { "" };
            write!(f, "{prefix}:{asn}{suffix}:{}", u16::from_be_bytes([high, low]))
        }
        _ => write!(f, "ext:{:016x}", u64::from_be_bytes(octets)),
    }
}

/// Same as `Display`.
impl fmt::Debug for Community {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// An error from parsing a community. The message is worded to follow the input text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommunityError {
    /// The format is not recognized.
    #[error("is not a community; expected a value such as 65000:1, 65000:1:2, rt:65000:1, soo:65000:1 or no-export")]
    Shape,
    /// A part of a standard community exceeds 16 bits.
    #[error(
        "is not a community; both parts must be 0 to 65535 (use a large community, AS:N:N, for a 4-octet AS number)"
    )]
    Standard,
    /// A part of a large community exceeds 32 bits.
    #[error("is not a large community; all three parts must be 0 to 4294967295")]
    Large,
    /// A part of an extended community is invalid or out of range.
    #[error(
        "is not an extended community; expected AS:N or IPv4:N after \"rt:\" or \"soo:\", with N at most 65535 \
         unless AS is a 2-octet number"
    )]
    Extended,
    /// A raw extended community is not 16 hexadecimal digits.
    #[error("is not an extended community; expected 16 hexadecimal digits after \"ext:\"")]
    Digits,
}

impl FromStr for Community {
    type Err = CommunityError;

    fn from_str(text: &str) -> Result<Self, CommunityError> {
        if let Some((_, number)) = WELL_KNOWN.iter().find(|(name, _)| *name == text) {
            return Ok(Self::Standard(*number));
        }
        let parts: Vec<&str> = text.split(':').collect();
        match *parts.as_slice() {
            ["ext", digits] => parse_raw_extended(digits).ok_or(CommunityError::Digits),
            ["rt", admin, number] => parse_extended(ROUTE_TARGET, admin, number).ok_or(CommunityError::Extended),
            ["soo" | "origin", admin, number] => {
                parse_extended(ROUTE_ORIGIN, admin, number).ok_or(CommunityError::Extended)
            }
            ["rt" | "soo" | "origin", ..] => Err(CommunityError::Extended),
            [high, low] if is_number(high) && is_number(low) => {
                parse_standard(high, low).ok_or(CommunityError::Standard)
            }
            [asn, first, second] if [asn, first, second].into_iter().all(is_number) => {
                parse_large(asn, first, second).ok_or(CommunityError::Large)
            }
            _ => Err(CommunityError::Shape),
        }
    }
}

/// Whether the text has only digits. Unlike `str::parse`, this rejects a sign.
fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

fn number<N: FromStr>(text: &str) -> Option<N> {
    if is_number(text) { text.parse().ok() } else { None }
}

fn parse_standard(high: &str, low: &str) -> Option<Community> {
    let high: u16 = number(high)?;
    let low: u16 = number(low)?;
    Some(Community::Standard(u32::from(high) << 16 | u32::from(low)))
}

fn parse_large(asn: &str, first: &str, second: &str) -> Option<Community> {
    Some(Community::Large { asn: number(asn)?, first: number(first)?, second: number(second)? })
}

fn parse_raw_extended(digits: &str) -> Option<Community> {
    let is_hex = digits.len() == 16 && digits.bytes().all(|b| b.is_ascii_hexdigit());
    if !is_hex {
        return None;
    }
    let octets = u64::from_str_radix(digits, 16).ok()?.to_be_bytes();
    Some(Community::Extended(octets))
}

/// Parses an extended community. The Global Administrator's format determines the size of the Local Administrator.
fn parse_extended(subtype: u8, admin: &str, text: &str) -> Option<Community> {
    if let Ok(address) = admin.parse::<Ipv4Addr>() {
        return with_long_administrator(IPV4_ADDRESS, subtype, address.octets(), text);
    }

    // The suffix selects the four-octet form for a small AS number too.
    if let Some(asn) = admin.strip_suffix('L') {
        return with_long_administrator(FOUR_OCTET_AS, subtype, number::<u32>(asn)?.to_be_bytes(), text);
    }
    let asn = number::<u32>(admin)?;
    let Ok(short) = u16::try_from(asn) else {
        return with_long_administrator(FOUR_OCTET_AS, subtype, asn.to_be_bytes(), text);
    };

    let [g0, g1] = short.to_be_bytes();
    let [l0, l1, l2, l3] = number::<u32>(text)?.to_be_bytes();
    Some(Community::Extended([TWO_OCTET_AS, subtype, g0, g1, l0, l1, l2, l3]))
}

/// An extended community with a Global Administrator of four octets, which leaves two for the Local Administrator.
fn with_long_administrator(kind: u8, subtype: u8, global: [u8; 4], local: &str) -> Option<Community> {
    let [g0, g1, g2, g3] = global;
    let [l0, l1] = number::<u16>(local)?.to_be_bytes();
    Some(Community::Extended([kind, subtype, g0, g1, g2, g3, l0, l1]))
}

/// A sorted set of communities. The empty set is always `None`, so it does not allocate. Clones share their storage.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Communities(Option<Arc<[Community]>>);

impl Communities {
    /// The maximum encoded size of a route's communities, which leaves room for a path of 150 ASNs in any session.
    /// Communities that do not fit in the message are omitted.
    pub const MAX_LEN: usize = 3072;

    /// Iterates in sorted order.
    pub fn iter(&self) -> impl Iterator<Item = Community> + '_ {
        self.0.iter().flat_map(|list| list.iter().copied())
    }

    /// Whether the set is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns the union of both sets.
    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        match (&self.0, &other.0) {
            (None, _) => other.clone(),
            (_, None) => self.clone(),
            (Some(_), Some(_)) => self.iter().chain(other.iter()).collect(),
        }
    }

    /// Returns a copy with `community` added.
    #[must_use]
    pub fn with(&self, community: Community) -> Self {
        self.iter().chain([community]).collect()
    }

    /// An upper bound on the encoded size in octets, including attribute headers.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        const HEADER: usize = 4;
        let mut standard = 0;
        let mut extended = 0;
        let mut large = 0;
        for community in self.iter() {
            match community {
                Community::Standard(_) => standard += community.len(),
                Community::Extended(_) => extended += community.len(),
                Community::Large { .. } => large += community.len(),
            }
        }

        // Each kind has its own attribute, which is omitted if empty.
        let lens: [usize; 3] = [standard, extended, large];
        lens.into_iter().filter(|len| *len != 0).map(|len| HEADER + len).sum()
    }
}

impl FromIterator<Community> for Communities {
    fn from_iter<I: IntoIterator<Item = Community>>(communities: I) -> Self {
        let mut list: Vec<Community> = communities.into_iter().collect();
        list.sort_unstable();
        list.dedup();
        if list.is_empty() { Self(None) } else { Self(Some(list.into())) }
    }
}

/// Formats a space-separated list.
impl fmt::Display for Communities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, community) in self.iter().enumerate() {
            let space = if n == 0 { "" } else { " " };
            write!(f, "{space}{community}")?;
        }
        Ok(())
    }
}

impl fmt::Debug for Communities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}
