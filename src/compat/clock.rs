//! The CLOCK_BOOTTIME clock and its timers.
//!
//! Preserves the released `vipcast::clock` by re-exporting `base::clock`.

pub use crate::base::clock::{Timer, now, sleep_until, wall};
