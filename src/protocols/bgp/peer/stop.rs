//! Graceful shutdown of a session.
//!
//! ```text
//! stop ─► advertise with GRACEFUL_SHUTDOWN, wait ─► withdraw ─► delivered ─► Cease ─► close
//!         (RFC 8326; only if configured)
//! ```
//!
//! The wait is the graceful shutdown period, or *drain*, in which routers move their traffic to other paths.
//!
//! A Graceful Restart (RFC 4724) delivers pending UPDATEs and closes, without any of these steps.

use std::time::Duration;

use vipcast_base::time::Instant;
use vipcast_wire::bgp::{Notification, error};

/// The shutdown timeout if the handle is dropped without a stop request.
pub(super) const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for closing a single session: delivering the withdrawals and the Cease, and waiting for EOF.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// A request for an orderly shutdown.
#[derive(Clone, Debug)]
pub struct StopRequest {
    /// The Shutdown Communication, unless one is configured for the peer.
    pub(in crate::bgp) text: String,
    /// When remaining connections are dropped. A graceful shutdown period extends this deadline.
    pub(in crate::bgp) deadline: Instant,
    pub(in crate::bgp) routes: Routes,
}

/// What a shutdown does with the advertised routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::bgp) enum Routes {
    Withdraw,
    /// Leave them with the peers that support Graceful Restart.
    Retain,
}

/// Why the whole speaker stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopCause {
    /// A [`StopRequest`] was sent.
    Requested,
    /// The last handle was dropped without one.
    HandlesDropped,
}

/// A shutdown in progress.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shutdown {
    /// The NOTIFICATION that ends the session.
    cease: Notification,
    /// How long withdrawals and the Cease may take together.
    timeout: Duration,
    stage: Stage,
}

/// The stage of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Routes are advertised with GRACEFUL_SHUTDOWN until this time.
    Draining(Instant),
    /// Routes are being withdrawn until `cease_by`. The connection is dropped at `deadline`.
    Withdrawing { cease_by: Instant, deadline: Instant },
    /// Pending UPDATEs are being delivered before a Graceful Restart.
    Restarting { close_by: Instant },
    /// The Cease is sent, or the connection was closed without one.
    Ceased { deadline: Instant },
}

impl Shutdown {
    /// Starts an administrative shutdown, beginning with the graceful shutdown period if configured.
    /// `peer_text` is the Shutdown Communication configured for the peer, which replaces that of the request.
    pub(super) fn begin(
        now: Instant,
        request: StopRequest,
        peer_text: Option<&str>,
        drain_period: Option<Duration>,
    ) -> Self {
        let cease = Notification::administrative_shutdown(peer_text.unwrap_or(&request.text));
        Self::new(now, cease, request.deadline - now, drain_period)
    }

    /// Turns a shutdown that has just begun into a Graceful Restart.
    pub(super) fn for_restart(self, now: Instant) -> Self {
        Self { stage: Stage::Restarting { close_by: now + delivery_time(self.timeout) }, ..self }
    }

    /// Starts the shutdown of a removed peer, ending with Cease, Peer De-configured.
    pub(super) fn for_removal(now: Instant, drain_period: Option<Duration>) -> Self {
        Self::new(now, Notification::plain(error::CEASE_PEER_DECONFIGURED), CLOSE_TIMEOUT, drain_period)
    }

    /// Starts a reset after a configuration change. Routes are not withdrawn first, as they will be re-advertised.
    pub(super) fn for_reset(now: Instant) -> Self {
        let stage = Stage::Withdrawing { cease_by: now, deadline: now + CLOSE_TIMEOUT };
        Self { cease: Notification::plain(error::CEASE_CONFIGURATION_CHANGE), timeout: CLOSE_TIMEOUT, stage }
    }

    fn new(now: Instant, cease: Notification, timeout: Duration, drain_period: Option<Duration>) -> Self {
        let stage = match drain_period {
            Some(time) => Stage::Draining(now + time),
            None => Stage::withdrawing(now, timeout),
        };
        Self { cease, timeout, stage }
    }

    /// Skips the rest of the graceful shutdown period.
    pub(super) fn skip_drain(&mut self, now: Instant) {
        if self.is_draining() {
            self.stage = Stage::withdrawing(now, self.timeout);
        }
    }

    /// Whether the graceful shutdown period is in progress.
    pub(super) const fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining(_))
    }

    /// Whether the desired routes are still advertised.
    pub(super) const fn advertises(&self) -> bool {
        self.is_draining() || self.is_restarting()
    }

    pub(super) const fn is_restarting(&self) -> bool {
        matches!(self.stage, Stage::Restarting { .. })
    }

    /// Advances to withdrawal if the graceful shutdown period has elapsed. Returns whether it advanced.
    pub(super) fn end_drain(&mut self, now: Instant) -> bool {
        let is_over = matches!(self.stage, Stage::Draining(until) if now >= until);
        if is_over {
            self.stage = Stage::withdrawing(now, self.timeout);
        }
        is_over
    }

    /// Whether the Cease is still to be sent.
    pub(super) const fn is_cease_pending(&self) -> bool {
        !matches!(self.stage, Stage::Ceased { .. })
    }

    /// Whether there is no more time to wait for the withdrawals.
    pub(super) fn is_delivery_overdue(&self, now: Instant) -> bool {
        match self.stage {
            Stage::Withdrawing { cease_by, .. } => now >= cease_by,
            Stage::Restarting { close_by } => now >= close_by,
            Stage::Draining(_) | Stage::Ceased { .. } => false,
        }
    }

    /// Enters the final stage and returns the Cease to send.
    pub(super) fn cease(&mut self, now: Instant) -> Notification {
        self.stage = Stage::Ceased { deadline: self.close_deadline(now) };
        self.cease.clone()
    }

    /// When a connection that starts closing now is dropped at the latest.
    pub(super) fn close_deadline(&self, now: Instant) -> Instant {
        match self.stage {
            Stage::Draining(_) => now + self.timeout,
            Stage::Restarting { close_by } => close_by,
            Stage::Withdrawing { deadline, .. } | Stage::Ceased { deadline } => deadline,
        }
    }

    /// When the current stage ends without any event from the peer.
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        match self.stage {
            Stage::Draining(until) | Stage::Restarting { close_by: until } => Some(until),
            Stage::Withdrawing { cease_by, .. } => Some(cease_by),
            Stage::Ceased { .. } => None,
        }
    }
}

impl Stage {
    fn withdrawing(now: Instant, timeout: Duration) -> Self {
        Self::Withdrawing { cease_by: now + delivery_time(timeout), deadline: now + timeout }
    }
}

/// How long pending UPDATEs may take. The other half of `timeout` is reserved for closing the connection, so that a
/// slow peer cannot use all of it up.
fn delivery_time(timeout: Duration) -> Duration {
    timeout / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: Instant = Instant::from_boot(Duration::from_secs(1000));

    fn at(millis: u64) -> Instant {
        T0 + Duration::from_millis(millis)
    }

    /// A shutdown with a timeout of one second. `drain_period` is in milliseconds.
    fn begin(peer_text: Option<&str>, drain_period: Option<u64>) -> Shutdown {
        let request = StopRequest { text: "leaving".to_owned(), deadline: at(1000), routes: Routes::Withdraw };
        Shutdown::begin(T0, request, peer_text, drain_period.map(Duration::from_millis))
    }

    #[test]
    fn without_a_graceful_shutdown_half_of_the_time_is_for_the_withdrawals() {
        let mut shutdown = begin(None, None);
        assert!(!shutdown.is_draining() && !shutdown.end_drain(at(1000)));
        assert_eq!((shutdown.next_deadline(), shutdown.close_deadline(T0)), (Some(at(500)), at(1000)));
        assert_eq!([at(499), at(500)].map(|now| shutdown.is_delivery_overdue(now)), [false, true]);
        assert_eq!(shutdown.cease(at(500)), Notification::administrative_shutdown("leaving"));
        assert_eq!((shutdown.next_deadline(), shutdown.close_deadline(at(500))), (None, at(1000)));
        assert!(!shutdown.is_cease_pending());
    }

    #[test]
    fn a_graceful_shutdown_period_postpones_the_deadlines() {
        let mut shutdown = begin(None, Some(3000));
        assert!(shutdown.is_draining() && !shutdown.is_delivery_overdue(at(2999)) && !shutdown.end_drain(at(2999)));
        assert_eq!(shutdown.next_deadline(), Some(at(3000)));
        assert!(shutdown.end_drain(at(3001)) && !shutdown.is_draining());
        assert_eq!((shutdown.next_deadline(), shutdown.close_deadline(at(3001))), (Some(at(3501)), at(4001)));
        assert!(!shutdown.end_drain(at(3001)));
    }

    #[test]
    fn a_reset_waits_for_no_withdrawals() {
        let mut shutdown = Shutdown::for_reset(T0);
        assert!(!shutdown.is_draining() && shutdown.is_delivery_overdue(T0));
        assert_eq!(shutdown.cease(T0), Notification::plain(error::CEASE_CONFIGURATION_CHANGE));
        assert_eq!(shutdown.close_deadline(T0), T0 + CLOSE_TIMEOUT);
    }

    #[test]
    fn the_graceful_shutdown_of_a_removed_peer_can_be_cut_short() {
        let mut shutdown = Shutdown::for_removal(T0, Some(Duration::from_secs(60)));
        assert!(shutdown.is_draining());
        shutdown.skip_drain(at(5));
        assert_eq!((shutdown.is_draining(), shutdown.close_deadline(at(5))), (false, at(5) + CLOSE_TIMEOUT));
        assert_eq!(shutdown.cease(at(6)), Notification::plain(error::CEASE_PEER_DECONFIGURED));
    }

    #[test]
    fn an_early_cease_gets_only_the_close_timeout() {
        let mut shutdown = begin(Some("rack 7 is being moved"), Some(3000));
        assert_eq!(shutdown.cease(at(100)), Notification::administrative_shutdown("rack 7 is being moved"));
        assert_eq!(shutdown.close_deadline(at(200)), at(1100));
    }
}
