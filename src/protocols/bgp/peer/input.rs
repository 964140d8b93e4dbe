//! Handles the events of a link: a discovered router, a completed connection, and received messages.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::connection::{Connection, ReadOutcome};
use super::link::{Event, Link, Live};
use super::{Direction, Peer, StatusMessage};
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, SessionState, Side};
use crate::protocols::bgp::socket::{self, user_timeout};
use crate::protocols::bgp::watchdog::Guard;
use crate::wire::bgp::{Message, Outcome};

/// How long the OPEN may stay unacknowledged with GTSM. A router whose listener always sends TTL 255 completes the
/// handshake, so only later segments reveal that it lacks ttl-security for this node.
const GTSM_OPEN_TIMEOUT: Duration = Duration::from_secs(10);

impl Peer {
    pub(super) fn on_event(&mut self, side: Side, event: Event) {
        let now = clock::now();
        match event {
            Event::Discovered(Ok(address)) => self.on_discovered(now, address),
            Event::Discovered(Err(error)) => self.fsm.handle(now, side, Input::Down(error.to_string())),
            Event::Dialed(Ok(())) => self.on_connected(now),
            Event::Dialed(Err(error)) => self.fsm.handle(now, side, Input::Down(format!("connect: {error}"))),
            Event::Readable => self.read(now, side),
            // The next round of `run_ready_work` writes.
            Event::Writable => {}
            Event::Failed(error) => self.on_connection_lost(now, side, &error.to_string()),
        }
    }

    /// Connects to the discovered router of an unnumbered peer, whose address may have changed.
    fn on_discovered(&mut self, now: Instant, address: Ipv6Addr) {
        self.links.outgoing = Link::None;
        self.set_discovered_address(address);
        self.connect(now);
    }

    /// Makes an unnumbered peer's router the target of connections, and publishes its address.
    pub(super) fn set_discovered_address(&mut self, address: Ipv6Addr) {
        if self.target.peer.ip() != IpAddr::V6(address) {
            let peer = self.settings.key();
            let description = self.settings.description();
            tracing::info!(%peer, description, %address, event = "router_discovered", "router discovered");
            self.target.peer.set_ip(IpAddr::V6(address));
        }
        self.context.status.update(|status| status.found = Some(address));
    }

    fn on_connected(&mut self, now: Instant) {
        let Link::Dialing(stream) = std::mem::take(&mut self.links.outgoing) else { return };
        let connection = Connection::new(stream);
        match self.register_connection(&connection) {
            Ok((guard, local)) => {
                self.links.outgoing = Link::Live(Box::new(Live::new(connection, guard, local)));
                self.fsm.handle(now, Side::Outgoing, Input::Connected);
            }
            Err(error) => self.fsm.handle(now, Side::Outgoing, Input::Down(error.to_string())),
        }
    }

    /// Checks that the local address is not a VIP, registers the connection with the watchdog and sets the BFD path.
    pub(super) fn register_connection(&mut self, connection: &Connection) -> io::Result<(Guard, SocketAddr)> {
        let local: SocketAddr = connection.local()?;
        let is_vip = self.is_vip();
        if is_vip(local.ip()) {
            return Err(io::Error::other(format!(
                "the local address is the VIP {}, which moves on failover",
                local.ip()
            )));
        }

        // A GTSM mismatch drops traffic in one direction, which only this timeout detects promptly.
        let timeout = if self.target.lowest_ttl.is_some() { GTSM_OPEN_TIMEOUT } else { user_timeout(None) };
        socket::set_user_timeout(connection.stream(), timeout)?;
        let guard = self.context.watchdog.guard(connection.stream())?;
        self.set_bfd_path(clock::now(), local, connection.stream().peer_addr()?);
        Ok((guard, local))
    }

    /// Reads once and processes the result.
    fn read(&mut self, now: Instant, side: Side) {
        // The process may have been paused, so check for expiry before responding to any message.
        self.check_timers(now);
        self.run_actions(now);
        let Link::Live(live) = &mut self.links[side] else { return };
        let read = live.connection.read();
        self.handle_read(now, side, read);
    }

    /// Resets connections with expired routes and runs the FSM timers. If a timer is due, pending input is read first:
    /// after a process pause, the socket may hold a KEEPALIVE that arrived on time.
    pub(super) fn check_timers(&mut self, now: Instant) {
        for side in Side::ALL {
            self.reset_if_expired(now, side);
        }
        for side in Side::ALL {
            let is_due = self.fsm.next_deadline().is_some_and(|at| now >= at);
            if is_due && let Link::Live(live) = &mut self.links[side] {
                let read = live.connection.read_now();
                self.handle_read(now, side, read);
            }
        }
        self.keep_completed_connection(now);
        self.fsm.handle_timeout(now);
    }

    /// Keeps a connection that the kernel completed while this task could not run, although its connect timer is due.
    fn keep_completed_connection(&mut self, now: Instant) {
        let SessionState::Connect { deadline } = self.fsm.side(Side::Outgoing) else { return };
        let Link::Dialing(stream) = &self.links.outgoing else { return };
        // A socket has a peer address only once the handshake is complete.
        if now >= *deadline && stream.peer_addr().is_ok() {
            self.on_connected(now);
        }
    }

    fn handle_read(&mut self, now: Instant, side: Side, read: io::Result<ReadOutcome>) {
        let Link::Live(live) = &mut self.links[side] else { return };
        match read {
            // A closing connection is read only to see its EOF.
            Ok(ReadOutcome::Data) if live.is_closing() => live.connection.discard(),
            Ok(ReadOutcome::Data) => self.handle_messages(now, side),
            Ok(ReadOutcome::NoData) => {}
            Ok(ReadOutcome::Eof) => self.on_connection_lost(now, side, "the peer closed the connection"),
            Err(error) => self.on_socket_error(now, side, "read", &error),
        }
    }

    /// Passes each complete message to the FSM. Its actions run before the next one, as they may close the connection.
    fn handle_messages(&mut self, now: Instant, side: Side) {
        loop {
            let state = self.fsm.side(side).name();
            let session = self.fsm.session(side);
            let Link::Live(live) = &mut self.links[side] else { return };
            if live.is_closing() {
                return live.connection.discard();
            }
            let Some(input) = live.connection.next_input(state, &session) else { return };
            self.record_received(now, &input);
            self.fsm.handle(now, side, input);
            self.run_actions(now);
        }
    }

    fn record_received(&mut self, now: Instant, input: &Input) {
        if let Input::Received(message) = input {
            self.traffic.record_received(now, message.kind());
            tracing::debug!(peer = %self.settings.key(), event = "bgp_received", "received {}", message.kind().name());
        }

        match input {
            Input::Received(Message::Open(open)) => {
                self.traffic.record_remote_as(open.asn);
                if let Some(restart) = &mut self.restart {
                    restart.receive(open, &self.settings);
                }
            }
            Input::Received(Message::Update(update)) => self.log_malformed_update(&update.outcome),
            Input::Received(Message::Notification(notification)) => {
                let record = StatusMessage { at: now, text: notification.to_string() };
                self.context.status.update(|status| status.last_received = Some(record));
                self.traffic.record_notification(Direction::Received, notification);
            }
            // The other inputs carry nothing to record.
            _ => {}
        }
    }

    /// Logs a malformed UPDATE for troubleshooting. Received routes are otherwise ignored.
    fn log_malformed_update(&self, outcome: &Outcome) {
        let (outcome, reason) = match outcome {
            Outcome::Accepted => return,
            Outcome::AttributeDiscard(reason) => ("attribute discard", reason),
            Outcome::TreatAsWithdraw(reason) => ("treat as withdraw", reason),
        };
        tracing::debug!(
            peer = %self.settings.key(),
            outcome,
            reason = %reason,
            event = "bgp_update_malformed",
            "received a malformed UPDATE"
        );
    }
}
