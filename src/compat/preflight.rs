//! `vipcast check`.

pub use crate::commands::preflight::{Check, Inspection, Verdict};
