//! Signal handling. The first SIGTERM or SIGINT starts a graceful shutdown; the second exits immediately.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The exit code after a second signal: 128 + SIGTERM.
const FORCED_EXIT_CODE: i32 = 143;

/// SIGTERM and SIGINT.
#[derive(Debug)]
pub struct Signals {
    term: Signal,
    interrupt: Signal,
}

impl Signals {
    /// Catches the signals from now on. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel refuses the handlers.
    pub fn new() -> io::Result<Self> {
        Ok(Self { term: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    /// The next signal's name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.term.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }

    /// Ends the process at the next signal, whatever it is doing: the kernel closes the sessions, routers drop the
    /// routes; addresses and the lease stay behind.
    pub async fn exit_at_next(mut self) {
        let name = self.next().await;
        tracing::warn!(
            signal = name,
            event = "shutdown_forced",
            "received a second signal; exiting without removing VIPs or releasing the lease"
        );
        crate::telemetry::flush();
        std::process::exit(FORCED_EXIT_CODE);
    }
}

/// A signal that asks for something and leaves the process running.
#[derive(Debug)]
pub struct SignalStream(Signal);

#[doc(hidden)]
#[deprecated(note = "renamed to `SignalStream`")]
pub type Wishes = SignalStream;

#[doc(hidden)]
#[deprecated(note = "use `SignalStream`")]
pub type HangUps = SignalStream;

impl SignalStream {
    #[doc(hidden)]
    #[deprecated(note = "use `to_reload`")]
    pub fn new() -> io::Result<Self> {
        Self::to_reload()
    }

    /// SIGHUP: the configuration is to be read again. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel refuses the handler.
    pub fn to_reload() -> io::Result<Self> {
        Ok(Self(signal(SignalKind::hangup())?))
    }

    /// SIGUSR1: the status is to be printed. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// When the kernel refuses the handler.
    pub fn to_print() -> io::Result<Self> {
        Ok(Self(signal(SignalKind::user_defined1())?))
    }

    /// Returns at the next one. Cancel-safe.
    pub async fn next(&mut self) {
        if self.0.recv().await.is_none() {
            std::future::pending().await
        }
    }
}

/// Returns at the first such signal where this is a test build (feature `test-faults`), else never.
async fn demand(kind: SignalKind) {
    if cfg!(feature = "test-faults")
        && let Ok(mut signal) = signal(kind)
    {
        signal.recv().await;
    } else {
        std::future::pending().await
    }
}

/// Never returns. Test builds hang the whole runtime at SIGUSR2, as a defect might: no thread of it does anything more.
pub async fn hang_on_demand() {
    demand(SignalKind::user_defined2()).await;
    tracing::warn!(event = "fault_hang", "fault injection: hanging the runtime");
    let hang = || loop {
        std::thread::park();
    };
    for _ in 0..16 {
        tokio::spawn(async move { hang() });
    }
    hang()
}

/// Never returns. Test builds: at SIGALRM this process is to die when it next becomes the holder.
pub async fn death_on_demand() {
    demand(SignalKind::alarm()).await;
    tracing::warn!(event = "fault_exit", "fault injection: exiting at the next term");
}

/// Ends the process as SIGKILL would: nothing is withdrawn, unbound or released.
pub fn die() -> ! {
    std::process::exit(FORCED_EXIT_CODE)
}
