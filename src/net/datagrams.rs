//! UDP on a link, beside the host's own addresses and sockets: as DHCP needs it, whose client may run here too.

use std::io;
use std::net::IpAddr;
use std::num::NonZeroU32;

use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::Mac;
use super::lan::{DROP, IF_EQUAL, LOAD_BYTE, TAKE, link_address, received, watched};
use crate::wire::udp::{Datagram, UDP};

/// ETH_P_IP and ETH_P_IPV6.
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
/// More operations of the kernel's packet filter: load two octets, also after a header of the length that was loaded.
const LOAD_HALF: u16 = 0x28;
const LOAD_HALF_AFTER: u16 = 0x48;
const HEADER_LENGTH: u16 = 0xb1;
/// The longest packet that is read whole.
const LONGEST: usize = 1500;

/// Those of one family that come to one port.
#[derive(Debug)]
pub struct Datagrams {
    index: u32,
    kind: u16,
    socket: AsyncFd<Socket>,
}

impl Datagrams {
    /// On the link with this index. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Without CAP_NET_RAW, or when the link has gone.
    pub fn open(index: u32, is_v6: bool, port: u16) -> io::Result<Self> {
        let kind = if is_v6 { IPV6 } else { IPV4 };
        let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking().cloexec(), None)?;
        // Before it is bound it hears nothing.
        socket.attach_filter(&only_to(port, is_v6))?;
        socket.bind(&link_address(kind, index, Mac::UNKNOWN))?;
        Ok(Self { index, kind, socket: watched(socket)? })
    }

    /// Sends one to everybody on the link, or to those who listen to a group.
    ///
    /// # Errors
    /// When the link does not take it.
    pub fn send(&self, datagram: &Datagram<'_>) -> io::Result<()> {
        let to = link_address(self.kind, self.index, mac_of_group(datagram.to.ip()));
        self.socket.get_ref().send_to(&datagram.encode(), &to).map(drop)
    }

    /// Sends an IPv4 datagram to one host. The kernel chooses the next hop on this link and resolves its MAC address.
    pub(crate) fn send_unicast_v4(&self, datagram: &Datagram<'_>) -> io::Result<()> {
        let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::from(libc::IPPROTO_RAW)))?;
        socket.bind_device_by_index_v4(NonZeroU32::new(self.index))?;
        socket.send_to(&datagram.encode(), &datagram.to.into()).map(drop)
    }

    /// What came, once there is something. Cancel-safe.
    ///
    /// # Errors
    /// When the link has gone.
    pub async fn received(&self) -> io::Result<Vec<Vec<u8>>> {
        let packets = received(&self.socket, LONGEST).await?;
        Ok(packets.iter().filter_map(|packet| Some(Datagram::decode(packet)?.payload.to_vec())).collect())
    }
}

/// The Ethernet address of a multicast group (RFC 2464 §7); in IPv4 everybody's.
fn mac_of_group(address: IpAddr) -> Mac {
    match address {
        IpAddr::V4(_) => Mac::BROADCAST,
        IpAddr::V6(v6) => {
            let [.., a, b, c, d] = v6.octets();
            Mac([0x33, 0x33, a, b, c, d])
        }
    }
}

/// UDP to this port.
fn only_to(port: u16, is_v6: bool) -> Vec<SockFilter> {
    let is = |value: u16, else_skip| SockFilter::new(IF_EQUAL, 0, else_skip, value.into());
    match is_v6 {
        true => {
            let port_at = SockFilter::new(LOAD_HALF, 0, 0, 42);
            vec![SockFilter::new(LOAD_BYTE, 0, 0, 6), is(UDP.into(), 3), port_at, is(port, 1), TAKE, DROP]
        }
        false => {
            // The IPv4 header's length is in its first octet.
            let (header, port_at) =
                (SockFilter::new(HEADER_LENGTH, 0, 0, 0), SockFilter::new(LOAD_HALF_AFTER, 0, 0, 2));
            vec![SockFilter::new(LOAD_BYTE, 0, 0, 9), is(UDP.into(), 4), header, port_at, is(port, 1), TAKE, DROP]
        }
    }
}
