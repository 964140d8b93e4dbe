//! Decides which node serves an address: elections, placement, failure detection and health.

pub(crate) mod claims;
pub(crate) mod drain;
pub(crate) mod election;
pub(crate) mod health;
pub(crate) mod kube_vip;
pub(crate) mod liveness;
pub(crate) mod paxos;
pub(crate) mod peering;
pub(crate) mod placement;
pub(crate) mod session;
pub(crate) mod shutdown_order;
pub(crate) mod stale_routes;
pub(crate) mod status_page;
