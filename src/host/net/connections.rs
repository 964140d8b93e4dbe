//! Resets the TCP connections of a VIP before it is unbound.
//!
//! Otherwise an idle client, such as a watch, hangs until its keepalive times out. SOCK_DESTROY (`ss --kill`; Linux 4.5
//! with CONFIG_INET_DIAG_DESTROY) sends a reset, which is only possible while the address is bound.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use libc::{ENOENT, EOPNOTSUPP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponseHeader, SocketId};
use netlink_packet_sock_diag::{AF_INET, AF_INET6, IPPROTO_TCP, SockDiagDestroy, SockDiagMessage, TCP_FIN_WAIT2};
use rtnetlink::packet_core::Parseable as _;
use rtnetlink::sys::protocols::NETLINK_SOCK_DIAG;

use super::netlink::Socket;
use super::tcp_sockets::connection_states;

/// Resets the connections and logs the result. Returns `false` if any reset failed.
pub(super) async fn reset_all(addresses: BTreeSet<IpAddr>) -> bool {
    if addresses.is_empty() {
        return true;
    }

    // Listing many sockets takes a while.
    let task = tokio::task::spawn_blocking(move || reset(&addresses)).await;
    let Ok(outcome) = task else { return false };
    if outcome.count > 0 {
        tracing::info!(count = outcome.count, event = "connections_reset", "reset TCP connections to released VIPs");
    }
    if let Some(error) = &outcome.error {
        let hint = if outcome.is_unsupported() { " (the kernel needs CONFIG_INET_DIAG_DESTROY)" } else { "" };
        tracing::warn!(
            count = outcome.failed,
            reason = format!("{error}{hint}"),
            event = "connection_reset_failed",
            "failed to reset TCP connections to released VIPs; idle clients will hang until their keepalive times out"
        );
    }
    outcome.error.is_none()
}

/// The result of resetting connections.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The number of connections reset.
    pub(super) count: usize,
    /// The number of failed resets and failed dumps.
    pub(super) failed: usize,
    /// How many of the failures were EOPNOTSUPP.
    unsupported: usize,
    /// The first error.
    pub(super) error: Option<io::Error>,
}

impl Outcome {
    /// Whether every attempt failed because the kernel lacks SOCK_DESTROY.
    pub(super) const fn is_unsupported(&self) -> bool {
        self.count == 0 && self.failed > 0 && self.unsupported == self.failed
    }

    /// Records the result of resetting a connection in this TCP state.
    fn record(&mut self, state: u8, result: io::Result<()>) {
        let Err(error) = result else {
            self.count += 1;
            return;
        };
        match error.raw_os_error() {
            // The connection has closed since it was listed.
            Some(ENOENT) => {}
            // Kernels before 6.0 cannot destroy orphaned FIN-WAIT-2 sockets, which are harmless.
            Some(EOPNOTSUPP) if state == TCP_FIN_WAIT2 => {}
            _ => self.fail(error),
        }
    }

    fn fail(&mut self, error: io::Error) {
        self.failed += 1;
        self.unsupported += usize::from(error.raw_os_error() == Some(EOPNOTSUPP));
        self.error.get_or_insert(error);
    }
}

/// Resets all TCP connections whose local address is in `addresses`, continuing after errors. Blocks.
pub(super) fn reset(addresses: &BTreeSet<IpAddr>) -> Outcome {
    let mut outcome = Outcome::default();
    for family in [AF_INET, AF_INET6] {
        if let Err(error) = reset_family(family, addresses, &mut outcome) {
            outcome.fail(error);
        }
    }
    outcome
}

fn reset_family(family: u8, addresses: &BTreeSet<IpAddr>, outcome: &mut Outcome) -> io::Result<()> {
    let mut socket = Socket::open(NETLINK_SOCK_DIAG)?;
    for connection in list(&mut socket, family, addresses)? {
        match socket.execute(SockDiagDestroy::new(request(family, connection.socket_id))) {
            // After a timeout, a late reply would be mistaken for the reply to the next request.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            result => outcome.record(connection.state, result),
        }
    }
    Ok(())
}

/// Lists the connections whose local address is in `addresses`, including IPv4 connections on dual-stack sockets.
fn list(socket: &mut Socket, family: u8, addresses: &BTreeSet<IpAddr>) -> io::Result<Vec<InetResponseHeader>> {
    let any = if family == AF_INET { SocketId::new_v4() } else { SocketId::new_v6() };
    socket.dump(request(family, any), |payload| {
        let connection = InetResponseHeader::parse(payload).ok()?;
        let local = connection.socket_id.source_address.to_canonical();
        if addresses.contains(&local) { Some(connection) } else { None }
    })
}

fn request(family: u8, socket_id: SocketId) -> SockDiagMessage {
    let states = connection_states();
    let extensions = ExtensionFlags::empty();
    SockDiagMessage::InetRequest(InetRequest { family, protocol: IPPROTO_TCP, extensions, states, socket_id })
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use libc::EPERM;
    use netlink_packet_sock_diag::{TCP_CLOSE_WAIT, TCP_ESTABLISHED};

    use super::*;

    #[test]
    fn connections_are_listed_by_local_address_in_both_families() {
        for (family, local) in [(AF_INET, "127.0.0.1"), (AF_INET6, "::ffff:127.0.0.1"), (AF_INET6, "::1")] {
            let server = TcpListener::bind((local, 0)).unwrap();
            let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
            let from = client.local_addr().unwrap();
            let to = client.peer_addr().unwrap();
            let states = |address: IpAddr| {
                let mut connections =
                    list(&mut Socket::open(NETLINK_SOCK_DIAG).unwrap(), family, &[address].into()).unwrap();
                connections
                    .retain(|c| (c.socket_id.source_port, c.socket_id.destination_port) == (from.port(), to.port()));
                connections.iter().map(|connection| connection.state).collect::<Vec<_>>()
            };
            assert_eq!([from.ip().to_canonical(), [192, 0, 2, 1].into()].map(states), [vec![TCP_ESTABLISHED], vec![]]);
        }
    }

    #[test]
    fn a_failed_reset_does_not_hide_others_or_imply_missing_kernel_support() {
        // The TCP state of a connection, and the errno of its reset.
        let success = (TCP_ESTABLISHED, 0);
        let closed = (TCP_ESTABLISHED, ENOENT);
        let orphan = (TCP_FIN_WAIT2, EOPNOTSUPP);
        let unsupported = (TCP_ESTABLISHED, EOPNOTSUPP);
        let denied = (TCP_ESTABLISHED, EPERM);
        // Returns the number of resets, the number of failures, the first error, and whether support is missing.
        let after = |answers: &[(u8, i32)]| {
            let mut outcome = Outcome::default();
            for (state, code) in answers {
                outcome.record(*state, if *code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(*code)) });
            }
            let error = outcome.error.as_ref().and_then(io::Error::raw_os_error);
            (outcome.count, outcome.failed, error, outcome.is_unsupported())
        };
        assert_eq!(after(&[]), (0, 0, None, false));
        assert_eq!(after(&[success, closed, orphan, success]), (2, 0, None, false));
        assert_eq!(after(&[orphan]), (0, 0, None, false));
        assert_eq!(after(&[unsupported, (TCP_CLOSE_WAIT, EOPNOTSUPP)]), (0, 2, Some(EOPNOTSUPP), true));
        assert_eq!(after(&[unsupported, denied]), (0, 2, Some(EOPNOTSUPP), false));
        assert_eq!(after(&[denied, unsupported, success]), (1, 2, Some(EPERM), false));
    }
}
