//! Signal handling. The first SIGTERM or SIGINT starts a graceful shutdown; the second exits immediately.
//!
//! The testbed sends other signals to make vipcast hang or crash. These have an effect only in builds with the feature
//! `test-faults`.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::daemon::telemetry;

/// The exit code after a second signal: 128 + SIGTERM.
const FORCED_EXIT_CODE: i32 = 143;
/// The number of tasks that an injected hang blocks. It exceeds the number of worker threads.
const HANGING_TASKS: usize = 16;

/// SIGTERM and SIGINT.
#[derive(Debug)]
pub(crate) struct Signals {
    term: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Catches the signals from now on. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel refuses the handlers.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self { term: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// The next signal's name.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.term.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Exits immediately on the next signal. The kernel closes the sessions, so routers drop the routes, but the VIPs
    /// stay bound and the lease is not released.
    pub(crate) async fn exit_at_next(mut self) {
        let name = self.next().await;
        tracing::warn!(
            signal = name,
            event = "shutdown_forced",
            "received a second signal; exiting without removing VIPs or releasing the lease"
        );
        telemetry::flush();
        std::process::exit(FORCED_EXIT_CODE);
    }
}

/// A signal that triggers an action without terminating the process.
#[derive(Debug)]
pub(crate) struct SignalStream(Signal);

impl SignalStream {
    /// SIGHUP, which reloads the configuration. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel refuses the handler.
    pub(crate) fn to_reload() -> io::Result<Self> {
        Ok(Self(signal(SignalKind::hangup())?))
    }

    /// SIGUSR1, which prints the status. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel refuses the handler.
    pub(crate) fn to_print() -> io::Result<Self> {
        Ok(Self(signal(SignalKind::user_defined1())?))
    }

    /// Waits for the next signal. Cancel-safe.
    pub(crate) async fn next(&mut self) {
        if self.0.recv().await.is_none() {
            std::future::pending().await
        }
    }
}

/// Fault injection for test builds: blocks every runtime thread on SIGUSR2. Never returns.
pub(crate) async fn hang_on_demand() {
    wait_for_fault_signal(SignalKind::user_defined2()).await;
    tracing::warn!(event = "fault_hang", "fault injection: hanging the runtime");
    for _ in 0..HANGING_TASKS {
        tokio::spawn(async { hang() });
    }
    hang();
}

/// Fault injection for test builds: returns on SIGALRM, which requests an exit when this node next leads. Never returns
/// in other builds.
pub(crate) async fn death_on_demand() {
    wait_for_fault_signal(SignalKind::alarm()).await;
    tracing::warn!(event = "fault_exit", "fault injection: exiting at the next term");
}

/// Ends the process as SIGKILL would: nothing is withdrawn, unbound or released.
pub(crate) fn die() -> ! {
    std::process::exit(FORCED_EXIT_CODE)
}

/// Waits for the signal in test builds (feature `test-faults`). Never returns in other builds.
async fn wait_for_fault_signal(kind: SignalKind) {
    if cfg!(feature = "test-faults")
        && let Ok(mut signal) = signal(kind)
    {
        signal.recv().await;
    } else {
        std::future::pending().await
    }
}

fn hang() {
    loop {
        std::thread::park();
    }
}
