//! The released forms of the BGP settings. They lack the newer options, which get their defaults.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use secrecy::SecretString;

use super::fsm::Negotiated;
use super::next_hops::{NextHops, OwnAddresses};
use super::{Attributes, BfdSettings, Changes, Connect, Family, Hops, LocalEnd, PeerHost, PeerKey};
use crate::compat::convert::{Released, convert_fields};
use crate::protocols::bgp;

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
}

convert_fields! {
    PeerSettings => bgp::PeerSettings,
    cloned: [
        host, port, asn, description, password, password_file, hops, connect, source, avoid_source, families,
        require_families, extended_next_hop, next_hop_v4, next_hop_v6, attributes, bfd, shutdown_text,
        graceful_shutdown, loopback_next_hop
    ],
    newer: |peer| { has_default_families: false, ..bgp::PeerSettings::new(peer.host.clone(), peer.port, peer.asn) }
}

impl PeerSettings {
    /// Creates an active peer with default settings. An unnumbered one enables extended next hop encoding.
    #[must_use]
    pub fn new(host: PeerHost, port: u16, asn: Option<u32>) -> Self {
        Self::from_internal(&bgp::PeerSettings::new(host, port, asn))
    }

    /// The key that identifies this peer.
    #[must_use]
    pub fn key(&self) -> PeerKey {
        self.to_internal().key()
    }

    /// The peer's name in messages.
    #[must_use]
    pub fn name(&self) -> String {
        self.to_internal().name()
    }

    /// The configured description, for use as a log field.
    #[must_use]
    pub fn description(&self) -> Option<&str> {
        self.description.as_deref()
    }
}

/// The configuration of the speaker.
#[derive(Clone, Debug)]
pub struct SpeakerConfig {
    /// The local AS number.
    pub local_as: u32,
    /// The local BGP Identifier.
    pub router_id: Ipv4Addr,
    /// The proposed hold time in whole seconds: 0 or at least 3.
    pub hold_time: Duration,
    /// The maximum interval between KEEPALIVEs.
    pub keepalive: Duration,
    /// The port for incoming connections. Zero selects a free port.
    pub listen_port: u16,
    /// The configured peers.
    pub peers: Vec<PeerSettings>,
}

convert_fields! {
    SpeakerConfig => bgp::SpeakerConfig,
    cloned: [local_as, router_id, hold_time, keepalive, listen_port],
    converted: [peers = peers]
}

/// The local BGP settings.
#[derive(Clone, Debug)]
pub struct BgpConfig {
    /// Whether BGP is enabled. If not, there are no peers.
    pub is_on: bool,
    /// Our AS number, never 0.
    pub local_as: u32,
    /// Our BGP Identifier. If it is not set, it is derived from the node's addresses at startup.
    pub router_id: Option<Ipv4Addr>,
    /// The interface whose IPv4 address is the default router ID.
    pub router_interface: Option<String>,
    /// The hold time we offer: zero, or 3 s and more (RFC 4271 §4.2). Whole seconds.
    pub hold_time: Duration,
    /// The keepalive interval. Sessions cap it at a third of the negotiated hold time.
    pub keepalive: Duration,
    /// The port for incoming connections, bound only if a peer may initiate one. Never 0.
    pub listen_port: u16,
    /// Whether followers advertise less preferred standby routes.
    pub standby: bool,
    /// The number of prepends removed at each takeover, 1 to 10. If `None`, fencing is enabled only when needed, such
    /// as between leaders in different ASes.
    pub as_path_fence: Option<u8>,
    /// The peers. Empty only if BGP is off or run-time data is pending.
    pub peers: Vec<PeerSettings>,
}

convert_fields! {
    BgpConfig => crate::settings::BgpConfig,
    cloned: [is_on, local_as, router_id, router_interface, hold_time, keepalive, listen_port, standby, as_path_fence],
    converted: [peers = peers]
}

impl Changes {
    /// Compares two configurations, neither of which may contain duplicate peers.
    #[must_use]
    pub fn between(before: &SpeakerConfig, after: &SpeakerConfig) -> Self {
        Self::compare(&before.to_internal(), &after.to_internal())
    }
}

impl NextHops {
    /// Selects the next hops. Configured ones take precedence over local addresses.
    #[must_use]
    pub fn choose(own: &OwnAddresses, settings: &PeerSettings, negotiated: &Negotiated) -> Self {
        Self::select(own, &settings.to_internal(), negotiated)
    }
}
