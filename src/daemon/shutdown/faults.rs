//! Fault injection for the testbed, which sends a signal to make vipcast hang or crash.
//!
//! The signals have an effect only in builds with the feature `test-faults`.

use tokio::signal::unix::{SignalKind, signal};

use super::FORCED_EXIT_CODE;

/// The number of tasks that an injected hang blocks. It exceeds the number of worker threads.
const HANGING_TASKS: usize = 16;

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

/// Fault injection for test builds: blocks every runtime thread on SIGUSR2. Never returns.
pub async fn hang_on_demand() {
    wait_for_fault_signal(SignalKind::user_defined2()).await;
    tracing::warn!(event = "fault_hang", "fault injection: hanging the runtime");
    for _ in 0..HANGING_TASKS {
        tokio::spawn(async { hang() });
    }
    hang();
}

fn hang() {
    loop {
        std::thread::park();
    }
}

/// Fault injection for test builds: returns on SIGALRM, which requests an exit when this node next leads. Never returns
/// in other builds.
pub async fn death_on_demand() {
    wait_for_fault_signal(SignalKind::alarm()).await;
    tracing::warn!(event = "fault_exit", "fault injection: exiting at the next term");
}

/// Ends the process as SIGKILL would: nothing is withdrawn, unbound or released.
pub fn die() -> ! {
    std::process::exit(FORCED_EXIT_CODE)
}
