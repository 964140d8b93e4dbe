//! Exponential backoff with jitter (RFC 4271 §10).

pub use crate::base::backoff::{Backoff, FIRST, Jitter, LONGEST, part};
