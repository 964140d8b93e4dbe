//! Logging.
//!
//! Preserves the released `vipcast::telemetry` by forwarding to `daemon::telemetry`.

pub use crate::daemon::telemetry::{init, set_level};

/// Changes the log level by name, for `vipcast log`.
///
/// # Errors
/// If the name is not a level. The text follows "failed to ".
pub fn log_from(name: &str) -> Result<(), String> {
    crate::daemon::telemetry::set_level_by_name(name).map_err(|error| error.to_string())
}
