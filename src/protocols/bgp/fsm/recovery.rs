//! Tells a router that is restarting, which is retried often, from one that does not want the session. Pure.

use std::time::Duration;

use super::{Reason, StateName};
use vipcast_base::time::Instant;
use vipcast_wire::bgp::{ErrorCode, error};

/// The delay between attempts to restore a lost session while the peer is unreachable or drops the connection without
/// a NOTIFICATION, as a restarting router does. With the backoff, nodes would return up to 10 s after the router.
pub(super) const RECOVERY_INTERVAL: Duration = Duration::from_millis(500);

/// How long after the loss of a session [`RECOVERY_INTERVAL`] applies. This covers the reboot of a switch.
const RECOVERY_PERIOD: Duration = Duration::from_secs(600);

/// The Cease subcodes after which a router keeps the session down. RFC 4486 §4 recommends damping for the first four.
/// A prefix limit has the same effect, and a Hard Reset stands for any of them (RFC 8538 §5).
const REJECTIONS: [ErrorCode; 6] = [
    error::CEASE_ADMINISTRATIVE_SHUTDOWN,
    error::CEASE_PEER_DECONFIGURED,
    error::CEASE_CONNECTION_REJECTED,
    error::CEASE_OUT_OF_RESOURCES,
    error::CEASE_MAXIMUM_PREFIXES,
    error::CEASE_HARD_RESET,
];

/// What the failures so far reveal about the router. The later of the two events counts.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Recovery {
    /// When the router was lost. This starts the [`RECOVERY_PERIOD`].
    lost_at: Option<Instant>,
    /// When the router last sent one of the [`REJECTIONS`]. It then closes or refuses connections without another.
    rejected_at: Option<Instant>,
}

impl Recovery {
    /// Records the failure of a session or of an attempt.
    pub(super) fn record_failure(&mut self, now: Instant, from: StateName, reason: &Reason) {
        let is_rejection = matches!(reason, Reason::Received(cease) if REJECTIONS.contains(&cease.error()));
        // FRR and BIRD also send a rejection when they stop. A router that then falls silent may be rebooting.
        let has_fallen_silent = self.is_rejected() && *reason == Reason::ConnectTimeout;
        if is_rejection {
            self.rejected_at = Some(now);
        } else if from == StateName::Established || has_fallen_silent {
            self.lost_at = Some(now);
        }
    }

    /// Adds what the peer's other connection has revealed.
    pub(super) fn merge(&mut self, other: Self) {
        self.lost_at = self.lost_at.max(other.lost_at);
        self.rejected_at = self.rejected_at.max(other.rejected_at);
    }

    /// Whether the router is expected back soon.
    pub(super) fn is_expected(&self, now: Instant) -> bool {
        !self.is_rejected() && self.lost_at.is_some_and(|at| now - at < RECOVERY_PERIOD)
    }

    fn is_rejected(&self) -> bool {
        self.rejected_at > self.lost_at
    }
}
