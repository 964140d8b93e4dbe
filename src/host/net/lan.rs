//! Announces and probes addresses on one link with ARP and NDP, and observes the claims of other hosts.
//!
//! A *claim* is any ARP packet or Neighbor Advertisement which shows that a host uses an address.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use socket2::{SockFilter, Socket};
use tokio::io::unix::AsyncFd;

use super::bpf::{ACCEPT, DROP, load_u32, skip_if_above, skip_if_below, skip_unless_equal};
use super::packet_socket::{ARP, arp_socket, link_address, ndp_socket, receive_batch, register};
use super::{ArpResponder, NdpResponder};
use vipcast_wire::arp::{Mac, Operation, Packet};
use vipcast_wire::ndp::{self, Message};

/// Packets are truncated to this length, which covers all fields that are used.
const READ_LENGTH: usize = 64;
/// The number of addresses that fit in a BPF filter (BPF_MAXINSNS). With more, all ARP packets are received.
const MAX_FILTER_ADDRESSES: usize = 2000;
/// The offset of the sender's IP address in an ARP packet.
const SENDER_IP_OFFSET: u32 = 14;

/// How a host claims an address, from least to most informative.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClaimKind {
    /// It replied to a request.
    Answered,
    /// It sent a gratuitous announcement, or used the address as a sender.
    Announced,
    /// It sent a gratuitous ARP with a broadcast target hardware address, as kube-vip does.
    AnnouncedByKubeVip,
}

/// Another host's claim to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedClaim {
    /// The claimed address.
    pub address: IpAddr,
    /// The host's MAC address.
    pub mac: Mac,
    /// The kind of claim.
    pub claim: ClaimKind,
}

/// One packet that a node sends about an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LanPacket {
    /// A gratuitous ARP request, which RFC 5227 §3 prescribes, or an unsolicited Neighbor Advertisement.
    Announcement(IpAddr),
    /// A gratuitous ARP reply, for devices that accept only this form.
    GratuitousReply(Ipv4Addr),
    Probe(IpAddr),
}

/// ARP and NDP sockets on one link. They must be reopened if the link is recreated.
#[derive(Debug)]
pub struct Lan {
    pub index: u32,
    mac: Mac,
    arp: AsyncFd<Socket>,
    /// `None` if IPv6 is unavailable on the link.
    ndp: Option<AsyncFd<Socket>>,
}

impl Lan {
    /// Opens sockets on the link with this index and MAC address. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Without CAP_NET_RAW, or when the link has gone.
    pub fn on_link(index: u32, mac: Mac) -> io::Result<Self> {
        // No ARP packet is received until the caller names the addresses that it listens for.
        let arp = arp_socket(index, &sender_filter(&[]))?;
        let ndp = advertisement_socket(index).ok();
        Ok(Self { index, mac, arp, ndp })
    }

    /// Opens a responder for IPv6 addresses that are not bound on this link.
    pub fn ndp_responder(&self) -> io::Result<NdpResponder> {
        NdpResponder::open(self.index, self.mac)
    }

    /// Opens a responder for IPv4 addresses that are not bound on this link.
    pub fn arp_responder(&self) -> io::Result<ArpResponder> {
        ArpResponder::open(self.index, self.mac)
    }

    /// The link's index.
    pub const fn index(&self) -> u32 {
        self.index
    }

    /// Whether the sockets belong to the link with this index and MAC address.
    #[must_use]
    pub fn is_on_link(&self, index: u32, mac: Mac) -> bool {
        self.index == index && self.mac == mac
    }

    /// Retries opening the NDP socket, in case IPv6 has become available.
    pub fn reopen_ndp(&mut self) {
        if self.ndp.is_none() {
            self.ndp = advertisement_socket(self.index).ok();
        }
    }

    /// Leaves the sockets as they are if IPv6 was unavailable when they were opened.
    #[cfg(any(test, feature = "testing"))]
    pub fn close_ndp(&mut self) {
        self.ndp = None;
    }

    /// Restricts received ARP packets to these sender addresses.
    ///
    /// # Errors
    /// If the kernel rejects the filter.
    pub fn listen_for(&self, addresses: &[IpAddr]) -> io::Result<()> {
        let socket = self.arp.get_ref();
        // A filter for a few hundred addresses may exceed net.core.optmem_max.
        socket.attach_filter(&sender_filter(addresses)).or_else(|_| socket.attach_filter(&[ACCEPT]))
    }

    /// Restricts received ARP packets to the sender addresses from `first` to `last`.
    pub fn listen_between(&self, first: Ipv4Addr, last: Ipv4Addr) -> io::Result<()> {
        self.arp.get_ref().attach_filter(&sender_range_filter(first, last))
    }

    /// Sends a gratuitous ARP or an unsolicited Neighbor Advertisement. ARP is sent as both request and reply, because
    /// some devices accept only one form.
    ///
    /// # Errors
    /// If a packet cannot be sent.
    #[cfg(any(test, feature = "testing"))]
    pub fn announce(&self, address: IpAddr) -> io::Result<()> {
        self.send(LanPacket::Announcement(address))?;
        match address {
            IpAddr::V4(v4) => self.send(LanPacket::GratuitousReply(v4)),
            IpAddr::V6(_) => Ok(()),
        }
    }

    /// Sends one packet with one system call.
    pub fn send(&self, packet: LanPacket) -> io::Result<()> {
        match packet {
            LanPacket::Announcement(IpAddr::V4(v4)) => {
                self.send_arp(Packet::announcement(Operation::Request, self.mac, v4))
            }
            LanPacket::Announcement(IpAddr::V6(v6)) => {
                self.send_ndp(&ndp::neighbor_advertisement(v6, self.mac), ndp::ALL_NODES)
            }
            LanPacket::GratuitousReply(v4) => self.send_arp(Packet::announcement(Operation::Reply, self.mac, v4)),
            LanPacket::Probe(address) => self.probe(address),
        }
    }

    /// Sends an ARP probe or a Neighbor Solicitation.
    ///
    /// # Errors
    /// If the packet cannot be sent.
    pub fn probe(&self, address: IpAddr) -> io::Result<()> {
        match address {
            IpAddr::V4(v4) => self.send_arp(Packet::probe(self.mac, v4)),
            IpAddr::V6(v6) => self.send_ndp(&ndp::neighbor_solicitation(v6, self.mac), ndp::solicited_node(v6)),
        }
    }

    fn send_arp(&self, packet: Packet) -> io::Result<()> {
        let to = link_address(ARP, self.index, Mac::BROADCAST);
        self.arp.get_ref().send_to(&packet.encode(), &to).map(drop)
    }

    fn send_ndp(&self, message: &[u8], to: Ipv6Addr) -> io::Result<()> {
        let Some(socket) = &self.ndp else { return Err(io::Error::other("IPv6 is unavailable on this interface")) };
        socket.get_ref().send_to(message, &SocketAddrV6::new(to, 0, 0, self.index).into()).map(drop)
    }

    /// Collects the hosts that claim each address during `time`.
    pub async fn collect_claims(&self, time: Duration) -> BTreeMap<IpAddr, Vec<Mac>> {
        let mut hosts: BTreeMap<IpAddr, Vec<Mac>> = BTreeMap::new();
        let listen = async {
            while let Ok(claims) = self.receive_claims().await {
                for ObservedClaim { address, mac, .. } in claims {
                    let macs = hosts.entry(address).or_default();
                    if !macs.contains(&mac) {
                        macs.push(mac);
                    }
                }
            }
        };
        // The timeout is the normal end. After a socket error, the claims so far are returned.
        let _ = tokio::time::timeout(time, listen).await;
        hosts
    }

    /// Waits for claims by other hosts, which may include unrelated addresses. Cancel-safe.
    ///
    /// # Errors
    /// If the link is gone. The sockets must then be reopened.
    pub async fn receive_claims(&self) -> io::Result<Vec<ObservedClaim>> {
        let claims: Vec<ObservedClaim> = tokio::select! {
            packets = receive_batch(&self.arp, READ_LENGTH) => {
                packets?.iter().filter_map(|packet| arp_claim(packet)).collect()
            }
            messages = self.receive_ndp() => messages?.iter().filter_map(|message| ndp_claim(message)).collect(),
        };
        Ok(claims.into_iter().filter(|claim| claim.mac != self.mac).collect())
    }

    async fn receive_ndp(&self) -> io::Result<Vec<Vec<u8>>> {
        match &self.ndp {
            Some(socket) => receive_batch(socket, READ_LENGTH).await,
            None => std::future::pending().await,
        }
    }
}

/// Formats a neighbor as its MAC address, plus an IPv4 address other than `vip` if the ARP cache has one.
#[must_use]
pub fn describe_host(mac: Mac, vip: IpAddr) -> String {
    let table = std::fs::read_to_string("/proc/self/net/arp").unwrap_or_default();
    let mac = mac.to_string();
    let mut addresses = table.lines().filter_map(|line| arp_cache_address(line, &mac));
    match addresses.find(|address| *address != vip) {
        Some(address) => format!("{mac} ({address})"),
        None => mac.clone(),
    }
}

/// The IP address in a line of `/proc/net/arp`, if the entry has this MAC address.
fn arp_cache_address(line: &str, mac: &str) -> Option<Ipv4Addr> {
    // The columns begin with the IP address, the hardware type, the flags and the MAC address.
    let mut columns = line.split_whitespace();
    let address = columns.next()?;
    let entry_mac = columns.nth(2)?;
    if entry_mac == mac { address.parse().ok() } else { None }
}

/// Interprets an ARP packet as its sender's claim to the sender address.
fn arp_claim(bytes: &[u8]) -> Option<ObservedClaim> {
    let packet = Packet::decode(bytes)?;
    let (mac, address) = packet.sender;
    let (target_mac, target_address) = packet.target;
    let is_gratuitous = target_address == address;

    let claim = if is_gratuitous && target_mac == Mac::BROADCAST {
        ClaimKind::AnnouncedByKubeVip
    } else if !is_gratuitous && packet.operation == Operation::Reply {
        ClaimKind::Answered
    } else {
        ClaimKind::Announced
    };
    Some(ObservedClaim { address: IpAddr::V4(address), mac, claim })
}

fn ndp_claim(bytes: &[u8]) -> Option<ObservedClaim> {
    // The socket filter has checked the hop limit.
    let Message::NeighborAdvertisement { target, mac, is_solicited } = ndp::decode(bytes, Some(ndp::HOP_LIMIT))? else {
        return None;
    };
    let claim = if is_solicited { ClaimKind::Answered } else { ClaimKind::Announced };
    Some(ObservedClaim { address: IpAddr::V6(target), mac: mac?, claim })
}

fn advertisement_socket(index: u32) -> io::Result<AsyncFd<Socket>> {
    register(ndp_socket(index, ndp::NEIGHBOR_ADVERTISEMENT)?)
}

/// A filter for ARP packets with a sender address from `first` to `last`.
const fn sender_range_filter(first: Ipv4Addr, last: Ipv4Addr) -> [SockFilter; 5] {
    // Each failed comparison jumps to DROP.
    [load_u32(SENDER_IP_OFFSET), skip_if_below(first.to_bits(), 2), skip_if_above(last.to_bits(), 1), ACCEPT, DROP]
}

/// A filter for ARP packets with one of these sender addresses.
fn sender_filter(addresses: &[IpAddr]) -> Vec<SockFilter> {
    let ipv4 = addresses.iter().filter_map(|address| match address {
        IpAddr::V4(v4) => Some(*v4),
        IpAddr::V6(_) => None,
    });
    let ipv4: Vec<Ipv4Addr> = ipv4.collect();
    if ipv4.len() > MAX_FILTER_ADDRESSES {
        return vec![ACCEPT];
    }
    let mut filter = vec![load_u32(SENDER_IP_OFFSET)];
    for address in ipv4 {
        filter.extend([skip_unless_equal(address.to_bits(), 1), ACCEPT]);
    }
    filter.push(DROP);
    filter
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{expect, isolate};
    use crate::net::testing::{NEIGHBOR_MAC, index, lan, parse};

    #[test]
    fn the_range_filter_includes_both_ends() {
        let address = |last| Ipv4Addr::new(192, 0, 2, last);
        let (sender, receiver) = std::os::unix::net::UnixDatagram::pair().unwrap();
        socket2::SockRef::from(&receiver).attach_filter(&sender_range_filter(address(5), address(9))).unwrap();
        receiver.set_nonblocking(true).unwrap();
        let passes = [4, 5, 9, 10].map(|last| {
            sender.send(&Packet::announcement(Operation::Request, Mac::UNKNOWN, address(last)).encode()).unwrap();
            receiver.recv(&mut [0; READ_LENGTH]).is_ok()
        });
        assert_eq!(passes, [false, true, true, false]);
    }

    #[test]
    fn arp_packets_are_classified_as_three_kinds_of_claim() {
        let mac = Mac([2, 0, 0, 0, 0, 1]);
        let address = Ipv4Addr::new(192, 0, 2, 7);
        let claim = |packet: Packet| arp_claim(&packet.encode()).map(|seen| (seen.address, seen.mac, seen.claim));
        let expected = |claim| Some((IpAddr::V4(address), mac, claim));
        let announcement = Packet::announcement(Operation::Request, mac, address);
        assert_eq!(claim(announcement), expected(ClaimKind::Announced));
        assert_eq!(claim(Packet::announcement(Operation::Reply, mac, address)), expected(ClaimKind::Announced));
        let request = Packet { target: (Mac::UNKNOWN, Ipv4Addr::new(192, 0, 2, 1)), ..announcement };
        assert_eq!(claim(request), expected(ClaimKind::Announced));
        assert_eq!(claim(Packet { operation: Operation::Reply, ..request }), expected(ClaimKind::Answered));
        for operation in [Operation::Request, Operation::Reply] {
            let broadcast = Packet { operation, target: (Mac::BROADCAST, address), ..announcement };
            assert_eq!(claim(broadcast), expected(ClaimKind::AnnouncedByKubeVip));
        }
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn an_advertisement_counts_only_from_another_host_and_with_the_full_hop_limit() {
        const OWN_MAC: Mac = Mac([2, 0, 0, 0, 0, 1]);
        isolate();
        let neighbor = lan(0).await;
        let own = Lan::on_link(index("eth0"), OWN_MAC).unwrap();
        for (address, mac, hops) in
            [("fd00::41", NEIGHBOR_MAC, 254), ("fd00::42", OWN_MAC, 255), ("fd00::43", NEIGHBOR_MAC, 255)]
        {
            let other = neighbor.enter(|| Lan::on_link(index("eth0"), mac)).unwrap();
            other.ndp.as_ref().unwrap().get_ref().set_multicast_hops_v6(hops).unwrap();
            other.announce(parse(address)).unwrap();
        }
        let mut claims = Vec::new();
        while claims.is_empty() {
            claims = expect("a claim", own.receive_claims()).await.unwrap();
        }
        assert_eq!(
            claims,
            [ObservedClaim { address: parse("fd00::43"), mac: NEIGHBOR_MAC, claim: ClaimKind::Announced }]
        );
    }
}
