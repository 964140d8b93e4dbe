//! The packets that the relay sends by itself: probes to a node, and prompts to a client.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use super::{LAST_TTL, Oversize, gateway};
use crate::net::vxlan::Hop;
use vipcast_base::ip_version::IpVersion;
use vipcast_wire::udp::{checksum, octets};

/// The identifier and sequence number of a probe, and the start of its data.
const SIGNATURE: &[u8] = b"vipcast relay probe.";
/// The length of an ICMP message that fills an Ethernet frame. It tests that fragments arrive too.
const FULL_SIZE: usize = 1480;
/// An IPv4 raw socket also returns the header.
const IPV4_HEADER_LENGTH: usize = 20;
/// Bounds the work that a flood of ICMP messages causes.
const MAX_READS: usize = 256;
const ECHO_REQUEST: u8 = 8;
const ECHO_REPLY: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;
const TCP_SYN: u8 = 0x02;
const TCP_ACK: u8 = 0x10;
/// The source port of a probe's segment.
const PROBE_PORT: u16 = 49_152;

/// Tests the path to a node. The other node's kernel replies, even while its process restarts.
#[derive(Debug)]
pub struct Probe {
    hop: Hop,
    /// Receives the replies, which do not use the tunnel.
    socket: Socket,
    was_answered: bool,
}

impl Probe {
    pub fn open(hop: Hop) -> io::Result<Self> {
        let socket = raw_socket(hop.from, icmp(hop.from))?;
        socket.connect(&SocketAddr::new(hop.to, 0).into())?;
        Ok(Self { hop, socket, was_answered: false })
    }

    /// Sends a segment like a client's to each of the `services`, and then an ICMP echo request.
    ///
    /// A segment gets no reply, but sending it fails if this node's firewall drops it. There is no request then.
    pub fn send(&self, services: &[SocketAddr]) -> io::Result<()> {
        for &service in services {
            let client = SocketAddr::new(probe_source(IpVersion::of(service.ip())), PROBE_PORT);
            self.send_packet(client.ip(), service.ip(), Protocol::TCP, &tcp_header(client, service, TCP_ACK))?;
        }
        self.send_packet(self.hop.from, self.hop.to, icmp(self.hop.to), &self.request())
    }

    fn request(&self) -> Vec<u8> {
        let Hop { from, to } = self.hop;
        let message = |sum: u16| [&[echo_request(IpVersion::of(to)), 0], &sum.to_be_bytes(), SIGNATURE].concat();
        if to.is_ipv6() {
            return message(transport_checksum(from, to, Protocol::ICMPV6, &message(0)));
        }
        let mut request = message(checksum(&message(0)));
        if !self.was_answered {
            request.resize(FULL_SIZE, 0);
        }
        request
    }

    /// Routes a packet by the node's gateway instead of its destination, as `dup` does.
    fn send_packet(&self, from: IpAddr, to: IpAddr, protocol: Protocol, payload: &[u8]) -> io::Result<()> {
        let socket = raw_socket(from, Protocol::from(libc::IPPROTO_RAW))?;
        let gateway = SocketAddr::new(gateway(self.hop, IpVersion::of(to), Oversize::Fragment), 0);
        socket.send_to(&ip_packet(from, to, protocol, payload), &gateway.into()).map(drop)
    }

    /// Whether a reply has arrived since the last call.
    pub fn take_reply(&mut self) -> bool {
        let (offset, reply) = if self.hop.to.is_ipv4() { (IPV4_HEADER_LENGTH, ECHO_REPLY) } else { (0, ECHO_REPLY_V6) };
        let mut has_reply = false;
        let mut packet = [0; 64];
        for _ in 0..MAX_READS {
            let Ok(length) = (&self.socket).read(&mut packet) else { break };
            if let Some([kind, _code, _, _, rest @ ..]) = packet.get(offset..length) {
                has_reply |= *kind == reply && rest.starts_with(SIGNATURE);
            }
        }
        self.was_answered |= has_reply;
        has_reply
    }
}

/// Tests whether this process may send these packets. The error has no number, for which the wrong capability is named.
pub(super) fn check() -> io::Result<()> {
    Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)).map(drop).map_err(|error| error.kind().into())
}

/// The source of a probe's segment, which is no host: the dummy address (RFC 7600), or one of the discard prefix.
pub(in crate::net) const fn probe_source(family: IpVersion) -> IpAddr {
    match family {
        IpVersion::V4 => IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)),
        IpVersion::V6 => IpAddr::V6(Ipv6Addr::new(0x100, 0, 0, 0, 1, 0, 0, 1)),
    }
}

/// The ICMP type of a probe.
pub(in crate::net) const fn echo_request(family: IpVersion) -> u8 {
    match family {
        IpVersion::V4 => ECHO_REQUEST,
        IpVersion::V6 => ECHO_REQUEST_V6,
    }
}

const fn icmp(address: IpAddr) -> Protocol {
    if address.is_ipv4() { Protocol::ICMPV4 } else { Protocol::ICMPV6 }
}

/// An IP packet with `payload`. The kernel computes the checksum of an IPv4 header.
fn ip_packet(from: IpAddr, to: IpAddr, protocol: Protocol, payload: &[u8]) -> Vec<u8> {
    let protocol = number(protocol);
    let length = u16::try_from(payload.len()).unwrap_or(u16::MAX);
    let header = if to.is_ipv4() {
        let [high, low] = length.saturating_add(IpVersion::V4.header_length()).to_be_bytes();
        vec![0x45, 0, high, low, 0, 0, 0, 0, LAST_TTL, protocol, 0, 0]
    } else {
        let [high, low] = length.to_be_bytes();
        vec![0x60, 0, 0, 0, high, low, protocol, LAST_TTL]
    };
    [&header[..], &octets(from), &octets(to), payload].concat()
}

/// The checksum of a TCP segment or an ICMPv6 message. The pseudo-headers of both families sum to this layout's value.
fn transport_checksum(from: IpAddr, to: IpAddr, protocol: Protocol, payload: &[u8]) -> u16 {
    let length = u16::try_from(payload.len()).unwrap_or(u16::MAX);
    checksum(&[&octets(from)[..], &octets(to), &[0, number(protocol)], &length.to_be_bytes(), payload].concat())
}

fn number(protocol: Protocol) -> u8 {
    u8::try_from(i32::from(protocol)).unwrap_or_default()
}

/// A socket that sends from `source`, which need not be bound on this node.
fn raw_socket(source: IpAddr, protocol: Protocol) -> io::Result<Socket> {
    let address = SocketAddr::new(source, 0);
    let socket = Socket::new(Domain::for_address(address), Type::RAW.nonblocking(), Some(protocol))?;
    if source.is_ipv4() { socket.set_ip_transparent_v4(true) } else { socket.set_ip_transparent_v6(true) }?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// A TCP connection to a Service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Connection {
    pub(crate) client: SocketAddr,
    pub service: SocketAddr,
}

/// Makes each client send an ACK, which is answered by a reset if no node knows its connection any more. A client that
/// only receives would otherwise wait forever.
///
/// A stray SYN-ACK causes that ACK (RFC 5961, section 4), harms no connection, and creates no conntrack entry.
pub fn prompt(connections: &[Connection]) -> io::Result<()> {
    let mut by_address = BTreeMap::<IpAddr, Vec<Connection>>::new();
    for connection in connections {
        by_address.entry(connection.service.ip()).or_default().push(*connection);
    }
    for (address, connections) in by_address {
        let socket = raw_socket(address, Protocol::TCP)?;
        for connection in connections {
            // An unreachable client must not hold up the others.
            let syn_ack = tcp_header(connection.service, connection.client, TCP_SYN | TCP_ACK);
            let _ = socket.send_to(&syn_ack, &SocketAddr::new(connection.client.ip(), 0).into());
        }
    }
    Ok(())
}

/// A TCP header, with zero as the sequence and acknowledgement number and as the window.
fn tcp_header(from: SocketAddr, to: SocketAddr, flags: u8) -> Vec<u8> {
    const DATA_OFFSET: u8 = 0x50;
    let offset_and_flags = u16::from_be_bytes([DATA_OFFSET, flags]);
    let header = |sum| [from.port(), to.port(), 0, 0, 0, 0, offset_and_flags, 0, sum, 0].map(u16::to_be_bytes).concat();
    header(transport_checksum(from.ip(), to.ip(), Protocol::TCP, &header(0)))
}
