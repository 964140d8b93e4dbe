//! The BFD thread: receives packets, runs the timers and transmits.
//!
//! ```text
//! loop { desired state ─► received packets ─► timers ─► sleep until a packet, a timer or a wakeup }
//! ```
//!
//! Packets are processed before timers, so those queued while the thread was descheduled count as on time. The thread
//! never logs, because logging may block; it reports through each session's status.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::BfdSettings;
use super::service::{DesiredSession, SessionId, SessionStatus, Shared};
use super::session::{Action, Change, Config, Input, Session};
use super::socket::{Endpoint, Listener, Path, Sender};
use vipcast_base::time::Instant;
use vipcast_host::sockopt::datagram::Datagram;
use vipcast_runtime::{clock, publish};
use vipcast_wire::bfd::{Packet, State, decode};

/// The maximum number of packets read from one socket between timer checks. Enough for 255 sessions at 10 ms.
const MAX_BURST: usize = 256;

/// The pause after a full [`MAX_BURST`]. Without it, a flood would let the real-time thread monopolize a CPU.
const FLOOD_PAUSE: Duration = Duration::from_millis(1);

/// The poll timeout when no timer is running.
const IDLE_WAIT: Duration = Duration::from_secs(3600);

/// All sessions and their sockets.
pub(super) struct Thread {
    shared: Arc<Shared>,
    /// The sessions that have a path.
    sessions: BTreeMap<SessionId, RunningSession>,
    /// The receive sockets. Each is opened by the first send of a session that needs it.
    listeners: Listeners,
}

impl Thread {
    pub(super) const fn new(shared: Arc<Shared>) -> Self {
        Self { shared, sessions: BTreeMap::new(), listeners: BTreeMap::new() }
    }

    pub(super) fn run(mut self) {
        loop {
            self.reconcile();
            if self.should_exit() {
                return;
            }

            let now = clock::now();
            let is_flooded = self.receive(now);
            self.run_timers(now);
            if is_flooded {
                std::thread::sleep(FLOOD_PAUSE);
            } else {
                self.sleep();
            }
        }
    }

    /// Applies the desired state, and removes the sessions that have finished.
    fn reconcile(&mut self) {
        let now = clock::now();
        // Clear the eventfd before reading the table, so that any later change triggers another wakeup.
        let mut counter = [0; 8];
        let is_woken = rustix::io::read(&self.shared.wakeup, &mut counter).is_ok();
        if is_woken {
            let desired_sessions = self.shared.with_table(|table| table.sessions.clone());
            for (id, desired) in desired_sessions {
                self.reconcile_session(now, id, desired);
            }
        }

        self.remove_finished(now);
    }

    /// Whether all handles are gone and all sessions have shut down.
    fn should_exit(&self) -> bool {
        self.sessions.is_empty() && self.shared.with_table(|table| table.is_closed)
    }

    /// Removes the sessions that have shut down, and closes the receive sockets that no session uses.
    fn remove_finished(&mut self, now: Instant) {
        let finished_sessions = self.sessions.iter().filter(|(_, running)| running.is_finished(now));
        let finished_ids: Vec<SessionId> = finished_sessions.map(|(id, _)| *id).collect();
        for id in finished_ids {
            self.sessions.remove(&id);
            self.shared.with_table(|table| table.sessions.remove(&id));
            // Another session may be waiting for these endpoints.
            self.shared.wake();
        }

        let sessions = &self.sessions;
        self.listeners.retain(|endpoint, _| sessions.values().any(|running| running.endpoint == *endpoint));
    }

    /// Starts, updates, replaces or shuts down the session of one handle.
    fn reconcile_session(&mut self, now: Instant, id: SessionId, desired: DesiredSession) {
        let running_path = self.sessions.get(&id).map(|running| &running.path);
        let has_new_path = running_path.is_some() && running_path != desired.path.as_ref();
        if has_new_path {
            // The peer on the old path, if any, will time out.
            self.sessions.remove(&id);
            // Another session may be waiting for the old endpoints.
            self.shared.wake();
        }

        if desired.is_stopping {
            self.shut_down(now, id, &desired.status);
            return;
        }

        let Some(path) = desired.path else { return };
        if let Some(running) = self.sessions.get_mut(&id) {
            let BfdSettings { tx, rx, multiplier, strict: _ } = desired.settings;
            running.session.set_timers(tx, rx, multiplier);
            return;
        }

        let endpoint = path.endpoint();
        // Packets of two sessions with the same endpoints could not be demultiplexed (RFC 5881 §3).
        if self.sessions.values().any(|other| other.is_between(&endpoint, path.remote)) {
            report_duplicate(&desired.status, &path);
            return;
        }

        let session = Session::new(self.config(desired.settings));
        self.sessions.insert(id, RunningSession::new(session, path, desired.status));
    }

    /// Moves a session to AdminDown (RFC 5880 §6.8.16).
    fn shut_down(&mut self, now: Instant, id: SessionId, status: &publish::Sender<SessionStatus>) {
        if let Some(running) = self.sessions.get_mut(&id) {
            running.session.handle(now, Input::AdminDown);
            running.run_actions(now, &mut self.listeners);
            return;
        }

        // The session never started, so there is no peer to notify. Report AdminDown to release waiters.
        status.update(|status| {
            status.view.state = State::AdminDown;
            status.since = now;
        });
        self.shared.with_table(|table| table.sessions.remove(&id));
    }

    fn config(&self, settings: BfdSettings) -> Config {
        let BfdSettings { tx, rx, multiplier, strict: _ } = settings;
        Config { tx, rx, multiplier, discriminator: self.unused_discriminator(), seed: rand::random() }
    }

    /// Picks a random unused discriminator.
    fn unused_discriminator(&self) -> NonZeroU32 {
        loop {
            let Some(candidate) = NonZeroU32::new(rand::random()) else { continue };
            if self.sessions.values().all(|running| running.session.discriminator() != candidate) {
                return candidate;
            }
        }
    }

    /// Processes received packets. Returns true if more may be queued.
    fn receive(&mut self, now: Instant) -> bool {
        let mut is_flooded = false;
        let mut datagrams = Vec::new();
        for (endpoint, listener) in &self.listeners {
            for count in 1..=MAX_BURST {
                // A persistent error will recur in the next iteration.
                let Ok(datagram) = listener.receive() else { break };
                datagrams.push((endpoint.clone(), datagram));
                is_flooded |= count == MAX_BURST;
            }
        }

        for (endpoint, datagram) in datagrams {
            self.handle_datagram(now, &endpoint, &datagram);
        }
        is_flooded
    }

    /// Demultiplexes a packet (RFC 5880 §6.8.6). The session is selected by endpoint and source address; the TTL and
    /// any nonzero Your Discriminator are then checked against it.
    fn handle_datagram(&mut self, now: Instant, endpoint: &Endpoint, datagram: &Datagram) {
        let from: IpAddr = datagram.from.ip();
        // A packet from an address without a session is dropped silently, as there is no status to report it in.
        let Some(running) = self.sessions.values_mut().find(|running| running.is_between(endpoint, from)) else {
            return;
        };

        // RFC 5881 §5: a packet from farther away than the peer is discarded.
        let min_ttl = running.path.reach.min_ttl();
        if datagram.hops.is_none_or(|hops| hops < min_ttl) {
            let hops = datagram.hops.map_or_else(|| "unknown".to_owned(), |hops| hops.to_string());
            return running.report_discard(&format!("TTL {hops}, expected {min_ttl} or more"));
        }

        let packet = match decode(datagram.bytes()) {
            Ok(packet) => packet,
            Err(reason) => return running.report_discard(&reason.to_string()),
        };

        // The field is empty until the peer has received a packet from this session.
        if packet.your_discriminator.is_some_and(|discriminator| discriminator != running.session.discriminator()) {
            return running.report_discard("Your Discriminator matches no session with this peer");
        }

        running.session.handle(now, Input::Received(packet));
        running.run_actions(now, &mut self.listeners);
    }

    fn run_timers(&mut self, now: Instant) {
        for running in self.sessions.values_mut() {
            running.session.handle_timeout(now);
            running.run_actions(now, &mut self.listeners);
        }
    }

    /// Blocks until a packet arrives, a timer is due or the desired state changes.
    fn sleep(&self) {
        let wait = self.time_to_next_deadline();
        let timeout =
            Timespec { tv_sec: i64::try_from(wait.as_secs()).unwrap_or(0), tv_nsec: i64::from(wait.subsec_nanos()) };

        let wakeup = PollFd::new(&self.shared.wakeup, PollFlags::IN);
        let listeners = self.listeners.values().map(|listener| PollFd::new(listener.socket(), PollFlags::IN));
        let mut fds: Vec<PollFd<'_>> = std::iter::once(wakeup).chain(listeners).collect();
        match poll(&mut fds, Some(&timeout)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            // Cannot happen with these arguments; a real-time thread must not spin.
            Err(_) => std::thread::sleep(FLOOD_PAUSE),
        }
    }

    fn time_to_next_deadline(&self) -> Duration {
        let next_deadline = self.sessions.values().filter_map(RunningSession::next_deadline).min();
        match next_deadline {
            Some(deadline) => deadline.saturating_since(clock::now()).min(IDLE_WAIT),
            None => IDLE_WAIT,
        }
    }
}

/// Reports that another session already uses these endpoints.
fn report_duplicate(status: &publish::Sender<SessionStatus>, path: &Path) {
    let error = format!(
        "another peer already uses BFD between {} and {}; enable BFD for only one of them",
        path.local, path.remote
    );
    status.update_if(|status| {
        let is_new = status.error.as_ref() != Some(&error);
        status.error = Some(error);
        is_new
    });
}

/// The receive sockets, which sessions with the same local endpoint share.
type Listeners = BTreeMap<Endpoint, Listener>;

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
struct RunningSession {
    session: Session,
    path: Path,
    /// The local endpoint of `path`, which is the key of its receive socket.
    endpoint: Endpoint,
    /// The transmit socket. It is opened by the first send, and again after a send has failed in Down.
    sender: Option<Sender>,
    status: publish::Sender<SessionStatus>,
}

impl RunningSession {
    fn new(session: Session, path: Path, status: publish::Sender<SessionStatus>) -> Self {
        let endpoint = path.endpoint();
        Self { session, path, endpoint, sender: None, status }
    }

    /// When the next timer or the removal of the session is due.
    fn next_deadline(&self) -> Option<Instant> {
        [self.session.next_deadline(), self.session.remove_at()].into_iter().flatten().min()
    }

    /// Whether the session receives the packets that `remote` sends to `endpoint`.
    fn is_between(&self, endpoint: &Endpoint, remote: IpAddr) -> bool {
        self.endpoint == *endpoint && self.path.remote == remote
    }

    /// Whether AdminDown has been signaled long enough to remove the session.
    fn is_finished(&self, now: Instant) -> bool {
        self.session.remove_at().is_some_and(|at| now >= at)
    }

    /// Executes the session's actions and publishes its status.
    fn run_actions(&mut self, now: Instant, listeners: &mut Listeners) {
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
        if self.sender.is_none() {
            self.close_outdated_listener(listeners);
        }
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

    /// Closes the receive socket if its interface has been deleted. It would receive nothing from a new one of that
    /// name. A send error does not reveal this, because it is the same as for an unreachable peer.
    fn close_outdated_listener(&self, listeners: &mut Listeners) {
        let Some(interface) = &self.path.interface else { return };
        if listeners.get(&self.endpoint).is_some_and(|listener| !listener.is_on(interface)) {
            listeners.remove(&self.endpoint);
        }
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
    fn report_discard(&self, reason: &str) {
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

#[cfg(test)]
mod tests;
