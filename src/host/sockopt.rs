//! Socket options and other kernel interfaces that neither socket2 nor rustix wraps. BGP and BFD contain no other
//! unsafe code.
#![expect(unsafe_code, reason = "kernel interfaces without a safe wrapper; each block says why it is sound")]

pub mod datagram;
mod local_addresses;
mod md5;
pub mod scheduling;

use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::{io, ptr};

pub use self::local_addresses::{LocalAddress, local_addresses};
pub use self::md5::{MAX_KEY_LENGTH, remove_md5_key, set_md5_key};

/// A socket option value: plain data with every byte initialised.
///
/// # Safety
/// The type must have no padding.
unsafe trait Plain {}

// SAFETY: an integer has no padding.
unsafe impl Plain for libc::c_int {}
// SAFETY: an array of integers has no padding.
unsafe impl Plain for [u32; 8] {}

/// Calls setsockopt(2).
fn set(socket: &impl AsFd, level: libc::c_int, name: libc::c_int, value: &impl Plain) -> io::Result<()> {
    let length = libc::socklen_t::try_from(size_of_val(value)).map_err(io::Error::other)?;
    // SAFETY: the descriptor stays open during the call. `value` outlives the call and consists of `length` initialised
    // bytes. The kernel copies it and retains no pointer.
    let rc = unsafe { libc::setsockopt(socket.as_fd().as_raw_fd(), level, name, ptr::from_ref(value).cast(), length) };
    if rc == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Sets the minimum TTL or hop limit of received packets (RFC 5082 §3). `peer` selects the address family, which must
/// match the socket's. Accepted sockets inherit the listener's value.
///
/// # Errors
/// Returns the OS error, which is `ENOPROTOOPT` if the kernel lacks the option.
pub fn set_min_ttl(socket: &impl AsFd, peer: IpAddr, lowest: u8) -> io::Result<()> {
    let (level, name) = match peer {
        IpAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_MINTTL),
        IpAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT),
    };
    set(socket, level, name, &libc::c_int::from(lowest))
}

/// Restricts a raw ICMPv6 socket to these message types (RFC 3542 §3.2).
///
/// # Errors
/// Returns the error from `setsockopt`.
pub fn filter_icmpv6(socket: &impl AsFd, types: &[u8]) -> io::Result<()> {
    /// ICMPV6_FILTER of `linux/icmpv6.h`: one bit per type, set to block it.
    const FILTER: libc::c_int = 1;
    const TYPES_PER_WORD: u8 = 32;
    let mut blocked = [u32::MAX; 8];
    for kind in types {
        if let Some(word) = blocked.get_mut(usize::from(kind / TYPES_PER_WORD)) {
            *word &= !(1 << (kind % TYPES_PER_WORD));
        }
    }
    set(socket, libc::IPPROTO_ICMPV6, FILTER, &blocked)
}

/// The number of unacknowledged bytes in the send queue (`SIOCOUTQ`, tcp(7)). An unacknowledged FIN counts as one.
///
/// # Errors
/// Returns the error from `ioctl`.
pub fn unacknowledged(socket: &impl AsFd) -> io::Result<u64> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the descriptor stays open during the call. The request writes one int, and `bytes` is an int.
    let rc = unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if rc == 0 { u64::try_from(bytes).map_err(io::Error::other) } else { Err(io::Error::last_os_error()) }
}

/// Aborts a connection with a RST and discards unsent data (RFC 9293 §3.10.5, ABORT), even if other descriptors refer
/// to the socket. `shutdown` would send queued data first, and `close` has no effect while a duplicate is open, so this
/// uses Linux's `connect` to AF_UNSPEC.
///
/// # Errors
/// Returns the error from `connect` or `setsockopt`.
pub fn reset(socket: &impl AsFd) -> io::Result<()> {
    // If the connection is not established yet and cannot be aborted, closing it must not linger either.
    let linger = rustix::net::sockopt::set_socket_linger(socket, Some(std::time::Duration::ZERO));
    rustix::net::connect_unspec(socket).map_err(io::Error::from)?;
    linger.map_err(io::Error::from)
}

#[cfg(test)]
mod tests;
