//! The two packets that the relay sends by itself: a probe to a node, and a prompt to a client.

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::net::{IpAddr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

use super::NAME;
use crate::host::net::vxlan::Hop;
use crate::wire::udp::{checksum, octets};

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

/// Sends ICMP echo requests through the tunnel. The other node's kernel replies, even while its process restarts.
#[derive(Debug)]
pub(crate) struct Probe {
    hop: Hop,
    /// Receives the replies, which do not use the tunnel.
    socket: Socket,
}

impl Probe {
    pub(crate) fn open(hop: Hop) -> io::Result<Self> {
        let socket = icmp_socket(hop.from)?;
        socket.connect(&SocketAddr::new(hop.to, 0).into())?;
        Ok(Self { hop, socket })
    }

    pub(crate) fn send(&self) -> io::Result<()> {
        let mut request = [&[ECHO_REQUEST_V6, 0, 0, 0], SIGNATURE].concat();
        // The kernel computes only the checksum of ICMPv6.
        if self.hop.to.is_ipv4() {
            let sum = checksum(&[&[ECHO_REQUEST, 0], SIGNATURE].concat());
            request = [&[ECHO_REQUEST, 0], &sum.to_be_bytes(), SIGNATURE].concat();
            request.resize(FULL_SIZE, 0);
        }
        let socket = icmp_socket(self.hop.from)?;
        socket.bind_device(Some(NAME.as_bytes()))?;
        socket.send_to(&request, &SocketAddr::new(self.hop.to, 0).into()).map(drop)
    }

    /// Whether a reply has arrived since the last call.
    pub(crate) fn take_reply(&self) -> bool {
        let (offset, reply) = if self.hop.to.is_ipv4() { (IPV4_HEADER_LENGTH, ECHO_REPLY) } else { (0, ECHO_REPLY_V6) };
        let mut has_reply = false;
        let mut packet = [0; 64];
        for _ in 0..MAX_READS {
            let Ok(length) = (&self.socket).read(&mut packet) else { break };
            if let Some([kind, _code, _, _, rest @ ..]) = packet.get(offset..length) {
                has_reply |= *kind == reply && rest.starts_with(SIGNATURE);
            }
        }
        has_reply
    }
}

/// Tests whether this process may send these packets. The error has no number, for which the wrong capability is named.
pub(super) fn check() -> io::Result<()> {
    Socket::new(Domain::IPV4, Type::RAW, Some(Protocol::ICMPV4)).map(drop).map_err(|error| error.kind().into())
}

fn icmp_socket(source: IpAddr) -> io::Result<Socket> {
    raw_socket(source, if source.is_ipv4() { Protocol::ICMPV4 } else { Protocol::ICMPV6 })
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
pub(crate) struct Connection {
    pub(crate) client: SocketAddr,
    pub(crate) service: SocketAddr,
}

/// Makes each client send an ACK, which is answered by a reset if no node knows its connection any more. A client that
/// only receives would otherwise wait forever.
///
/// A stray SYN-ACK causes that ACK (RFC 5961, section 4), harms no connection, and creates no conntrack entry.
pub(crate) fn prompt(connections: &[Connection]) -> io::Result<()> {
    let mut by_address = BTreeMap::<IpAddr, Vec<Connection>>::new();
    for connection in connections {
        by_address.entry(connection.service.ip()).or_default().push(*connection);
    }
    for (address, connections) in by_address {
        let socket = raw_socket(address, Protocol::TCP)?;
        for connection in connections {
            // An unreachable client must not hold up the others.
            let _ = socket.send_to(&syn_ack(connection), &SocketAddr::new(connection.client.ip(), 0).into());
        }
    }
    Ok(())
}

/// The TCP header, with zero as the sequence and acknowledgement number and as the window.
fn syn_ack(Connection { client, service }: Connection) -> Vec<u8> {
    const PROTOCOL_AND_LENGTH: [u8; 4] = [0, 6, 0, 20];
    const OFFSET_AND_FLAGS: u16 = 0x5012;
    let header =
        |sum| [service.port(), client.port(), 0, 0, 0, 0, OFFSET_AND_FLAGS, 0, sum, 0].map(u16::to_be_bytes).concat();
    let pseudo_header = [octets(service.ip()), octets(client.ip()), PROTOCOL_AND_LENGTH.to_vec()].concat();
    header(checksum(&[pseudo_header, header(0)].concat()))
}
