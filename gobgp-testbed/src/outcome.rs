//! Classifies the result of a scenario, which decides whether the runner may retry it.
//!
//! Every error is a correctness failure, and is never retried, unless it carries the [`SetupFailed`] context, comes
//! from [`skip`], or follows a measured stall of the machine. A missed timing bound is not an error: `timing!` records
//! it and the scenario continues, so it cannot hide a safety assertion that follows.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Error, Result};

/// Whether the current scenario missed a timing bound. A worker process runs one scenario at a time.
static MISSED_BOUND: AtomicBool = AtomicBool::new(false);

/// Starts the line of a scenario's log that gives the reason for a skip.
pub(crate) const SKIP_PREFIX: &str = "skipped: ";
/// Starts the lines of a scenario's log that report a missed timing bound.
pub(crate) const TIMING_PREFIX: &str = "timing bound missed: ";
/// Starts the line of a scenario's log that reports a stall which may have starved it.
pub(crate) const STALL_PREFIX: &str = "machine stalled: ";
/// Starts the error that ends the log of a failed scenario.
pub(crate) const ERROR_PREFIX: &str = "scenario error: ";

/// Checks a latency or outage limit that a busy machine can miss. It takes the arguments of `ensure!` but does not
/// return early. Never use it for dual ownership, lease deadlines or any other safety property.
macro_rules! timing {
    ($condition:expr, $($message:tt)+) => {{
        let is_met: bool = $condition;
        if !is_met {
            $crate::outcome::record_missed_bound(format_args!($($message)+));
        }
    }};
}
pub(crate) use timing;

/// Logs a missed timing bound and marks the current scenario. Only `timing!` calls this.
pub(crate) fn record_missed_bound(message: fmt::Arguments<'_>) {
    println!("    {TIMING_PREFIX}{message}");
    MISSED_BOUND.store(true, Ordering::Relaxed);
}

/// Error context for a set-up step that does not depend on vipcast, such as starting a router or the cluster.
#[derive(Debug, Clone, Copy)]
pub struct SetupFailed;

impl fmt::Display for SetupFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("failed to set up the environment")
    }
}

/// The error of [`skip`], with its reason.
#[derive(Debug)]
struct Skip(String);

impl fmt::Display for Skip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SKIP_PREFIX}{}", self.0)
    }
}

/// Ends a scenario that this machine cannot run: `return skip("the kernel has no userfaultfd")`.
///
/// # Errors
/// Always. The runner reports the scenario as skipped.
pub fn skip<T>(reason: &str) -> Result<T> {
    Err(Error::msg(Skip(reason.to_owned())))
}

/// The result of one attempt at a scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Skipped,
    /// A correctness or safety assertion failed, or the worker crashed.
    Failed,
    /// The environment did not come up.
    SetupFailed,
    /// Every assertion held, but a timing bound was missed.
    TimingFailed,
    /// An assertion or a set-up step failed, but the machine had stalled for long enough to explain that.
    Starved,
}

impl Outcome {
    pub(crate) const ALL: [Self; 6] =
        [Self::Passed, Self::Skipped, Self::Failed, Self::SetupFailed, Self::TimingFailed, Self::Starved];

    /// Classifies the scenario that just ended and clears its missed timing bounds.
    pub(crate) fn conclude(result: &Result<()>) -> Self {
        let missed_bound = MISSED_BOUND.swap(false, Ordering::Relaxed);
        match result {
            Err(error) if error.is::<SetupFailed>() => Self::SetupFailed,
            Err(error) if !error.is::<Skip>() => Self::Failed,
            // A later skip must not hide a missed bound.
            _ if missed_bound => Self::TimingFailed,
            Err(_) => Self::Skipped,
            Ok(()) => Self::Passed,
        }
    }

    /// The outcome if the machine stalled during the scenario.
    pub(crate) const fn after_stall(self) -> Self {
        if matches!(self, Self::Failed | Self::SetupFailed) { Self::Starved } else { self }
    }

    pub(crate) const fn is_failure(self) -> bool {
        !matches!(self, Self::Passed | Self::Skipped)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Passed => "passed",
            Self::Skipped => "skipped",
            Self::Failed => "FAILED",
            Self::SetupFailed => "FAILED (set-up)",
            Self::TimingFailed => "FAILED (timing)",
            Self::Starved => "FAILED (starved)",
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use anyhow::{Context, anyhow};

    use super::*;
    use crate::wait;

    /// One test, because the missed-bound flag is process-wide.
    #[test]
    fn only_marked_failures_may_be_retried() {
        let scenario = |in_time: bool, rest: Result<()>| {
            timing!(in_time, "too slow");
            rest.context("outer context")
        };
        let conclude = |in_time, rest| Outcome::conclude(&scenario(in_time, rest));
        assert_eq!(conclude(false, Ok(())), Outcome::TimingFailed);
        assert_eq!(conclude(true, Ok(())), Outcome::Passed);
        assert_eq!(conclude(true, Err(anyhow!("dual ownership"))), Outcome::Failed);
        assert_eq!(conclude(false, Err(anyhow!("dual ownership"))), Outcome::Failed);
        assert_eq!(conclude(true, Err(anyhow!("no etcd")).context(SetupFailed)), Outcome::SetupFailed);
        assert_eq!(conclude(true, skip("no kernel support")), Outcome::Skipped);
        assert_eq!(conclude(false, skip("no kernel support")), Outcome::TimingFailed);

        let timed_out = wait::until("a route", Duration::ZERO, || Err(anyhow!("none")));
        assert_eq!(conclude(true, timed_out), Outcome::Failed);
        assert_eq!(conclude(true, wait::promptly("a route", Duration::ZERO, || Ok(()))), Outcome::TimingFailed);
    }
}
