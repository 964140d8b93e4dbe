//! Kernel interfaces that neither socket2 nor rustix wraps: TCP-MD5 keys, the send queue length, local addresses, the
//! TTL of a datagram and thread scheduling. BGP and BFD contain no other unsafe code.
#![expect(unsafe_code, reason = "kernel interfaces without a safe wrapper; each block says why it is sound")]

pub(crate) mod datagram;
pub(crate) mod scheduling;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd};
use std::ptr;

use secrecy::{ExposeSecret, SecretString};
use tokio::runtime::{Handle, RuntimeFlavor};

/// The longest key (`TCP_MD5SIG_MAXKEYLEN`), in bytes.
pub const MAX_KEY_LENGTH: usize = 80;

/// `struct tcp_md5sig` of `linux/tcp.h`.
#[repr(C, align(8))]
struct TcpMd5Sig {
    /// A `struct sockaddr_storage`.
    address: [u8; 128],
    flags: u8,
    prefix_len: u8,
    key_len: u16,
    interface: libc::c_int,
    key: [u8; MAX_KEY_LENGTH],
}

const _: () = assert!(size_of::<TcpMd5Sig>() == 216, "the kernel's struct tcp_md5sig is 216 bytes");

/// Sets the TCP-MD5 key (RFC 2385) for segments to and from `peer`. The socket must be of the peer's family.
///
/// # Errors
/// Returns `InvalidInput` if the key is empty or longer than [`MAX_KEY_LENGTH`] bytes, otherwise the OS error.
pub fn set_md5_key(socket: &impl AsFd, peer: IpAddr, key: &SecretString) -> io::Result<()> {
    let secret = key.expose_secret().as_bytes();
    match secret.len() {
        1..=MAX_KEY_LENGTH => put_md5_key(socket, peer, secret),
        _ => Err(io::Error::from(io::ErrorKind::InvalidInput)),
    }
}

/// Removes the TCP-MD5 key for `peer`. Connections that were already accepted keep theirs.
///
/// # Errors
/// Returns `NotFound` if no key is set, otherwise the OS error.
pub fn remove_md5_key(socket: &impl AsFd, peer: IpAddr) -> io::Result<()> {
    // A zero-length key deletes the entry.
    put_md5_key(socket, peer, &[])
}

/// `secret` has at most [`MAX_KEY_LENGTH`] bytes.
fn put_md5_key(socket: &impl AsFd, peer: IpAddr, secret: &[u8]) -> io::Result<()> {
    let mut key = [0; MAX_KEY_LENGTH];
    for (slot, byte) in key.iter_mut().zip(secret) {
        *slot = *byte;
    }
    let option = TcpMd5Sig {
        address: socket_address(peer),
        flags: 0,
        prefix_len: 0,
        key_len: u16::try_from(secret.len()).map_err(io::Error::other)?,
        interface: 0,
        key,
    };
    set(socket, libc::IPPROTO_TCP, libc::TCP_MD5SIG_EXT, &option)
}

/// A socket option value: plain data with every byte initialised.
///
/// # Safety
/// The type must have no padding.
unsafe trait Plain {}

// SAFETY: the fields of this `repr(C)` struct fill it: 128 + 1 + 1 + 2 + 4 + 80 bytes are the 216 asserted above.
unsafe impl Plain for TcpMd5Sig {}
// SAFETY: an integer has no padding.
unsafe impl Plain for libc::c_int {}
// SAFETY: an array of integers has no padding.
unsafe impl Plain for [u32; 8] {}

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

/// Encodes a `sockaddr_in` or `sockaddr_in6` with port 0.
fn socket_address(address: IpAddr) -> [u8; 128] {
    let (family, offset, octets) = match address {
        IpAddr::V4(v4) => (libc::AF_INET, 4, v4.octets().to_vec()),
        IpAddr::V6(v6) => (libc::AF_INET6, 8, v6.octets().to_vec()),
    };
    // Both constants fit in 16 bits.
    let family = u16::try_from(family).unwrap_or_default().to_ne_bytes();
    let mut storage = [0; 128];
    for (to, from) in storage.iter_mut().zip(family) {
        *to = from;
    }
    for (to, from) in storage.iter_mut().skip(offset).zip(octets) {
        *to = from;
    }
    storage
}

/// Restricts a raw ICMPv6 socket to these message types (RFC 3542 §3.2).
///
/// # Errors
/// Returns the error from `setsockopt`.
pub fn filter_icmpv6(socket: &impl AsFd, types: &[u8]) -> io::Result<()> {
    /// ICMPV6_FILTER of `linux/icmpv6.h`: one bit per type, set to block it.
    const FILTER: libc::c_int = 1;
    let mut blocked = [u32::MAX; 8];
    for kind in types {
        if let Some(word) = blocked.get_mut(usize::from(kind / 32)) {
            *word &= !(1 << (kind % 32));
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

/// A local address and its netmask.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAddress {
    /// The interface that the address is assigned to.
    pub interface: String,
    /// The address.
    pub address: IpAddr,
    /// Its netmask.
    pub netmask: IpAddr,
}

/// Lists this host's addresses. The call can block for seconds on the kernel's RTNL lock, so on a multi-threaded
/// runtime other tasks are moved off this thread.
///
/// # Errors
/// Returns the error from `getifaddrs`.
pub fn local_addresses() -> io::Result<Vec<LocalAddress>> {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(list_addresses),
        _ => list_addresses(),
    }
}

fn list_addresses() -> io::Result<Vec<LocalAddress>> {
    let mut head: *mut libc::ifaddrs = ptr::null_mut();
    // SAFETY: `head` is valid for writing a pointer.
    if unsafe { libc::getifaddrs(&raw mut head) } != 0 {
        return Err(io::Error::last_os_error());
    }

    let mut found = Vec::new();
    let mut next = head;
    // SAFETY: getifaddrs made this list; each entry is valid until freeifaddrs below, and the list ends in null.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.ifa_next;
        // SAFETY: each pointer is null or points to a socket address of the size implied by its family.
        let (address, netmask) = unsafe { (ip(entry.ifa_addr), ip(entry.ifa_netmask)) };
        if let (Some(address), Some(netmask)) = (address, netmask) {
            // SAFETY: `ifa_name` is a NUL-terminated string.
            let name = unsafe { std::ffi::CStr::from_ptr(entry.ifa_name) };
            let name = name.to_string_lossy();
            // For an IPv4 address with a label (`eth0:1`) the name is the label.
            let interface = name.split(':').next().unwrap_or_default().to_owned();
            found.push(LocalAddress { interface, address, netmask });
        }
    }

    // SAFETY: `head` came from getifaddrs, is freed once, and nothing borrowed from it is left.
    unsafe { libc::freeifaddrs(head) };
    Ok(found)
}

/// The IP address in a socket address, if it is one.
///
/// # Safety
/// `address` must be null or point to a socket address of the size implied by its family.
unsafe fn ip(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: `as_ref` handles null, and the caller guarantees that any other pointer is valid.
    let family = libc::c_int::from(unsafe { address.as_ref() }?.sa_family);
    match family {
        libc::AF_INET => {
            // SAFETY: an AF_INET address is a sockaddr_in, and the read requires no alignment.
            let v4 = unsafe { address.cast::<libc::sockaddr_in>().read_unaligned() };
            Some(IpAddr::V4(Ipv4Addr::from_bits(u32::from_be(v4.sin_addr.s_addr))))
        }
        libc::AF_INET6 => {
            // SAFETY: an AF_INET6 address is a sockaddr_in6, and the read requires no alignment.
            let v6 = unsafe { address.cast::<libc::sockaddr_in6>().read_unaligned() };
            Some(IpAddr::V6(Ipv6Addr::from(v6.sin6_addr.s6_addr)))
        }
        _ => None,
    }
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
