//! UDP over a packet socket. It needs no IP address and does not occupy the port of the host's own DHCP client.

use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;

use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::Mac;
use super::bpf::{ACCEPT, DROP, READ_IPV4_HEADER_LENGTH, load_u8, load_u16, load_u16_after_header, skip_unless_equal};
use super::packet_socket::{link_address, receive_batch, register};
use vipcast_base::ip_version::IpVersion;
use vipcast_wire::udp::{Datagram, UDP};

/// ETH_P_IP and ETH_P_IPV6.
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const IPV4_PROTOCOL_OFFSET: u32 = 9;
const IPV6_NEXT_HEADER_OFFSET: u32 = 6;
const IPV6_HEADER_LENGTH: u32 = 40;
const UDP_DESTINATION_PORT_OFFSET: u32 = 2;
/// Longer packets are discarded.
const MAX_PACKET_LENGTH: usize = 1500;

/// A socket for the datagrams of one address family and destination port.
#[derive(Debug)]
pub struct Datagrams {
    index: u32,
    ethertype: u16,
    socket: AsyncFd<Socket>,
}

impl Datagrams {
    /// Opens the socket on the interface with this index. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If CAP_NET_RAW is missing or the interface no longer exists.
    pub fn open(index: u32, family: IpVersion, port: u16) -> io::Result<Self> {
        let ethertype = if family.is_v6() { IPV6 } else { IPV4 };
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking().cloexec(), None)?;
        // The socket receives nothing until it is bound, so no packet bypasses the filter.
        socket.attach_filter(&port_filter(port, family))?;
        socket.bind(&link_address(ethertype, index, Mac::UNKNOWN))?;
        Ok(Self { index, ethertype, socket: register(socket)? })
    }

    /// Sends an IPv4 broadcast or an IPv6 multicast datagram.
    ///
    /// # Errors
    /// If the interface is down or its queue is full.
    pub fn send(&self, datagram: &Datagram<'_>) -> io::Result<()> {
        let to = link_address(self.ethertype, self.index, destination_mac(datagram.to.ip()));
        self.socket.get_ref().send_to(&datagram.encode(), &to).map(drop)
    }

    /// Sends an IPv4 datagram to one host. The kernel chooses the next hop on this link and resolves its MAC address.
    pub fn send_unicast_v4(&self, datagram: &Datagram<'_>) -> io::Result<()> {
        let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)))?;
        socket.bind_device_by_index_v4(NonZeroU32::new(self.index))?;
        socket.send_to(&datagram.encode(), &datagram.to.into()).map(drop)
    }

    /// Waits for datagrams and returns their payloads. Cancel-safe.
    ///
    /// # Errors
    /// If the interface is down or no longer exists.
    pub async fn received(&self) -> io::Result<Vec<Vec<u8>>> {
        let packets = receive_batch(&self.socket, MAX_PACKET_LENGTH).await?;
        let datagrams = packets.iter().filter_map(|packet| Datagram::decode(packet));
        Ok(datagrams.map(|datagram| datagram.payload.to_vec()).collect())
    }
}

/// The MAC address of an IPv6 multicast group (RFC 2464 §7), or the broadcast address for IPv4.
fn destination_mac(address: IpAddr) -> Mac {
    match address {
        IpAddr::V4(_) => Mac::BROADCAST,
        IpAddr::V6(v6) => {
            let [.., a, b, c, d] = v6.octets();
            Mac([0x33, 0x33, a, b, c, d])
        }
    }
}

/// A BPF program that accepts only UDP packets to `port`.
fn port_filter(port: u16, family: IpVersion) -> Vec<SockFilter> {
    // Each failed comparison jumps to DROP.
    if family.is_v6() {
        vec![
            load_u8(IPV6_NEXT_HEADER_OFFSET),
            skip_unless_equal(UDP.into(), 3),
            load_u16(IPV6_HEADER_LENGTH + UDP_DESTINATION_PORT_OFFSET),
            skip_unless_equal(port.into(), 1),
            ACCEPT,
            DROP,
        ]
    } else {
        vec![
            load_u8(IPV4_PROTOCOL_OFFSET),
            skip_unless_equal(UDP.into(), 4),
            READ_IPV4_HEADER_LENGTH,
            load_u16_after_header(UDP_DESTINATION_PORT_OFFSET),
            skip_unless_equal(port.into(), 1),
            ACCEPT,
            DROP,
        ]
    }
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, UdpSocket};

    use super::*;
    use crate::namespace::{expect, isolate};
    use crate::net::testing::{index, lan, parse};

    #[tokio::test]
    #[ignore = "needs root"]
    async fn only_the_datagrams_to_the_port_are_received_in_both_families() {
        isolate();
        let server = lan(0).await;
        for (family, node) in [(IpVersion::V4, "10.0.0.1"), (IpVersion::V6, "fd00::1")] {
            let datagrams = Datagrams::open(index("eth0"), family, 68).unwrap();
            let sender = server.enter(|| UdpSocket::bind((family.unspecified(), 0))).unwrap();
            for port in [67_u16, 68] {
                sender.send_to(&port.to_be_bytes(), SocketAddr::new(parse(node), port)).unwrap();
            }
            assert_eq!(expect("the datagram", datagrams.received()).await.unwrap(), [[0, 68]]);
        }
    }

    #[test]
    fn a_datagram_goes_to_the_broadcast_or_the_multicast_mac_address() {
        let macs = ["255.255.255.255", "ff02::1:2"].map(|address| destination_mac(parse(address)));
        assert_eq!(macs, [Mac::BROADCAST, Mac([0x33, 0x33, 0, 1, 0, 2])]);
    }
}
