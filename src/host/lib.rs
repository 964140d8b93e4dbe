//! Reads and changes the local kernel: netlink, nftables, conntrack and socket options.
//!
//! It does not decide which addresses or routes the node should have.

pub mod listen;
#[cfg(any(test, feature = "testing"))]
pub mod namespace;
pub mod net;
pub mod sockopt;
