//! Equinix Metal (formerly Packet): BGP neighbour discovery and Elastic IP assignment.
//!
//! `answers` interprets responses and `fault` classifies errors; both are pure. [`Metal`] sends the requests.

#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon calls the API"))]
mod answers;
#[cfg(feature = "daemon")]
mod client;
mod fault;
#[cfg(feature = "daemon")]
mod follower;

pub use answers::{Assignment, Device};
#[cfg(feature = "daemon")]
pub use client::{Assignments, Metal};
pub use fault::{Again, Fault, pause};
#[cfg(feature = "daemon")]
pub(super) use follower::Follower;
