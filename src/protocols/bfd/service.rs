//! Handles to the BFD thread and to its sessions.
//!
//! The handles write the desired sessions into a shared table and wake the thread through an eventfd. The thread
//! publishes each session's [`SessionStatus`].

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::sync::mpsc::sync_channel;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use rustix::event::{EventfdFlags, eventfd};

use super::session::{Cause, Snapshot};
use super::socket::Path;
use super::thread::Thread;
use crate::bfd::BfdSettings;
use vipcast_base::time::Instant;
use vipcast_host::sockopt::scheduling;
use vipcast_runtime::publish;
use vipcast_wire::bfd::{Diagnostic, State};

/// The thread's timer slack. By default the kernel may delay wakeups by 50 µs to save power.
const TIMER_SLACK: Duration = Duration::from_micros(1);

/// The status of a BFD session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionStatus {
    /// The current state and timers.
    pub view: Snapshot,
    /// When the session entered its current state.
    pub since: Instant,
    /// The number of transitions to Up.
    pub(crate) up_count: u64,
    /// The number of path failures: transitions out of Up that were not administrative on either side.
    pub failures: u64,
    /// Why the path last failed.
    pub last_failure: Option<Cause>,
    /// Why the state last changed.
    pub(crate) last_cause: Option<Cause>,
    /// The error that prevents sending or receiving packets, if any.
    pub error: Option<String>,
    /// The reason for the first packet discard since the last state change.
    pub(crate) discard_reason: Option<String>,
}

impl SessionStatus {
    /// The status of a session that has not started.
    pub const fn new(now: Instant) -> Self {
        Self {
            view: Snapshot {
                state: State::Down,
                diagnostic: Diagnostic::NONE,
                remote_state: State::Down,
                interval: None,
                detection_time: None,
            },
            since: now,
            up_count: 0,
            failures: 0,
            last_failure: None,
            last_cause: None,
            error: None,
            discard_reason: None,
        }
    }
}

/// The desired state of a session.
#[derive(Clone, Debug)]
pub(super) struct DesiredSession {
    pub(super) settings: BfdSettings,
    /// The session's endpoints. The session does not start while they are unknown.
    pub(super) path: Option<Path>,
    /// Shutdown was requested: signal AdminDown to the peer, then remove the session.
    pub(super) is_stopping: bool,
    pub(super) status: publish::Sender<SessionStatus>,
}

/// State shared between the thread and its handles.
#[derive(Debug)]
pub(super) struct Shared {
    desired: Mutex<SessionTable>,
    /// The eventfd that interrupts the thread's sleep.
    pub(super) wakeup: OwnedFd,
}

/// Identifies a [`SessionHandle`] and its session. IDs are never reused.
pub(super) type SessionId = u64;

/// The desired state of all sessions.
#[derive(Debug, Default)]
pub(super) struct SessionTable {
    pub(super) sessions: BTreeMap<SessionId, DesiredSession>,
    /// The ID of the most recently created handle.
    last_id: SessionId,
    /// The service and all handles have been dropped.
    pub(super) is_closed: bool,
}

impl Shared {
    /// Updates the desired state and wakes the thread.
    fn update<R>(&self, change: impl FnOnce(&mut SessionTable) -> R) -> R {
        let result = self.with_table(change);
        self.wake();
        result
    }

    /// Wakes the thread to apply the desired state.
    pub(super) fn wake(&self) {
        // Fails only if the counter is full, in which case a wakeup is already pending.
        let _ = rustix::io::write(&self.wakeup, &1_u64.to_ne_bytes());
    }

    pub(super) fn with_table<R>(&self, access: impl FnOnce(&mut SessionTable) -> R) -> R {
        access(&mut self.desired.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// A handle to the BFD thread. The thread exits once all clones and session handles are dropped and all sessions have
/// shut down.
#[derive(Clone, Debug)]
pub(crate) struct Service(Arc<CloseOnDrop>);

/// Lets the thread exit when the last [`Service`] is dropped. [`Shared`] cannot do this in its own `Drop`, because the
/// thread holds a reference to it.
#[derive(Debug)]
struct CloseOnDrop(Arc<Shared>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.update(|table| table.is_closed = true);
    }
}

impl Service {
    /// Starts the thread, with real-time scheduling if permitted.
    ///
    /// # Errors
    /// Fails if the eventfd or the thread cannot be created.
    pub(crate) fn start() -> io::Result<Self> {
        let wakeup = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let shared = Arc::new(Shared { desired: Mutex::default(), wakeup });
        let thread = Thread::new(shared.clone());
        let (priority_tx, priority_rx) = sync_channel(1);
        thread::Builder::new().name("bfd".into()).spawn(move || {
            // Best effort: sessions also work with the default timer slack.
            let slack = u64::try_from(TIMER_SLACK.as_nanos()).ok().and_then(NonZeroU64::new);
            let _ = rustix::thread::set_current_timer_slack(slack);

            // The thread must not log, so the caller logs the result.
            let result = scheduling::set_realtime_priority();
            let _ = priority_tx.send(result);
            thread.run();
        })?;

        match priority_rx.recv() {
            Ok(Ok(())) => tracing::info!(event = "bfd_realtime", "BFD runs with real-time scheduling (SCHED_RR)"),
            Ok(Err(error)) => tracing::info!(
                reason = %error,
                event = "bfd_not_realtime",
                "BFD runs without real-time scheduling, so a busy node may cause false failures; grant CAP_SYS_NICE"
            ),
            Err(_) => return Err(io::Error::other("the BFD thread exited unexpectedly")),
        }
        Ok(Self(Arc::new(CloseOnDrop(shared))))
    }

    /// Creates a session, which starts once its path is set.
    pub(crate) fn session(&self, settings: BfdSettings, now: Instant) -> SessionHandle {
        let (status, receiver) = publish::channel(SessionStatus::new(now));
        let id = self.shared().update(|table| {
            table.last_id += 1;
            let desired = DesiredSession { settings, path: None, is_stopping: false, status };
            table.sessions.insert(table.last_id, desired);
            table.last_id
        });
        SessionHandle { service: self.clone(), id, status: receiver }
    }

    fn shared(&self) -> &Shared {
        let CloseOnDrop(shared) = &*self.0;
        shared
    }
}

/// A handle to one peer's session. Dropping it moves the session to AdminDown and then removes it.
#[derive(Debug)]
pub(crate) struct SessionHandle {
    service: Service,
    /// The session's key in the [`SessionTable`].
    id: SessionId,
    status: publish::Receiver<SessionStatus>,
}

impl SessionHandle {
    /// Sets the session's endpoints. The same path has no effect; a different path replaces the session.
    pub(crate) fn set_path(&self, path: Path) {
        self.update_desired(|desired| desired.path = Some(path));
    }

    /// Renegotiates the intervals and the multiplier. The session stays up.
    pub(crate) fn set_timers(&self, settings: BfdSettings) {
        self.update_desired(|desired| desired.settings = settings);
    }

    /// Moves the session to AdminDown permanently and notifies the peer immediately.
    pub(crate) fn take_down(&self) {
        self.update_desired(|desired| desired.is_stopping = true);
    }

    /// Returns the current status and marks it as seen.
    pub(crate) fn status(&mut self) -> SessionStatus {
        SessionStatus::clone(&self.status.get_and_update())
    }

    /// Whether the session is Up.
    pub(crate) fn is_up(&self) -> bool {
        self.status.get().view.state == State::Up
    }

    /// Whether the session has entered AdminDown.
    pub(crate) fn is_admin_down(&self) -> bool {
        self.status.get().view.state == State::AdminDown
    }

    /// Waits until the status has changed since it was last read. Never completes if the thread has exited.
    /// Cancel-safe.
    pub(crate) async fn changed(&mut self) {
        if self.status.changed().await.is_err() {
            std::future::pending().await
        }
    }

    fn update_desired(&self, change: impl FnOnce(&mut DesiredSession)) {
        self.service.shared().update(|table| {
            if let Some(desired) = table.sessions.get_mut(&self.id) {
                change(desired);
            }
        });
    }
}

impl Drop for SessionHandle {
    fn drop(&mut self) {
        self.take_down();
    }
}

#[cfg(test)]
pub(super) mod tests;
