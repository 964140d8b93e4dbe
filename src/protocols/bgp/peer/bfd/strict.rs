//! BFD strict mode, in which BGP neither connects nor accepts a connection until BFD is Up.
//!
//! No connection exists yet to provide the BFD path, so it is derived from the addresses that one would have.

use std::time::Duration;

use super::super::Peer;
use super::super::bfd::Bfd;
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::settings::Connect;

/// How often the BFD path is refreshed while strict mode blocks a passive peer. Active peers do so on each attempt.
pub(super) const PATH_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

impl Peer {
    /// Returns the reason if strict mode blocks BGP because BFD is not Up. In that case it also refreshes the BFD path,
    /// because either address or the interface may have changed.
    pub(in crate::protocols::bgp::peer) fn strict_bfd_obstacle(&mut self) -> Option<String> {
        if !self.bfd.as_ref().is_some_and(Bfd::blocks_bgp) {
            return None;
        }

        match self.dialer.target.ends(&self.is_vip()) {
            Ok((local, remote)) => self.set_bfd_path(clock::now(), local, remote),
            Err(error) => return Some(error.to_string()),
        }

        self.bfd.as_ref().map(Bfd::obstacle)
    }

    /// Whether strict mode blocks incoming connections.
    pub(in crate::protocols::bgp::peer) fn holds_incoming_for_bfd(&mut self, now: Instant) -> bool {
        // BFD must not start while another speaker blocks the session, whose connections are rejected in any case.
        if self.conflict.is_blocked() {
            return false;
        }

        let obstacle = self.strict_bfd_obstacle();
        if self.settings.connect == Connect::Passive
            && let Some(bfd) = &mut self.bfd
        {
            bfd.track_passive_obstacle(now, obstacle.as_deref(), &self.settings, &self.context.status);
        }
        obstacle.is_some()
    }
}
