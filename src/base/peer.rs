//! The settings of a BGP peer, which the configuration produces and the BGP and BFD implementations consume.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use secrecy::SecretString;

use crate::message::Message;
use crate::vip::{Attributes, PeerHost};
use vipcast_wire::bgp::Family;

/// The well-known TCP port of BGP (RFC 4271 §8.2.1).
pub const BGP_PORT: u16 = 179;
/// The shortest hold time other than zero (RFC 4271 §4.2).
pub const MIN_HOLD_SECONDS: u64 = 3;
/// The ratio that RFC 4271 §4.4 suggests.
pub const KEEPALIVES_PER_HOLD_TIME: u32 = 3;
/// The hold time that is offered if no timer is configured.
pub const DEFAULT_HOLD_TIME: Duration = Duration::from_secs(12);
/// The KEEPALIVE interval in that case. Nearly all of the hold time is then left when a path fails.
pub const DEFAULT_KEEPALIVE: Duration = Duration::from_secs(1);
/// The longest hold time that is offered to a router which rejects a shorter one. RFC 4271 §10 suggests it.
pub const LAST_FALLBACK_HOLD_TIME: Duration = Duration::from_secs(90);

/// The hold time to offer after the router has answered `rejected` with Unacceptable Hold Time, if one is left.
pub fn fallback_hold_time(rejected: Duration) -> Option<Duration> {
    [Duration::from_secs(30), LAST_FALLBACK_HOLD_TIME].into_iter().find(|offer| *offer > rejected)
}

/// The longest hold time that a session can have if `first_offer` is offered first. Zero is the longest of all.
pub fn longest_hold_time(first_offer: Duration) -> Duration {
    if first_offer.is_zero() { first_offer } else { first_offer.max(LAST_FALLBACK_HOLD_TIME) }
}

/// How long a router keeps the routes of a silent session. The longer time is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HoldTime {
    Limited(Duration),
    /// Either end has offered zero.
    Unlimited,
}

/// The configuration of a peer.
#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// The peer's address, or its interface if unnumbered.
    pub host: PeerHost,
    /// The peer's TCP port.
    pub port: u16,
    /// The expected peer AS. `None` accepts any external AS.
    pub asn: Option<u32>,
    /// A description for logs and status.
    pub description: Option<String>,
    /// The initial TCP-MD5 key (RFC 2385), 1 to 80 bytes.
    pub password: Option<SecretString>,
    /// The file that the password was read from. The caller watches it and reports changes.
    pub password_file: Option<PathBuf>,
    /// The TTL policy: default, multihop or GTSM.
    pub hops: Hops,
    /// Which side initiates the connection.
    pub connect: Connect,
    /// The source address or interface.
    pub source: LocalEnd,
    /// VIPs, which are never used as source address or next hop. Advertised addresses are always excluded.
    pub avoid_source: Vec<IpAddr>,
    /// The address families advertised in the OPEN.
    pub families: BTreeSet<Family>,
    /// Whether no setting names the families. vipcast then chooses them; see [`Self::chooses_families`].
    pub has_default_families: bool,
    /// Whether to reject a peer that does not support all of `families` (RFC 5492 §5).
    pub require_families: bool,
    /// Whether we offer IPv4 routes with an IPv6 next hop (RFC 8950).
    pub extended_next_hop: bool,
    /// The next hop of IPv4 routes, regardless of transport. `None` uses the session's local address or another address
    /// on its interface.
    pub next_hop_v4: Option<Ipv4Addr>,
    /// The next hop of IPv6 routes, as above.
    pub next_hop_v6: Option<Ipv6Addr>,
    /// Additional path attributes. Those of a VIP take precedence.
    pub attributes: Attributes,
    /// BFD parameters (RFC 5880). With `None`, failure detection relies on the hold timer.
    pub bfd: Option<BfdSettings>,
    /// The Shutdown Communication (RFC 9003). `None` uses the text of the stop request.
    pub shutdown_text: Option<String>,
    /// How long routes carry the GRACEFUL_SHUTDOWN community (RFC 8326) before they are withdrawn on shutdown.
    pub graceful_shutdown: Option<Duration>,
    /// Allows a loopback next hop even if neither end of the session is a loopback address.
    pub loopback_next_hop: bool,
    /// A fixed pause between connection attempts, which replaces the backoff.
    pub connect_retry: Option<Duration>,
    /// The VRF device to which the session is bound.
    pub vrf: Option<String>,
    /// The declarations that share the session.
    pub names: PeerNames,
    /// The speaker settings of the declaration that decides the session. `None` if the flags do.
    pub overrides: Option<SpeakerOverrides>,
}

/// The settings that a declared peer chooses for itself, and that the flags set for all of their peers at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpeakerOverrides {
    pub local_as: u32,
    pub router_id: Option<Ipv4Addr>,
    pub hold_time: Duration,
    pub keepalive: Duration,
    pub patience: Option<Duration>,
    pub graceful_restart: bool,
}

impl PeerSettings {
    /// Creates an active peer with default settings. Unnumbered sessions run over IPv6, so they enable extended next
    /// hop encoding for IPv4 routes.
    pub fn new(host: PeerHost, port: u16, asn: Option<u32>) -> Self {
        let extended_next_hop = matches!(host, PeerHost::Interface(_));
        Self {
            host,
            port,
            asn,
            description: None,
            password: None,
            password_file: None,
            hops: Hops::Default,
            connect: Connect::Active,
            source: LocalEnd::Any,
            avoid_source: Vec::new(),
            families: [Family::Ipv4Unicast, Family::Ipv6Unicast].into(),
            has_default_families: true,
            require_families: false,
            extended_next_hop,
            next_hop_v4: None,
            next_hop_v6: None,
            attributes: Attributes::default(),
            bfd: None,
            shutdown_text: None,
            graceful_shutdown: None,
            loopback_next_hop: false,
            connect_retry: None,
            vrf: None,
            names: PeerNames::default(),
            overrides: None,
        }
    }

    /// Whether vipcast may offer fewer or other families than `families`.
    pub const fn chooses_families(&self) -> bool {
        self.has_default_families && !self.require_families && self.overrides.is_none()
    }

    /// The family of the peer's address. An unnumbered peer is reached over IPv6.
    pub fn transport(&self) -> Family {
        self.host.address().map_or(Family::Ipv6Unicast, |address| Family::of(address.into()))
    }

    /// The key that identifies this peer.
    pub fn key(&self) -> PeerKey {
        PeerKey { host: self.host.clone(), port: self.port }
    }

    /// The peer's name in messages.
    pub fn name(&self) -> String {
        self.key().to_string()
    }

    /// The configured description, for use as a log field.
    pub fn description(&self) -> Option<&str> {
        self.description.as_deref()
    }

    /// Whether a declaration decides the session's settings, and not the flags.
    pub const fn is_declared(&self) -> bool {
        self.overrides.is_some()
    }

    pub fn requests_graceful_restart(&self) -> bool {
        self.overrides.is_some_and(|overrides| overrides.graceful_restart)
    }

    /// Whether incoming connections from this peer are accepted.
    pub const fn accepts_incoming(&self) -> bool {
        match self.connect {
            Connect::Active => false,
            Connect::Passive | Connect::Both => true,
        }
    }
}

/// The name of the API object that declares a peer.
pub type PeerName = Arc<str>;

/// The names by which routes select one session. Peers that only flags configure have none.
pub type PeerNames = Arc<BTreeSet<PeerName>>;

/// Why the speaker has rejected a declared peer, or does not honour all of its settings.
pub type PeerProblems = BTreeMap<PeerName, Message>;

/// A peer of this node that an API object declares. It has its own values for what flags set for all peers.
#[derive(Clone, Debug)]
pub struct DeclaredPeer {
    pub name: PeerName,
    pub settings: PeerSettings,
    pub local_as: u32,
    /// `None` uses the speaker's.
    pub router_id: Option<Ipv4Addr>,
    /// Whole seconds: 0 or at least 3.
    pub hold_time: Duration,
    pub keepalive: Duration,
    /// How long this node waits for a silent router, if no timer is configured.
    pub patience: Option<Duration>,
    /// Whether Graceful Restart (RFC 4724) is offered.
    pub graceful_restart: bool,
}

/// Identifies a peer by host and port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerKey {
    /// The peer's address, or its interface if unnumbered.
    pub host: PeerHost,
    /// The peer's TCP port.
    pub port: u16,
}

impl From<SocketAddr> for PeerKey {
    fn from(address: SocketAddr) -> Self {
        Self { host: PeerHost::Address(address.ip()), port: address.port() }
    }
}

impl fmt::Display for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// The TTL policy: default, multihop or GTSM.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hops {
    /// TTL 1 for eBGP (RFC 4271 §5.1.3) and 64 for iBGP.
    #[default]
    Default,
    /// Multihop eBGP.
    Multihop,
    /// GTSM (RFC 5082) with this maximum hop count, where 1 means directly connected. Packets are sent with TTL 255,
    /// and those received with less than 256 - hops are dropped.
    Security(u8),
}

impl Hops {
    /// Converts a boolean multihop option.
    #[must_use]
    pub const fn multihop(is_on: bool) -> Self {
        if is_on { Self::Multihop } else { Self::Default }
    }
}

/// Which side initiates the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Connect {
    /// Only initiate connections.
    #[default]
    Active,
    /// Only accept connections.
    Passive,
    /// Initiate and accept connections, resolving collisions (RFC 4271 §6.8).
    Both,
}

/// The local end of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LocalEnd {
    /// The source address that the kernel selects, but never a VIP.
    #[default]
    Any,
    /// This address.
    Address(IpAddr),
    /// This interface.
    Interface(String),
}

/// Bidirectional Forwarding Detection with a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BfdSettings {
    /// Desired Min TX Interval while Up: 10 ms to 1 s.
    pub tx: Duration,
    /// Required Min RX Interval: 10 ms to 1 s.
    pub rx: Duration,
    /// Detect Mult, the number of missed packets after which the peer declares the session down: 3 to 255.
    pub multiplier: u8,
    /// Strict mode: BGP is not established until BFD is Up.
    pub strict: bool,
}

impl Default for BfdSettings {
    /// The defaults that kube-vip documents: 300 ms with a multiplier of 3.
    fn default() -> Self {
        let interval = Duration::from_millis(300);
        Self { tx: interval, rx: interval, multiplier: 3, strict: false }
    }
}
