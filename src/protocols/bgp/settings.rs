//! The settings of the speaker. Pure.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use secrecy::SecretString;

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
