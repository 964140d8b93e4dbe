//! A host that watches the nodes' ARP packets, and sends requests to find out which node answers for an address.
//!
//! It uses a packet socket, because the kernel's neighbor table holds only 1,024 entries for all namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read as _};
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::net::{netdevice, sockopt};
use socket2::{Domain, SockAddr, Socket, Type};

use super::packet::{Kind, PACKET_LEN, Packet, broadcast_address, decode, encode_request};
use crate::host::Host;
use crate::lab::Net;
use crate::{clock, wait};

/// The size of the socket's receive buffer, which has room for all packets of a takeover, however late they are read.
const RECEIVE_BUFFER: usize = 64 << 20;
/// Requests are sent in batches of this size, so that a responder in user space can keep up.
const BATCH_SIZE: usize = 50;
/// How long to wait for the replies to one batch.
const REPLY_TIMEOUT: Duration = Duration::from_millis(200);
/// The interval between reads of the socket, which is the resolution of the measured times.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The addresses for which each node has replied, by node number.
type RepliesByNode = BTreeMap<u8, BTreeSet<Ipv4Addr>>;

/// Sends and receives ARP on one network of a host.
#[derive(Debug)]
pub struct Observer {
    socket: Socket,
    /// The destination of its requests: the broadcast address of the link.
    broadcast: SockAddr,
    net: Net,
    /// The host's number on that network, from which the sender addresses of its requests are derived.
    host_number: u8,
}

impl Observer {
    /// Starts to receive on `host`, which has this number on the data network.
    ///
    /// # Errors
    /// If the socket cannot be opened.
    pub fn start(host: &Host, number: u8) -> Result<Self> {
        Self::start_on(host, Net::Data, number)
    }

    /// Like [`Self::start`], on any network.
    pub(crate) fn start_on(host: &Host, net: Net, number: u8) -> Result<Self> {
        let (socket, broadcast) = host.in_namespace(|| {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM.nonblocking(), None)?;
            sockopt::set_socket_recv_buffer_size_force(&socket, RECEIVE_BUFFER)?;
            let broadcast = broadcast_address(netdevice::name_to_index(&socket, net.device())?);
            socket.bind(&broadcast)?;
            Ok((socket, broadcast))
        })?;
        Ok(Self { socket, broadcast, net, host_number: number })
    }

    /// Removes and returns all packets that are queued in the socket. The other methods that receive consume them too.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn take_packets(&self) -> Result<Vec<Packet>> {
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
            self.socket.send_to(&encode_request(self.net, self.host_number, *address), &self.broadcast)?;
        }
        Ok(())
    }

    /// Requests each address once, and returns the addresses for which each node replied.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn sweep(&self, addresses: &[Ipv4Addr]) -> Result<RepliesByNode> {
        self.sweep_within(addresses, REPLY_TIMEOUT)
    }

    /// Like [`Self::sweep`], and waits up to `timeout` for each reply.
    pub(crate) fn sweep_within(&self, addresses: &[Ipv4Addr], timeout: Duration) -> Result<RepliesByNode> {
        let mut replies = RepliesByNode::new();
        // Discard earlier packets.
        self.take_packets()?;
        for batch in addresses.chunks(BATCH_SIZE) {
            self.request(batch)?;
            self.collect_replies(batch, &mut replies, timeout)?;
        }
        Ok(replies)
    }

    /// Adds the replies that arrive to `replies`, until all of `batch` are answered or `timeout` has passed.
    fn collect_replies(&self, batch: &[Ipv4Addr], replies: &mut RepliesByNode, timeout: Duration) -> Result<()> {
        let sent_at = clock::now();
        while !are_answered(batch, replies) {
            sleep(POLL_INTERVAL);
            // The clock is read before the socket, so that a stall of this thread loses no reply.
            let has_timed_out = clock::since(sent_at) > timeout;
            for Packet { node, kind } in self.take_packets()? {
                if let Kind::Reply(address) = kind {
                    replies.entry(node).or_default().insert(address);
                }
            }
            if has_timed_out {
                break;
            }
        }
        Ok(())
    }

    /// Waits until `node`, and no other, replies for all addresses.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_owner(&self, node: u8, addresses: &[Ipv4Addr], within: Duration) -> Result<()> {
        wait::until(&format!("only n{node} to answer ARP for {} addresses", addresses.len()), within, || {
            let replies = self.sweep(addresses)?;
            let counts: Vec<(u8, usize)> =
                replies.iter().map(|(sender, answered_addresses)| (*sender, answered_addresses.len())).collect();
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
        let mut first_announced_at = None;
        let start = clock::now();
        while !missing.is_empty() {
            ensure!(clock::since(start) < within, "n{node} did not announce {} addresses", missing.len());
            sleep(POLL_INTERVAL);
            for packet in self.take_packets()?.into_iter().filter(|packet| packet.node == node) {
                let Kind::Announcement(address) = packet.kind else { continue };
                let was_missing = missing.remove(&address);
                if was_missing {
                    first_announced_at.get_or_insert_with(clock::now);
                }
            }
        }
        Ok((first_announced_at.context("no address to wait for")?, clock::now()))
    }

    /// The announcements and probes per second during `work`, which must not use this observer.
    ///
    /// # Errors
    /// If the socket or `work` fails.
    pub fn rate_during<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<(f64, T)> {
        let start = clock::now();
        // Discard earlier packets.
        self.take_packets()?;
        let result = work()?;
        let mut packets = self.take_packets()?;
        packets.retain(|packet| !matches!(packet.kind, Kind::Reply(_)));
        let count = f64::from(u32::try_from(packets.len())?);
        Ok((count / clock::since(start).as_secs_f64(), result))
    }
}

/// Whether some node has replied for each of the addresses.
fn are_answered(addresses: &[Ipv4Addr], replies: &RepliesByNode) -> bool {
    addresses.iter().all(|address| replies.values().any(|answered_addresses| answered_addresses.contains(address)))
}
