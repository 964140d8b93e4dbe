//! Decides which API server gets a request, when it is copied, and which servers are probed. Performs no I/O.
//!
//! A process has one [`Table`] of servers. Each task is a [`Caller`], and each of its requests a [`Call`]. A slow API
//! must get fewer requests than a fast one, or an overload would outlast its cause.

mod call;
mod caller;
mod retry;
mod table;

pub(crate) use call::Connection;
pub use call::{Call, Operation, Step};
pub use caller::{Caller, Class};
pub use retry::Retry;
pub use table::{Effect, PROBE_TIMEOUT, Readiness, SILENCE_CHECK_INTERVAL, SLOTS, Table};

#[cfg(test)]
mod tests;
