//! Connects the agent of [`vipcast_ownership_core::placement`] to its Leases, to heartbeats and to the shutdown.

pub mod heartbeats;
pub mod records;
pub mod shutdown;
pub(crate) mod summary;

pub use shutdown::ShutdownHandle;
pub use summary::Placements;
