//! The control socket and HTTP endpoints: status queries, draining and the log level.
//!
//! ```text
//! vipcast status ─► one JSON line ─► /run/vipcast/vipcast.sock ─► server ─► Controllable ─► one JSON line ─► table
//! ```
//!
//! This module makes no decisions. `status` builds the document, and the other components execute the requests.

pub(crate) mod client;
pub(crate) mod endpoints;
pub(crate) mod idle;
pub(crate) mod location;
pub(crate) mod protocol;
pub(crate) mod running;
mod server;
mod socket;
pub(crate) mod starting;

pub(crate) use server::{CommandError, ControlServer, Controllable};

#[cfg(test)]
mod tests;
