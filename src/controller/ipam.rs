//! IP address management for Services: allocation from pools and by DHCP.

mod allocator;
mod dhcp;
pub(super) mod ledger;
mod recording;
pub mod source;
pub mod usage;

pub(crate) use {allocator::Allocator, dhcp::DhcpLeaser};

#[cfg(test)]
pub(crate) mod tests;
