//! The keys of `--bgpPeerOptions` and `--vipOptions`, and their parsers.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::scalar::{decimal, go_bool, is_dns_subdomain, is_interface_name};
use super::{Connect, bfd};
use crate::base::vip::{Attributes, PeerHost};
use crate::wire::bgp::{Communities, Community, Family};

/// One key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    Communities(Communities),
    Med(u32),
    LocalPref(u32),
    Prepend(u8),
    Peers(Arc<BTreeSet<PeerHost>>),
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

/// The definition of a key.
pub(super) struct Key {
    pub name: &'static str,
    /// The value's placeholder in the reference.
    pub value: &'static str,
    /// A one-line description.
    pub help: &'static str,
    /// Whether the key applies to peers.
    pub of_peer: bool,
    /// Whether the key applies to VIPs.
    pub of_vip: bool,
    /// The value implied if the key has no `=value`.
    pub bare: Option<&'static str>,
    /// Parses the value. The error text follows the key and the quoted value.
    pub read: fn(&str) -> Result<Setting, String>,
}

const fn both(name: &'static str, value: &'static str, read: fn(&str) -> Result<Setting, String>) -> Key {
    Key { name, value, help: "", of_peer: true, of_vip: true, bare: None, read }
}

const fn peer(name: &'static str, value: &'static str, read: fn(&str) -> Result<Setting, String>) -> Key {
    Key { of_vip: false, ..both(name, value, read) }
}

const fn vip(name: &'static str, value: &'static str, read: fn(&str) -> Result<Setting, String>) -> Key {
    Key { of_peer: false, ..both(name, value, read) }
}

impl Key {
    const fn bare(self, text: &'static str) -> Self {
        Self { bare: Some(text), ..self }
    }

    const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }
}

/// All keys, in the order of the reference.
pub(super) static KEYS: &[Key] = &[
    both("community", "COMMUNITY …", communities).help(
        "communities of all kinds: `65000:1`, `65000:1:2`, `rt:65000:1`, `soo:192.0.2.1:1`, `ext:` and 16 hexadecimal \
         digits, `no-export` and the other well-known names",
    ),
    both("med", "0-4294967295", |text| number(text, 0..=u64::from(u32::MAX)).map(Setting::Med))
        .help("fixed MULTI_EXIT_DISC; with leader election, disables MED fencing"),
    both("local-pref", "0-4294967295", |text| number(text, 0..=u64::from(u32::MAX)).map(Setting::LocalPref))
        .help("fixed LOCAL_PREF for iBGP peers; with leader election, disables LOCAL_PREF fencing"),
    both("prepend", "0-25", |text| number(text, 0..=25).map(Setting::Prepend))
        .help("number of times to prepend the local AS for eBGP peers"),
    peer("ttl-security", "1-254", |text| number(text, 1..=254).map(Setting::TtlSecurity))
        .bare("1")
        .help("GTSM (RFC 5082): maximum number of hops to the peer; 1 if no value is given"),
    peer("next-hop", "self or ADDRESS …", next_hop)
        .help("next hop, at most one address per family; `self` is the session's local address"),
    peer("families", "ipv4 ipv6", families).help("address families to offer; both by default"),
    peer("require-families", "BOOL", |text| switch(text).map(Setting::RequireFamilies))
        .bare("true")
        .help("reject a peer that does not support all offered families (RFC 5492)"),
    peer("extended-next-hop", "BOOL", |text| switch(text).map(Setting::ExtendedNextHop))
        .bare("true")
        .help("IPv4 routes with an IPv6 next hop over a session over IPv6 (RFC 8950); on for unnumbered peers"),
    peer("connect", "active, passive or both", connect).help("which side opens the connection; active by default"),
    peer("description", "TEXT", |text| plain(text).map(Setting::Description))
        .help("description of the peer in logs and status"),
    peer("shutdown-text", "TEXT", |text| plain(text).map(Setting::ShutdownText))
        .help("shutdown communication sent to the peer (RFC 9003), up to 255 bytes"),
    peer("graceful-shutdown", "0-60000", |text| millis(text, 0..=60_000).map(Setting::GracefulShutdown))
        .help("milliseconds to advertise routes with GRACEFUL_SHUTDOWN (RFC 8326) before withdrawing them"),
    peer("password-file", "PATH", |text| Ok(Setting::PasswordFile(PathBuf::from(text))))
        .help("file with the TCP-MD5 password; reloaded when it changes"),
    peer("bfd", "BOOL", |text| switch(text).map(Setting::Bfd))
        .bare("true")
        .help("enable BFD (RFC 5880); 300 ms × 3 by default"),
    peer("bfd-rx", "10-1000", |text| millis(text, bfd::INTERVALS).map(Setting::BfdRx))
        .help("minimum receive interval in milliseconds"),
    peer("bfd-tx", "10-1000", |text| millis(text, bfd::INTERVALS).map(Setting::BfdTx))
        .help("minimum transmit interval in milliseconds"),
    peer("bfd-multiplier", "3-255", multiplier).help("detection time multiplier"),
    peer("bfd-strict", "BOOL", |text| switch(text).map(Setting::BfdStrict))
        .bare("true")
        .help("keep the BGP session down until BFD is up"),
    vip("peers", "PEER …", peers)
        .help("advertise only to these peers: addresses, or `unnumbered:eth0`; all peers by default"),
    vip("lease", "NAME", lease)
        .help("name of a separate Lease for this VIP, with the same timers; the control plane's Lease by default"),
];

impl Setting {
    /// Applies a route attribute. Returns `false` for any other setting.
    pub(super) fn put(&self, attributes: &mut Attributes) -> bool {
        match self {
            Self::Communities(communities) => attributes.communities = communities.clone(),
            Self::Med(med) => attributes.med = Some(*med),
            Self::LocalPref(local_pref) => attributes.local_pref = Some(*local_pref),
            Self::Prepend(times) => attributes.prepend = Some(*times),
            Self::Peers(peers) => attributes.peers = Some(peers.clone()),
            _ => return false,
        }
        true
    }
}

/// Parses an IP address with optional brackets.
pub(super) fn bracketed(text: &str) -> Option<IpAddr> {
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).parse().ok()
}

fn peers(text: &str) -> Result<Setting, String> {
    let read = |word: &str| {
        let interface = || word.strip_prefix("unnumbered:").filter(|name| is_interface_name(name));
        let host = bracketed(word).map(PeerHost::Address);
        let host = host.or_else(|| interface().map(|name| PeerHost::Interface(name.to_owned())));
        host.ok_or_else(|| format!("has {word:?}, which is not a peer; expected addresses, or unnumbered:eth0"))
    };
    let peers: BTreeSet<PeerHost> = text.split_whitespace().map(read).collect::<Result<_, _>>()?;
    Ok(Setting::Peers(peers.into()))
}

fn lease(text: &str) -> Result<Setting, String> {
    let is_good = is_dns_subdomain(text);
    let wrong = || "is not a valid lease name; expected lower-case letters, digits and \"-\"".to_owned();
    is_good.then(|| Setting::Lease(text.to_owned())).ok_or_else(wrong)
}

/// The maximum length of a Shutdown Communication (RFC 9003 §2), also used for descriptions.
const LONGEST_TEXT: usize = 255;

/// Parses a number within `range`, which must fit in `N`.
fn number<N: TryFrom<u64>>(text: &str, range: RangeInclusive<u64>) -> Result<N, String> {
    let number = decimal(text).filter(|n| range.contains(n)).and_then(|n| N::try_from(n).ok());
    number.ok_or_else(|| format!("is not valid; expected a number, {} to {}", range.start(), range.end()))
}

fn millis(text: &str, range: RangeInclusive<u64>) -> Result<Duration, String> {
    let wrong = || format!("is not a number of milliseconds; expected {} to {}", range.start(), range.end());
    number(text, range.clone()).map(Duration::from_millis).map_err(|_| wrong())
}

fn multiplier(text: &str) -> Result<Setting, String> {
    let (start, end) = (*bfd::MULTIPLIERS.start(), *bfd::MULTIPLIERS.end());
    number(text, start.into()..=end.into()).map(Setting::BfdMultiplier)
}

fn switch(text: &str) -> Result<bool, String> {
    go_bool(text).ok_or_else(|| "is not a boolean; expected true or false, or the key alone".to_owned())
}

fn plain(text: &str) -> Result<String, String> {
    match text {
        _ if text.len() > LONGEST_TEXT => Err(format!("has {} bytes; expected {LONGEST_TEXT} at most", text.len())),
        _ if text.chars().any(char::is_control) => Err("contains a control character".to_owned()),
        _ => Ok(text.to_owned()),
    }
}

fn communities(text: &str) -> Result<Setting, String> {
    let read = |word: &str| word.parse::<Community>().map_err(|error| format!("has {word:?}, which {error}"));
    let communities: Communities = text.split_whitespace().map(read).collect::<Result<_, _>>()?;
    let len = communities.encoded_len();
    if len > Communities::MAX_LEN {
        return Err(format!("takes {len} bytes of a message; {} is the limit", Communities::MAX_LEN));
    }
    Ok(Setting::Communities(communities))
}

fn next_hop(text: &str) -> Result<Setting, String> {
    if text == "self" {
        return Ok(Setting::NextHop { v4: None, v6: None });
    }
    let (mut v4, mut v6) = (None, None);
    for word in text.split_whitespace() {
        let twice = match word.parse() {
            Ok(IpAddr::V4(address)) => v4.replace(address).is_some(),
            Ok(IpAddr::V6(address)) => v6.replace(address).is_some(),
            Err(_) => return Err(format!("has {word:?}, which is not an IP address; expected self, or addresses")),
        };
        if twice {
            return Err("has two addresses of one family; expected one of each at most".to_owned());
        }
    }
    Ok(Setting::NextHop { v4, v6 })
}

fn families(text: &str) -> Result<Setting, String> {
    let family = |word| match word {
        "ipv4" => Ok(Family::Ipv4Unicast),
        "ipv6" => Ok(Family::Ipv6Unicast),
        _ => Err(format!("has {word:?}, which is not an address family; expected ipv4, ipv6 or both")),
    };
    text.split_whitespace().map(family).collect::<Result<_, _>>().map(Setting::Families)
}

fn connect(text: &str) -> Result<Setting, String> {
    match text {
        "active" => Ok(Setting::Connect(Connect::Active)),
        "passive" => Ok(Setting::Connect(Connect::Passive)),
        "both" => Ok(Setting::Connect(Connect::Both)),
        _ => Err("is not a connection mode; expected active, passive or both".to_owned()),
    }
}
