//! Lists this host's addresses with getifaddrs(3), for callers that cannot await a netlink request.

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::SockaddrStorage;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::net::slow_calls::timed;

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
    let entries = timed(getifaddrs)?;
    Ok(entries.filter_map(|entry| local_address(&entry)).collect())
}

/// `None` for an entry without an IP address, such as that of the link itself.
fn local_address(entry: &InterfaceAddress) -> Option<LocalAddress> {
    let address = ip(entry.address.as_ref()?)?;
    let netmask = ip(entry.netmask.as_ref()?)?;
    // For an IPv4 address with a label (`eth0:1`) the name is the label.
    let interface = entry.interface_name.split(':').next()?.to_owned();
    Some(LocalAddress { interface, address, netmask })
}

fn ip(address: &SockaddrStorage) -> Option<IpAddr> {
    match address.as_sockaddr_in() {
        Some(v4) => Some(v4.ip().into()),
        None => Some(address.as_sockaddr_in6()?.ip().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loopback_address_is_listed_with_its_interface_and_netmask() {
        let address = IpAddr::from([127, 0, 0, 1]);
        let loopback = LocalAddress { interface: "lo".to_owned(), address, netmask: IpAddr::from([255, 0, 0, 0]) };
        let listed = local_addresses().unwrap();
        assert!(listed.contains(&loopback), "{listed:?}");
    }
}
