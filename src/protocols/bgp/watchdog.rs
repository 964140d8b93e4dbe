//! The watchdog: an OS thread that resets any connection whose routes are still advertised [`GRACE`] after they
//! expired.
//!
//! It shares no runtime, lock or logger with the sessions, so a hung task or runtime cannot keep a route alive.
//!
//! ```text
//! session: set the connection's timer to the deadline plus GRACE
//! thread:  wait for any timer, reset its connection
//! ```
//! The deadline is stored only in the kernel's timer. A renewal therefore cannot race with the thread, and does not
//! wake it.

use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{io, thread};

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use vipcast_base::time::Instant;
use vipcast_host::sockopt;

/// The delay between lease expiry and a watchdog reset, which gives the session time to act first.
pub(crate) const GRACE: Duration = Duration::from_millis(100);

/// The capacity of the registration queue. It exceeds the number of peers, as all may connect before the thread runs.
/// If the thread stops, the queue fills and new sessions are rejected rather than left unguarded.
const REGISTRATION_QUEUE: usize = 1024;

/// A handle to the watchdog thread, which exits once all handles and guards are dropped.
#[derive(Clone, Debug)]
pub(crate) struct Watchdog {
    // Drop order matters: `registrations` must be gone when `waker` wakes the thread.
    registrations: SyncSender<Registration>,
    waker: WakeOnDrop,
}

/// The thread's eventfd. Wakes the thread on drop, so that it can check whether to exit.
#[derive(Clone, Debug)]
struct WakeOnDrop(Arc<OwnedFd>);

/// A monitored connection.
#[derive(Debug)]
struct GuardedSocket {
    /// A duplicate descriptor, because the session's may be closed and its number reused at any time.
    socket: OwnedFd,
    /// Whether the watchdog has reset the connection.
    fired: AtomicBool,
}

/// The thread's view of a connection, which does not keep the socket open.
#[derive(Debug)]
struct Registration {
    guarded: Weak<GuardedSocket>,
    timer: Arc<OwnedFd>,
}

/// A connection's registration with the watchdog. Dropping it ends monitoring and closes the duplicate descriptor.
#[derive(Debug)]
pub(crate) struct Guard {
    // Drop order matters, as in `Watchdog`.
    guarded: Arc<GuardedSocket>,
    timer: Arc<OwnedFd>,
    _waker: WakeOnDrop,
}

impl Watchdog {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if a descriptor or the thread cannot be created.
    pub(crate) fn start() -> io::Result<Self> {
        let (registration_tx, registrations) = sync_channel(REGISTRATION_QUEUE);
        let wakeup = Arc::new(eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?);
        let worker = WatchdogThread { registrations, connections: Vec::new(), wakeup: wakeup.clone() };
        thread::Builder::new().name("watchdog".into()).spawn(|| worker.run())?;
        Ok(Self { registrations: registration_tx, waker: WakeOnDrop(wakeup) })
    }

    /// Registers a connection, initially without a deadline.
    ///
    /// # Errors
    /// Fails if a descriptor cannot be created or the thread no longer accepts registrations.
    pub(crate) fn guard(&self, socket: &impl AsFd) -> io::Result<Guard> {
        let socket = rustix::io::fcntl_dupfd_cloexec(socket, 0)?;
        let guarded = Arc::new(GuardedSocket { socket, fired: AtomicBool::new(false) });
        let timer = Arc::new(timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?);
        let registration = Registration { guarded: Arc::downgrade(&guarded), timer: timer.clone() };
        self.registrations.try_send(registration).map_err(|_| io::Error::other("the watchdog has stopped"))?;
        // The thread must add the timer to those that it waits for.
        self.waker.wake();
        Ok(Guard { guarded, timer, _waker: self.waker.clone() })
    }
}

impl WakeOnDrop {
    fn wake(&self) {
        // Fails only if the counter is full, in which case a wakeup is already pending.
        let _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.wake();
    }
}

impl GuardedSocket {
    fn reset(&self) {
        // Do not log here, as that could block the watchdog. The session logs the reset, so the flag must be set before
        // it sees the socket error.
        let has_fired_before = self.fired.swap(true, Ordering::SeqCst);
        if !has_fired_before {
            let _ = sockopt::reset(&self.socket);
        }
    }
}

impl Guard {
    /// Sets the earliest lease expiry among the connection's routes, or `None` if none expires. Must be called *before*
    /// the routes are written.
    pub(crate) fn set(&self, until: Option<Instant>) {
        // Zero disarms the timer.
        let at = until.map_or(Duration::ZERO, |until| (until + GRACE).since_boot());
        let it_value =
            Timespec { tv_sec: i64::try_from(at.as_secs()).unwrap_or(i64::MAX), tv_nsec: i64::from(at.subsec_nanos()) };
        let spec = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        if timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec).is_err() {
            // Cannot happen with a valid time. Losing the session is safer than missing a deadline.
            self.guarded.reset();
        }
    }

    /// Whether the watchdog reset this connection.
    #[must_use]
    pub(crate) fn fired(&self) -> bool {
        self.guarded.fired.load(Ordering::SeqCst)
    }
}

/// The state of the watchdog thread.
struct WatchdogThread {
    /// The connections that have not been added to `connections` yet.
    registrations: Receiver<Registration>,
    connections: Vec<Registration>,
    wakeup: Arc<OwnedFd>,
}

impl WatchdogThread {
    fn run(mut self) {
        loop {
            let is_needed = self.update_connections();
            if !is_needed {
                return;
            }
            self.reset_overdue();
            self.sleep();
        }
    }

    /// Adds new connections and removes closed ones. Returns false once no handles or connections remain.
    fn update_connections(&mut self) -> bool {
        let has_handles = loop {
            match self.registrations.try_recv() {
                Ok(connection) => self.connections.push(connection),
                Err(TryRecvError::Empty) => break true,
                Err(TryRecvError::Disconnected) => break false,
            }
        };
        // Only a connection's `Guard` keeps it alive.
        self.connections.retain(|connection| connection.guarded.strong_count() > 0);
        has_handles || !self.connections.is_empty()
    }

    fn reset_overdue(&self) {
        for connection in &self.connections {
            // Setting a timer clears its count, so only the current deadline can show here.
            let has_expired = take_count(&connection.timer);
            if has_expired && let Some(guarded) = connection.guarded.upgrade() {
                guarded.reset();
            }
        }
    }

    /// Blocks until a timer expires, a connection is registered, or a handle or guard is dropped.
    fn sleep(&self) {
        let timers = self.connections.iter().map(|connection| &connection.timer);
        let mut fds: Vec<PollFd<'_>> = timers.chain([&self.wakeup]).map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
        // The loop rechecks everything after any wakeup, including a signal.
        let _ = poll(&mut fds, None);
        take_count(&self.wakeup);
    }
}

/// Clears the counter of a timerfd or eventfd, and returns whether it was set.
fn take_count(fd: &OwnedFd) -> bool {
    rustix::io::read(fd, &mut [0_u8; 8]).is_ok()
}

#[cfg(test)]
mod tests;
