//! A socket filter that limits a wildcard TCP listener to some of the host's addresses.
//!
//! The kernel drops a SYN for any other address, so a client there gets no answer. This needs no nftables.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use socket2::{SockFilter, SockRef};

use super::bpf::{
    ACCEPT, DROP, load_u8, load_u16, load_u32, skip_far, skip_if_above, skip_if_below, skip_unless_equal,
};

/// The filter of a TCP socket starts at the TCP header. Offsets from this one refer to the IP header.
const IP_HEADER: u32 = libc::SKF_NET_OFF.cast_unsigned();
const IPV4_DESTINATION: u32 = IP_HEADER + 16;
const IPV6_DESTINATION: u32 = IP_HEADER + 24;
/// The lowest first byte of an IPv6 header, whose upper half is the version.
const IPV6_FIRST_BYTE: u32 = 0x60;

/// Some addresses, and all loopback and IPv6 link-local ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DestinationFilter {
    v4: BTreeSet<Ipv4Addr>,
    v6: BTreeSet<Ipv6Addr>,
}

impl DestinationFilter {
    pub fn new(addresses: impl IntoIterator<Item = IpAddr>) -> Self {
        let mut filter = Self { v4: BTreeSet::new(), v6: [Ipv6Addr::LOCALHOST].into() };
        for address in addresses {
            // The link of each pod can have a link-local address, and a program has no room for them all.
            if filter.allows(address) {
                continue;
            }
            match address {
                IpAddr::V4(address) => filter.v4.insert(address),
                IpAddr::V6(address) => filter.v6.insert(address),
            };
        }
        filter
    }

    pub fn allows(&self, address: IpAddr) -> bool {
        match address.to_canonical() {
            IpAddr::V4(address) => address.is_loopback() || self.v4.contains(&address),
            IpAddr::V6(address) => address.is_unicast_link_local() || self.v6.contains(&address),
        }
    }

    /// Replaces the filter of `listener`.
    ///
    /// # Errors
    /// If the kernel rejects the program, as it does for hundreds of addresses. The listener then has no filter.
    pub fn attach(&self, listener: &SockRef<'_>) -> io::Result<()> {
        let result = listener.attach_filter(&self.program());
        if result.is_err() {
            // The previous filter would drop the connections to a new address. There may be none.
            let _ = listener.detach_filter();
        }
        result
    }

    fn program(&self) -> Vec<SockFilter> {
        let for_ipv4 = self.ipv4_program();
        let ipv4_length = u32::try_from(for_ipv4.len()).unwrap_or(u32::MAX);
        let mut program = vec![load_u8(IP_HEADER), skip_if_below(IPV6_FIRST_BYTE, 1), skip_far(ipv4_length)];
        program.extend(for_ipv4);
        program.extend(self.ipv6_program());
        program
    }

    fn ipv4_program(&self) -> Vec<SockFilter> {
        // 127.0.0.0/8
        let mut program = vec![load_u8(IPV4_DESTINATION), skip_unless_equal(127, 1), ACCEPT];
        program.push(load_u32(IPV4_DESTINATION));
        for address in &self.v4 {
            program.extend([skip_unless_equal(address.to_bits(), 1), ACCEPT]);
        }
        program.push(DROP);
        program
    }

    fn ipv6_program(&self) -> Vec<SockFilter> {
        // fe80::/10
        let mut program = vec![load_u16(IPV6_DESTINATION), skip_if_below(0xfe80, 2), skip_if_above(0xfebf, 1), ACCEPT];
        for address in &self.v6 {
            let octets = address.octets();
            let (words, _) = octets.as_chunks();
            // A word that differs skips the remaining comparisons and the ACCEPT.
            for (word, (offset, skip)) in words.iter().zip([(0, 7), (4, 5), (8, 3), (12, 1)]) {
                program.push(load_u32(IPV6_DESTINATION + offset));
                program.push(skip_unless_equal(u32::from_be_bytes(*word), skip));
            }
            program.push(ACCEPT);
        }
        program.push(DROP);
        program
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{TIMEOUT, ip, isolate};

    #[test]
    fn loopback_link_local_and_listed_addresses_are_allowed_in_either_notation() {
        let filter = DestinationFilter::new(["10.0.0.1", "fd00::1"].map(|text| text.parse().unwrap()));
        for address in ["10.0.0.1", "::ffff:10.0.0.1", "fd00::1", "127.0.0.2", "::ffff:127.0.0.1", "::1", "fe80::9"] {
            assert!(filter.allows(address.parse().unwrap()), "{address}");
        }
        for address in ["10.0.0.2", "::ffff:10.0.0.2", "fd00::2", "::10.0.0.1", "169.254.0.1"] {
            assert!(!filter.allows(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn the_links_of_pods_do_not_change_the_filter() {
        let link_local = (1..500).map(|pod| IpAddr::from([0xfe80, 0, 0, 0, 0, 0, 0, pod]));
        assert_eq!(DestinationFilter::new(link_local), DestinationFilter::new([]));
    }

    #[test]
    #[ignore = "needs root"]
    fn the_kernel_drops_the_packets_to_other_addresses() {
        isolate();
        let others = ["10.0.0.2", "fd00::2", "fd00::1:0:1", "fd00:0:1::1", "fd01::1", "fec0::1"];
        let allowed = ["10.0.0.1", "fd00::1", "127.0.0.2", "::1"];
        for address in others.iter().chain(&allowed[..2]) {
            ip(&format!("route add local {address} dev lo"));
        }
        let receiver = std::net::UdpSocket::bind("[::]:80").unwrap();
        receiver.set_read_timeout(Some(TIMEOUT)).unwrap();
        let filter = DestinationFilter::new(allowed[..2].iter().map(|address| address.parse().unwrap()));
        filter.attach(&SockRef::from(&receiver)).unwrap();

        let sender = std::net::UdpSocket::bind("[::]:0").unwrap();
        for address in others.iter().chain(&allowed) {
            sender.send_to(address.as_bytes(), (*address, 80)).unwrap();
        }
        let received = allowed.map(|_| {
            let mut buffer = [0; 64];
            let length = receiver.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        });
        assert_eq!(BTreeSet::from(received), allowed.map(str::to_owned).into());
    }
}
