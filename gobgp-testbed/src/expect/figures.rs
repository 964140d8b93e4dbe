//! Prints measured durations into a scenario's log.

use std::time::Duration;

use anyhow::Result;

use crate::clock;

/// Prints a measured duration. It is for information only and asserts nothing.
pub(crate) fn print_timing(label: &str, value: Duration) {
    println!("    figure: {label}: {} ms", value.as_millis());
}

/// Runs `action` and then `wait`. Prints and returns their total duration.
pub(crate) fn timed(
    label: &str,
    action: impl FnOnce() -> Result<()>,
    wait: impl FnOnce() -> Result<()>,
) -> Result<Duration> {
    let start = clock::now();
    action()?;
    wait()?;
    let took = clock::since(start);
    print_timing(label, took);
    Ok(took)
}
