//! Polls for conditions. Every wait has a timeout, and its error reports the last state observed.

use std::error::Error;
use std::fmt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, anyhow};

use crate::clock;
use crate::outcome::timing;

/// A generous deadline that only detects hangs. The benchmarks measure latency.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// Limits of the polling interval. A check (a router's CLI, an API call) costs 2 to 20 ms of CPU time, and many
/// scenarios poll at once.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
const MAX_INTERVAL: Duration = Duration::from_millis(100);
/// The polling interval is the elapsed time divided by this, which limits the relative error of a measurement.
const INTERVAL_DIVISOR: u32 = 20;
/// The polling interval of [`holds`].
const INVARIANT_INTERVAL: Duration = Duration::from_millis(50);
/// How long [`promptly`] keeps waiting after its timing bound.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// An error that ends a wait immediately, such as the exit of the process that is waited for.
#[derive(Debug)]
pub struct Fatal(pub String);

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for Fatal {}

/// Polls `check` until it returns `Ok`. An `Err` means "not yet" and describes the current state.
///
/// A timeout is a correctness failure, so choose a generous one and use [`promptly`] for a tight bound.
///
/// # Errors
/// If the wait times out or `check` returns [`Fatal`].
pub fn until<T>(description: &str, timeout: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let start = clock::now();
    loop {
        match check() {
            Ok(value) => return Ok(value),
            Err(state) if clock::since(start) > timeout || state.is::<Fatal>() => {
                return Err(anyhow!("waited {:.1?} for {description}; last state: {state:#}", clock::since(start)));
            }
            Err(_) => {
                let interval = clock::since(start) / INTERVAL_DIVISOR;
                sleep(interval.clamp(MIN_INTERVAL, MAX_INTERVAL));
            }
        }
    }
}

/// Like [`until`], with a timing bound: a late success is recorded as a timing failure and the scenario continues.
///
/// # Errors
/// If the condition is still not met 30 s after the bound.
pub fn promptly<T>(description: &str, bound: Duration, check: impl FnMut() -> Result<T>) -> Result<T> {
    let start = clock::now();
    let value = until(description, bound + GRACE_PERIOD, check)?;
    let elapsed = clock::since(start);
    timing!(elapsed < bound, "waited {elapsed:.1?} for {description}; the bound is {bound:?}");
    Ok(value)
}

/// Polls an invariant for `duration`.
///
/// # Errors
/// As soon as `check` fails.
pub fn holds(description: &str, duration: Duration, mut check: impl FnMut() -> Result<()>) -> Result<()> {
    let start = clock::now();
    while clock::since(start) < duration {
        check().map_err(|state| anyhow!("{description} did not hold after {:?}: {state:#}", clock::since(start)))?;
        sleep(INVARIANT_INTERVAL);
    }
    Ok(())
}
