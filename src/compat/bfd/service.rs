//! Handles to the BFD thread and to its sessions.
//!
//! Preserves these parts of the released `vipcast::bfd`. [`Handle`] wraps the daemon's `SessionHandle`, and [`Status`]
//! converts to `SessionStatus`.

use std::io;

use crate::base::time::Instant;
use crate::compat::convert::{Released, convert_fields};
use crate::protocols::bfd::session::{Cause, Snapshot};
use crate::protocols::bfd::{self, BfdSettings, Path, SessionHandle, SessionStatus};

/// The status of a BFD session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The current state and timers.
    pub view: Snapshot,
    /// When the session entered its current state.
    pub since: Instant,
    /// The number of transitions to Up.
    pub ups: u64,
    /// The number of path failures: transitions out of Up that were not administrative on either side.
    pub failures: u64,
    /// Why the path last failed.
    pub last_failure: Option<Cause>,
    /// Why the state last changed.
    pub last_cause: Option<Cause>,
    /// The error that prevents sending or receiving packets, if any.
    pub trouble: Option<String>,
    /// The reason for the first packet discard since the last state change.
    pub ignored: Option<String>,
}

convert_fields! {
    Status => SessionStatus,
    cloned: [view, since, failures, last_failure, last_cause],
    renamed: [ups = up_count, trouble = error, ignored = discard_reason]
}

/// A handle to the BFD thread. The thread exits once all clones and session handles are dropped and all sessions have
/// shut down.
#[derive(Clone, Debug)]
pub struct Service(bfd::Service);

impl Service {
    /// Starts the thread, with real-time scheduling if permitted.
    ///
    /// # Errors
    /// Fails if the eventfd or the thread cannot be created.
    pub fn start() -> io::Result<Self> {
        bfd::Service::start().map(Self)
    }

    /// Creates a session, which starts once its path is set.
    #[must_use]
    pub fn session(&self, settings: BfdSettings, now: Instant) -> Handle {
        Handle(self.0.session(settings, now))
    }
}

/// A handle to one peer's session. Dropping it moves the session to AdminDown and then removes it.
#[derive(Debug)]
pub struct Handle(SessionHandle);

impl Handle {
    /// Sets the session's endpoints. The same path has no effect; a different path replaces the session.
    pub fn aim(&self, path: Path) {
        self.0.set_path(path);
    }

    /// Moves the session to AdminDown permanently and notifies the peer immediately.
    pub fn take_down(&self) {
        self.0.take_down();
    }

    /// Returns the current status and marks it as seen.
    #[must_use]
    pub fn status(&mut self) -> Status {
        Status::from_internal(&self.0.status())
    }

    /// Whether it is Up.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.0.is_up()
    }

    /// Whether the session has entered AdminDown.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.0.is_admin_down()
    }

    /// Waits until the status has changed since it was last read. Never completes if the thread has exited.
    /// Cancel-safe.
    pub async fn changed(&mut self) {
        self.0.changed().await;
    }
}
