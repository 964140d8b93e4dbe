//! The watchdog: an OS thread that resets any connection whose routes are still advertised [`GRACE`] after they
//! expired.
//!
//! It shares no runtime, lock or logger with the sessions, so a hung task or runtime cannot keep a route alive. It
//! sleeps without a timer while nothing is advertised; otherwise its timer fires at most once per lease period.
//!
//! ```text
//! session: store `until`; wake the thread if that is earlier than its published deadline
//! thread:  find the earliest deadline, publish it, check again, sleep
//! ```
//! Each side writes its own value before reading the other's, so no wakeup is lost.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
};

use crate::base::clock;
use crate::base::time::Instant;
use crate::host::sockopt;

/// The delay between lease expiry and a watchdog reset, which gives the session time to act first.
pub const GRACE: Duration = Duration::from_millis(100);

/// The capacity of the registration queue. It exceeds the number of peers, as all may connect before the thread runs.
/// If the thread stops, the queue fills and new sessions are rejected rather than left unguarded.
const NEW_CONNECTIONS: usize = 1024;

/// The sentinel for no deadline, in nanoseconds since boot.
const NEVER: u64 = u64::MAX;

/// A handle to the watchdog thread, which exits once all handles and guards are dropped.
#[derive(Clone, Debug)]
pub struct Watchdog {
    // Drop order matters: `connections` must be gone when `waker` wakes the thread.
    connections: SyncSender<Weak<Guarded>>,
    waker: WakeOnDrop,
}

/// Wakes the thread on drop, so that it can check whether to exit.
#[derive(Clone, Debug)]
struct WakeOnDrop(Arc<Alarm>);

/// The thread's wakeup state.
#[derive(Debug)]
struct Alarm {
    /// The thread's current deadline, in nanoseconds since boot.
    armed: AtomicU64,
    wake: OwnedFd,
}

/// A monitored connection.
#[derive(Debug)]
struct Guarded {
    /// A duplicate descriptor, because the session's may be closed and its number reused at any time.
    socket: OwnedFd,
    /// The earliest lease expiry, in nanoseconds since boot.
    until: AtomicU64,
    fired: AtomicBool,
}

/// A connection's registration with the watchdog. Dropping it ends monitoring and closes the duplicate descriptor.
#[derive(Debug)]
pub struct Guard {
    // Drop order matters, as in `Watchdog`.
    guarded: Arc<Guarded>,
    waker: WakeOnDrop,
}

impl Watchdog {
    /// Starts the thread.
    ///
    /// # Errors
    /// Fails if a descriptor or the thread cannot be created.
    pub fn start() -> io::Result<Self> {
        let (connections, new) = sync_channel(NEW_CONNECTIONS);
        let wake = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        let alarm = Arc::new(Alarm { armed: AtomicU64::new(NEVER), wake });
        let worker = WatchdogThread { new, connections: Vec::new(), alarm: alarm.clone(), timer };
        thread::Builder::new().name("watchdog".into()).spawn(|| worker.run())?;
        Ok(Self { connections, waker: WakeOnDrop(alarm) })
    }

    /// Registers a connection, initially without a deadline.
    ///
    /// # Errors
    /// Fails if the descriptor cannot be duplicated or the thread no longer accepts registrations.
    pub fn guard(&self, socket: &impl std::os::fd::AsFd) -> io::Result<Guard> {
        let socket = rustix::io::fcntl_dupfd_cloexec(socket, 0)?;
        let guarded = Arc::new(Guarded { socket, until: AtomicU64::new(NEVER), fired: AtomicBool::new(false) });
        self.connections
            .try_send(Arc::downgrade(&guarded))
            .map_err(|_| io::Error::other("the watchdog has stopped"))?;
        // The thread may be sleeping without a timer. Wake it so that it drains the queue.
        self.waker.0.wake();
        Ok(Guard { guarded, waker: self.waker.clone() })
    }
}

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.wake();
    }
}

impl Alarm {
    fn wake(&self) {
        // Fails only if the counter is full, in which case a wakeup is already pending.
        let _ = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }
}

impl Guard {
    /// Sets the earliest lease expiry among the connection's routes, or `None` if none expires. Must be called *before*
    /// the routes are written.
    pub fn set(&self, until: Option<Instant>) {
        let until = until.map_or(NEVER, nanos);
        self.guarded.until.store(until, Ordering::SeqCst);
        if reset_at(until) < self.waker.0.armed.load(Ordering::SeqCst) {
            self.waker.0.wake();
        }
    }

    /// Whether the watchdog reset this connection.
    #[must_use]
    pub fn fired(&self) -> bool {
        self.guarded.fired.load(Ordering::SeqCst)
    }
}

fn nanos(instant: Instant) -> u64 {
    u64::try_from(instant.since_boot().as_nanos()).unwrap_or(NEVER)
}

fn reset_at(until: u64) -> u64 {
    until.saturating_add(u64::try_from(GRACE.as_nanos()).unwrap_or(0))
}

/// The state of the watchdog thread.
struct WatchdogThread {
    new: Receiver<Weak<Guarded>>,
    connections: Vec<Weak<Guarded>>,
    alarm: Arc<Alarm>,
    timer: OwnedFd,
}

impl WatchdogThread {
    fn run(mut self) {
        while self.update_connections() {
            let earliest = self.reset_overdue(nanos(clock::now()));
            self.alarm.armed.store(earliest, Ordering::SeqCst);
            // Check again: an update before the store above saw the old deadline and may have skipped the wakeup.
            if !self.update_connections() || self.reset_overdue(nanos(clock::now())) < earliest {
                continue;
            }
            self.sleep(earliest);
        }
    }

    /// Adds new connections and removes closed ones. Returns false once no handles or connections remain.
    fn update_connections(&mut self) -> bool {
        let open = loop {
            match self.new.try_recv() {
                Ok(connection) => self.connections.push(connection),
                Err(error) => break error == std::sync::mpsc::TryRecvError::Empty,
            }
        };
        self.connections.retain(|connection| connection.strong_count() > 0);
        open || !self.connections.is_empty()
    }

    /// Resets expired connections and returns the next deadline.
    fn reset_overdue(&self, now: u64) -> u64 {
        let mut earliest = NEVER;
        for guarded in self.connections.iter().filter_map(Weak::upgrade) {
            let at = reset_at(guarded.until.load(Ordering::SeqCst));
            if guarded.fired.load(Ordering::SeqCst) {
                continue;
            }
            if at > now {
                earliest = earliest.min(at);
                continue;
            }
            // Do not log here, as that could block the watchdog. The session logs the reset, so the flag must be set
            // before it sees the socket error.
            guarded.fired.store(true, Ordering::SeqCst);
            let _ = sockopt::reset(&guarded.socket);
        }
        earliest
    }

    fn sleep(&self, until: u64) {
        if self.arm(until).is_err() {
            // Cannot happen with a valid time. Spinning is safer than missing a deadline.
            return;
        }
        let mut fds = [PollFd::new(&self.timer, PollFlags::IN), PollFd::new(&self.alarm.wake, PollFlags::IN)];
        // The loop rechecks everything after any wakeup, including a signal.
        let _ = poll(&mut fds, None);
        let mut counter = [0; 8];
        let _ = rustix::io::read(&self.alarm.wake, &mut counter);
    }

    fn arm(&self, until: u64) -> io::Result<()> {
        // Zero disarms the timer.
        let at = if until == NEVER { Duration::ZERO } else { Duration::from_nanos(until) };
        let it_value = Timespec {
            tv_sec: i64::try_from(at.as_secs()).map_err(io::Error::other)?,
            tv_nsec: i64::from(at.subsec_nanos()),
        };
        let spec = Itimerspec { it_interval: Timespec { tv_sec: 0, tv_nsec: 0 }, it_value };
        timerfd_settime(&self.timer, TimerfdTimerFlags::ABSTIME, &spec)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests;
