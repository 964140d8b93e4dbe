//! Answers Neighbor Solicitations for IPv6 VIPs that are not bound, or are bound on `lo` or as routes. The kernel
//! answers only for addresses on the receiving interface.
//!
//! It uses a packet socket. An ICMPv6 socket would miss the unicast solicitations for an address that is not bound, and
//! could not reply to a neighbor in whose subnet the node has no address.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv6Addr;

use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::unix::AsyncFd;

use super::bpf::{ACCEPT, DROP, load_u8, skip_unless_equal};
use super::packet_socket::{IPV6, receive_batch, responder_socket};
use vipcast_wire::arp::Mac;
use vipcast_wire::ndp;

/// Memberships count against `net.core.optmem_max`, which defaults to 20 KiB per socket before Linux 6.9.
const GROUPS_PER_SOCKET: usize = 128;
/// Room for an Ethernet frame. The checksum covers all options.
const READ_LENGTH: usize = 1514;
/// The offsets of the Next Header and of the ICMPv6 type in a frame.
const NEXT_HEADER_OFFSET: u32 = 20;
const ICMP_TYPE_OFFSET: u32 = 54;
/// A BPF program that accepts only Neighbor Solicitations.
const SOLICITATIONS: [SockFilter; 6] = [
    load_u8(NEXT_HEADER_OFFSET),
    skip_unless_equal(ndp::ICMPV6 as u32, 3),
    load_u8(ICMP_TYPE_OFFSET),
    skip_unless_equal(ndp::NEIGHBOR_SOLICITATION as u32, 1),
    ACCEPT,
    DROP,
];

/// Answers Neighbor Solicitations on one link.
#[derive(Debug)]
pub struct NdpResponder {
    index: u32,
    mac: Mac,
    socket: AsyncFd<Socket>,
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
        let socket = responder_socket(Type::RAW, IPV6, index, SOLICITATIONS.into())?;
        Ok(Self { index, mac, socket, memberships: Vec::new() })
    }

    /// Receives the solicitations for one more target. A failure leaves the other targets unaffected.
    pub fn join(&mut self, target: Ipv6Addr) -> io::Result<()> {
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
    pub fn leave(&mut self, target: Ipv6Addr) -> io::Result<()> {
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
    pub async fn serve(&self, is_owned: impl Fn(Ipv6Addr) -> bool) -> io::Error {
        loop {
            let frames = match receive_batch(&self.socket, READ_LENGTH).await {
                Ok(frames) => frames,
                Err(error) => return error,
            };
            for solicitation in frames.iter().filter_map(|frame| ndp::Solicitation::decode(frame)) {
                if is_owned(solicitation.target) {
                    // The neighbor retransmits if the reply is lost.
                    let _ = self.socket.get_ref().send(&solicitation.reply(self.mac));
                }
            }
            // A flood of solicitations must not keep the caller from its other work.
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{ip, isolate};
    use crate::net::packet_socket::register;
    use crate::net::testing::{index, parse};

    #[tokio::test]
    async fn failed_join_keeps_existing_groups() {
        const MISSING_INTERFACE: u32 = 0x7fff_ffff;
        let groups = BTreeMap::from([(ndp::solicited_node("2001:db8::1".parse().unwrap()), 1)]);
        let socket = Socket::new(Domain::IPV6, Type::DGRAM, None).unwrap();
        let mut responder = NdpResponder {
            index: MISSING_INTERFACE,
            mac: Mac::UNKNOWN,
            // A raw socket would require privileges, and `join` does not use this one.
            socket: register(Socket::new(Domain::IPV4, Type::DGRAM, None).unwrap()).unwrap(),
            memberships: vec![Memberships { socket, groups: groups.clone() }],
        };

        responder.join("2001:db8::2".parse().unwrap()).unwrap_err();

        let remaining: Vec<_> = responder.memberships.iter().map(|memberships| &memberships.groups).collect();
        assert_eq!(remaining, [&groups]);
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_group_is_left_with_the_last_address_that_needs_it() {
        isolate();
        ip("link add eth0 up type bridge");
        let mut responder = NdpResponder::open(index("eth0"), Mac::UNKNOWN).unwrap();
        let is_member = || ip("-6 maddress show dev eth0").contains("ff02::1:ff00:40");
        let targets = ["fd00::40", "fd01::40"].map(parse);
        for target in targets {
            responder.join(target).unwrap();
        }
        for (target, expected) in targets.into_iter().zip([true, false]) {
            responder.leave(target).unwrap();
            assert_eq!(is_member(), expected);
        }
    }
}
