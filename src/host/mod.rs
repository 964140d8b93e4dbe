//! The local kernel: netlink, nftables and sockets.

pub(crate) mod listen;
#[cfg(test)]
pub(crate) mod namespace;
pub(crate) mod net;
pub(crate) mod sockopt;
