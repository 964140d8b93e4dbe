//! Logs the changes of a BFD session, because the BFD thread must not log.

use std::time::Duration;

use crate::protocols::bfd::SessionStatus;
use crate::protocols::bfd::session::Snapshot;
use crate::protocols::bgp::settings::PeerSettings;
use crate::wire::bfd;

pub(super) fn log_state(settings: &PeerSettings, before: &SessionStatus, status: &SessionStatus, is_stopping: bool) {
    let peer = settings.key();
    let description = settings.description();
    let state = status.view.state;
    let has_failed = status.failures > before.failures;

    // During shutdown, a router that removes BFD with the BGP session signals Down. That is not a failure.
    if has_failed && !is_stopping {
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
}

/// Logs the timers of a session that is Up. In other states, they are not the negotiated ones.
pub(super) fn log_timers(settings: &PeerSettings, before: &Snapshot, current: &Snapshot) {
    let has_changed = current.interval != before.interval || current.detection_time != before.detection_time;
    if current.state != bfd::State::Up || !has_changed {
        return;
    }

    let peer = settings.key();
    let description = settings.description();
    let interval = current.interval.map(milliseconds);
    let detection = current.detection_time.map(milliseconds);
    tracing::info!(
        %peer,
        description,
        interval,
        detection,
        event = "bfd_timers",
        "BFD timers negotiated (milliseconds)"
    );
}

/// Logs a new socket error, and a new reason for discarding packets.
pub(super) fn log_errors(settings: &PeerSettings, before: &SessionStatus, status: &SessionStatus) {
    let peer = settings.key();
    let description = settings.description();
    if let Some(error) = &status.error
        && status.error != before.error
    {
        tracing::warn!(%peer, description, reason = error, event = "bfd_socket_failed", "BFD socket error");
    }

    if let Some(reason) = &status.discard_reason
        && status.discard_reason != before.discard_reason
    {
        tracing::warn!(
            %peer,
            description,
            reason,
            event = "bfd_packet_ignored",
            "discarding invalid BFD packets from the peer's address"
        );
    }
}

fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
