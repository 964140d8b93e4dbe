//! Many Services in ARP mode, and a host that watches and queries all their addresses.
//!
//! The host uses a packet socket, because the kernel's neighbor table holds only 1,024 entries for all namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read as _};
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::net::{netdevice, sockopt};
use socket2::{Domain, SockAddr, SockAddrStorage, Socket, Type};

use super::api::Api;
use super::service::{Service, ready_on};
use crate::host::Host;
use crate::lab::Net;
use crate::{clock, wait};

const ETH_P_ARP: u16 = 0x0806;
/// Ethernet, IPv4, and the lengths of their addresses.
const HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
/// The length of an ARP packet for Ethernet and IPv4 (RFC 826).
const PACKET_LEN: usize = 28;
const REQUEST: u8 = 1;
const REPLY: u8 = 2;
/// Holds all packets of a takeover, however late they are read.
const RECEIVE_BUFFER: usize = 64 << 20;
/// Requests are sent in batches of this size, so that a responder in user space can keep up.
const BATCH_SIZE: usize = 50;
/// How long to wait for the replies to one batch.
const REPLY_TIMEOUT: Duration = Duration::from_millis(200);

/// The address of Service `number`. It is on the data network, but outside the nodes' subnet.
#[must_use]
pub fn address(number: u32) -> Ipv4Addr {
    const PER_SUBNET: u32 = 250;

    let subnet = 1 + number / PER_SUBNET;
    let host = number % PER_SUBNET;
    Ipv4Addr::from_bits(Net::Data.v4(1).to_bits() + 256 * subnet + host)
}

/// Creates Service `number` with a ready endpoint.
///
/// # Errors
/// If the API server rejects the request.
pub fn service(api: &Api, number: u32) -> Result<Service> {
    let service = Service::at(api, &format!("crowd-{number}"), &address(number).to_string())?;
    service.set_endpoints("a", &[ready_on("n3")])?;
    Ok(service)
}

/// An ARP packet from a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packet {
    /// The node's number.
    pub node: u8,
    /// The packet's purpose.
    pub kind: Kind,
}

/// The purpose of an ARP packet, with the address that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A gratuitous request or reply.
    Announcement(Ipv4Addr),
    /// A request without a sender address.
    Probe(Ipv4Addr),
    /// A reply to a request.
    Reply(Ipv4Addr),
}

/// Sends and receives ARP on a host's data network.
#[derive(Debug)]
pub struct Observer {
    socket: Socket,
    broadcast: SockAddr,
    /// A request without its target address.
    request: Vec<u8>,
}

impl Observer {
    /// Starts to receive on `host`, which has this number on the data network.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn start(host: &Host, number: u8) -> Result<Self> {
        let (socket, broadcast) = host.in_namespace(|| {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
            sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER)?;
            let broadcast = broadcast(netdevice::name_to_index(&socket, Net::Data.device())?);
            socket.bind(&broadcast)?;
            Ok((socket, broadcast))
        })?;

        // The lab derives a host's MAC address from its network and number.
        let sender_ip = Net::Data.v4(number).octets();
        let [_, network, ..] = sender_ip;
        let sender_mac = [2, 0, 0, 0, network, number];
        let target_mac = [0; 6];
        let request = [&HEADER[..], &[0, REQUEST], &sender_mac, &sender_ip, &target_mac].concat();
        Ok(Self { socket, broadcast, request })
    }

    /// The packets that arrived since the last call of any method.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn received(&self) -> Result<Vec<Packet>> {
        let mut packets = Vec::new();
        let mut bytes = [0; PACKET_LEN];
        loop {
            match (&self.socket).read(&mut bytes) {
                Ok(_) => packets.extend(decode(bytes)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(packets),
                Err(error) => return Err(error).context("failed to receive ARP"),
            }
        }
    }

    /// Sends one request for each address.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn request(&self, addresses: &[Ipv4Addr]) -> Result<()> {
        for address in addresses {
            self.socket.send_to(&[&self.request[..], &address.octets()].concat(), &self.broadcast)?;
        }
        Ok(())
    }

    /// Requests each address once, and returns the addresses for which each node replied.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn sweep(&self, addresses: &[Ipv4Addr]) -> Result<BTreeMap<u8, BTreeSet<Ipv4Addr>>> {
        let mut replies: BTreeMap<u8, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        self.received()?;
        for batch in addresses.chunks(BATCH_SIZE) {
            self.request(batch)?;

            let sent = clock::now();
            let mut is_late = false;
            while !is_late && !are_answered(batch, &replies) {
                sleep(Duration::from_millis(1));
                is_late = clock::since(sent) > REPLY_TIMEOUT;
                for Packet { node, kind } in self.received()? {
                    if let Kind::Reply(address) = kind {
                        replies.entry(node).or_default().insert(address);
                    }
                }
            }
        }
        Ok(replies)
    }

    /// Waits until `node`, and no other, replies for all addresses.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_owner(&self, node: u8, addresses: &[Ipv4Addr], within: Duration) -> Result<()> {
        wait::until(&format!("only n{node} to answer ARP for {} addresses", addresses.len()), within, || {
            let replies = self.sweep(addresses)?;
            let counts: Vec<(u8, usize)> = replies.iter().map(|(sender, replied)| (*sender, replied.len())).collect();
            ensure!(counts == [(node, addresses.len())], "addresses by node: {counts:?}");
            Ok(())
        })
    }

    /// Waits until `node` has announced all addresses. Returns when the first and the last of them were announced.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_announced(&self, node: u8, addresses: &[Ipv4Addr], within: Duration) -> Result<(Duration, Duration)> {
        let mut missing = BTreeSet::from_iter(addresses);
        let mut first = None;
        let start = clock::now();
        while !missing.is_empty() {
            ensure!(clock::since(start) < within, "n{node} did not announce {} addresses", missing.len());
            sleep(Duration::from_millis(1));
            for packet in self.received()?.into_iter().filter(|packet| packet.node == node) {
                if let Kind::Announcement(address) = packet.kind
                    && missing.remove(&address)
                {
                    first.get_or_insert_with(clock::now);
                }
            }
        }
        Ok((first.context("no address to wait for")?, clock::now()))
    }

    /// The announcements and probes per second during `work`, which must not use this observer.
    ///
    /// # Errors
    /// If the socket or `work` fails.
    pub fn rate_during<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(f64, T)> {
        let start = clock::now();
        self.received()?;
        let result = work()?;
        let count = self.received()?.iter().filter(|packet| !matches!(packet.kind, Kind::Reply(_))).count();
        Ok((f64::from(u32::try_from(count)?) / clock::since(start).as_secs_f64(), result))
    }
}

/// Whether some node has replied for each of the addresses.
fn are_answered(addresses: &[Ipv4Addr], replies: &BTreeMap<u8, BTreeSet<Ipv4Addr>>) -> bool {
    addresses.iter().all(|address| replies.values().any(|replied| replied.contains(address)))
}

/// Returns `None` for ordinary requests, and for packets that are not from a node.
fn decode(bytes: [u8; PACKET_LEN]) -> Option<Packet> {
    let (&[_, operation], rest) = bytes.get(HEADER.len()..)?.split_first_chunk::<2>()?;
    let (sender_mac, rest) = rest.split_first_chunk::<6>()?;
    let sender = Ipv4Addr::from(*rest.first_chunk::<4>()?);
    let target = Ipv4Addr::from(*rest.last_chunk::<4>()?);
    let kind = match operation {
        _ if sender == target => Kind::Announcement(sender),
        REQUEST if sender.is_unspecified() => Kind::Probe(target),
        REPLY => Kind::Reply(sender),
        _ => return None,
    };

    // The last octet of a MAC address is the host number, which is 10 + N for node N.
    let node = sender_mac.last()?.checked_sub(10).filter(|node| (1..=3).contains(node))?;
    Some(Packet { node, kind })
}

/// The `sockaddr_ll` for broadcasting ARP on a link.
#[expect(unsafe_code, reason = "socket2 does not support sockaddr_ll")]
fn broadcast(index: u32) -> SockAddr {
    const AF_PACKET: u16 = 17;
    const LENGTH: u8 = 20;

    let family = AF_PACKET.to_ne_bytes();
    let protocol = ETH_P_ARP.to_be_bytes();
    let index = index.to_ne_bytes();
    // The index is followed by the unused hardware and packet types, the address length, and the padded address.
    let bytes = [&family[..], &protocol, &index, &[0, 0, 0, 6], &[0xff; 6], &[0; 2]].concat();

    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: the storage is larger than a `sockaddr_ll`, and any bytes are valid in it.
    unsafe { storage.view_as::<[u8; LENGTH as usize]>() }.copy_from_slice(&bytes);
    // SAFETY: the storage holds a `sockaddr_ll` of this length.
    unsafe { SockAddr::new(storage, LENGTH.into()) }
}
