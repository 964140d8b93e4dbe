//! Logging.

pub use crate::daemon::telemetry::{init, log_from, set_level};
