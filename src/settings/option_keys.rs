//! The keys of `--bgpPeerOptions` and `--vipOptions`, and their parsers.
//!
//! [`KEYS`] defines them all. The configuration file and the annotation of a Service use the same definitions.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use super::finding::split_fixed_text;
use super::peer::UNNUMBERED_PREFIX;
use super::scalar::{decimal, go_bool, is_dns_subdomain, is_interface_name, shortened, without_brackets};
use super::{Connect, bfd};
use vipcast_base::message::Message;
use vipcast_base::vip::{Attributes, PeerHost};
use vipcast_wire::bgp::{Communities, Community, Family};

// The names of the keys.
pub(super) const COMMUNITY: &str = "community";
pub(super) const MED: &str = "med";
pub(super) const LOCAL_PREF: &str = "local-pref";
pub(super) const PREPEND: &str = "prepend";
pub(super) const MULTIHOP: &str = "multihop";
pub(super) const TTL_SECURITY: &str = "ttl-security";
pub(super) const NEXT_HOP: &str = "next-hop";
pub(super) const FAMILIES: &str = "families";
pub(super) const REQUIRE_FAMILIES: &str = "require-families";
pub(super) const EXTENDED_NEXT_HOP: &str = "extended-next-hop";
pub(super) const CONNECT: &str = "connect";
pub(super) const DESCRIPTION: &str = "description";
pub(super) const SHUTDOWN_TEXT: &str = "shutdown-text";
pub(super) const GRACEFUL_SHUTDOWN: &str = "graceful-shutdown";
pub(super) const PASSWORD_FILE: &str = "password-file";
pub(super) const BFD: &str = "bfd";
pub(super) const BFD_RX: &str = "bfd-rx";
pub(super) const BFD_TX: &str = "bfd-tx";
pub(super) const BFD_MULTIPLIER: &str = "bfd-multiplier";
pub(super) const BFD_STRICT: &str = "bfd-strict";
pub(super) const PEERS: &str = "peers";
pub(super) const LEASE: &str = "lease";

// The valid values of the numeric keys, which also apply in the configuration file.
pub(super) const ANY_U32: RangeInclusive<u64> = 0..=u32::MAX as u64;
pub(super) const PREPEND_COUNTS: RangeInclusive<u64> = 0..=25;
pub(super) const TTL_SECURITY_HOPS: RangeInclusive<u64> = 1..=254;
pub(super) const GRACEFUL_SHUTDOWN_MILLIS: RangeInclusive<u64> = 0..=60_000;
pub(super) const BFD_MULTIPLIERS: RangeInclusive<u64> =
    *bfd::MULTIPLIERS.start() as u64..=*bfd::MULTIPLIERS.end() as u64;

/// One key with its parsed value. The help texts in [`KEYS`] describe each variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Communities(Communities),
    Med(u32),
    LocalPref(u32),
    Prepend(u8),
    Peers(Arc<BTreeSet<PeerHost>>),
    Multihop(bool),
    TtlSecurity(u8),
    NextHop { v4: Option<Ipv4Addr>, v6: Option<Ipv6Addr> },
    Families(BTreeSet<Family>),
    RequireFamilies(bool),
    ExtendedNextHop(bool),
    Connect(Connect),
    Description(String),
    ShutdownText(String),
    GracefulShutdown(Duration),
    PasswordFile(PathBuf),
    Bfd(bool),
    BfdRx(Duration),
    BfdTx(Duration),
    BfdMultiplier(u8),
    BfdStrict(bool),
    Lease(String),
}

/// Why a key's value is invalid. The message follows the key and the quoted value.
#[derive(Debug)]
pub(super) enum ValueError {
    Peer(String),
    LeaseName,
    Number(RangeInclusive<u64>),
    Milliseconds(RangeInclusive<u64>),
    Boolean,
    TextTooLong(usize),
    ControlCharacter,
    Community(String, <Community as FromStr>::Err),
    CommunitiesTooLong(Message),
    NextHop(String),
    DuplicateNextHop,
    Family(String),
    ConnectMode,
}

impl From<ValueError> for Message {
    fn from(error: ValueError) -> Self {
        match error {
            ValueError::Peer(item) => Self::new(
                format!("has {}, which is not a peer", shortened(&item)),
                "expected addresses, or unnumbered:eth0",
            ),
            ValueError::LeaseName => {
                Self::new("is not a valid lease name", "expected lower-case letters, digits and \"-\"")
            }
            ValueError::Number(range) => {
                Self::new("is not valid", format!("expected a number, {} to {}", range.start(), range.end()))
            }
            ValueError::Milliseconds(range) => {
                Self::new("is not a number of milliseconds", format!("expected {} to {}", range.start(), range.end()))
            }
            ValueError::Boolean => Self::new("is not a boolean", "expected true or false, or the key alone"),
            ValueError::TextTooLong(length) => {
                Self::new(format!("has {length} bytes"), format!("expected {MAX_TEXT_LENGTH} at most"))
            }
            ValueError::ControlCharacter => Self::plain("contains a control character"),
            ValueError::Community(item, reason) => {
                split_fixed_text(&reason.to_string()).prefixed(format!("has {}, which ", shortened(&item)))
            }
            ValueError::CommunitiesTooLong(message) => message,
            ValueError::NextHop(item) => Self::new(
                format!("has {}, which is not an IP address", shortened(&item)),
                "expected self, or addresses",
            ),
            ValueError::DuplicateNextHop => {
                Self::new("has two addresses of one family", "expected one of each at most")
            }
            ValueError::Family(item) => Self::new(
                format!("has {}, which is not an address family", shortened(&item)),
                "expected ipv4, ipv6 or both",
            ),
            ValueError::ConnectMode => Self::new("is not a connection mode", "expected active, passive or both"),
        }
    }
}

type ParseValue = fn(&str) -> Result<Setting, ValueError>;

/// The definition of a key.
pub(super) struct Key {
    pub(crate) name: &'static str,
    /// The value's placeholder in the reference.
    pub(crate) placeholder: &'static str,
    /// A one-line description.
    pub(crate) help: &'static str,
    /// Whether the key applies to peers.
    pub(crate) for_peers: bool,
    /// Whether the key applies to VIPs.
    pub(crate) for_vips: bool,
    /// The value implied if the key has no `=value`.
    pub(crate) implied_value: Option<&'static str>,
    pub(crate) parse: ParseValue,
}

/// A key for both peers and VIPs.
const fn common_key(name: &'static str, placeholder: &'static str, parse: ParseValue) -> Key {
    Key { name, placeholder, help: "", for_peers: true, for_vips: true, implied_value: None, parse }
}

const fn peer_key(name: &'static str, placeholder: &'static str, parse: ParseValue) -> Key {
    Key { for_vips: false, ..common_key(name, placeholder, parse) }
}

const fn vip_key(name: &'static str, placeholder: &'static str, parse: ParseValue) -> Key {
    Key { for_peers: false, ..common_key(name, placeholder, parse) }
}

impl Key {
    const fn implied_value(self, text: &'static str) -> Self {
        Self { implied_value: Some(text), ..self }
    }

    const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }
}

/// All keys, in the order of the reference.
pub(super) static KEYS: &[Key] = &[
    common_key(COMMUNITY, "COMMUNITY …", parse_communities).help(
        "communities of all kinds: `65000:1`, `65000:1:2`, `rt:65000:1`, `soo:192.0.2.1:1`, `ext:` and 16 hexadecimal \
         digits, `no-export` and the other well-known names",
    ),
    common_key(MED, "0-4294967295", |text| parse_number(text, ANY_U32).map(Setting::Med))
        .help("fixed MULTI_EXIT_DISC; with leader election, disables MED fencing"),
    common_key(LOCAL_PREF, "0-4294967295", |text| parse_number(text, ANY_U32).map(Setting::LocalPref))
        .help("fixed LOCAL_PREF for iBGP peers; with leader election, disables LOCAL_PREF fencing"),
    common_key(PREPEND, "0-25", |text| parse_number(text, PREPEND_COUNTS).map(Setting::Prepend))
        .help("number of times to prepend the local AS for eBGP peers"),
    peer_key(MULTIHOP, "BOOL", |text| parse_switch(text).map(Setting::Multihop))
        .implied_value("true")
        .help("allow a peer that is not directly connected; overrides the peer's own setting"),
    peer_key(TTL_SECURITY, "1-254", |text| parse_number(text, TTL_SECURITY_HOPS).map(Setting::TtlSecurity))
        .implied_value("1")
        .help("GTSM (RFC 5082): maximum number of hops to the peer; 1 if no value is given"),
    peer_key(NEXT_HOP, "self or ADDRESS …", parse_next_hop)
        .help("next hop, at most one address per family; `self` is the session's local address"),
    peer_key(FAMILIES, "ipv4 ipv6", parse_families)
        .help("address families to offer; by default that of the peer, and the other if an address may need it"),
    peer_key(REQUIRE_FAMILIES, "BOOL", |text| parse_switch(text).map(Setting::RequireFamilies))
        .implied_value("true")
        .help("reject a peer that does not support all offered families (RFC 5492)"),
    peer_key(EXTENDED_NEXT_HOP, "BOOL", |text| parse_switch(text).map(Setting::ExtendedNextHop))
        .implied_value("true")
        .help("IPv4 routes with an IPv6 next hop over a session over IPv6 (RFC 8950); on for unnumbered peers"),
    peer_key(CONNECT, "active, passive or both", parse_connect)
        .help("which side opens the connection; active by default"),
    peer_key(DESCRIPTION, "TEXT", |text| parse_free_text(text).map(Setting::Description))
        .help("description of the peer in logs and status"),
    peer_key(SHUTDOWN_TEXT, "TEXT", |text| parse_free_text(text).map(Setting::ShutdownText))
        .help("shutdown communication sent to the peer (RFC 9003), up to 255 bytes"),
    peer_key(GRACEFUL_SHUTDOWN, "0-60000", |text| {
        parse_millis(text, GRACEFUL_SHUTDOWN_MILLIS).map(Setting::GracefulShutdown)
    })
    .help("milliseconds to advertise routes with GRACEFUL_SHUTDOWN (RFC 8326) before withdrawing them"),
    peer_key(PASSWORD_FILE, "PATH", |text| Ok(Setting::PasswordFile(PathBuf::from(text))))
        .help("file with the TCP-MD5 password; reloaded when it changes"),
    peer_key(BFD, "BOOL", |text| parse_switch(text).map(Setting::Bfd))
        .implied_value("true")
        .help("enable BFD (RFC 5880); 300 ms × 3 by default"),
    peer_key(BFD_RX, "10-1000", |text| parse_millis(text, bfd::INTERVALS).map(Setting::BfdRx))
        .help("minimum receive interval in milliseconds"),
    peer_key(BFD_TX, "10-1000", |text| parse_millis(text, bfd::INTERVALS).map(Setting::BfdTx))
        .help("minimum transmit interval in milliseconds"),
    peer_key(BFD_MULTIPLIER, "3-255", parse_multiplier).help("detection time multiplier"),
    peer_key(BFD_STRICT, "BOOL", |text| parse_switch(text).map(Setting::BfdStrict))
        .implied_value("true")
        .help("keep the BGP session down until BFD is up"),
    vip_key(PEERS, "PEER …", parse_peers)
        .help("advertise only to these peers: addresses, or `unnumbered:eth0`; all peers by default"),
    vip_key(LEASE, "NAME", parse_lease)
        .help("name of a separate Lease for this VIP, with the same timers; the control plane's Lease by default"),
];

impl Setting {
    /// Applies a route attribute. Returns `false` for any other setting.
    pub(super) fn apply_attribute(&self, attributes: &mut Attributes) -> bool {
        match self {
            Self::Communities(communities) => attributes.communities = communities.clone(),
            Self::Med(med) => attributes.med = Some(*med),
            Self::LocalPref(local_pref) => attributes.local_pref = Some(*local_pref),
            Self::Prepend(times) => attributes.prepend = Some(*times),
            Self::Peers(peers) => attributes.peers = Some(peers.clone()),
            Self::Multihop(_)
            | Self::TtlSecurity(_)
            | Self::NextHop { .. }
            | Self::Families(_)
            | Self::RequireFamilies(_)
            | Self::ExtendedNextHop(_)
            | Self::Connect(_)
            | Self::Description(_)
            | Self::ShutdownText(_)
            | Self::GracefulShutdown(_)
            | Self::PasswordFile(_)
            | Self::Bfd(_)
            | Self::BfdRx(_)
            | Self::BfdTx(_)
            | Self::BfdMultiplier(_)
            | Self::BfdStrict(_)
            | Self::Lease(_) => return false,
        }
        true
    }
}

/// Parses an IP address with optional brackets.
pub(super) fn parse_ip(text: &str) -> Option<IpAddr> {
    without_brackets(text).parse().ok()
}

fn parse_peers(text: &str) -> Result<Setting, ValueError> {
    let peers: BTreeSet<PeerHost> = text.split_whitespace().map(parse_peer_host).collect::<Result<_, _>>()?;
    Ok(Setting::Peers(peers.into()))
}

fn parse_peer_host(text: &str) -> Result<PeerHost, ValueError> {
    if let Some(address) = parse_ip(text) {
        return Ok(PeerHost::Address(address));
    }
    match text.strip_prefix(UNNUMBERED_PREFIX) {
        Some(name) if is_interface_name(name) => Ok(PeerHost::Interface(name.to_owned())),
        _ => Err(ValueError::Peer(text.to_owned())),
    }
}

fn parse_lease(text: &str) -> Result<Setting, ValueError> {
    if is_dns_subdomain(text) { Ok(Setting::Lease(text.to_owned())) } else { Err(ValueError::LeaseName) }
}

/// The maximum length of a Shutdown Communication (RFC 9003 §2), also used for descriptions.
const MAX_TEXT_LENGTH: usize = 255;

/// Parses a number within `range`, which must fit in `N`.
fn parse_number<N: TryFrom<u64>>(text: &str, range: RangeInclusive<u64>) -> Result<N, ValueError> {
    match decimal(text) {
        Some(number) if range.contains(&number) => N::try_from(number).map_err(|_| ValueError::Number(range)),
        Some(_) | None => Err(ValueError::Number(range)),
    }
}

fn parse_millis(text: &str, range: RangeInclusive<u64>) -> Result<Duration, ValueError> {
    parse_number(text, range.clone()).map(Duration::from_millis).map_err(|_| ValueError::Milliseconds(range))
}

fn parse_multiplier(text: &str) -> Result<Setting, ValueError> {
    parse_number(text, BFD_MULTIPLIERS).map(Setting::BfdMultiplier)
}

fn parse_switch(text: &str) -> Result<bool, ValueError> {
    go_bool(text).ok_or(ValueError::Boolean)
}

fn parse_free_text(text: &str) -> Result<String, ValueError> {
    if text.len() > MAX_TEXT_LENGTH {
        return Err(ValueError::TextTooLong(text.len()));
    }
    if text.chars().any(char::is_control) {
        return Err(ValueError::ControlCharacter);
    }
    Ok(text.to_owned())
}

fn parse_communities(text: &str) -> Result<Setting, ValueError> {
    let items = text.split_whitespace().map(|item| {
        let community = item.parse::<Community>();
        community.map_err(|error| ValueError::Community(item.to_owned(), error))
    });
    let communities: Communities = items.collect::<Result<_, _>>()?;

    check_community_limit(&communities).map_err(ValueError::CommunitiesTooLong)?;
    Ok(Setting::Communities(communities))
}

/// Checks that the communities fit in an UPDATE. The error follows the name of their list.
pub fn check_community_limit(communities: &Communities) -> Result<(), Message> {
    // A standard community has four bytes, and so has the header of their attribute.
    const MAX_STANDARD: usize = Communities::MAX_LEN / 4 - 1;
    let length = communities.encoded_len();
    if length <= Communities::MAX_LEN {
        return Ok(());
    }
    let cause = format!("has {} entries, which take {length} bytes", communities.iter().count());
    let remedy = format!("the limit is {} bytes, or {MAX_STANDARD} standard communities", Communities::MAX_LEN);
    Err(Message::new(cause, remedy))
}

fn parse_next_hop(text: &str) -> Result<Setting, ValueError> {
    // Without a configured next hop, a session uses its local address.
    if text == "self" {
        return Ok(Setting::NextHop { v4: None, v6: None });
    }

    let mut v4 = None;
    let mut v6 = None;
    for item in text.split_whitespace() {
        let is_duplicate = match item.parse() {
            Ok(IpAddr::V4(address)) => v4.replace(address).is_some(),
            Ok(IpAddr::V6(address)) => v6.replace(address).is_some(),
            Err(_) => return Err(ValueError::NextHop(item.to_owned())),
        };
        if is_duplicate {
            return Err(ValueError::DuplicateNextHop);
        }
    }
    Ok(Setting::NextHop { v4, v6 })
}

fn parse_families(text: &str) -> Result<Setting, ValueError> {
    let families = text.split_whitespace().map(|item| match item {
        "ipv4" => Ok(Family::Ipv4Unicast),
        "ipv6" => Ok(Family::Ipv6Unicast),
        _ => Err(ValueError::Family(item.to_owned())),
    });
    Ok(Setting::Families(families.collect::<Result<_, _>>()?))
}

fn parse_connect(text: &str) -> Result<Setting, ValueError> {
    match text {
        "active" => Ok(Setting::Connect(Connect::Active)),
        "passive" => Ok(Setting::Connect(Connect::Passive)),
        "both" => Ok(Setting::Connect(Connect::Both)),
        _ => Err(ValueError::ConnectMode),
    }
}
