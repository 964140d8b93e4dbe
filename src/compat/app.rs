//! The composition root.

pub use crate::daemon::app::run;

// Deprecated paths of items that moved. Rust cannot mark a re-export as deprecated.
#[doc(hidden)]
pub use {
    super::preflight::{Check, Inspection, Verdict},
    super::reload::{Remake, read_password_file},
    crate::host::sockopt::local_addresses,
};
