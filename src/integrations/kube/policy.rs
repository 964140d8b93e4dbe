//! Decides which API server gets a request, when it is copied, and which servers are probed. Performs no I/O.
//!
//! A process has one [`Table`] of servers. Each task is a [`Caller`], and each of its requests a [`Call`]. A slow API
//! must get fewer requests than a fast one, or an overload would outlast its cause.

mod call;
mod caller;
mod retry;
mod table;

use std::time::Duration;

pub(crate) use call::{Call, Connection, Operation, Step};
pub(crate) use caller::{Caller, Class};
pub(crate) use retry::Retry;
pub(crate) use table::{Effect, PROBE_TIMEOUT, Readiness, SILENCE_CHECK_INTERVAL, SLOTS, Table};

/// Why a server has not answered a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// No connection could be opened, so the request was not sent.
    Unreachable,
    /// The server has not loaded its RBAC rules yet.
    Starting,
    /// The server has asked for no further request during this time.
    Throttled(Duration),
    /// The server has rejected the account (401 or 403), which only an administrator can fix.
    Account,
    /// A server error, or a connection that broke. It may concern this request only.
    Other,
}

#[cfg(test)]
mod tests;
