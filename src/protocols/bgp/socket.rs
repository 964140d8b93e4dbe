//! Creates, configures and connects the TCP socket of a session.
//!
//! All options are set before the SYN is sent, and any failure aborts the attempt, so that a session never runs without
//! its configured key, TTL or source address.
//!
//! The source address must never be a VIP, which moves to another node on failover. The kernel's choice is used unless
//! it is one.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6, UdpSocket};
use std::time::Duration;

use ipnetwork::IpNetwork;
use secrecy::{ExposeSecret, SecretString};
use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpStream;

use super::error::Error;
use super::fsm::SEND_HOLD_WITHOUT_HOLD;
use super::gtsm::MAX_TTL;
use super::settings::{LocalEnd, PeerKey};
use vipcast_host::net::{LOOPBACK_NAME, primary_name};
use vipcast_host::sockopt::{self, LocalAddress};

/// DSCP CS6 (internetwork control), which routers use for BGP.
pub(super) const TRAFFIC_CLASS: u32 = 0xc0;

/// TCP keepalive (RFC 9293 §3.8.4), the only liveness probe with a zero hold time or in OpenSent. The limit comes from
/// [`set_user_timeout`], which Linux applies instead of the probe count.
const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(10)).with_interval(Duration::from_secs(5));

// The steps of `Error::Socket` that fail because of the network, and not of the configuration.
pub(super) const STEP_FIND_ROUTE: &str = "find a route";
pub(super) const STEP_CONNECT: &str = "connect";

/// Where and how to connect.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    /// The peer.
    pub(crate) peer: SocketAddr,
    /// The TCP-MD5 key.
    pub(crate) password: Option<SecretString>,
    /// The TTL or hop limit of sent packets.
    pub(crate) ttl: u8,
    /// The minimum TTL of received packets (GTSM, RFC 5082).
    pub(crate) lowest_ttl: Option<u8>,
    /// The source address or interface.
    pub(crate) source: LocalEnd,
    /// The VRF device to which the socket is bound.
    pub(crate) vrf: Option<String>,
}

impl Target {
    /// Starts connecting. The stream becomes writable on success or failure. Must be called inside a tokio runtime.
    pub(crate) fn connect(&self, is_vip: &dyn Fn(IpAddr) -> bool) -> Result<TcpStream, Error> {
        let socket = self.open_socket()?;
        self.bind_device(&socket)?;

        if let Some(source) = self.source_address(is_vip)? {
            let result = socket.bind(&SocketAddr::new(source, 0).into());
            let result = result.map_err(|error| io::Error::new(error.kind(), format!("{source}: {error}")));
            result.map_err(|error| self.socket_error("bind to the source address", error))?;
        }

        match socket.connect(&self.remote()?) {
            Ok(()) => {}
            // The socket is non-blocking, so the handshake continues in the background.
            Err(error) if error.raw_os_error() == Some(rustix::io::Errno::INPROGRESS.raw_os_error()) => {}
            Err(error) => return Err(self.socket_error(STEP_CONNECT, error)),
        }
        TcpStream::from_std(socket.into()).map_err(|error| self.socket_error("register the socket", error))
    }

    /// Binds the socket to the source interface or the VRF. The interface takes precedence, because it belongs to a VRF
    /// itself.
    fn bind_device(&self, socket: &Socket) -> Result<(), Error> {
        let vrf = self.vrf.as_deref();
        // A declared peer without a source has its VRF as the source interface, which counts as the VRF here.
        if let LocalEnd::Interface(name) = &self.source
            && Some(name.as_str()) != vrf
        {
            let result = socket.bind_device(Some(primary_name(name).as_bytes()));
            return result.map_err(|error| self.socket_error("bind to the source interface", error));
        }

        let Some(vrf) = vrf else { return Ok(()) };
        socket.bind_device(Some(vrf.as_bytes())).map_err(|error| self.socket_error("bind to the VRF device", error))
    }

    /// The local and remote addresses that a new connection would use. The ports are not meaningful.
    pub(crate) fn ends(&self, is_vip: &dyn Fn(IpAddr) -> bool) -> Result<(SocketAddr, SocketAddr), Error> {
        let local = match self.source_address(is_vip)? {
            Some(address) => address,
            None => self.lookup_source(None).map_err(|error| self.socket_error(STEP_FIND_ROUTE, error))?,
        };
        let remote = self.remote()?.as_socket().unwrap_or(self.peer);
        let local = match (local, remote) {
            // Both ends are on one link, so they share the scope.
            (IpAddr::V6(v6), SocketAddr::V6(remote)) => SocketAddrV6::new(v6, 0, 0, remote.scope_id()).into(),
            (local, _) => SocketAddr::new(local, 0),
        };
        Ok((local, remote))
    }

    /// Checks that the kernel accepts the peer's TCP-MD5 key, if any (fail closed).
    pub(crate) fn probe(&self) -> Result<(), Error> {
        if self.password.is_some() {
            self.open_socket()?;
        }
        Ok(())
    }

    /// Whether the peer is not directly connected although TTL 1 or GTSM limits the session to one hop.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        let is_single_hop = self.ttl == 1 || self.lowest_ttl == Some(MAX_TTL);
        is_single_hop && is_directly_connected(self.peer.ip()).is_ok_and(|on_link| !on_link)
    }

    /// Applies the session's socket options to an accepted connection, which inherits its key from the listener.
    pub(crate) fn adopt(&self, stream: &TcpStream) -> Result<(), Error> {
        let socket = SockRef::from(stream);
        self.set_options(&socket)
    }

    /// Creates an unbound socket of the peer's address family, with all options set.
    fn open_socket(&self) -> Result<Socket, Error> {
        let domain = Domain::for_address(self.peer);
        let socket = Socket::new(domain, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))
            .map_err(|error| self.socket_error("open a socket", error))?;
        if self.peer.is_ipv6() {
            // An IPv4-mapped peer address would bypass the key, which is set for the native address.
            socket.set_only_v6(true).map_err(|error| self.socket_error("set IPv6 only", error))?;
        }

        self.set_options(&socket)?;
        if let Some(password) = &self.password {
            let peer = PeerKey::from(self.peer);
            check_password_length(peer.clone(), password)?;
            sockopt::set_md5_key(&socket, self.peer.ip(), password).map_err(|error| Error::Md5Refused(peer, error))?;
        }
        Ok(socket)
    }

    fn set_options(&self, socket: &Socket) -> Result<(), Error> {
        self.set_ttl_and_traffic_class(socket).map_err(|error| self.socket_error("set the TTL", error))?;
        if let Some(min_ttl) = self.lowest_ttl {
            sockopt::set_min_ttl(socket, self.peer.ip(), min_ttl)
                .map_err(|error| Error::TtlRefused(self.peer.into(), error))?;
        }
        socket.set_tcp_keepalive(&KEEPALIVE).map_err(|error| self.socket_error("set TCP options", error))?;
        socket.set_tcp_nodelay(true).map_err(|error| self.socket_error("set TCP options", error))
    }

    fn set_ttl_and_traffic_class(&self, socket: &Socket) -> io::Result<()> {
        match self.peer {
            SocketAddr::V4(_) => {
                socket.set_ttl_v4(self.ttl.into())?;
                socket.set_tos_v4(TRAFFIC_CLASS)
            }
            SocketAddr::V6(_) => {
                socket.set_unicast_hops_v6(self.ttl.into())?;
                socket.set_tclass_v6(TRAFFIC_CLASS)
            }
        }
    }

    /// The peer's address; a link-local one needs the interface.
    fn remote(&self) -> Result<SockAddr, Error> {
        let (SocketAddr::V6(v6), LocalEnd::Interface(name)) = (self.peer, &self.source) else {
            return Ok(self.peer.into());
        };
        let index = interface_index(name).map_err(|error| self.socket_error("find the source interface", error))?;
        let scope = if v6.ip().is_unicast_link_local() { index } else { 0 };
        Ok(SocketAddrV6::new(*v6.ip(), v6.port(), 0, scope).into())
    }

    fn socket_error(&self, step: &'static str, source: io::Error) -> Error {
        Error::Socket { peer: self.peer.into(), step, source }
    }

    /// The address to bind to, or `None` if the kernel's choice is not a VIP.
    fn source_address(&self, is_vip: &dyn Fn(IpAddr) -> bool) -> Result<Option<IpAddr>, Error> {
        let peer = self.peer.ip();
        if let LocalEnd::Address(address) = self.source {
            if is_vip(address) {
                return Err(Error::SourceIsVip(self.peer.into(), address));
            }
            return Ok(Some(address));
        }

        let vip = match self.lookup_source(None) {
            Ok(address) if is_vip(address) => address,
            Ok(_) => return Ok(None),
            Err(e) => return Err(self.socket_error(STEP_FIND_ROUTE, e)),
        };

        // The kernel would choose a VIP, which moves on failover. Find another address with a route to the peer.
        let addresses =
            sockopt::local_addresses().map_err(|e| self.socket_error("list the addresses of this node", e))?;
        let mut candidates: Vec<_> =
            addresses.into_iter().filter(|local| self.is_usable_source(local, is_vip)).collect();
        // Prefer the peer's subnet, where it needs no route to the next hop. Addresses on `lo` come last.
        candidates.sort_by_key(|local| (!is_on_link(local, peer), local.interface == LOOPBACK_NAME));
        match candidates.iter().find(|local| self.lookup_source(Some(local.address)).is_ok()) {
            Some(local) => Ok(Some(local.address)),
            None => Err(Error::NoSource(self.peer.into(), vip)),
        }
    }

    fn is_usable_source(&self, local: &LocalAddress, is_vip: &dyn Fn(IpAddr) -> bool) -> bool {
        let is_routable = match local.address {
            IpAddr::V4(v4) => !v4.is_loopback(),
            IpAddr::V6(v6) => !v6.is_loopback() && !v6.is_unicast_link_local(),
        };
        let on_interface = match &self.source {
            LocalEnd::Interface(name) => primary_name(name) == local.interface,
            LocalEnd::Any | LocalEnd::Address(_) => true,
        };
        is_routable && on_interface && local.address.is_ipv4() == self.peer.is_ipv4() && !is_vip(local.address)
    }

    /// The kernel's source address for the peer, bound to `source` if given. Connecting a UDP socket sends nothing.
    fn lookup_source(&self, source: Option<IpAddr>) -> io::Result<IpAddr> {
        let udp = Socket::new(Domain::for_address(self.peer), Type::DGRAM.cloexec(), Some(Protocol::UDP))?;
        if let LocalEnd::Interface(name) = &self.source {
            udp.bind_device(Some(primary_name(name).as_bytes()))?;
        }
        if let Some(source) = source {
            udp.bind(&SocketAddr::new(source, 0).into())?;
        }
        udp.connect(&self.remote().map_err(io::Error::other)?)?;
        let local = udp.local_addr()?.as_socket().ok_or_else(|| io::Error::other("not an IP socket"))?;
        Ok(local.ip())
    }
}

/// Fails if `password` is empty, or too long for a TCP-MD5 key.
pub(super) fn check_password_length(peer: PeerKey, password: &SecretString) -> Result<(), Error> {
    let length = password.expose_secret().len();
    if (1..=sockopt::MAX_KEY_LENGTH).contains(&length) { Ok(()) } else { Err(Error::PasswordLength(peer, length)) }
}

/// Whether the address is on a directly connected network.
///
/// # Errors
/// Fails if the local addresses cannot be listed.
pub(crate) fn is_directly_connected(address: IpAddr) -> io::Result<bool> {
    Ok(sockopt::local_addresses()?.iter().any(|local| is_on_link(local, address)))
}

fn is_on_link(local: &LocalAddress, peer: IpAddr) -> bool {
    IpNetwork::with_netmask(local.address, local.netmask).is_ok_and(|network| network.contains(peer))
}

/// The index of an interface.
pub(super) fn interface_index(name: &str) -> io::Result<u32> {
    // The ioctl needs a socket, of any kind.
    let udp = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
    Ok(rustix::net::netdevice::name_to_index(&udp, &primary_name(name))?)
}

/// How long the kernel waits for an acknowledgement (TCP_USER_TIMEOUT): 90% of the hold time, after which the peer
/// would end the session anyway. `hold_time` is `None` if it is zero or not negotiated yet.
pub(super) fn user_timeout(hold_time: Option<Duration>) -> Duration {
    hold_time.unwrap_or(SEND_HOLD_WITHOUT_HOLD) * 9 / 10
}

/// Sets TCP_USER_TIMEOUT, the time that data may stay unacknowledged. Call this only once connected: Linux also applies
/// it to the SYN, which would preempt the connect timeout and its TCP-MD5 diagnostics.
///
/// # Errors
/// Returns the error from `setsockopt`.
pub(crate) fn set_user_timeout(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))
}

#[cfg(test)]
mod tests;
