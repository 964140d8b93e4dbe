//! A child process on a host, with its log, signals and exit status.

mod log;

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::host::capture;
use crate::wait::{self, Fatal};
use log::HEADER_PREFIX;

pub use log::Log;

/// The real-time priority, from 1 to 99.
const REALTIME_PRIORITY: &str = "10";
/// How many lines of its log the error about an unexpected exit includes.
const EXIT_LOG_LINES: usize = 15;

/// A running program in its own process group, killed when dropped.
#[derive(Debug)]
pub struct Process {
    /// The program and its host, for error messages.
    name: String,
    pid: Pid,
    /// Waiting needs mutable access, and scenarios hold only shared references to a process.
    child: Mutex<Child>,
    log: Log,
    /// The log offset at which this process started. An earlier process may have used the same log.
    start_offset: u64,
}

impl Process {
    /// Starts `command`, which must enter its namespace itself, and appends its stdout and stderr to `log`.
    ///
    /// # Errors
    /// If the log cannot be opened or the program not started.
    pub fn spawn(name: &str, mut command: Command, log: PathBuf) -> Result<Self> {
        let mut log_file = OpenOptions::new().create(true).append(true).open(&log)?;
        writeln!(log_file, "{HEADER_PREFIX}{name}: {command:?}")?;
        let start_offset = log_file.metadata()?.len();

        let child = command
            .stdin(Stdio::null())
            .stderr(log_file.try_clone()?)
            .stdout(log_file)
            .process_group(0)
            .spawn()
            .with_context(|| format!("failed to start {name}"))?;
        let pid = Pid::from_child(&child);
        Ok(Self { name: name.to_owned(), pid, child: Mutex::new(child), log: Log::at(log), start_offset })
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The process ID.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.pid.as_raw_nonzero().get()
    }

    /// The log file.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The log offset at which this process started, for [`Log::since`].
    #[must_use]
    pub fn start_offset(&self) -> u64 {
        self.start_offset
    }

    /// The output of this process, without that of earlier processes in the same log.
    #[must_use]
    pub fn output(&self) -> String {
        self.log.since(self.start_offset)
    }

    /// Sends a signal to the process, but not to its group.
    ///
    /// # Errors
    /// If the process has already exited.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        if let Some(status) = self.exited()? {
            bail!("{} has already exited: {status}", self.name);
        }
        kill_process(self.pid, signal).with_context(|| format!("failed to signal {}", self.name))
    }

    /// Sends SIGTERM.
    ///
    /// # Errors
    /// If the process has already exited.
    pub fn term(&self) -> Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGKILL to the process group and waits for the process to exit.
    pub fn kill(&self) {
        let mut child = self.child();
        if matches!(child.try_wait(), Ok(None)) {
            // Both can fail only if the process has just exited.
            let _ = kill_process_group(self.pid, Signal::KILL);
            let _ = child.wait();
        }
    }

    /// Freezes the whole group (SIGSTOP).
    ///
    /// # Errors
    /// If the process has already exited.
    pub fn freeze(&self) -> Result<()> {
        kill_process_group(self.pid, Signal::STOP).with_context(|| format!("failed to freeze {}", self.name))
    }

    /// Resumes the frozen group (SIGCONT).
    ///
    /// # Errors
    /// If the process has already exited.
    pub fn thaw(&self) -> Result<()> {
        kill_process_group(self.pid, Signal::CONT).with_context(|| format!("failed to thaw {}", self.name))
    }

    /// Enables real-time scheduling for all current and future threads, so that other load does not affect
    /// measurements.
    ///
    /// # Errors
    /// If the process has exited or `CAP_SYS_NICE` is missing.
    pub fn set_realtime(&self) -> Result<()> {
        let pid = self.pid().to_string();
        capture(Command::new("chrt").args(["--rr", "--all-tasks", "--pid", REALTIME_PRIORITY, &pid])).map(drop)
    }

    /// As [`Process::set_realtime`], but keeps the normal scheduling where that fails, as in some containers.
    pub(crate) fn prefer_realtime(&self) {
        let _ = self.set_realtime();
    }

    /// The exit status, if the process has exited.
    ///
    /// # Errors
    /// If the status cannot be read.
    pub fn exited(&self) -> Result<Option<ExitStatus>> {
        Ok(self.child().try_wait()?)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// If it is still running after `within`.
    pub fn wait_exit(&self, within: Duration) -> Result<ExitStatus> {
        wait::until(&format!("{} to exit", self.name), within, || self.exited()?.context("still running"))
    }

    /// Sends SIGTERM and waits for a successful exit.
    ///
    /// # Errors
    /// If the wait times out or the exit code is not 0.
    pub fn terminate(&self, within: Duration) -> Result<()> {
        self.term()?;
        let status = self.wait_exit(within)?;
        ensure!(status.code() == Some(0), "{} exited with {status}", self.name);
        Ok(())
    }

    /// Asserts that the process is running.
    ///
    /// # Errors
    /// If it has exited. The error includes the end of its log.
    pub fn alive(&self) -> Result<()> {
        match self.exited()? {
            None => Ok(()),
            Some(status) => {
                let tail = self.log.tail(EXIT_LOG_LINES);
                Err(Fatal(format!("{} exited ({status}); end of its log:\n{tail}", self.name)).into())
            }
        }
    }

    /// Resident memory in KiB (`VmRSS`).
    ///
    /// # Errors
    /// If the process has exited.
    pub fn resident_kib(&self) -> Result<u64> {
        self.memory_kib("VmRSS")
    }

    /// A field of `/proc/<pid>/status` in KiB, such as `VmRSS` or `VmHWM`.
    ///
    /// # Errors
    /// If the process has exited or the field does not exist.
    pub fn memory_kib(&self, name: &str) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()))?;
        // A line looks like "VmRSS:    1234 kB".
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let value = line.with_context(|| format!("no {name}"))?;
        Ok(value.trim().trim_end_matches(" kB").parse()?)
    }

    /// The CPU time of each live thread, by thread ID, from the scheduler's statistics.
    ///
    /// # Errors
    /// If the process has exited.
    pub fn cpu_by_thread(&self) -> Result<BTreeMap<String, Duration>> {
        let mut threads = BTreeMap::new();
        for task in std::fs::read_dir(format!("/proc/{}/task", self.pid()))? {
            let task = task?;
            // A thread may exit between the listing and the read.
            let Ok(line) = std::fs::read_to_string(task.path().join("schedstat")) else { continue };
            // The first field is the time on a CPU, in nanoseconds.
            let nanos = line.split_whitespace().next().context("schedstat is empty")?.parse()?;
            threads.insert(task.file_name().to_string_lossy().into_owned(), Duration::from_nanos(nanos));
        }
        Ok(threads)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
