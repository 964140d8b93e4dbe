//! The life cycle of a peer's TCP connection.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::net::TcpStream;

use super::connection::Connection;
use super::deferral::Deferral;
use super::dialer::CloseWait;
use crate::bgp::adj_out::AdjOut;
use crate::bgp::discovery::{self, PendingLookup};
use crate::bgp::watchdog::Guard;
use vipcast_base::time::Instant;

/// The initial interval for polling TCP acknowledgements. It doubles up to [`MAX_POLL_INTERVAL`].
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(1);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The connection of one direction, from the attempt until its socket is closed. It outlasts the state machine's
/// session while a NOTIFICATION is delivered.
#[derive(Debug, Default)]
pub(super) enum Link {
    #[default]
    None,
    /// Router discovery for an unnumbered peer is in progress.
    Discovering(PendingLookup),
    /// An outgoing attempt waits for the router to close an earlier connection.
    Waiting(CloseWait),
    /// An outgoing connection attempt is in progress.
    Dialing(TcpStream),
    /// The TCP connection is open, or is being closed.
    Connected(Box<ConnectedLink>),
}

/// An established TCP connection.
#[derive(Debug)]
pub(super) struct ConnectedLink {
    pub(super) connection: Connection,
    /// Its registration with the watchdog.
    pub(super) guard: Guard,
    pub(super) local: SocketAddr,
    /// Present from Established until the connection closes, because the peer holds the routes until then.
    pub(super) adj_out: Option<AdjOut>,
    /// Whether the peer has restarted and still defers its route selection.
    pub(super) deferral: Deferral,
    /// When to check which updates the peer has acknowledged.
    pub(super) delivery: DeliveryPoll,
    /// During a graceful close, the deadline for the peer to close its side.
    pub(super) close_deadline: Option<Instant>,
    /// The write half has been shut down.
    pub(super) is_write_shut_down: bool,
    /// The deadline last set on the watchdog.
    watchdog_deadline: Option<Instant>,
}

/// The schedule for polling TCP acknowledgements, which do not make the socket ready.
#[derive(Debug, Default)]
pub(super) struct DeliveryPoll {
    /// When the next poll is due.
    poll_at: Option<Instant>,
    /// The interval after that poll.
    interval: Duration,
}

impl DeliveryPoll {
    /// Restarts polling after an update is queued.
    pub(super) fn restart(&mut self) {
        *self = Self { poll_at: None, interval: MIN_POLL_INTERVAL };
    }
}

/// An I/O event on a link.
#[derive(Debug)]
pub(super) enum Event {
    /// Router discovery has ended.
    Discovered(Result<Ipv6Addr, discovery::Error>),
    /// The outgoing connection attempt has ended.
    Dialed(io::Result<()>),
    Readable,
    Writable,
    /// The socket could not be polled.
    Failed(io::Error),
}

impl Link {
    /// Waits for the next event. Never completes if the link is idle.
    pub(super) async fn event(&mut self) -> Event {
        match self {
            Self::None | Self::Waiting(_) => std::future::pending().await,
            Self::Discovering(lookup) => Event::Discovered(lookup.outcome().await),
            Self::Dialing(stream) => Event::Dialed(connect_result(stream).await),
            Self::Connected(link) => match link.connection.ready().await {
                // A read reports the error of a failed socket.
                Ok(ready) if ready.is_readable() || ready.is_error() => Event::Readable,
                Ok(_) => Event::Writable,
                Err(error) => Event::Failed(error),
            },
        }
    }

    pub(super) fn adj_out_mut(&mut self) -> Option<&mut AdjOut> {
        let Self::Connected(link) = self else { return None };
        link.adj_out.as_mut()
    }

    /// The connection, unless it is being closed.
    pub(super) fn unless_closing(&mut self) -> Option<&mut ConnectedLink> {
        let Self::Connected(link) = self else { return None };
        if link.is_closing() {
            return None;
        }
        Some(link.as_mut())
    }

    /// The local address of the connection.
    pub(super) fn local(&self) -> Option<SocketAddr> {
        let Self::Connected(link) = self else { return None };
        Some(link.local)
    }

    /// The Adj-RIB-Out of this connection.
    pub(super) fn adj_out(&self) -> Option<&AdjOut> {
        let Self::Connected(link) = self else { return None };
        link.adj_out.as_ref()
    }

    /// Whether no routes are outstanding, or the connection is closing.
    pub(super) fn has_no_outstanding_routes(&self) -> bool {
        match self {
            Self::Connected(link) if link.is_closing() => true,
            Self::Connected(link) => link.adj_out.as_ref().is_none_or(|adj_out| adj_out.outstanding().is_empty()),
            Self::None | Self::Discovering(_) | Self::Waiting(_) | Self::Dialing(_) => true,
        }
    }

    /// Whether the peer has acknowledged all updates, or the connection is closing.
    pub(super) fn is_synchronized(&self) -> bool {
        let Self::Connected(link) = self else { return true };
        let Some(adj_out) = &link.adj_out else { return true };
        let is_acknowledged = adj_out.is_drained() && !adj_out.awaits_delivery();
        is_acknowledged || link.is_closing()
    }

    /// Limits a close in progress to `deadline`.
    pub(super) fn close_by(&mut self, deadline: Instant) {
        if let Self::Connected(link) = self {
            link.close_deadline = link.close_deadline.map(|at| at.min(deadline));
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Connected(link) => {
                [link.expiry(), link.delivery.poll_at, link.close_deadline].into_iter().flatten().min()
            }
            Self::Waiting(wait) => Some(wait.next_deadline()),
            Self::None | Self::Discovering(_) | Self::Dialing(_) => None,
        }
    }
}

impl ConnectedLink {
    pub(super) fn new(connection: Connection, guard: Guard, local: SocketAddr) -> Self {
        let delivery = DeliveryPoll::default();
        Self {
            connection,
            guard,
            local,
            adj_out: None,
            deferral: Deferral::Over,
            delivery,
            close_deadline: None,
            is_write_shut_down: false,
            watchdog_deadline: None,
        }
    }

    /// Whether a graceful close is in progress.
    pub(super) const fn is_closing(&self) -> bool {
        self.close_deadline.is_some()
    }

    /// The earliest lease expiry among routes that the peer may hold.
    pub(super) fn expiry(&self) -> Option<Instant> {
        self.adj_out.as_ref().and_then(AdjOut::expiry)
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        self.expiry().is_some_and(|expiry| now >= expiry)
    }

    /// Arms the watchdog with the earliest lease expiry. Must be called before the routes are written.
    pub(super) fn arm_watchdog(&mut self) {
        let expiry = self.expiry();
        if expiry != self.watchdog_deadline {
            self.guard.set(expiry);
            self.watchdog_deadline = expiry;
        }
    }

    /// Polls TCP acknowledgements if due, and schedules the next poll. Returns whether any update was newly delivered,
    /// in which case it also rearms the watchdog.
    pub(super) fn check_delivery(&mut self, now: Instant) -> bool {
        let adj_out = match &mut self.adj_out {
            Some(adj_out) if adj_out.awaits_delivery() => adj_out,
            Some(_) | None => {
                self.delivery.poll_at = None;
                return false;
            }
        };

        if self.delivery.poll_at.is_some_and(|at| now < at) {
            return false;
        }

        let has_progress = match self.connection.acknowledged_offset() {
            Ok(acknowledged) => adj_out.record_acknowledged(acknowledged),
            // The next poll tries again, and a broken connection shows in the next read or write.
            Err(_) => false,
        };
        self.delivery.poll_at = if adj_out.awaits_delivery() { Some(now + self.delivery.interval) } else { None };
        self.delivery.interval = (self.delivery.interval * 2).min(MAX_POLL_INTERVAL);
        // A delivered withdrawal no longer counts towards the expiry.
        if has_progress {
            self.arm_watchdog();
        }
        has_progress
    }
}

/// Waits for the result of a non-blocking connect.
pub(super) async fn connect_result(stream: &TcpStream) -> io::Result<()> {
    stream.writable().await?;
    match stream.take_error()? {
        Some(error) => Err(error),
        None => stream.peer_addr().map(|_| ()),
    }
}

#[cfg(test)]
mod tests;
