//! The local kernel: netlink, nftables and sockets.

pub(crate) mod listen;
pub(crate) mod net;
pub(crate) mod sockopt;
