//! Graceful shutdown of a session.
//!
//! ```text
//! stop ─► advertise with GRACEFUL_SHUTDOWN, wait ─► withdraw ─► delivered ─► Cease ─► close
//!         (RFC 8326; only if configured)
//! ```
//!
//! A Graceful Restart (RFC 4724) delivers pending UPDATEs and closes, without any of these steps.

use std::time::Duration;

use super::Peer;
use super::desired::ExitReason;
use super::link::Link;
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, Side, StateName};
use crate::wire::bgp::{Notification, error};

/// The shutdown timeout if the handle is dropped without a stop request.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// The timeout for closing a single session: delivering the withdrawals and the Cease, and waiting for EOF.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(1500);

/// A request for an orderly shutdown.
#[derive(Clone, Debug)]
pub(in crate::protocols::bgp) struct StopRequest {
    /// The Shutdown Communication, unless one is configured for the peer.
    pub(in crate::protocols::bgp) text: String,
    /// When remaining connections are dropped. A graceful shutdown period extends this deadline.
    pub(in crate::protocols::bgp) deadline: Instant,
    pub(in crate::protocols::bgp) routes: Routes,
}

/// What a shutdown does with the advertised routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::protocols::bgp) enum Routes {
    Withdraw,
    /// Leave them with the peers that support Graceful Restart.
    Retain,
}

/// A shutdown in progress. Pure.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Stopping {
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
    /// Routes are being withdrawn. This may use half of the timeout; the rest is reserved for the Cease.
    Withdrawing { cease_by: Instant, deadline: Instant },
    /// Pending UPDATEs are being delivered before a Graceful Restart.
    Restarting { close_by: Instant },
    /// The Cease is sent, or the connection was closed without one.
    Ceased { deadline: Instant },
}

impl Stopping {
    /// Starts an administrative shutdown, beginning with the graceful shutdown period if configured.
    fn begin(now: Instant, request: StopRequest, text: Option<&str>, graceful: Option<Duration>) -> Self {
        let cease = Notification::administrative_shutdown(text.unwrap_or(&request.text));
        Self::with(now, cease, request.deadline - now, graceful)
    }

    /// Turns a shutdown that has just begun into a Graceful Restart.
    fn for_restart(self, now: Instant) -> Self {
        Self { stage: Stage::Restarting { close_by: now + self.timeout / 2 }, ..self }
    }

    /// Starts the shutdown of a removed peer, ending with Cease, Peer De-configured.
    fn for_removal(now: Instant, graceful: Option<Duration>) -> Self {
        Self::with(now, Notification::plain(error::CEASE_PEER_DECONFIGURED), CLOSE_TIMEOUT, graceful)
    }

    /// Starts a reset after a configuration change. Routes are not withdrawn first, as they will be re-advertised.
    fn for_reset(now: Instant) -> Self {
        let stage = Stage::Withdrawing { cease_by: now, deadline: now + CLOSE_TIMEOUT };
        Self { cease: Notification::plain(error::CEASE_CONFIGURATION_CHANGE), timeout: CLOSE_TIMEOUT, stage }
    }

    fn with(now: Instant, cease: Notification, timeout: Duration, graceful: Option<Duration>) -> Self {
        let stage = match graceful {
            Some(time) => Stage::Draining(now + time),
            None => Stage::withdrawing(now, timeout),
        };
        Self { cease, timeout, stage }
    }

    /// Skips the rest of the graceful shutdown period.
    fn skip_drain(&mut self, now: Instant) {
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

    const fn is_restarting(&self) -> bool {
        matches!(self.stage, Stage::Restarting { .. })
    }

    /// Advances to withdrawal if the graceful shutdown period has elapsed. Returns whether it advanced.
    fn end_drain(&mut self, now: Instant) -> bool {
        let is_over = matches!(self.stage, Stage::Draining(until) if now >= until);
        if is_over {
            self.stage = Stage::withdrawing(now, self.timeout);
        }
        is_over
    }

    /// Whether the Cease is still to be sent.
    const fn is_pending(&self) -> bool {
        !matches!(self.stage, Stage::Ceased { .. })
    }

    /// Whether there is no more time to wait for the withdrawals.
    fn is_late(&self, now: Instant) -> bool {
        match self.stage {
            Stage::Withdrawing { cease_by, .. } => now >= cease_by,
            Stage::Restarting { close_by } => now >= close_by,
            Stage::Draining(_) | Stage::Ceased { .. } => false,
        }
    }

    /// Enters the final stage and returns the Cease to send.
    fn cease(&mut self, now: Instant) -> Notification {
        self.stage = Stage::Ceased { deadline: self.deadline(now) };
        self.cease.clone()
    }

    /// The deadline for a connection that starts closing now.
    pub(super) fn deadline(&self, now: Instant) -> Instant {
        match self.stage {
            Stage::Draining(_) => now + self.timeout,
            Stage::Restarting { close_by } => close_by,
            Stage::Withdrawing { deadline, .. } | Stage::Ceased { deadline } => deadline,
        }
    }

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
        Self::Withdrawing { cease_by: now + timeout / 2, deadline: now + timeout }
    }
}

impl Peer {
    /// Handles the speaker-wide stop request. Without a session there are no routes to drain, so it stops immediately.
    /// `is_requested` is false if the last handle was dropped instead.
    pub(super) fn on_stop_request(&mut self, is_requested: bool) {
        let now = clock::now();
        self.is_stop_requested = true;
        self.routes_changed = true;
        let request = Option::clone(&self.context.stop.get_and_update());
        if let Some(stopping) = &mut self.stopping {
            // This peer was already shutting down individually.
            return stopping.skip_drain(now);
        }

        let (request, graceful) = match request {
            Some(request) if is_requested => (request, self.settings.graceful_shutdown),
            // The last handle was dropped, so nothing waits for a graceful shutdown period.
            Some(_) | None => {
                let deadline = now + DEFAULT_STOP_TIMEOUT;
                (StopRequest { text: String::new(), deadline, routes: Routes::Withdraw }, None)
            }
        };

        let restarts = request.routes == Routes::Retain && self.may_retain_routes();
        if !restarts {
            self.log_graceful_shutdown(graceful);
        }

        let stopping = Stopping::begin(now, request, self.settings.shutdown_text.as_deref(), graceful);
        self.stopping = Some(if restarts { stopping.for_restart(now) } else { stopping });
    }

    /// Stops only this peer, for removal or restart.
    pub(super) fn stop_peer(&mut self, now: Instant, end: ExitReason) {
        match (end, &mut self.stopping) {
            (ExitReason::Removed, None) => {
                let graceful = self.settings.graceful_shutdown;
                self.log_graceful_shutdown(graceful);
                self.stopping = Some(Stopping::for_removal(now, graceful));
                self.routes_changed = true;
            }
            (ExitReason::Changed, None) => self.stopping = Some(Stopping::for_reset(now)),
            (ExitReason::Changed, Some(stopping)) => {
                stopping.skip_drain(now);
                self.routes_changed = true;
            }
            (ExitReason::Removed, Some(_)) => {}
        }
    }

    /// Cancels the peer's removal, unless withdrawal has already started.
    pub(super) fn cancel_removal(&mut self) {
        if self.stopping.as_ref().is_some_and(Stopping::is_draining) && !self.is_stop_requested {
            self.stopping = None;
            self.routes_changed = true;
        }
    }

    fn log_graceful_shutdown(&self, graceful: Option<Duration>) {
        if let Some(time) = graceful
            && !self.links.iter().all(Link::is_clear)
        {
            let peer = self.settings.key();
            let description = self.settings.description();
            let seconds = time.as_secs_f64();
            tracing::info!(
                %peer,
                description,
                seconds,
                event = "graceful_shutdown",
                "advertising routes with GRACEFUL_SHUTDOWN (RFC 8326) before withdrawing them"
            );
        }
    }

    /// Starts withdrawing routes once the graceful shutdown period has elapsed.
    pub(super) fn end_drain(&mut self, now: Instant) {
        let Some(stopping) = &mut self.stopping else { return };
        if stopping.end_drain(now) {
            self.routes_changed = true;
        }
    }

    /// Sends the Cease once the withdrawals are delivered or time out, or immediately if no session is established.
    /// A Graceful Restart closes the connection instead, because a NOTIFICATION makes the peer remove the routes.
    pub(super) fn finish_shutdown(&mut self, now: Instant) {
        let Some(stopping) = &mut self.stopping else { return };
        if !stopping.is_pending() {
            return;
        }

        let restarts = stopping.is_restarting();
        let is_settled = if restarts { Link::is_synchronized } else { Link::is_clear };
        let delivered = self.links.iter().all(is_settled) && !self.routes_changed;
        let is_due = delivered || stopping.is_late(now) || self.fsm.state().name() != StateName::Established;
        if !is_due {
            return;
        }

        let cease = stopping.cease(now);
        let deadline = stopping.deadline(now);
        for side in Side::ALL {
            self.links[side].close_by(deadline);
        }
        if restarts {
            // Without a connection, the stop that follows sends nothing.
            self.fsm.handle_both(now, &Input::Down("closed for a graceful restart".to_owned()));
        }
        self.fsm.handle_both(now, &Input::Stop(cease));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const T0: Instant = Instant::from_boot(Duration::from_secs(1000));

    fn at(millis: u64) -> Instant {
        T0 + Duration::from_millis(millis)
    }

    fn begin(own_text: Option<&str>, graceful: Option<u64>) -> Stopping {
        let request = StopRequest { text: "leaving".to_owned(), deadline: at(1000), routes: Routes::Withdraw };
        Stopping::begin(T0, request, own_text, graceful.map(Duration::from_millis))
    }

    #[test]
    fn without_a_graceful_shutdown_half_of_the_time_is_for_the_withdrawals() {
        let mut stopping = begin(None, None);
        assert!(!stopping.is_draining() && !stopping.end_drain(at(1000)));
        assert_eq!((stopping.next_deadline(), stopping.deadline(T0)), (Some(at(500)), at(1000)));
        assert_eq!([at(499), at(500)].map(|now| stopping.is_late(now)), [false, true]);
        assert_eq!(stopping.cease(at(500)), Notification::administrative_shutdown("leaving"));
        assert_eq!((stopping.next_deadline(), stopping.deadline(at(500))), (None, at(1000)));
        assert!(!stopping.is_pending());
    }

    #[test]
    fn a_graceful_shutdown_period_postpones_the_deadlines() {
        let mut stopping = begin(None, Some(3000));
        assert!(stopping.is_draining() && !stopping.is_late(at(2999)) && !stopping.end_drain(at(2999)));
        assert_eq!(stopping.next_deadline(), Some(at(3000)));
        assert!(stopping.end_drain(at(3001)) && !stopping.is_draining());
        assert_eq!((stopping.next_deadline(), stopping.deadline(at(3001))), (Some(at(3501)), at(4001)));
        assert!(!stopping.end_drain(at(3001)));
    }

    #[test]
    fn a_reset_waits_for_no_withdrawals() {
        let mut stopping = Stopping::for_reset(T0);
        assert!(!stopping.is_draining() && stopping.is_late(T0));
        assert_eq!(stopping.cease(T0), Notification::plain((6, 6)));
        assert_eq!(stopping.deadline(T0), T0 + CLOSE_TIMEOUT);
    }

    #[test]
    fn the_graceful_shutdown_of_a_removed_peer_can_be_cut_short() {
        let mut stopping = Stopping::for_removal(T0, Some(Duration::from_secs(60)));
        assert!(stopping.is_draining());
        stopping.skip_drain(at(5));
        assert_eq!((stopping.is_draining(), stopping.deadline(at(5))), (false, at(5) + CLOSE_TIMEOUT));
        assert_eq!(stopping.cease(at(6)), Notification::plain((6, 3)));
    }

    #[test]
    fn an_early_cease_gets_only_the_close_timeout() {
        let mut stopping = begin(Some("rack 7 is being moved"), Some(3000));
        assert_eq!(stopping.cease(at(100)), Notification::administrative_shutdown("rack 7 is being moved"));
        assert_eq!(stopping.deadline(at(200)), at(1100));
    }
}
