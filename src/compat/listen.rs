//! Binds listening sockets, and retries while a port is in use.

pub use crate::host::listen::{at, everywhere};
