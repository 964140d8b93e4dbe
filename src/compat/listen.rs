//! Binds listening sockets, and retries while a port is in use.
//!
//! Preserves the released `vipcast::listen` by re-exporting `host::listen` under the released names.

pub use crate::host::listen::{bind_with_retry as at, wildcard as everywhere};
