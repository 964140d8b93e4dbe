//! Answers Neighbor Solicitations for IPv6 VIPs that are bound on `lo` or as routes. The kernel answers only for
//! addresses on the receiving interface.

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

/// Answers for addresses on one link.
#[derive(Debug)]
pub(crate) struct NdpResponder {
    index: u32,
    mac: Mac,
    /// A raw ICMPv6 socket, which has the same datagram interface.
    socket: UdpSocket,
    /// Sockets that only hold multicast memberships, each with its groups.
    memberships: Vec<(Socket, BTreeSet<Ipv6Addr>)>,
}

impl NdpResponder {
    pub(super) fn open(index: u32, mac: Mac) -> io::Result<Self> {
        let socket = UdpSocket::from_std(ndp_socket(index, ndp::NEIGHBOR_SOLICITATION)?.into())?;
        Ok(Self { index, mac, socket, memberships: Vec::new() })
    }

    /// Joins and leaves groups so that solicitations for these targets are received.
    pub(crate) fn listen_for(&mut self, targets: impl Iterator<Item = Ipv6Addr>) -> io::Result<()> {
        let mut missing: BTreeSet<Ipv6Addr> = targets.map(ndp::solicited_node).collect();
        for (socket, groups) in &mut self.memberships {
            for group in groups.extract_if(.., |group| !missing.remove(group)) {
                socket.leave_multicast_v6(&group, self.index)?;
            }
        }
        for group in missing {
            let free = self.memberships.iter().position(|(_, groups)| groups.len() < GROUPS_PER_SOCKET);
            let (socket, mut groups) = match free {
                Some(position) => self.memberships.swap_remove(position),
                None => (Socket::new(Domain::IPV6, Type::DGRAM, None)?, BTreeSet::new()),
            };
            socket.join_multicast_v6(&group, self.index)?;
            groups.insert(group);
            self.memberships.push((socket, groups));
        }
        Ok(())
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
            if let Some(target) = target.filter(|target| is_owned(*target)) {
                let (destination, reply) = ndp::solicitation_reply(source, target, self.mac);
                // The neighbor retransmits if the reply is lost.
                let _ = self.socket.try_send_to(&reply, SocketAddrV6::new(destination, 0, 0, self.index).into());
            }
        }
    }
}
