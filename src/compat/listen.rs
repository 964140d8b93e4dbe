//! Binds listening sockets, and retries while a port is in use.

pub use crate::host::listen::{bind_with_retry as at, wildcard as everywhere};
