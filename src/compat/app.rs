//! The composition root.

pub use crate::daemon::app::run;

// Deprecated paths of items that moved. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use {
    crate::commands::preflight::{Check, Inspection, Verdict},
    crate::daemon::reload::{Remake, read_password_file},
    crate::host::sockopt::local_addresses,
};
