//! One session on the BFD thread: executes the state machine's actions on its sockets, and publishes its status.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use crate::base::publish;
use crate::base::time::Instant;
use crate::protocols::bfd::service::SessionStatus;
use crate::protocols::bfd::session::{Action, Change, Session};
use crate::protocols::bfd::socket::{Endpoint, Listener, Path, Sender};
use crate::wire::bfd::{Packet, State};

/// The receive sockets, which sessions with the same local endpoint share.
pub(super) type Listeners = BTreeMap<Endpoint, Listener>;

/// Why a session cannot send or receive packets.
#[derive(Debug, thiserror::Error)]
enum SocketError {
    #[error("UDP port {port} on {local} is in use; stop the other BFD daemon on this node")]
    PortInUse { local: IpAddr, port: u16 },
    #[error("failed to bind UDP port {port} on {local}: {source}")]
    Bind { local: IpAddr, port: u16, source: io::Error },
    #[error("failed to open a socket on {local}: {source}")]
    Open { local: IpAddr, source: io::Error },
    #[error("failed to send to {remote}: {source}")]
    Send { remote: IpAddr, source: io::Error },
}

/// A session with its sockets.
pub(super) struct RunningSession {
    pub(super) session: Session,
    pub(super) path: Path,
    /// The local endpoint of `path`, which is the key of its receive socket.
    pub(super) endpoint: Endpoint,
    /// The transmit socket. It is opened by the first send, and again after a send has failed in Down.
    sender: Option<Sender>,
    status: publish::Sender<SessionStatus>,
}

impl RunningSession {
    pub(super) fn new(session: Session, path: Path, status: publish::Sender<SessionStatus>) -> Self {
        let endpoint = path.endpoint();
        Self { session, path, endpoint, sender: None, status }
    }

    /// When the next timer or the removal of the session is due.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        [self.session.next_deadline(), self.session.remove_at()].into_iter().flatten().min()
    }

    /// Whether the session receives the packets that `remote` sends to `endpoint`.
    pub(super) fn is_between(&self, endpoint: &Endpoint, remote: IpAddr) -> bool {
        self.endpoint == *endpoint && self.path.remote == remote
    }

    /// Whether AdminDown has been signaled long enough to remove the session.
    pub(super) fn is_finished(&self, now: Instant) -> bool {
        self.session.remove_at().is_some_and(|at| now >= at)
    }

    /// Executes the session's actions and publishes its status.
    pub(super) fn run_actions(&mut self, now: Instant, listeners: &mut Listeners) {
        let mut changes = Vec::new();
        let mut last_send_result = None;
        while let Some(action) = self.session.poll_action() {
            match action {
                Action::Send(packet) => last_send_result = Some(self.send(&packet, listeners)),
                Action::Changed(change) => changes.push(change),
            }
        }

        // Only a send reveals whether the sockets work, so the previous error stays until the next one.
        let error = match last_send_result {
            Some(result) => result.err().map(|error| error.to_string()),
            None => self.status.get().error.clone(),
        };
        self.publish_status(now, &changes, error);
    }

    fn publish_status(&self, now: Instant, changes: &[Change], error: Option<String>) {
        let view = self.session.view();
        // Most packets change nothing, and must not wake the readers of the status.
        let is_same_view = self.status.get().view == view;
        let is_same_error = self.status.get().error == error;
        if is_same_view && is_same_error && changes.is_empty() {
            return;
        }

        self.status.update(|status| {
            status.view = view;
            status.error = error;
            for change in changes {
                record_change(status, now, change);
            }
        });
    }

    /// Sends a packet, opening the sockets if needed. A failed send is not retried, as the next packet is due soon.
    fn send(&mut self, packet: &Packet, listeners: &mut Listeners) -> Result<(), SocketError> {
        if !listeners.contains_key(&self.endpoint) {
            let listener = self.endpoint.open_listener().map_err(|error| self.bind_error(error))?;
            listeners.insert(self.endpoint.clone(), listener);
        }

        let sender = match &self.sender {
            Some(sender) => sender,
            None => {
                let sender =
                    self.path.open_sender().map_err(|source| SocketError::Open { local: self.path.local, source })?;
                self.sender.insert(sender)
            }
        };

        let Err(source) = sender.send(&packet.encode()) else { return Ok(()) };

        // The interface may have been recreated, so the next send reopens the sockets. In other states than Down,
        // failure detection is left to the timers.
        if self.session.state() == State::Down {
            self.sender = None;
            // Other sessions may share the receive socket. Keep it if this peer is merely unreachable.
            let is_unreachable = matches!(
                source.kind(),
                io::ErrorKind::NetworkUnreachable | io::ErrorKind::HostUnreachable | io::ErrorKind::PermissionDenied
            );
            if !is_unreachable {
                listeners.remove(&self.endpoint);
            }
        }
        Err(SocketError::Send { remote: self.path.remote, source })
    }

    fn bind_error(&self, source: io::Error) -> SocketError {
        let local = self.path.local;
        let port = self.endpoint.port;
        match source.kind() {
            io::ErrorKind::AddrInUse => SocketError::PortInUse { local, port },
            _ => SocketError::Bind { local, port, source },
        }
    }

    /// Reports the first discarded packet since the last state change.
    pub(super) fn report_discard(&self, reason: &str) {
        self.status.update_if(|status| {
            let is_first = status.discard_reason.is_none();
            if is_first {
                status.discard_reason = Some(reason.to_owned());
            }
            is_first
        });
    }
}

fn record_change(status: &mut SessionStatus, now: Instant, change: &Change) {
    status.since = now;
    if change.to == State::Up {
        status.up_count += 1;
    }
    if change.is_failure() {
        status.failures += 1;
        status.last_failure = Some(change.cause);
    }
    status.last_cause = Some(change.cause);
    status.discard_reason = None;
}
