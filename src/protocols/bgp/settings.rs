//! Speaker settings, and the rules that decide which changes of a peer reset its session.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use secrecy::{ExposeSecret, SecretString};

use super::changes::Effect;
pub(crate) use crate::base::peer::PeerSettings;
use crate::base::peer::SpeakerOverrides;
pub use crate::base::peer::{Connect, Hops, LocalEnd, PeerKey};

/// The configuration of the speaker.
#[derive(Clone, Debug)]
pub(crate) struct SpeakerConfig {
    /// The local AS number.
    pub(crate) local_as: u32,
    /// The local BGP Identifier.
    pub(crate) router_id: Ipv4Addr,
    /// The proposed hold time in whole seconds: 0 or at least 3.
    pub(crate) hold_time: Duration,
    /// The maximum interval between KEEPALIVEs.
    pub(crate) keepalive: Duration,
    /// The port for incoming connections. Zero selects a free port.
    pub(crate) listen_port: u16,
    /// The configured peers.
    pub(crate) peers: Vec<PeerSettings>,
}

impl SpeakerConfig {
    /// The settings as they apply to the session with `peer`, without peers.
    pub(super) fn for_peer(&self, peer: &PeerSettings) -> Self {
        let from_flags = Self { peers: Vec::new(), ..*self };
        let Some(SpeakerOverrides { local_as, router_id, hold_time, keepalive, .. }) = peer.overrides else {
            return from_flags;
        };
        Self { local_as, router_id: router_id.unwrap_or(self.router_id), hold_time, keepalive, ..from_flags }
    }
}

/// The passwords that changed since the start, by peer.
pub type Passwords = BTreeMap<PeerKey, SecretString>;

impl PeerSettings {
    /// Whether a declaration decides the session's settings, and not the flags.
    pub(super) const fn is_declared(&self) -> bool {
        self.overrides.is_some()
    }

    fn requests_graceful_restart(&self) -> bool {
        self.overrides.is_some_and(|overrides| overrides.graceful_restart)
    }

    /// What a change to `other` means for the session. `avoid_source` and `names` are derived, and so are ignored.
    pub(super) fn effect_of_change(&self, other: &Self) -> Effect {
        // The pattern is exhaustive, so that a new field does not compile until it is classified.
        let Self {
            host,
            port,
            asn,
            description,
            password,
            password_file: _,
            hops,
            connect,
            source,
            avoid_source: _,
            families,
            has_default_families,
            require_families,
            extended_next_hop,
            next_hop_v4,
            next_hop_v6,
            attributes,
            bfd,
            shutdown_text,
            graceful_shutdown,
            loopback_next_hop,
            connect_retry,
            vrf,
            names: _,
            // Apart from Graceful Restart, these are compared as speaker settings.
            overrides: _,
        } = self;

        let is_same_connection = *host == other.host
            && *port == other.port
            && *source == other.source
            && *vrf == other.vrf
            && *connect == other.connect
            && *hops == other.hops
            // A changed password is rotated in place. Only adding or removing one needs a new connection.
            && password.is_some() == other.password.is_some();
        let is_same_open = *asn == other.asn
            && *families == other.families
            && *has_default_families == other.has_default_families
            && *require_families == other.require_families
            && *extended_next_hop == other.extended_next_hop
            && self.requests_graceful_restart() == other.requests_graceful_restart();
        let has_same_next_hops = *next_hop_v4 == other.next_hop_v4
            && *next_hop_v6 == other.next_hop_v6
            && *loopback_next_hop == other.loopback_next_hop;
        // BFD renegotiates its timers in place.
        let has_same_bfd_mode = bfd.map(|bfd| bfd.strict) == other.bfd.map(|bfd| bfd.strict);
        if !(is_same_connection && is_same_open && has_same_next_hops && has_same_bfd_mode) {
            return Effect::Restarted;
        }

        let other_password = other.password.as_ref().map(ExposeSecret::expose_secret);
        let has_same_live_settings = *description == other.description
            && *attributes == other.attributes
            && *shutdown_text == other.shutdown_text
            && *graceful_shutdown == other.graceful_shutdown
            && *bfd == other.bfd
            && *connect_retry == other.connect_retry
            && password.as_ref().map(ExposeSecret::expose_secret) == other_password;
        if has_same_live_settings { Effect::Nothing } else { Effect::Adjusted }
    }
}
