//! Exponential backoff with jitter (RFC 4271 §10).
//!
//! Preserves the released `vipcast::backoff` by re-exporting `base::backoff`.

pub use crate::base::backoff::{Backoff, FIRST, Jitter, LONGEST, part};
