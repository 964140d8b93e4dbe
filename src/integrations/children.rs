//! Starts child processes, and reaps the orphans that vipcast inherits as PID 1 of a container.
//!
//! Waiting for any process also collects the exit statuses of vipcast's own children. They are therefore all started
//! here, and the reaper keeps their statuses for them.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{self, ChildStdout, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, RawPid, WaitOptions, wait};

/// The reaper polls, because a handler for SIGCHLD would interrupt the system calls of other threads.
const REAP_INTERVAL: Duration = Duration::from_secs(2);
/// The interval while a child is being started.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// It is global because the kernel's list of children is. The lock is never held during a call that blocks.
static CHILDREN: Mutex<Children> = Mutex::new(Children { starting: 0, statuses: BTreeMap::new() });

struct Children {
    /// The number of children whose process ID is not known yet.
    starting: usize,
    /// Every [`Child`], with its exit status if the reaper has collected it.
    statuses: BTreeMap<RawPid, Option<ExitStatus>>,
}

impl Children {
    fn lock() -> MutexGuard<'static, Self> {
        CHILDREN.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Collects all processes that have exited, and returns the delay before the next call.
    fn reap(&mut self) -> Duration {
        if self.starting > 0 {
            return RETRY_INTERVAL;
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            self.record_exit(pid, ExitStatus::from_raw(status.as_raw()));
        }
        REAP_INTERVAL
    }

    fn record_exit(&mut self, pid: Pid, status: ExitStatus) {
        if let Some(entry) = self.statuses.get_mut(&pid.as_raw_pid()) {
            *entry = Some(status);
        }
    }
}

/// Does the job of an init process.
pub async fn reap_orphans() -> Infallible {
    loop {
        let delay = Children::lock().reap();
        tokio::time::sleep(delay).await;
    }
}

/// A child process whose exit status is safe from the reaper.
pub(super) struct Child(process::Child);

impl Child {
    /// Blocks.
    pub(super) fn spawn(command: &mut Command) -> io::Result<Self> {
        Children::lock().starting += 1;
        let result = command.spawn();
        let mut children = Children::lock();
        children.starting -= 1;
        let child = Self(result?);
        children.statuses.insert(child.pid().as_raw_pid(), None);
        Ok(child)
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_child(&self.0)
    }

    pub(super) const fn take_stdout(&mut self) -> Option<ChildStdout> {
        self.0.stdout.take()
    }

    /// The exit status, or `None` while the process runs.
    pub(super) fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        let children = Children::lock();
        match children.statuses.get(&self.pid().as_raw_pid()) {
            Some(Some(status)) => Ok(Some(*status)),
            Some(None) | None => self.0.try_wait(),
        }
    }

    /// Kills the process if it still runs, and blocks until it is gone.
    pub(super) fn kill(mut self) {
        if matches!(self.try_wait(), Ok(None)) {
            // These fail if the reaper is faster.
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        Children::lock().statuses.remove(&self.pid().as_raw_pid());
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::waitpid;

    use super::*;

    #[test]
    fn a_child_that_the_reaper_collects_keeps_its_exit_status() {
        let mut child = Child::spawn(Command::new("/bin/sh").args(["-c", "exit 3"])).unwrap();
        // Waiting for any process would take the children of other tests.
        let (pid, status) = waitpid(Some(child.pid()), WaitOptions::empty()).unwrap().unwrap();
        Children::lock().record_exit(pid, ExitStatus::from_raw(status.as_raw()));
        assert_eq!(child.try_wait().unwrap().unwrap().code(), Some(3));
        drop(child);
        assert!(!Children::lock().statuses.contains_key(&pid.as_raw_pid()));
    }
}
