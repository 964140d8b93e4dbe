//! The composition root.
//!
//! Preserves the released `vipcast::app`. It converts the configuration and calls `daemon::app`.

use std::process::ExitCode;

use super::config::Config;
use super::convert::Released as _;

// Deprecated paths of items that moved. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use {
    super::preflight::{Check, Inspection, Verdict},
    super::reload::{Remake, read_password_file},
    crate::host::sockopt::local_addresses,
};

/// Runs the daemon until a signal stops it. `remake` rebuilds the configuration on reload.
#[must_use]
pub fn run(config: Config, remake: Remake) -> ExitCode {
    crate::daemon::app::run(config.to_internal(), remake.into_loader())
}
