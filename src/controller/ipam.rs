//! IP address management for Services: allocation from pools and by DHCP.

#[cfg(feature = "daemon")]
mod allocator;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon allocates"))]
pub(super) mod choice;
#[cfg(feature = "daemon")]
mod dhcp;
#[cfg(feature = "daemon")]
pub(super) mod ledger;
pub(crate) mod node_addresses;
pub(crate) mod pool;
pub(crate) mod pools;
pub(super) mod record;
#[cfg(feature = "daemon")]
mod recording;
pub(super) mod renumbering;
#[cfg(feature = "daemon")]
pub(crate) mod source;
#[cfg(feature = "daemon")]
pub(crate) mod usage;

#[cfg(feature = "daemon")]
pub(crate) use {allocator::Allocator, dhcp::DhcpLeaser};
