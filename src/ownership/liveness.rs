//! Connects the failure detector of [`vipcast_ownership_core::liveness`] to its thread, its sockets and the daemon.

mod auth;
mod client;
mod incident;
mod neighbor_probe;
mod path;
mod sockets;
mod startup;
mod thread;
mod uplink_probe;

pub(crate) use client::Client;
pub use client::{Liveness, Summary};
pub use incident::Incident;
pub use startup::start;
