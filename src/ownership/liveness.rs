//! Failure detection on the data path, for early takeover and holdover.
//!
//! A leader names up to two successors in its Lease and sends them heartbeats. Each acknowledgement is a promise not to
//! take over for five intervals. The leader relies on it for four, and fences itself when it has no promise left. A
//! successor claims the Lease by compare-and-swap once the promises of all successors have expired at the same time.
//!
//! ```text
//! elections, placement ─ Interest ─► Detector ─ Evidence ─► Session (Guard, Holdover)
//!                                     ▲    │
//!                      UDP, neighbor probes ▼
//! ```
//!
//! Heartbeats only supply evidence; the lease store remains the arbiter. All but `auth`, `client`, `path`,
//! `sockets` and `thread` is pure.

#[cfg(feature = "daemon")]
mod auth;
#[cfg(feature = "daemon")]
mod client;
mod contact;
pub(crate) mod detector;
mod evidence;
mod guard;
mod holdover;
pub(crate) mod message;
#[cfg(feature = "daemon")]
mod path;
mod rack;
#[cfg(feature = "daemon")]
mod sockets;
#[cfg(test)]
#[cfg(feature = "daemon")]
pub(crate) mod tests;
#[cfg(feature = "daemon")]
mod thread;

#[cfg(feature = "daemon")]
pub(crate) use client::{Client, Incident, Liveness, Summary};
pub(crate) use contact::{Contact, Group, Key};
#[cfg(feature = "daemon")]
pub(crate) use evidence::Opinion;
pub(crate) use evidence::{Evidence, Interest, Path};
pub(crate) use guard::{Guard, Protection};
pub(crate) use holdover::{AnnounceMode, Extension, Holdover, StoreHealth};
#[cfg(feature = "daemon")]
pub(crate) use path::start;
