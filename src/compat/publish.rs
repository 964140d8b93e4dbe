//! Publishes values on `watch` channels, waking receivers only on a change.

pub use crate::base::publish::{change, set};
