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

/// Answers Neighbor Solicitations on one link.
#[derive(Debug)]
pub(crate) struct NdpResponder {
    index: u32,
    mac: Mac,
    /// A raw ICMPv6 socket. tokio has no type for one, and `UdpSocket` makes the same system calls.
    socket: UdpSocket,
    /// The sockets that have joined the solicited-node groups of the targets.
    memberships: Vec<Memberships>,
}

/// A socket that only holds multicast memberships.
#[derive(Debug)]
struct Memberships {
    socket: Socket,
    /// The number of targets in each group. Addresses with the same low 24 bits share a group.
    groups: BTreeMap<Ipv6Addr, usize>,
}

impl Memberships {
    /// Joins a group for its first target.
    fn join(&mut self, group: Ipv6Addr, index: u32) -> io::Result<()> {
        self.socket.join_multicast_v6(&group, index)?;
        self.groups.insert(group, 1);
        Ok(())
    }
}

impl NdpResponder {
    pub(super) fn open(index: u32, mac: Mac) -> io::Result<Self> {
        let socket = UdpSocket::from_std(ndp_socket(index, ndp::NEIGHBOR_SOLICITATION)?.into())?;
        Ok(Self { index, mac, socket, memberships: Vec::new() })
    }

    /// Receives the solicitations for one more target. A failure leaves the other targets unaffected.
    pub(crate) fn join(&mut self, target: Ipv6Addr) -> io::Result<()> {
        let group = ndp::solicited_node(target);
        if let Some(targets) = self.memberships.iter_mut().find_map(|memberships| memberships.groups.get_mut(&group)) {
            *targets += 1;
            return Ok(());
        }

        if let Some(with_room) =
            self.memberships.iter_mut().find(|memberships| memberships.groups.len() < GROUPS_PER_SOCKET)
        {
            return with_room.join(group, self.index);
        }

        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None)?;
        let mut memberships = Memberships { socket, groups: BTreeMap::new() };
        memberships.join(group, self.index)?;
        self.memberships.push(memberships);
        Ok(())
    }

    /// Undoes [`Self::join`].
    pub(crate) fn leave(&mut self, target: Ipv6Addr) -> io::Result<()> {
        let group = ndp::solicited_node(target);
        for memberships in &mut self.memberships {
            let Some(targets) = memberships.groups.get_mut(&group) else { continue };
            *targets -= 1;
            if *targets == 0 {
                memberships.groups.remove(&group);
                memberships.socket.leave_multicast_v6(&group, self.index)?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn failed_join_keeps_existing_groups() {
        const MISSING_INTERFACE: u32 = 0x7fff_ffff;
        let groups = BTreeMap::from([(ndp::solicited_node("2001:db8::1".parse().unwrap()), 1)]);
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None).unwrap();
        let mut responder = NdpResponder {
            index: MISSING_INTERFACE,
            mac: Mac::UNKNOWN,
            // A raw socket would require privileges, and `join` does not use this one.
            socket: UdpSocket::bind("127.0.0.1:0").await.unwrap(),
            memberships: vec![Memberships { socket, groups: groups.clone() }],
        };

        responder.join("2001:db8::2".parse().unwrap()).unwrap_err();

        let remaining: Vec<_> = responder.memberships.iter().map(|memberships| &memberships.groups).collect();
        assert_eq!(remaining, [&groups]);
    }
}
