//! Logs the changes of a BFD session, because the BFD thread must not log.

use std::time::Duration;

use crate::protocols::bfd::SessionStatus;
use crate::protocols::bfd::session::Snapshot;
use crate::protocols::bgp::peer::Peer;
use crate::wire::bfd;

impl Peer {
    pub(super) fn log_bfd(&self, before: &SessionStatus, status: &SessionStatus) {
        let peer = self.settings.key();
        let description = self.settings.description();
        let Snapshot { state, interval, detection_time, .. } = status.view;
        let has_failed = status.failures > before.failures;

        // During shutdown, a router that removes BFD with the BGP session signals Down. That is not a failure.
        if has_failed && self.stopping.is_none() {
            let reason = status.last_failure.map(|cause| cause.to_string());
            tracing::warn!(%peer, description, %state, reason, event = "bfd_down", "BFD session down");
        } else if state != before.view.state {
            let reason = status.last_cause.map(|cause| cause.to_string());
            tracing::info!(
                %peer,
                description,
                from = %before.view.state,
                to = %state,
                reason,
                event = "bfd_state",
                "BFD state changed"
            );
        }

        let timers_changed = interval != before.view.interval || detection_time != before.view.detection_time;
        if state == bfd::State::Up && timers_changed {
            let milliseconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64() * 1000.0);
            let interval = milliseconds(interval);
            let detection = milliseconds(detection_time);
            tracing::info!(
                %peer,
                description,
                interval,
                detection,
                event = "bfd_timers",
                "BFD timers negotiated (milliseconds)"
            );
        }

        if let Some(error) = &status.error
            && status.error != before.error
        {
            tracing::warn!(%peer, description, reason = error, event = "bfd_socket_failed", "BFD socket error");
        }

        if let Some(why) = &status.ignored
            && status.ignored != before.ignored
        {
            tracing::warn!(
                %peer,
                description,
                reason = why,
                event = "bfd_packet_ignored",
                "discarding invalid BFD packets from the peer's address"
            );
        }
    }
}
