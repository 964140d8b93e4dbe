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

mod shutdown;

use std::time::Duration;

use super::Peer;
use super::desired::ExitReason;
use super::link::Link;
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, Side, StateName};

pub(super) use self::shutdown::Shutdown;

/// The shutdown timeout if the handle is dropped without a stop request.
const DEFAULT_STOP_TIMEOUT: Duration = Duration::from_secs(1);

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

/// Why the whole speaker stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StopCause {
    /// A [`StopRequest`] was sent.
    Requested,
    /// The last handle was dropped without one.
    HandlesDropped,
}

impl Peer {
    /// Handles the speaker-wide stop request. Without a session there are no routes to drain, so it stops immediately.
    pub(super) fn on_stop_request(&mut self, cause: StopCause) {
        let now = clock::now();
        self.is_stop_requested = true;
        self.routes_changed = true;
        let request = Option::clone(&self.context.stop.get_and_update());
        if let Some(shutdown) = &mut self.shutdown {
            // This peer was already shutting down individually.
            return shutdown.skip_drain(now);
        }

        let (request, drain_period) = match request {
            Some(request) if cause == StopCause::Requested => (request, self.settings.graceful_shutdown),
            // The last handle was dropped, so nothing waits for a graceful shutdown period.
            Some(_) | None => {
                let deadline = now + DEFAULT_STOP_TIMEOUT;
                (StopRequest { text: String::new(), deadline, routes: Routes::Withdraw }, None)
            }
        };

        let is_restart = request.routes == Routes::Retain && self.may_retain_routes();
        if !is_restart {
            self.log_graceful_shutdown(drain_period);
        }

        let mut shutdown = Shutdown::begin(now, request, self.settings.shutdown_text.as_deref(), drain_period);
        if is_restart {
            shutdown = shutdown.for_restart(now);
        }
        self.shutdown = Some(shutdown);
    }

    /// Stops only this peer, for removal or restart.
    pub(super) fn stop_peer(&mut self, now: Instant, reason: ExitReason) {
        match (reason, &mut self.shutdown) {
            (ExitReason::Removed, None) => {
                let drain_period = self.settings.graceful_shutdown;
                self.log_graceful_shutdown(drain_period);
                self.shutdown = Some(Shutdown::for_removal(now, drain_period));
                self.routes_changed = true;
            }
            (ExitReason::Changed, None) => self.shutdown = Some(Shutdown::for_reset(now)),
            // A replacement task is waiting, so the graceful shutdown period ends early.
            (ExitReason::Changed, Some(shutdown)) => {
                shutdown.skip_drain(now);
                self.routes_changed = true;
            }
            // The shutdown in progress also serves the removal.
            (ExitReason::Removed, Some(_)) => {}
        }
    }

    /// Cancels the peer's removal, unless withdrawal has already started.
    pub(super) fn cancel_removal(&mut self) {
        if self.shutdown.as_ref().is_some_and(Shutdown::is_draining) && !self.is_stop_requested {
            self.shutdown = None;
            self.routes_changed = true;
        }
    }

    /// Logs the start of the graceful shutdown period, if there is one and the peer has routes.
    fn log_graceful_shutdown(&self, drain_period: Option<Duration>) {
        if let Some(time) = drain_period
            && !self.links.iter().all(Link::has_no_outstanding_routes)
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
        let Some(shutdown) = &mut self.shutdown else { return };
        let has_ended = shutdown.end_drain(now);
        if has_ended {
            self.routes_changed = true;
        }
    }

    /// Sends the Cease once the withdrawals are delivered or time out, or immediately if no session is established.
    /// A Graceful Restart closes the connection instead, because a NOTIFICATION makes the peer remove the routes.
    pub(super) fn finish_shutdown(&mut self, now: Instant) {
        let Some(shutdown) = &mut self.shutdown else { return };
        if !shutdown.is_cease_pending() {
            return;
        }

        let is_restart = shutdown.is_restarting();
        // A restart leaves the routes with the peer, so it waits for the pending UPDATEs and not for withdrawals.
        let is_acknowledged = if is_restart {
            self.links.iter().all(Link::is_synchronized)
        } else {
            self.links.iter().all(Link::has_no_outstanding_routes)
        };
        // A pending change of the routes has not reached the Adj-RIB-Out yet.
        let is_delivered = is_acknowledged && !self.routes_changed;
        let should_close =
            is_delivered || shutdown.is_delivery_overdue(now) || self.fsm.state().name() != StateName::Established;
        if !should_close {
            return;
        }

        let cease = shutdown.cease(now);
        let deadline = shutdown.close_deadline(now);
        for side in Side::ALL {
            self.links[side].close_by(deadline);
        }
        if is_restart {
            // Without a connection, the stop that follows sends nothing.
            self.fsm.handle_both(now, &Input::Down("closed for a graceful restart".to_owned()));
        }
        self.fsm.handle_both(now, &Input::Stop(cease));
    }
}
