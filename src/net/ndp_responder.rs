//! Answers Neighbor Solicitations for IPv6 VIPs that are bound on `lo`. The kernel answers only for addresses on the
//! receiving interface.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};

use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::lan::ndp_socket;
use crate::wire::arp::Mac;
use crate::wire::ndp;

/// Memberships count against `net.core.optmem_max`, which defaults to 20 KiB per socket before Linux 6.9.
const GROUPS_PER_SOCKET: usize = 128;
/// Room for a solicitation with the link-layer address and nonce options.
const READ_LENGTH: usize = 64;

/// Answers for a fixed set of addresses on one link.
#[derive(Debug)]
pub(crate) struct NdpResponder {
    index: u32,
    mac: Mac,
    targets: BTreeSet<Ipv6Addr>,
    /// A raw ICMPv6 socket, which has the same datagram interface.
    socket: UdpSocket,
    _memberships: Vec<Socket>,
}

impl NdpResponder {
    pub(super) fn open(index: u32, mac: Mac, targets: BTreeSet<Ipv6Addr>) -> io::Result<Self> {
        let socket = UdpSocket::from_std(ndp_socket(index, ndp::NEIGHBOR_SOLICITATION)?.into())?;
        let groups: BTreeSet<Ipv6Addr> = targets.iter().copied().map(ndp::solicited_node).collect();
        let join = |groups: &[Ipv6Addr]| {
            let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
            groups.iter().try_for_each(|group| socket.join_multicast_v6(group, index)).map(|()| socket)
        };
        let memberships = Vec::from_iter(groups).chunks(GROUPS_PER_SOCKET).map(join).collect::<io::Result<_>>()?;
        Ok(Self { index, mac, targets, socket, _memberships: memberships })
    }

    pub(crate) const fn targets(&self) -> &BTreeSet<Ipv6Addr> {
        &self.targets
    }

    /// Answers for the targets that are still owned, until the socket fails. Cancel-safe.
    pub(crate) async fn serve(&self, is_owned: impl Fn(Ipv6Addr) -> bool) -> io::Error {
        let mut buffer = [0; READ_LENGTH];
        loop {
            let (length, source) = match self.socket.recv_from(&mut buffer).await {
                Ok((length, SocketAddr::V6(source))) => (length, *source.ip()),
                Ok((_, SocketAddr::V4(_))) => continue,
                Err(error) => return error,
            };
            let target = buffer.get(..length).and_then(ndp::solicitation_target);
            if let Some(target) = target.filter(|target| self.targets.contains(target) && is_owned(*target)) {
                let (destination, reply) = ndp::solicitation_reply(source, target, self.mac);
                // The neighbor retransmits if the reply is lost.
                let _ = self.socket.try_send_to(&reply, SocketAddrV6::new(destination, 0, 0, self.index).into());
            }
        }
    }
}
