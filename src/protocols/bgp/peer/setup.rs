//! Turns a discovered router into a connection attempt, and a completed TCP connection into a link.

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::Peer;
use super::connection::Connection;
use super::link::{ConnectedLink, Link};
use crate::base::clock;
use crate::base::time::Instant;
use crate::protocols::bgp::fsm::{Input, SessionState, Side};
use crate::protocols::bgp::socket::{self, user_timeout};
use crate::protocols::bgp::watchdog::Guard;

/// How long the OPEN may stay unacknowledged with GTSM. A router whose listener always sends TTL 255 completes the
/// handshake, so only later segments reveal that it lacks ttl-security for this node.
const GTSM_OPEN_TIMEOUT: Duration = Duration::from_secs(10);

impl Peer {
    /// Connects to the discovered router of an unnumbered peer, whose address may have changed.
    pub(super) fn on_discovered(&mut self, now: Instant, address: Ipv6Addr) {
        self.links.outgoing = Link::None;
        self.dialer.set_discovered_address(address, &self.settings, &self.context.status);
        self.connect(now);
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
            Err(error) => self.fsm.handle(now, Side::Outgoing, Input::Down(error.to_string())),
        }
    }

    /// Prepares a connection of either direction: checks that its local address is not a VIP, registers it with the
    /// watchdog and sets the BFD path. Returns the registration and the local address.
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
}
