//! Instants and expiry times on CLOCK_BOOTTIME.

pub use crate::base::time::{FOREVER, Instant, LATE, Said, Until, lifetime};
