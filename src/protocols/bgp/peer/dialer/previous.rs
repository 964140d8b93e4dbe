//! Delays a connection attempt until the router has closed its end of the previous connection.
//!
//! FRR deletes a dynamic neighbor when its session ends. If it has already accepted the next connection by then, that
//! one can reach Established without the neighbor's settings, and FRR discards its routes. The node receives no error.
//! A local socket in FIN-WAIT, whichever process has left it, shows that the router has yet to end the old session.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::bgp::fsm::CONNECT_TIMEOUT;
use crate::bgp::other_speaker::Endpoints;
use vipcast_base::time::Instant;
use vipcast_host::net::tcp_sockets::{Selector, TcpSocket, TcpState, list};

/// How long one socket delays attempts. A router that has rebooted, or is unreachable, never closes its end.
const MAX_WAIT: Duration = Duration::from_secs(4);
/// The kernel reports no change of a socket's state.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

// The wait is part of the attempt, and must leave time for the handshake.
const _: () = assert!(MAX_WAIT.as_millis() < CONNECT_TIMEOUT.as_millis());

/// The sockets that were in FIN-WAIT before the last attempt, by local port, each with the end of the wait for it.
#[derive(Debug, Default)]
pub(super) struct PreviousConnections(BTreeMap<u16, Instant>);

impl PreviousConnections {
    /// Returns the wait that must precede an attempt between `endpoints`, if any.
    pub(super) fn start_wait(&mut self, now: Instant, endpoints: Endpoints) -> Option<CloseWait> {
        // A kernel that cannot list sockets must not keep the session down. The search for other speakers logs that.
        let mut sockets = list(Selector::RemotePort(endpoints.remote.port())).unwrap_or_default();
        sockets.retain(|socket| socket.state == TcpState::FinWait && endpoints.has_addresses_of(socket));

        let earlier = std::mem::take(&mut self.0);
        let mut awaited = Vec::new();
        for socket in sockets {
            let port = socket.local.port();
            let end = earlier.get(&port).copied().unwrap_or(now + MAX_WAIT);
            self.0.insert(port, end);
            if now < end {
                awaited.push((socket, end));
            }
        }
        if awaited.is_empty() { None } else { Some(CloseWait { awaited, poll_at: now + POLL_INTERVAL }) }
    }
}

/// A wait in progress.
#[derive(Debug)]
pub(in crate::bgp::peer) struct CloseWait {
    /// The sockets that are still in FIN-WAIT, each with the end of the wait for it.
    awaited: Vec<(TcpSocket, Instant)>,
    poll_at: Instant,
}

impl CloseWait {
    pub(in crate::bgp::peer) const fn next_deadline(&self) -> Instant {
        self.poll_at
    }

    /// Looks the sockets up if that is due, and returns whether the wait is over.
    pub(in crate::bgp::peer) fn poll(&mut self, now: Instant) -> bool {
        if now >= self.poll_at {
            self.poll_at = now + POLL_INTERVAL;
            self.awaited.retain(|(socket, end)| now < *end && socket.current_state() == Some(TcpState::FinWait));
        }
        self.awaited.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};

    use super::*;

    const T0: Instant = Instant::from_boot(Duration::from_secs(1000));

    /// A router that has accepted a connection.
    struct Router {
        _listener: TcpListener,
        accepted: TcpStream,
        endpoints: Endpoints,
    }

    fn connect(address: &str) -> (TcpStream, Router) {
        let listener = TcpListener::bind((address, 0)).unwrap();
        let remote = listener.local_addr().unwrap();
        let ours = TcpStream::connect(remote).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let endpoints = Endpoints { local: SocketAddr::new(remote.ip(), 0), remote };
        (ours, Router { _listener: listener, accepted, endpoints })
    }

    #[test]
    fn the_wait_ends_when_the_router_closes_its_end() {
        for address in ["127.0.0.1", "::1"] {
            let (mut ours, router) = connect(address);
            ours.shutdown(Shutdown::Write).unwrap();
            let mut wait = PreviousConnections::default().start_wait(T0, router.endpoints).unwrap();
            assert!(!wait.poll(wait.next_deadline()));

            drop(router.accepted);
            assert_eq!(ours.read(&mut [0]).unwrap(), 0);
            assert!(wait.poll(wait.next_deadline()));
            assert!(PreviousConnections::default().start_wait(T0, router.endpoints).is_none());
        }
    }

    #[test]
    fn a_socket_without_a_process_delays_all_attempts_together_by_the_limit() {
        let (ours, router) = connect("127.0.0.1");
        drop(ours);
        let mut previous = PreviousConnections::default();
        assert!(previous.start_wait(T0, router.endpoints).is_some());

        let mut wait = previous.start_wait(T0 + MAX_WAIT / 2, router.endpoints).unwrap();
        assert!(!wait.poll((T0 + MAX_WAIT).saturating_sub(POLL_INTERVAL)));
        assert!(wait.poll(T0 + MAX_WAIT));
        for later in [MAX_WAIT, MAX_WAIT * 2] {
            assert!(previous.start_wait(T0 + later, router.endpoints).is_none());
        }
    }

    #[test]
    fn neither_an_open_connection_nor_that_of_another_address_delays_an_attempt() {
        let (ours, router) = connect("127.0.0.1");
        assert!(PreviousConnections::default().start_wait(T0, router.endpoints).is_none());

        drop(ours);
        let other_source = Endpoints { local: "127.0.0.2:0".parse().unwrap(), ..router.endpoints };
        assert!(PreviousConnections::default().start_wait(T0, other_source).is_none());
    }
}
