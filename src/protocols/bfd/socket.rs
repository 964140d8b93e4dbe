//! UDP sockets that send and receive BFD control packets.

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::ops::RangeInclusive;

use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use vipcast_base::ip_version::IpVersion;
use vipcast_host::sockopt::datagram;

/// RFC 5881 §4.
const SINGLE_HOP_PORT: u16 = 3784;
/// RFC 5883 §5.
const MULTIHOP_PORT: u16 = 4784;
/// RFC 5881 §4: each session uses one fixed, unique source port from this range.
const SOURCE_PORTS: RangeInclusive<u16> = 49152..=65535;
/// The number of random source ports to try. Each is very unlikely to be in use.
const MAX_BIND_ATTEMPTS: u8 = 32;
/// DSCP CS6 (internetwork control), which routers use for BFD.
const TRAFFIC_CLASS: u32 = 0xc0;
/// RFC 5881 §5, RFC 5082: any forwarded packet has a lower TTL.
pub(super) const FULL_TTL: u8 = u8::MAX;

/// Whether a session is single hop or multihop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum HopMode {
    /// On the same link (RFC 5881): packets arrive with TTL 255.
    Single,
    /// Multihop (RFC 5883), with the minimum TTL of received packets.
    Multihop(u8),
}

impl HopMode {
    /// The minimum TTL or hop limit of received packets.
    pub(super) const fn min_ttl(self) -> u8 {
        match self {
            Self::Single => FULL_TTL,
            Self::Multihop(min_ttl) => min_ttl,
        }
    }

    const fn port(self) -> u16 {
        match self {
            Self::Single => SINGLE_HOP_PORT,
            Self::Multihop(_) => MULTIHOP_PORT,
        }
    }
}

/// The endpoints of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Path {
    /// The local address.
    pub(crate) local: IpAddr,
    /// The peer's address.
    pub(crate) remote: IpAddr,
    /// The interface index for link-local addresses, otherwise 0.
    pub(crate) scope: u32,
    /// The interface that the BGP session is bound to, if any.
    pub(crate) interface: Option<String>,
    /// Single hop or multihop.
    pub(crate) reach: HopMode,
}

impl Path {
    /// The local endpoint that receives the session's packets.
    pub(super) fn endpoint(&self) -> Endpoint {
        let local = self.local;
        let scope = self.scope;
        let interface = self.interface.clone();
        Endpoint { local, scope, interface, port: self.reach.port() }
    }

    /// Opens a transmit socket with a unique source port.
    pub(super) fn open_sender(&self) -> io::Result<Sender> {
        let endpoint = self.endpoint();
        let socket = endpoint.open()?;
        if self.local.is_ipv4() {
            socket.set_ttl_v4(FULL_TTL.into())?;
            socket.set_tos_v4(TRAFFIC_CLASS)?;
        } else {
            socket.set_unicast_hops_v6(FULL_TTL.into())?;
            socket.set_tclass_v6(TRAFFIC_CLASS)?;
        }

        let mut last_error = io::Error::from(io::ErrorKind::AddrInUse);
        for _ in 0..MAX_BIND_ATTEMPTS {
            let port = rand::random_range(SOURCE_PORTS);
            match socket.bind(&socket_address(self.local, port, self.scope)) {
                Ok(()) => return Ok(Sender { socket, to: socket_address(self.remote, endpoint.port, self.scope) }),
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => last_error = error,
                Err(error) => return Err(error),
            }
        }
        Err(last_error)
    }
}

/// Sends a session's packets.
#[derive(Debug)]
pub(super) struct Sender {
    socket: Socket,
    to: SockAddr,
}

impl Sender {
    pub(super) fn send(&self, bytes: &[u8]) -> io::Result<()> {
        self.socket.send_to(bytes, &self.to).map(drop)
    }
}

/// A local receive endpoint. Sessions with the same endpoint share a socket.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Endpoint {
    local: IpAddr,
    scope: u32,
    interface: Option<String>,
    pub(super) port: u16,
}

impl Endpoint {
    pub(super) fn open_listener(&self) -> io::Result<Listener> {
        let socket = self.open()?;
        let version = IpVersion::of(self.local);
        datagram::enable_hop_limit(&socket, version)?;
        // No SO_REUSEADDR: two BFD daemons on one port would receive each other's packets.
        socket.bind(&socket_address(self.local, self.port, self.scope))?;
        Ok(Listener { socket, version })
    }

    fn open(&self) -> io::Result<Socket> {
        let domain = Domain::for_address(SocketAddr::new(self.local, 0));
        let socket = Socket::new(domain, Type::DGRAM.nonblocking().cloexec(), Some(Protocol::UDP))?;
        if self.local.is_ipv6() {
            socket.set_only_v6(true)?;
        }
        if let Some(name) = &self.interface {
            socket.bind_device(Some(name.as_bytes()))?;
        }
        Ok(socket)
    }
}

/// A receive socket.
#[derive(Debug)]
pub(super) struct Listener {
    socket: Socket,
    version: IpVersion,
}

impl Listener {
    pub(super) const fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Whether it is bound to the interface that has this name now, and not to a deleted one.
    pub(super) fn is_on(&self, interface: &str) -> bool {
        self.socket.device().is_ok_and(|name| name.as_deref() == Some(interface.as_bytes()))
    }

    /// Receives the next queued packet.
    pub(super) fn receive(&self) -> io::Result<datagram::Datagram> {
        datagram::receive(&self.socket, self.version)
    }
}

fn socket_address(ip: IpAddr, port: u16, scope: u32) -> SockAddr {
    match ip {
        IpAddr::V4(v4) => SocketAddr::new(v4.into(), port).into(),
        IpAddr::V6(v6) => SocketAddrV6::new(v6, port, 0, scope).into(),
    }
}

#[cfg(test)]
mod tests;
