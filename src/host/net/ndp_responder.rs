//! Answers Neighbor Solicitations for IPv6 VIPs that are bound on `lo` or as routes. The kernel answers only for
//! addresses on the receiving interface.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};

use socket2::{Domain, Socket, Type};
use tokio::net::UdpSocket;

use super::packet_socket::ndp_socket;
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
    memberships: Vec<Memberships>,
}

/// A socket that only holds multicast memberships.
#[derive(Debug)]
struct Memberships {
    socket: Socket,
    /// The number of targets in each group.
    groups: BTreeMap<Ipv6Addr, usize>,
}

impl NdpResponder {
    pub(super) fn open(index: u32, mac: Mac) -> io::Result<Self> {
        let socket = UdpSocket::from_std(ndp_socket(index, ndp::NEIGHBOR_SOLICITATION)?.into())?;
        Ok(Self { index, mac, socket, memberships: Vec::new() })
    }

    /// Receives the solicitations for one more target.
    pub(crate) fn join(&mut self, target: Ipv6Addr) -> io::Result<()> {
        let group = ndp::solicited_node(target);
        if let Some(targets) = self.memberships.iter_mut().find_map(|held| held.groups.get_mut(&group)) {
            *targets += 1;
            return Ok(());
        }

        let free = self.memberships.iter().position(|held| held.groups.len() < GROUPS_PER_SOCKET);
        let mut held = match free {
            Some(position) => self.memberships.swap_remove(position),
            None => Memberships { socket: Socket::new(Domain::IPV6, Type::DGRAM, None)?, groups: BTreeMap::new() },
        };
        held.socket.join_multicast_v6(&group, self.index)?;
        held.groups.insert(group, 1);
        self.memberships.push(held);
        Ok(())
    }

    /// Undoes [`Self::join`].
    pub(crate) fn leave(&mut self, target: Ipv6Addr) -> io::Result<()> {
        let group = ndp::solicited_node(target);
        for held in &mut self.memberships {
            let Some(targets) = held.groups.get_mut(&group) else { continue };
            *targets -= 1;
            if *targets == 0 {
                held.groups.remove(&group);
                held.socket.leave_multicast_v6(&group, self.index)?;
            }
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
