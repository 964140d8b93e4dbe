//! TCP-MD5 signature keys (RFC 2385).

use std::net::IpAddr;
use std::os::fd::AsFd;
use std::{fs, io};

use secrecy::{ExposeSecret, SecretString};

use super::{Plain, set};

/// The longest key (`TCP_MD5SIG_MAXKEYLEN`), in bytes.
pub const MAX_KEY_LENGTH: usize = 80;

const SOCKADDR_STORAGE_LENGTH: usize = 128;

/// `struct tcp_md5sig` of `linux/tcp.h`.
#[repr(C, align(8))]
struct TcpMd5Sig {
    /// A `struct sockaddr_storage`.
    address: [u8; SOCKADDR_STORAGE_LENGTH],
    flags: u8,
    prefix_len: u8,
    key_len: u16,
    interface: libc::c_int,
    key: [u8; MAX_KEY_LENGTH],
}

const _: () = assert!(size_of::<TcpMd5Sig>() == 216, "the kernel's struct tcp_md5sig is 216 bytes");

// SAFETY: the fields of this `repr(C)` struct fill it: 128 + 1 + 1 + 2 + 4 + 80 bytes are the 216 asserted above.
unsafe impl Plain for TcpMd5Sig {}

/// Sets the TCP-MD5 key (RFC 2385) for segments to and from `peer`. The socket must be of the peer's family.
///
/// # Errors
/// Returns `InvalidInput` if the key is empty or longer than [`MAX_KEY_LENGTH`] bytes, otherwise the OS error.
/// That is `EOPNOTSUPP` in FIPS mode.
pub fn set_md5_key(socket: &impl AsFd, peer: IpAddr, key: &SecretString) -> io::Result<()> {
    let secret = key.expose_secret().as_bytes();
    match secret.len() {
        1..=MAX_KEY_LENGTH => put_md5_key(socket, peer, secret).map_err(unsupported_if_fips),
        _ => Err(io::Error::from(io::ErrorKind::InvalidInput)),
    }
}

/// In FIPS mode, recent kernels report that TCP-MD5 is unsupported. Older ones fail to allocate the hash function, and
/// report a lack of memory.
fn unsupported_if_fips(error: io::Error) -> io::Error {
    if error.raw_os_error() == Some(libc::ENOMEM) && is_fips_mode() {
        return io::Error::from_raw_os_error(libc::EOPNOTSUPP);
    }
    error
}

fn is_fips_mode() -> bool {
    fs::read_to_string("/proc/sys/crypto/fips_enabled").is_ok_and(|value| value.trim() == "1")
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

/// Encodes a `sockaddr_in` or `sockaddr_in6` with port 0.
fn socket_address(address: IpAddr) -> [u8; SOCKADDR_STORAGE_LENGTH] {
    // The offsets of `sin_addr` and `sin6_addr`.
    const V4_OFFSET: usize = 4;
    const V6_OFFSET: usize = 8;

    let family = if address.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let (offset, octets) = match address {
        IpAddr::V4(v4) => (V4_OFFSET, v4.octets().to_vec()),
        IpAddr::V6(v6) => (V6_OFFSET, v6.octets().to_vec()),
    };
    // Both families fit in 16 bits.
    let family = u16::try_from(family).unwrap_or_default().to_ne_bytes();
    let mut storage = [0; SOCKADDR_STORAGE_LENGTH];
    for (to, from) in storage.iter_mut().zip(family) {
        *to = from;
    }
    for (to, from) in storage.iter_mut().skip(offset).zip(octets) {
        *to = from;
    }
    storage
}
