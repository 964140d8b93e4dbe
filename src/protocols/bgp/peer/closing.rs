//! Closes a peer's connections.
//!
//! A graceful close delivers the pending NOTIFICATION and waits for the peer's EOF, while the state machine has already
//! moved on. A connection that ends with unacknowledged data is reset, so that the kernel sends nothing later.

use std::io;
use std::time::Duration;

use super::Peer;
use super::link::Link;
use super::output::report_routes;
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Close, Input, Side};

/// The timeout for delivering a NOTIFICATION after an error.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(1);

impl Peer {
    /// Executes [`Action::Close`](crate::protocols::bgp::fsm::Action::Close).
    pub(super) fn close(&mut self, now: Instant, side: Side, mode: Close) {
        if side == Side::Outgoing && self.dial_pending {
            // Cancel the deferred attempt. The existing connection is already closing.
            self.dial_pending = false;
            return;
        }

        let deadline = match &self.shutdown {
            Some(shutdown) => shutdown.close_deadline(now),
            None => now + NOTIFICATION_TIMEOUT,
        };
        match (mode, &mut self.links[side]) {
            // `check_closing` continues from here.
            (Close::Deliver, Link::Connected(link)) => link.close_deadline = Some(deadline),
            (Close::Deliver | Close::Drop, _) => self.drop_link(side),
        }
    }

    /// Advances a graceful close: shuts down the write half once flushed, then waits for EOF or the deadline.
    pub(super) fn check_closing(&mut self, side: Side) {
        let now = clock::now();
        let Link::Connected(link) = &mut self.links[side] else { return };
        let Some(deadline) = link.close_deadline else { return };
        if link.connection.is_flushed() && !link.is_write_shut_down {
            link.is_write_shut_down = true;
            let result = link.connection.shutdown();
            // After an error, no EOF is to be expected.
            if result.is_err() {
                return self.finish_close(now, side);
            }
        }
        if now >= deadline {
            self.finish_close(now, side);
        }
    }

    /// Releases a connection whose close has ended, and starts the outgoing attempt that waited for it.
    pub(super) fn finish_close(&mut self, now: Instant, side: Side) {
        self.drop_link(side);
        if side == Side::Outgoing && self.dial_pending {
            self.dial_pending = false;
            self.dial(now);
        }
    }

    /// Closes the connection, with a RST if the kernel would otherwise keep sending unacknowledged data.
    pub(super) fn drop_link(&mut self, side: Side) {
        match &self.links[side] {
            Link::Connected(link) if !link.connection.is_delivered() => self.reset_link(side),
            Link::Connected(_) | Link::Discovering(_) | Link::Dialing(_) | Link::None => self.forget_link(side),
        }
    }

    /// Aborts the connection with a RST.
    pub(super) fn reset_link(&mut self, side: Side) {
        if let Link::Connected(link) = &self.links[side] {
            link.connection.reset();
        }
        self.forget_link(side);
    }

    /// Drops the link, and publishes that the peer no longer holds its routes.
    fn forget_link(&mut self, side: Side) {
        self.links[side] = Link::None;
        report_routes(&self.context.status, &self.links);
        self.report_local();
    }

    /// Handles the failure of a read or write, which `operation` names.
    pub(super) fn on_socket_error(&mut self, now: Instant, side: Side, operation: &str, error: &io::Error) {
        match error.kind() {
            // TCP_USER_TIMEOUT has expired, whichever operation reports it.
            io::ErrorKind::TimedOut => {
                self.on_connection_lost(now, side, "timed out waiting for a TCP acknowledgement")
            }
            _ => self.on_connection_lost(now, side, &format!("{operation}: {error}")),
        }
    }

    /// Handles a connection that was lost or must be dropped. The state machine does not learn of one that was already
    /// closing, because it has moved on and would apply the event to its next attempt.
    pub(super) fn on_connection_lost(&mut self, now: Instant, side: Side, reason: &str) {
        if let Link::Connected(link) = &self.links[side]
            && link.is_closing()
        {
            tracing::debug!(
                peer = %self.settings.key(),
                reason,
                event = "bgp_close_interrupted",
                "connection lost while closing"
            );
            return self.finish_close(now, side);
        }
        self.fsm.handle(now, side, Input::Down(reason.to_owned()));
    }
}
