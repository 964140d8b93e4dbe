//! Accepts connections on one listening socket, and passes each to the queue of its peer.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use rustix::net::{RecvFlags, SendFlags, Shutdown};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;

use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::vip::PeerHost;
use crate::host::net::primary_name;
use crate::host::sockopt;
use crate::protocols::bgp::next_hops::is_link_local;
use crate::protocols::bgp::settings::{LocalEnd, PeerKey, PeerSettings};
use crate::protocols::bgp::socket;
use crate::wire::bgp::{MAX_LEN, Notification, Outgoing, Session, encode, error};

/// The maximum number of queued connections per peer. Only the newest is used, because a peer that reconnects has
/// abandoned the earlier ones.
const MAX_PENDING: usize = 2;
/// The delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The queues of the peers that accept incoming connections.
pub(super) type PeerQueues = BTreeMap<PeerKey, PeerQueue>;

/// The queue of one peer's incoming connections.
#[derive(Clone, Debug)]
pub(super) struct PeerQueue {
    peer: PeerKey,
    source: LocalEnd,
    sender: mpsc::Sender<TcpStream>,
}

impl PeerQueue {
    /// Creates the queue, and the receiver for the peer's task.
    pub(super) fn new(peer: &PeerSettings) -> (Self, mpsc::Receiver<TcpStream>) {
        let (sender, receiver) = mpsc::channel(MAX_PENDING);
        (Self { peer: peer.key(), source: peer.source.clone(), sender }, receiver)
    }

    /// Whether a connection matches this peer's address and configured local endpoint.
    fn is_for(&self, remote: SocketAddr, local: SocketAddr) -> bool {
        let is_from_peer = match &self.peer.host {
            PeerHost::Address(address) => *address == remote.ip(),
            // An unnumbered peer has no configured address: any link-local neighbour on its interface matches.
            PeerHost::Interface(name) => is_link_local(remote.ip()) && is_scoped_to(remote, name),
        };

        if !is_from_peer {
            return false;
        }

        match &self.source {
            LocalEnd::Any => true,
            LocalEnd::Address(address) => *address == local.ip(),
            // Several interfaces can have the same link-local address, so only the scope identifies the link.
            LocalEnd::Interface(name) if is_link_local(remote.ip()) => is_scoped_to(remote, name),
            LocalEnd::Interface(name) => interface_has_address(name, local.ip()),
        }
    }
}

fn interface_has_address(name: &str, address: IpAddr) -> bool {
    let Ok(addresses) = sockopt::local_addresses() else { return false };
    addresses.iter().any(|local| local.address == address && local.interface == primary_name(name))
}

/// Whether the link-local address `remote` is on the interface `name`.
fn is_scoped_to(remote: SocketAddr, name: &str) -> bool {
    match remote {
        SocketAddr::V4(_) => false,
        SocketAddr::V6(v6) => socket::interface_index(name).is_ok_and(|index| index == v6.scope_id()),
    }
}

/// Accepts connections until its task is aborted. A run of failures is logged once.
pub(super) async fn accept_loop(listener: TcpListener, queues: publish::Receiver<PeerQueues>) {
    let mut rejected_count = 0_u64;
    let mut is_failing = false;
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => {
                is_failing = false;
                let result = dispatch(stream, remote, &queues.get());
                if let Err(reason) = result {
                    rejected_count += 1;
                    tracing::debug!(
                        address = %remote,
                        reason,
                        total = rejected_count,
                        event = "bgp_connection_rejected",
                        "rejected an incoming BGP connection"
                    );
                }
            }
            // The next connection may succeed at once.
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                // Keep the socket: descriptor or memory exhaustion is transient, but a released port may be lost.
                if !is_failing {
                    is_failing = true;
                    tracing::warn!(
                        reason = %error,
                        event = "bgp_accept_failed",
                        "failed to accept a BGP connection; retrying"
                    );
                }
                sleep_until(now() + ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Whether an accept(2) error affects only one connection.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, HostUnreachable, Interrupted, NetworkDown};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | HostUnreachable | Interrupted | NetworkDown)
}

/// Queues a connection for its peer, or rejects it with a Cease and returns the reason.
fn dispatch(stream: TcpStream, remote: SocketAddr, queues: &PeerQueues) -> Result<(), &'static str> {
    let local = stream.local_addr().map_err(|_| "the connection is already closed")?;
    let rejection = Notification::plain(error::CEASE_CONNECTION_REJECTED);
    let Some(queue) = queues.values().find(|queue| queue.is_for(remote, local)) else {
        refuse(&stream, &rejection);
        return Err("no passive peer is configured for this source and destination address");
    };
    match queue.sender.try_send(stream) {
        Ok(()) => Ok(()),
        Err(error) => {
            refuse(&error.into_inner(), &rejection);
            Err("too many pending connections from this peer")
        }
    }
}

/// Rejects a new connection with a NOTIFICATION, without blocking.
pub(in crate::protocols::bgp) fn refuse(stream: &TcpStream, notification: &Notification) {
    let bytes = encode(&Outgoing::Notification(notification.clone()), &Session::default());
    // The empty send buffer has room for the message. Delivery is best effort.
    let _ = rustix::net::send(stream, &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    let _ = rustix::net::shutdown(stream, Shutdown::Write);
    // Closing a socket with unread data sends a RST, which could discard the NOTIFICATION.
    let _ = rustix::net::recv(stream, &mut [0_u8; MAX_LEN], RecvFlags::DONTWAIT);
}
