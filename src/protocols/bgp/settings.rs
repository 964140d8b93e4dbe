//! The settings of the speaker. Pure.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use secrecy::SecretString;

pub use vipcast_base::peer::PeerKey;
pub use vipcast_base::peer::PeerSettings;
use vipcast_base::peer::SpeakerOverrides;
pub(crate) use vipcast_base::peer::{Connect, Hops, LocalEnd};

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
    /// How long this node waits for a silent router, if no timer is configured.
    pub patience: Option<Duration>,
    /// The port for incoming connections. Zero selects a free port.
    pub listen_port: u16,
    /// The configured peers.
    pub peers: Vec<PeerSettings>,
}

impl SpeakerConfig {
    /// The settings as they apply to the session with `peer`, without peers.
    pub fn for_peer(&self, peer: &PeerSettings) -> Self {
        let from_flags = Self { peers: Vec::new(), ..*self };
        let Some(SpeakerOverrides { local_as, router_id, hold_time, keepalive, patience, .. }) = peer.overrides else {
            return from_flags;
        };
        let router_id = router_id.unwrap_or(self.router_id);
        Self { local_as, router_id, hold_time, keepalive, patience, ..from_flags }
    }
}

/// The passwords that changed since the start, by peer.
pub(crate) type Passwords = BTreeMap<PeerKey, SecretString>;
