//! Accepts or rejects a peer's incoming connections.

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::Peer;
use super::connection::Connection;
use super::link::{ConnectedLink, Link};
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Admission, Input, Side};
use crate::protocols::bgp::listener::refuse;
use crate::protocols::bgp::watchdog::Guard;
use crate::wire::bgp::{Notification, error};

/// Waits for the next incoming connection. Never completes if the peer has no open queue.
pub(super) async fn next_incoming(incoming: &mut Option<mpsc::Receiver<TcpStream>>) -> TcpStream {
    if let Some(queue) = incoming
        && let Some(stream) = queue.recv().await
    {
        return stream;
    }
    std::future::pending().await
}

impl Peer {
    /// Whether an incoming connection can be handled now. Otherwise it stays queued. While strict mode holds
    /// connections back, this also refreshes the BFD path.
    pub(super) fn can_admit(&mut self, now: Instant) -> bool {
        // `holds_incoming_for_bfd` schedules the refresh again if it is still needed.
        if let Some(bfd) = &mut self.bfd {
            bfd.cancel_refresh();
        }

        match self.fsm.admission() {
            Admission::Take => {
                // The previous connection may still be closing, and a peer that is shutting down takes no new one.
                let is_free = matches!(self.links.incoming, Link::None) && self.shutdown.is_none();
                if !is_free || self.context.incoming.is_none() {
                    return false;
                }

                // Only the connection reveals an unnumbered peer's address, which BFD needs.
                let is_unnumbered = self.settings.host.interface().is_some();
                if is_unnumbered {
                    return true;
                }
                let is_blocked_by_bfd = self.holds_incoming_for_bfd(now);
                !is_blocked_by_bfd
            }
            // A rejection needs no link, so it is always possible.
            Admission::Refuse(_) => true,
            Admission::Replace => self.shutdown.is_none(),
            Admission::Wait => false,
        }
    }

    /// Takes or rejects the newest connection among `stream` and those that are queued behind it.
    pub(super) fn admit(&mut self, now: Instant, stream: TcpStream) {
        // Use the newest open connection: the peer has abandoned older ones, and any may have closed while queued.
        let queued = self.take_queued();
        let Some(stream) = queued.chain([stream]).find(is_open) else { return };
        match self.fsm.admission() {
            Admission::Take => self.take_connection(now, stream),
            Admission::Replace => {
                // The new connection needs the link at once, so write the Cease without waiting for its delivery.
                self.fsm.handle(now, Side::Incoming, Input::Yield);
                self.run_actions(now);
                self.write(Side::Incoming);
                self.drop_link(Side::Incoming);
                self.take_connection(now, stream);
            }
            Admission::Refuse(cease) => self.reject(&stream, &cease, "the session is already established"),
            // The queue is not polled in this state.
            Admission::Wait => {}
        }
    }

    /// Makes `stream` the incoming link, unless another speaker blocks the session or the setup fails.
    fn take_connection(&mut self, now: Instant, stream: TcpStream) {
        // A known conflict blocks the connection. A new search for other speakers is not needed, because a router
        // connects only if it has no session with this address.
        if let Some(reason) = self.conflict.reason() {
            return self.reject(&stream, &Notification::plain(error::CEASE_CONNECTION_REJECTED), reason);
        }

        let connection = Connection::new(stream);
        match self.set_up_incoming(&connection) {
            Ok((guard, local)) => {
                self.links.incoming = Link::Connected(Box::new(ConnectedLink::new(connection, guard, local)));
                self.fsm.handle(now, Side::Incoming, Input::Connected);
            }
            Err(error) => {
                let cease = Notification::plain(error::CEASE_CONNECTION_REJECTED);
                self.reject(connection.stream(), &cease, &error.to_string());
            }
        }
    }

    /// Applies the session's socket options and checks to an accepted connection.
    fn set_up_incoming(&mut self, connection: &Connection) -> io::Result<(Guard, SocketAddr)> {
        self.dialer.target.adopt(connection.stream()).map_err(io::Error::other)?;
        self.identify_unnumbered(connection)?;
        self.register_connection(connection)
    }

    /// Learns an unnumbered peer's address, and thus its BFD path, from an incoming connection. In strict mode,
    /// connections are rejected until BFD is Up.
    fn identify_unnumbered(&mut self, connection: &Connection) -> io::Result<()> {
        let remote = connection.stream().peer_addr()?;
        if self.settings.host.interface().is_none() {
            return Ok(());
        }
        let IpAddr::V6(address) = remote.ip() else { return Ok(()) };
        self.dialer.set_discovered_address(address, &self.settings, &self.context.status);
        match self.strict_bfd_obstacle() {
            Some(reason) => Err(io::Error::other(reason)),
            None => Ok(()),
        }
    }

    /// Drains the queued connections, newest first.
    fn take_queued(&mut self) -> impl Iterator<Item = TcpStream> + use<> {
        let mut streams = Vec::new();
        if let Some(queue) = &mut self.context.incoming {
            streams.extend(std::iter::from_fn(|| queue.try_recv().ok()));
        }
        streams.into_iter().rev()
    }

    /// Drops the queued connections, which use the previous password.
    pub(super) fn drop_queued(&mut self) {
        drop(self.take_queued());
    }

    fn reject(&self, stream: &TcpStream, notification: &Notification, reason: &str) {
        let peer = self.settings.key();
        let description = self.settings.description();
        tracing::info!(
            %peer,
            description,
            reason,
            told = %notification,
            event = "bgp_peer_rejected",
            "rejected an incoming connection from the peer"
        );
        refuse(stream, notification);
    }
}

/// Whether the peer has not closed the connection, regardless of unread data.
fn is_open(stream: &TcpStream) -> bool {
    let mut fds = [PollFd::new(stream, PollFlags::RDHUP)];
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    let is_closed = poll(&mut fds, Some(&no_wait)).is_ok_and(|ready| ready > 0);
    !is_closed
}
