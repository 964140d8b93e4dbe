//! Runs the state machines of [`vipcast_ownership_core`]: the election's tasks and stores, health checks, heartbeats,
//! and the records of placement.
//!
//! Its result is a grant. It neither binds nor announces an address.

pub mod claims;
pub mod drain;
pub mod election;
pub mod health;
mod kube_vip;
pub mod liveness;
pub mod paxos;
pub mod peering;
pub mod placement;
pub mod stale_routes;
pub mod status_page;
