//! Decides which node serves an address: elections, placement, failure detection and health.

pub(crate) mod claims;
#[cfg(feature = "daemon")]
pub(crate) mod drain;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod legacy;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon sends heartbeats"))]
pub(crate) mod liveness;
pub(crate) mod paxos;
#[cfg(feature = "daemon")]
pub(crate) mod peering;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon places Services"))]
pub(crate) mod placement;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon places Services"))]
pub(crate) mod session;
#[cfg(feature = "daemon")]
pub(crate) mod shutdown_order;
#[cfg(feature = "daemon")]
pub(crate) mod stale_routes;
#[cfg(feature = "daemon")]
pub(crate) mod status_page;
