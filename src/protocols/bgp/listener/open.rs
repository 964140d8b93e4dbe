//! Opens one listening socket, with its options and TCP-MD5 keys.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};

use super::bindings::validated_key;
use crate::host::sockopt;
use crate::protocols::bgp::error::Error;
use crate::protocols::bgp::gtsm::MAX_TTL;
use crate::protocols::bgp::settings::PeerSettings;
use crate::protocols::bgp::socket;

/// The kernel's accept backlog.
const BACKLOG: i32 = 32;

/// A socket that listens at this address, with the keys of these peers.
pub(super) fn listen(address: SocketAddr, peers: &[&PeerSettings]) -> Result<Socket, Error> {
    let listen_error = |step, source| Error::Listen { at: address, step, source };
    let domain = Domain::for_address(address);
    let socket = Socket::new(domain, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))
        .map_err(|source| listen_error("open the listening socket", source))?;
    set_options(&socket, address).map_err(|source| listen_error("set options on the listening socket", source))?;
    // The keys precede `listen`, so that no unsigned connection is accepted in between.
    for peer in peers {
        set_key(&socket, peer)?;
    }

    socket.bind(&address.into()).map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => Error::PortInUse(address),
        io::ErrorKind::PermissionDenied => Error::PortDenied(address),
        _ => listen_error("bind the listening socket", source),
    })?;
    socket.listen(BACKLOG).map_err(|source| match source.kind() {
        // SO_REUSEADDR lets two sockets bind the address, so the conflict may only appear here.
        io::ErrorKind::AddrInUse => Error::PortInUse(address),
        _ => listen_error("listen", source),
    })?;
    Ok(socket)
}

fn set_options(socket: &Socket, address: SocketAddr) -> io::Result<()> {
    // Connections of a previous process may still be in TIME_WAIT.
    socket.set_reuse_address(true)?;
    // RFC 5082 §3: segments sent before the peer is identified use TTL 255, which every peer accepts.
    if address.is_ipv4() {
        socket.set_ttl_v4(MAX_TTL.into())?;
        socket.set_tos_v4(socket::TRAFFIC_CLASS)?;
        // The address may be assigned later, for example by DHCP; that must not prevent startup.
        socket.set_freebind_v4(true)
    } else {
        socket.set_only_v6(true)?;
        socket.set_unicast_hops_v6(MAX_TTL.into())?;
        socket.set_tclass_v6(socket::TRAFFIC_CLASS)?;
        socket.set_freebind_v6(true)
    }
}

/// Installs the peer's TCP-MD5 key, if it has one.
pub(super) fn set_key(socket: &Socket, peer: &PeerSettings) -> Result<(), Error> {
    let Some((address, password)) = validated_key(peer)? else { return Ok(()) };
    sockopt::set_md5_key(socket, address, password).map_err(|error| Error::Md5Refused(peer.key(), error))
}
