//! The control socket and HTTP endpoints: status queries, draining and the log level.
//!
//! ```text
//! vipcast status ─► one JSON line ─► /run/vipcast/vipcast.sock ─► server ─► Controllable ─► one JSON line ─► table
//! ```
//!
//! This module makes no decisions. `status` builds the document, and the other components execute the requests.

#[cfg(feature = "daemon")]
pub(crate) mod client;
#[cfg(feature = "daemon")]
pub(crate) mod endpoints;
#[cfg(feature = "daemon")]
pub(crate) mod location;
pub(crate) mod protocol;
#[cfg(feature = "daemon")]
pub(crate) mod running;
#[cfg(feature = "daemon")]
mod server;
#[cfg(feature = "daemon")]
mod socket;
#[cfg(feature = "daemon")]
pub(crate) mod starting;

#[cfg(feature = "daemon")]
pub(crate) use server::{CommandError, ControlServer, Controllable};
