//! Opens, accepts and closes a peer's connections.
//!
//! A graceful close delivers the pending NOTIFICATION and waits for the peer's EOF, while the state machine has already
//! moved on. A connection that ends with unacknowledged data is reset, so that the kernel sends nothing later.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::Peer;
use super::bfd::Bfd;
use super::connection::Connection;
use super::link::{ConnectedLink, Link};
use crate::bgp::Obstacle;
use crate::bgp::fsm::{Admission, Close, Input, SessionState, Side};
use crate::bgp::listener::refuse;
use crate::bgp::other_speaker::Endpoints;
use crate::bgp::settings::Connect;
use crate::bgp::socket::{self, user_timeout};
use crate::bgp::watchdog::Guard;
use vipcast_base::time::Instant;
use vipcast_runtime::clock;
use vipcast_wire::bgp::{Notification, error};

/// How long the OPEN may stay unacknowledged with GTSM. A router whose listener always sends TTL 255 completes the
/// handshake, so only later segments reveal that it lacks ttl-security for this node.
const GTSM_OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for delivering a NOTIFICATION after an error.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(1);

impl Peer {
    /// Starts an outgoing attempt once the previous connection has closed. An unnumbered peer is discovered first.
    pub(super) fn dial(&mut self, now: Instant) {
        if !matches!(self.links.outgoing, Link::None) {
            self.dial_pending = true;
            return;
        }
        match self.dialer.start_lookup() {
            Some(lookup) => self.links.outgoing = Link::Discovering(lookup),
            None => self.connect_after_close(now),
        }
    }

    /// Connects, but first waits if the router has yet to close its end of an earlier connection.
    fn connect_after_close(&mut self, now: Instant) {
        let wait = self.outgoing_endpoints().and_then(|endpoints| self.dialer.start_close_wait(now, endpoints));
        let Some(wait) = wait else { return self.connect(now) };
        tracing::info!(
            peer = %self.settings.key(),
            description = self.settings.description(),
            event = "bgp_close_awaited",
            "waiting for the router to close the previous connection"
        );
        self.links.outgoing = Link::Waiting(wait);
    }

    /// Opens the TCP connection, unless another speaker on this node or BFD strict mode rules it out.
    fn connect(&mut self, now: Instant) {
        if let Some(reason) = self.outgoing_conflict(now) {
            return self.fail_attempt(now, Obstacle::OtherSpeaker, reason);
        }
        if let Some(reason) = self.strict_bfd_obstacle() {
            return self.fail_attempt(now, Obstacle::BfdDown, reason);
        }
        let result = self.dialer.connect(now, self.rotation.in_use().cloned(), self.is_vip());
        match result {
            Ok(stream) => self.links.outgoing = Link::Dialing(stream),
            Err(error) => self.fail_attempt(now, Obstacle::of_setup(&error), error.to_string()),
        }
    }

    /// Ends the outgoing attempt, and keeps its cause for the report of that transition.
    pub(super) fn fail_attempt(&mut self, now: Instant, obstacle: Obstacle, reason: String) {
        self.dial_failure = obstacle;
        self.fsm.handle(now, Side::Outgoing, Input::Down(reason));
    }

    /// Returns the reason if another speaker rules out an outgoing connection.
    fn outgoing_conflict(&mut self, now: Instant) -> Option<String> {
        let endpoints = self.outgoing_endpoints()?;
        self.check_conflict(now, endpoints)
    }

    /// `None` without a route or a source address. The attempt itself then reports the error.
    fn outgoing_endpoints(&self) -> Option<Endpoints> {
        let (local, remote) = self.dialer.target.ends(&self.is_vip()).ok()?;
        Some(Endpoints { local, remote })
    }

    /// Connects to the discovered router of an unnumbered peer, whose address may have changed.
    pub(super) fn on_discovered(&mut self, now: Instant, address: Ipv6Addr) {
        self.links.outgoing = Link::None;
        self.dialer.set_discovered_address(address, &self.settings, &self.context.status);
        self.connect_after_close(now);
    }

    /// Makes the completed outgoing connection a link, and reports it to the state machine.
    pub(super) fn on_connected(&mut self, now: Instant) {
        let Link::Dialing(stream) = std::mem::take(&mut self.links.outgoing) else { return };
        let connection = Connection::new(stream);
        match self.register_connection(&connection) {
            Ok((guard, local)) => {
                self.links.outgoing = Link::Connected(Box::new(ConnectedLink::new(connection, guard, local)));
                self.fsm.handle(now, Side::Outgoing, Input::Connected);
            }
            // The router has reset the connection already.
            Err(error) if error.kind() == io::ErrorKind::NotConnected => {
                self.fail_attempt(now, Obstacle::Closed, error.to_string());
            }
            Err(error) => self.fail_attempt(now, Obstacle::Socket, error.to_string()),
        }
    }

    /// Prepares a connection of either direction: checks that its local address is not a VIP, registers it with the
    /// watchdog and sets the BFD path. Returns the registration and the local address.
    fn register_connection(&mut self, connection: &Connection) -> io::Result<(Guard, SocketAddr)> {
        let local: SocketAddr = connection.local()?;
        let is_vip = self.is_vip();
        if is_vip(local.ip()) {
            return Err(io::Error::other(format!(
                "the local address is the VIP {}, which moves on failover",
                local.ip()
            )));
        }

        // A GTSM mismatch drops traffic in one direction, which only this timeout detects promptly.
        let timeout = if self.dialer.target.lowest_ttl.is_some() { GTSM_OPEN_TIMEOUT } else { user_timeout(None) };
        socket::set_user_timeout(connection.stream(), timeout)?;
        let guard = self.context.watchdog.guard(connection.stream())?;
        self.set_bfd_path(clock::now(), local, connection.stream().peer_addr()?);
        Ok((guard, local))
    }

    /// Keeps a connection that the kernel completed while this task could not run, although its connect timer is due.
    pub(super) fn keep_completed_connection(&mut self, now: Instant) {
        let SessionState::Connect { deadline } = self.fsm.side(Side::Outgoing) else { return };
        let Link::Dialing(stream) = &self.links.outgoing else { return };
        // A socket has a peer address only once the handshake is complete.
        if now >= *deadline && stream.peer_addr().is_ok() {
            self.on_connected(now);
        }
    }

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
            return self.reject(&stream, &Notification::plain(error::CEASE_CONNECTION_REJECTED), &reason.to_string());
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

    /// Returns the reason if strict mode blocks BGP because BFD is not Up. In that case it also refreshes the BFD path,
    /// because either address or the interface may have changed.
    pub(super) fn strict_bfd_obstacle(&mut self) -> Option<String> {
        if !self.bfd.as_ref().is_some_and(Bfd::blocks_bgp) {
            return None;
        }

        match self.dialer.target.ends(&self.is_vip()) {
            Ok((local, remote)) => self.set_bfd_path(clock::now(), local, remote),
            Err(error) => return Some(error.to_string()),
        }

        self.bfd.as_ref().map(Bfd::obstacle)
    }

    /// Whether strict mode blocks incoming connections.
    fn holds_incoming_for_bfd(&mut self, now: Instant) -> bool {
        // BFD must not start while another speaker blocks the session, whose connections are rejected in any case.
        if self.conflict.is_blocked() {
            return false;
        }

        let obstacle = self.strict_bfd_obstacle();
        if self.settings.connect == Connect::Passive
            && let Some(bfd) = &mut self.bfd
        {
            bfd.track_passive_obstacle(now, obstacle.as_deref(), &self.settings, &self.context.status);
        }
        obstacle.is_some()
    }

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

    /// Advances a graceful close: shuts down the write half once flushed, then waits for EOF or the deadline. Also
    /// starts the attempt that has waited for the router's close.
    pub(super) fn check_closing(&mut self, side: Side) {
        let now = clock::now();
        if let Link::Waiting(wait) = &mut self.links[side]
            && wait.poll(now)
        {
            self.links[side] = Link::None;
            return self.connect(now);
        }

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
    fn drop_link(&mut self, side: Side) {
        match &self.links[side] {
            Link::Connected(link) if !link.connection.is_delivered() => self.reset_link(side),
            Link::Connected(_) | Link::Discovering(_) | Link::Waiting(_) | Link::Dialing(_) | Link::None => {
                self.forget_link(side);
            }
        }
    }

    /// Aborts the connection with a RST.
    pub(super) fn reset_link(&mut self, side: Side) {
        if let Link::Connected(link) = &self.links[side] {
            link.connection.reset();
        }
        self.forget_link(side);
    }

    /// Drops the link and its routes, and publishes whether they were lost rather than withdrawn.
    fn forget_link(&mut self, side: Side) {
        let has_routes = self.links[side].adj_out().is_some_and(|adj_out| !adj_out.outstanding().is_empty());
        self.links[side] = Link::None;
        // A closing connection can outlast the start of the next session, which has replaced its routes.
        let is_replaced = self.links.iter().any(|link| link.adj_out().is_some());
        self.report_routes(|status| {
            if has_routes && !is_replaced {
                status.routes_lost_at = Some(clock::now());
            }
        });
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

    /// Publishes the local address of the connection that is closest to Established.
    fn report_local(&self) {
        let local = self.links[self.fsm.furthest()].local();
        self.context.status.update(|status| status.local = local);
    }
}

/// Waits for the next incoming connection. Never completes if the peer has no open queue.
pub(super) async fn next_incoming(incoming: &mut Option<mpsc::Receiver<TcpStream>>) -> TcpStream {
    if let Some(queue) = incoming
        && let Some(stream) = queue.recv().await
    {
        return stream;
    }
    std::future::pending().await
}

/// Whether the peer has not closed the connection, regardless of unread data.
fn is_open(stream: &TcpStream) -> bool {
    let mut fds = [PollFd::new(stream, PollFlags::RDHUP)];
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    let is_closed = poll(&mut fds, Some(&no_wait)).is_ok_and(|ready| ready > 0);
    !is_closed
}
