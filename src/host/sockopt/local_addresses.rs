//! Lists this host's addresses with getifaddrs(3), for callers that cannot await a netlink request.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ptr;

use tokio::runtime::{Handle, RuntimeFlavor};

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

    let mut addresses = Vec::new();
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
            addresses.push(LocalAddress { interface, address, netmask });
        }
    }

    // SAFETY: `head` came from getifaddrs, is freed once, and nothing borrowed from it is left.
    unsafe { libc::freeifaddrs(head) };
    Ok(addresses)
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
