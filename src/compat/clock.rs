//! The CLOCK_BOOTTIME clock and its timers.

pub use crate::base::clock::{Timer, now, sleep_until, wall};
