//! The BFD thread: receives packets, runs the timers and transmits.
//!
//! ```text
//! loop { desired state ─► received packets ─► timers ─► sleep until a packet, a timer or a wakeup }
//! ```
//!
//! Packets are processed before timers, so those queued while the thread was descheduled count as on time. The thread
//! never logs, because logging may block; it reports through each session's status.

mod running_session;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use self::running_session::{Listeners, RunningSession};
use super::service::{DesiredSession, SessionId, SessionStatus, Shared};
use super::session::{Config, Input, Session};
use super::socket::{Endpoint, Path};
use crate::base::clock;
use crate::base::publish;
use crate::base::time::Instant;
use crate::host::sockopt::datagram::Datagram;
use crate::protocols::bfd::BfdSettings;
use crate::wire::bfd::{State, decode};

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
