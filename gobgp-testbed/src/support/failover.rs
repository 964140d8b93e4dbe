//! Nodes with heartbeats, on a LAN or in racks, and the clients that observe their failovers.

pub(crate) mod client;
pub(crate) mod fixture;
pub(crate) mod racks;
pub(crate) mod setups;
pub(crate) mod stale_routes;
pub(crate) mod status;
