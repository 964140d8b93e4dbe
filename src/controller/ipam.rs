//! IP address management for Services: allocation from pools and by DHCP.

#[cfg(feature = "daemon")]
mod allocator;
#[cfg(feature = "daemon")]
mod dhcp;
pub(crate) mod pool;
pub(super) mod record;

#[cfg(feature = "daemon")]
pub use {allocator::Allocator, dhcp::DhcpLeaser};
