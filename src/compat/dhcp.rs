//! The DHCP client for control-plane VIPs and Service addresses.

pub use crate::protocols::dhcp::{Error, Keeper};
