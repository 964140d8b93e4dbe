//! The CLOCK_BOOTTIME clock and its timers.
//!
//! Tokio's timers use CLOCK_MONOTONIC, which stops during suspend. These use a CLOCK_BOOTTIME timerfd, so deadlines
//! that pass during suspend fire immediately on resume.

use std::io;
use std::time::{Duration, SystemTime};

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;

use vipcast_base::time::Instant;

/// Returns the current time.
#[must_use]
pub fn now() -> Instant {
    let time = clock_gettime(ClockId::Boottime);
    // The kernel returns no negative field.
    let secs = u64::try_from(time.tv_sec).unwrap_or(0);
    let nanos = u32::try_from(time.tv_nsec).unwrap_or(0);
    Instant::from_boot(Duration::new(secs, nanos))
}

/// Wall-clock time since the Unix epoch, for display, records and certificates. It can jump, so use [`now`] to measure
/// durations.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the one place that reads it")]
pub fn wall() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// One reusable timer. Must be used inside a tokio runtime.
#[derive(Debug)]
pub struct Timer {
    fd: AsyncFd<rustix::fd::OwnedFd>,
    /// The deadline that the kernel has. A loop mostly waits for the same one again, which then needs no system call.
    armed: Option<Instant>,
}

impl Timer {
    /// Creates a disarmed timer.
    ///
    /// # Errors
    /// Fails if the timerfd cannot be created, for example when file descriptors run out.
    pub fn new() -> io::Result<Self> {
        let fd = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
        #[expect(deprecated, reason = "an OwnedFd is the sound case; the replacement is an unsafe function")]
        let fd = AsyncFd::new(fd)?;
        Ok(Self { fd, armed: None })
    }

    /// Waits until `deadline`, or forever if it is `None`. Cancel-safe; the next call may use any deadline.
    pub async fn until(&mut self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else {
            self.disarm();
            return std::future::pending().await;
        };
        while now() < deadline {
            if self.arm(deadline).is_err() {
                // Arming fails only for an out-of-range deadline, which is treated as expired.
                return;
            }
            let Ok(mut guard) = self.fd.readable().await else { return };
            guard.clear_ready();
        }
    }

    fn arm(&mut self, deadline: Instant) -> io::Result<()> {
        if self.armed != Some(deadline) {
            self.set(deadline.since_boot())?;
            self.armed = Some(deadline);
        }
        Ok(())
    }

    /// Prevents a wakeup for a deadline that nobody waits for any more.
    fn disarm(&mut self) {
        let Some(deadline) = self.armed.take() else { return };
        if now() < deadline {
            // If this fails, the timer only fires once more.
            let _ = self.set(Duration::ZERO);
        }
    }

    /// Sets the expiry. Zero disarms the timer.
    fn set(&self, at: Duration) -> io::Result<()> {
        let spec = Itimerspec {
            it_interval: Timespec { tv_sec: 0, tv_nsec: 0 },
            it_value: Timespec {
                tv_sec: i64::try_from(at.as_secs()).map_err(io::Error::other)?,
                tv_nsec: i64::from(at.subsec_nanos()),
            },
        };
        timerfd_settime(self.fd.get_ref(), TimerfdTimerFlags::ABSTIME, &spec)?;
        Ok(())
    }
}

/// A [`Timer`] for a task that must go on without one. It is created on first use.
#[derive(Debug, Default)]
pub struct LazyTimer(Option<Timer>);

impl LazyTimer {
    /// Like [`Timer::until`].
    pub async fn until(&mut self, deadline: Option<Instant>) {
        if self.0.is_none() && deadline.is_some() {
            self.0 = Timer::new().ok();
        }
        match (&mut self.0, deadline) {
            (Some(timer), _) => timer.until(deadline).await,
            // Without a file descriptor, a timer that stops during suspend is the best available.
            (None, Some(deadline)) => tokio::time::sleep(deadline.saturating_since(now())).await,
            (None, None) => std::future::pending().await,
        }
    }
}

/// Sleeps until `deadline`. Loops that sleep often should reuse a [`Timer`].
pub async fn sleep_until(deadline: Instant) {
    LazyTimer::default().until(Some(deadline)).await;
}

/// Runs `future` until `deadline`. Returns `None` if it has not completed by then.
pub async fn timeout_at<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        output = future => Some(output),
        () = sleep_until(deadline) => None,
    }
}
