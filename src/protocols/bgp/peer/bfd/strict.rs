//! BFD strict mode, in which BGP neither connects nor accepts a connection until BFD is Up.
//!
//! No connection exists yet to provide the BFD path, so it is derived from the addresses that one would have.

use std::time::Duration;

use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::peer::Peer;
use crate::protocols::bgp::settings::Connect;

/// How often the BFD path is refreshed while strict mode blocks a passive peer. Active peers do so on each attempt.
pub(super) const PATH_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

impl Peer {
    /// Returns the reason if strict mode blocks BGP because BFD is not Up. In that case it also refreshes the BFD path,
    /// because either address or the interface may have changed.
    pub(in crate::protocols::bgp::peer) fn strict_bfd_obstacle(&mut self) -> Option<String> {
        let bfd = self.bfd.as_ref()?;
        if !bfd.is_strict || bfd.handle.is_up() {
            return None;
        }

        match self.target.ends(&self.is_vip()) {
            Ok((local, remote)) => self.set_bfd_path(clock::now(), local, remote),
            Err(error) => return Some(error.to_string()),
        }

        let status = &self.bfd.as_ref()?.last_status;
        let detail = match (&status.error, status.last_cause) {
            (Some(error), _) => error.clone(),
            (None, Some(cause)) => cause.to_string(),
            (None, None) => "no packets received from the peer".to_owned(),
        };
        Some(format!("BFD is {} in strict mode: {detail}", status.view.state))
    }

    /// Whether strict mode blocks incoming connections.
    pub(in crate::protocols::bgp::peer) fn holds_incoming_for_bfd(&mut self, now: Instant) -> bool {
        // BFD must not start while another speaker blocks the session, whose connections are rejected in any case.
        if self.conflict.is_blocked() {
            return false;
        }

        let obstacle = self.strict_bfd_obstacle();
        if self.settings.connect == Connect::Passive {
            self.track_passive_obstacle(now, obstacle.as_deref());
        }
        obstacle.is_some()
    }

    /// Schedules the next path refresh and reports a new obstacle. Other peers do both in their outgoing attempts.
    fn track_passive_obstacle(&mut self, now: Instant, obstacle: Option<&str>) {
        let Some(bfd) = &mut self.bfd else { return };
        bfd.refresh_at = if obstacle.is_some() { Some(now + PATH_REFRESH_INTERVAL) } else { None };

        if let Some(reason) = obstacle
            && bfd.logged_reason.as_deref() != obstacle
        {
            let peer = self.settings.key();
            let description = self.settings.description();
            tracing::warn!(
                %peer,
                description,
                reason,
                event = "bfd_blocks_session",
                "rejecting incoming connections until BFD is up"
            );
            self.context.status.update(|status| status.last_error = Some(reason.to_owned()));
        }
        bfd.logged_reason = obstacle.map(str::to_owned);
    }
}
