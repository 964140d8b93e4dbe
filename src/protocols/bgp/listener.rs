//! Listening sockets for incoming BGP connections.
//!
//! All TCP-MD5 keys are installed before `listen`, because a listener without the key accepts unsigned connections; one
//! with a wrong key drops them silently. Connections from unexpected sources receive Cease, Connection Rejected
//! (RFC 4486 §4), and never reach a state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::net::{RecvFlags, SendFlags, Shutdown};
use secrecy::{ExposeSecret, SecretString};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::error::Error;
use super::next_hops::is_link_local;
use super::settings::{Connect, LocalEnd, PeerKey, PeerSettings, SpeakerConfig};
use super::socket;
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::vip::PeerHost;
use crate::host::net::primary_name;
use crate::host::sockopt;
use crate::wire::bgp::{Notification, Outgoing, Session, encode, error};

/// The maximum number of queued connections per peer. Only the newest is used, because a peer that reconnects has
/// abandoned the earlier ones.
const MAX_PENDING: usize = 2;

/// The kernel's accept backlog.
const BACKLOG: i32 = 32;

/// The delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The listening sockets, keyed by requested address.
type Sockets = Arc<Mutex<BTreeMap<SocketAddr, Socket>>>;

/// Accepts incoming connections and dispatches them to peers.
#[derive(Debug)]
pub(super) struct Listener {
    sockets: Sockets,
    queues: publish::Sender<PeerQueues>,
    /// The accept task of each socket, aborted on drop.
    accepting: BTreeMap<SocketAddr, JoinSet<()>>,
    addresses: publish::Sender<Vec<SocketAddr>>,
    /// The error message if permission to bind the port was denied.
    denied: Option<String>,
}

/// The queues of the peers that accept incoming connections.
type PeerQueues = BTreeMap<PeerKey, PeerQueue>;

/// The queue of one peer's incoming connections.
#[derive(Clone, Debug)]
struct PeerQueue {
    peer: PeerKey,
    source: LocalEnd,
    queue: mpsc::Sender<TcpStream>,
}

impl PeerQueue {
    /// Whether a connection matches this peer's address and configured local endpoint.
    fn is_for(&self, remote: SocketAddr, local: SocketAddr) -> bool {
        let is_from_peer = match &self.peer.host {
            PeerHost::Address(address) => *address == remote.ip(),
            PeerHost::Interface(name) => is_link_local(remote.ip()) && is_scoped_to(remote, name),
        };

        if !is_from_peer {
            return false;
        }

        match &self.source {
            LocalEnd::Any => true,
            LocalEnd::Address(address) => *address == local.ip(),
            LocalEnd::Interface(name) if is_link_local(remote.ip()) => is_scoped_to(remote, name),
            LocalEnd::Interface(name) => interface_has_address(name, local.ip()),
        }
    }
}

fn interface_has_address(name: &str, address: IpAddr) -> bool {
    let Ok(addresses) = sockopt::local_addresses() else { return false };
    addresses.iter().any(|own| own.address == address && own.interface == primary_name(name))
}

/// Whether the link-local address `remote` is on the interface `name`.
fn is_scoped_to(remote: SocketAddr, name: &str) -> bool {
    match remote {
        SocketAddr::V4(_) => false,
        SocketAddr::V6(v6) => socket::interface_index(name).is_ok_and(|index| index == v6.scope_id()),
    }
}

impl PeerSettings {
    /// Whether incoming connections from this peer are accepted.
    pub(super) const fn accepts_incoming(&self) -> bool {
        match self.connect {
            Connect::Active => false,
            Connect::Passive | Connect::Both => true,
        }
    }
}

impl Listener {
    /// Binds the sockets needed by peers that accept incoming connections, if any.
    ///
    /// # Errors
    /// Returns the first error. A permission error is reported by [`Self::denied`] instead, because outgoing
    /// connections still work.
    pub(super) fn bind(config: &SpeakerConfig) -> Result<Self, Error> {
        let mut listener = Self {
            sockets: Arc::default(),
            queues: publish::Sender::default(),
            accepting: BTreeMap::new(),
            addresses: publish::Sender::default(),
            denied: None,
        };
        let bindings = bindings(config)?;
        let bound = listener.listen_at(bindings.iter())?;
        lock(&listener.sockets).extend(bound);
        listener.publish_addresses();
        Ok(listener)
    }

    /// Listens on these addresses, skipping those for which permission is denied.
    fn listen_at<'a>(
        &mut self,
        bindings: impl Iterator<Item = (&'a SocketAddr, &'a Vec<&'a PeerSettings>)>,
    ) -> Result<Vec<(SocketAddr, Socket)>, Error> {
        self.denied = None;
        let mut bound = Vec::new();
        for (at, peers) in bindings {
            match listen(*at, peers) {
                Ok(socket) => bound.push((*at, socket)),
                Err(error @ Error::PortDenied(_)) => self.denied = Some(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        Ok(bound)
    }

    /// The error message if permission to bind the port was denied.
    pub(super) fn denied(&self) -> Option<&str> {
        self.denied.as_deref()
    }

    /// Subscribes to the listen addresses.
    pub(super) fn addresses(&self) -> publish::Receiver<Vec<SocketAddr>> {
        self.addresses.subscribe()
    }

    fn publish_addresses(&self) {
        let addresses =
            lock(&self.sockets).values().filter_map(|socket| socket.local_addr().ok()?.as_socket()).collect();
        self.addresses.send(addresses);
    }

    /// Returns a handle for updating the TCP-MD5 keys.
    pub(super) fn keys(&self) -> ListenerKeys {
        ListenerKeys(self.sockets.clone())
    }

    /// Registers a peer and returns its queue of incoming connections.
    pub(super) fn register(&self, peer: &PeerSettings) -> mpsc::Receiver<TcpStream> {
        let (queue, waiting) = mpsc::channel(MAX_PENDING);
        self.queues.update_if(|queues| {
            queues.insert(peer.key(), PeerQueue { peer: peer.key(), source: peer.source.clone(), queue });
            true
        });
        waiting
    }

    /// Unregisters a peer, so that its connections are rejected.
    pub(super) fn unregister(&self, peer: &PeerKey) {
        self.queues.update_if(|queues| queues.remove(peer).is_some());
    }

    /// Accepts connections on all sockets until the listener is dropped. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime.
    pub(super) fn accept(&mut self) -> io::Result<()> {
        for (at, socket) in &*lock(&self.sockets) {
            if self.accepting.contains_key(at) {
                continue;
            }
            let listener = TcpListener::from_std(socket.try_clone()?.into())?;
            let mut task = JoinSet::new();
            task.spawn(accept(listener, self.queues.subscribe()));
            self.accepting.insert(*at, task);
        }
        Ok(())
    }

    /// Updates the sockets and keys for a new configuration. Accepted connections are unaffected. `before` must contain
    /// the current passwords.
    ///
    /// # Errors
    /// Returns the first error, after restoring the previous sockets and keys.
    pub(super) async fn reconfigure(&mut self, before: &SpeakerConfig, after: &SpeakerConfig) -> Result<(), Error> {
        let previous = bindings(before)?;
        let desired = bindings(after)?;
        let new: Vec<SocketAddr> = desired.keys().filter(|at| !previous.contains_key(at)).copied().collect();
        let removed: Vec<SocketAddr> = previous.keys().filter(|at| !desired.contains_key(at)).copied().collect();

        // A wildcard and a specific address cannot listen on the same port, so these must close first. The other
        // removed sockets stay open until the change has succeeded.
        let mut overlapping = removed.clone();
        overlapping.retain(|old| new.iter().any(|new| overlap(old, new)));
        self.close(&overlapping).await;

        // `listen_at` clears the permission error, which still applies if no address is new.
        let bound = if new.is_empty() {
            Ok(Vec::new())
        } else {
            self.listen_at(desired.iter().filter(|(at, _)| new.contains(at)))
        };

        let result = bound.and_then(|bound| self.activate(bound, md5_addresses(before), &desired));
        match &result {
            Ok(()) => self.close(&removed).await,
            Err(_) => {
                self.close(&new).await;
                if let Err(error) = self.set_keys(&previous, &md5_addresses(after)) {
                    tracing::error!(
                        reason = %error,
                        event = "bgp_listener_keys_failed",
                        "failed to restore the previous TCP-MD5 keys on the BGP listener"
                    );
                }
                self.reopen(&overlapping, &previous);
            }
        }

        self.publish_addresses();
        result
    }

    /// Updates the keys of existing sockets and starts accepting on the new ones.
    fn activate(
        &mut self,
        bound: Vec<(SocketAddr, Socket)>,
        previous: BTreeSet<IpAddr>,
        desired: &Bindings<'_>,
    ) -> Result<(), Error> {
        self.set_keys(desired, &previous)?;
        lock(&self.sockets).extend(bound);
        self.accept().map_err(Error::Accept)
    }

    /// Installs the peers' keys on each socket and removes the obsolete keys among `previously_keyed`.
    fn set_keys(&self, bindings: &Bindings<'_>, previously_keyed: &BTreeSet<IpAddr>) -> Result<(), Error> {
        let sockets = lock(&self.sockets);
        for (at, peers) in bindings {
            let Some(socket) = sockets.get(at) else { continue };
            for peer in peers {
                set_key(socket, peer)?;
            }

            for &address in previously_keyed {
                let host = PeerHost::Address(address);
                let is_keyed = peers.iter().any(|peer| peer.host == host && peer.password.is_some());
                if address.is_ipv4() == at.is_ipv4() && !is_keyed {
                    // The key may not be installed on this socket.
                    let _ = sockopt::remove_md5_key(socket, address);
                }
            }
        }
        Ok(())
    }

    async fn close(&mut self, bindings: &[SocketAddr]) {
        for at in bindings {
            if let Some(mut task) = self.accepting.remove(at) {
                // Wait until the task has closed its descriptor.
                task.shutdown().await;
            }
            lock(&self.sockets).remove(at);
        }
    }

    /// Reopens sockets that were closed for a replacement that failed.
    fn reopen(&mut self, bindings: &[SocketAddr], previous: &Bindings<'_>) {
        for (at, peers) in previous.iter().filter(|(at, _)| bindings.contains(at)) {
            match listen(*at, peers) {
                Ok(socket) => {
                    lock(&self.sockets).insert(*at, socket);
                }
                Err(error) => {
                    tracing::error!(
                        address = %at,
                        reason = %error,
                        event = "bgp_listen_failed",
                        "failed to reopen the BGP listener"
                    );
                }
            }
        }

        if let Err(error) = self.accept() {
            tracing::error!(reason = %error, event = "bgp_listen_failed", "failed to resume accepting BGP connections");
        }
    }
}

fn lock(sockets: &Sockets) -> MutexGuard<'_, BTreeMap<SocketAddr, Socket>> {
    sockets.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The listen addresses and the peers that each serves.
type Bindings<'a> = BTreeMap<SocketAddr, Vec<&'a PeerSettings>>;

/// Validates the peers that accept incoming connections, and assigns each to all listen addresses of its IP version.
fn bindings(config: &SpeakerConfig) -> Result<Bindings<'_>, Error> {
    let peers: Vec<_> = config.peers.iter().filter(|peer| peer.accepts_incoming()).collect();
    for (number, peer) in peers.iter().enumerate() {
        let duplicate = peers.iter().take(number).find(|other| other.host == peer.host);
        if let Some(duplicate) = duplicate {
            return Err(Error::SameHost(duplicate.key(), peer.key()));
        }
        // Validate before modifying any socket.
        key_of(peer)?;
    }

    let mut bindings = Bindings::new();
    for is_v4 in [true, false] {
        let family: Vec<_> = peers.iter().copied().filter(|peer| has_ip_version(peer, is_v4)).collect();
        for address in listen_ips(&family, is_v4) {
            bindings.insert(SocketAddr::new(address, config.listen_port), family.clone());
        }
    }
    Ok(bindings)
}

/// The peer addresses that have a TCP-MD5 key on the listener.
fn md5_addresses(config: &SpeakerConfig) -> BTreeSet<IpAddr> {
    let keyed = config.peers.iter().filter(|peer| peer.accepts_incoming() && peer.password.is_some());
    keyed.filter_map(|peer| if let PeerHost::Address(address) = peer.host { Some(address) } else { None }).collect()
}

/// Whether two listen addresses conflict. Port 0 never does, as each bind allocates a new port.
fn overlap(one: &SocketAddr, other: &SocketAddr) -> bool {
    let is_same_port = one.port() == other.port() && one.port() != 0 && one.is_ipv4() == other.is_ipv4();
    is_same_port && (one.ip().is_unspecified() || other.ip().is_unspecified())
}

/// The TCP-MD5 keys that the listening sockets have.
#[derive(Clone, Debug)]
pub(super) struct ListenerKeys(Sockets);

impl ListenerKeys {
    /// Sets the key for new connections from this peer. Existing connections keep their key.
    ///
    /// # Errors
    /// Returns the error from `setsockopt`.
    pub(super) fn set(&self, peer: IpAddr, password: &SecretString) -> io::Result<()> {
        let sockets = lock(&self.0);
        for (at, socket) in sockets.iter() {
            if at.is_ipv4() == peer.is_ipv4() {
                sockopt::set_md5_key(socket, peer, password)?;
            }
        }
        Ok(())
    }
}

/// Whether the peer connects over the given IP version. Unnumbered peers use IPv6.
const fn has_ip_version(peer: &PeerSettings, is_v4: bool) -> bool {
    match peer.host {
        PeerHost::Address(address) => address.is_ipv4() == is_v4,
        PeerHost::Interface(_) => !is_v4,
    }
}

/// The listen addresses for these peers: their source addresses if all have one, otherwise the wildcard address.
fn listen_ips(peers: &[&PeerSettings], is_v4: bool) -> BTreeSet<IpAddr> {
    let wildcard = if is_v4 { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { IpAddr::V6(Ipv6Addr::UNSPECIFIED) };
    let mut sources = BTreeSet::new();
    for peer in peers {
        match peer.source {
            LocalEnd::Address(address) => sources.insert(address),
            LocalEnd::Any | LocalEnd::Interface(_) => return BTreeSet::from([wildcard]),
        };
    }
    sources
}

/// A socket that listens at this address, with the keys of these peers.
fn listen(at: SocketAddr, peers: &[&PeerSettings]) -> Result<Socket, Error> {
    let failed = |step: &'static str| move |source| Error::Listen { at, step, source };
    let domain = Domain::for_address(at);
    let socket = Socket::new(domain, Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))
        .map_err(failed("open the listening socket"))?;
    set_options(&socket, at).map_err(failed("set options on the listening socket"))?;
    for peer in peers {
        set_key(&socket, peer)?;
    }

    socket.bind(&at.into()).map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => Error::PortInUse(at),
        io::ErrorKind::PermissionDenied => Error::PortDenied(at),
        _ => failed("bind the listening socket")(source),
    })?;
    socket.listen(BACKLOG).map_err(|source| match source.kind() {
        // SO_REUSEADDR lets two sockets bind the address, so the conflict may only appear here.
        io::ErrorKind::AddrInUse => Error::PortInUse(at),
        _ => failed("listen")(source),
    })?;
    Ok(socket)
}

fn set_options(socket: &Socket, at: SocketAddr) -> io::Result<()> {
    socket.set_reuse_address(true)?;
    // RFC 5082 §3: segments sent before the peer is identified use TTL 255, which every peer accepts.
    if at.is_ipv4() {
        socket.set_ttl_v4(u8::MAX.into())?;
        socket.set_tos_v4(socket::TRAFFIC_CLASS)?;
        // The address may be assigned later, for example by DHCP; that must not prevent startup.
        socket.set_freebind_v4(true)
    } else {
        socket.set_only_v6(true)?;
        socket.set_unicast_hops_v6(u8::MAX.into())?;
        socket.set_tclass_v6(socket::TRAFFIC_CLASS)?;
        socket.set_freebind_v6(true)
    }
}

/// The address and the password of a peer that has one.
fn key_of(peer: &PeerSettings) -> Result<Option<(IpAddr, &SecretString)>, Error> {
    let Some(password) = &peer.password else { return Ok(None) };
    let key = peer.key();
    let PeerHost::Address(address) = peer.host else { return Err(Error::AwaitedUnnumbered(key)) };
    let length = password.expose_secret().len();
    if !(1..=sockopt::MAX_KEY_LENGTH).contains(&length) {
        return Err(Error::PasswordLength(key, length));
    }
    Ok(Some((address, password)))
}

fn set_key(socket: &Socket, peer: &PeerSettings) -> Result<(), Error> {
    let Some((address, password)) = key_of(peer)? else { return Ok(()) };
    sockopt::set_md5_key(socket, address, password).map_err(|error| Error::Md5Refused(peer.key(), error))
}

async fn accept(listener: TcpListener, queues: publish::Receiver<PeerQueues>) {
    let mut rejected = 0_u64;
    let mut failing = false;
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => {
                failing = false;
                let result = dispatch(stream, remote, &queues.get());
                if let Err(why) = result {
                    rejected += 1;
                    tracing::debug!(
                        address = %remote,
                        reason = why,
                        total = rejected,
                        event = "bgp_connection_rejected",
                        "rejected an incoming BGP connection"
                    );
                }
            }
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                // Keep the socket: descriptor or memory exhaustion is transient, but a released port may be lost.
                if !failing {
                    failing = true;
                    tracing::warn!(
                        reason = %error,
                        event = "bgp_accept_failed",
                        "failed to accept a BGP connection; retrying"
                    );
                }
                sleep_until(now() + ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Whether an accept(2) error affects only one connection.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionReset, HostUnreachable, Interrupted, NetworkDown};
    matches!(error.kind(), ConnectionAborted | ConnectionReset | HostUnreachable | Interrupted | NetworkDown)
}

/// Queues a connection for its peer, or rejects it with a Cease and returns the reason.
fn dispatch(stream: TcpStream, remote: SocketAddr, queues: &PeerQueues) -> Result<(), &'static str> {
    let local = stream.local_addr().map_err(|_| "the connection is already closed")?;
    let (stream, why) = match queues.values().find(|queue| queue.is_for(remote, local)) {
        None => (stream, "no passive peer is configured for this source and destination address"),
        Some(queue) => match queue.queue.try_send(stream) {
            Ok(()) => return Ok(()),
            Err(error) => (error.into_inner(), "too many pending connections from this peer"),
        },
    };
    refuse(&stream, &Notification::plain(error::CEASE_CONNECTION_REJECTED));
    Err(why)
}

/// Rejects a new connection with a NOTIFICATION, without blocking.
pub(super) fn refuse(stream: &TcpStream, why: &Notification) {
    let bytes = encode(&Outgoing::Notification(why.clone()), &Session::default());
    // The empty send buffer has room for the message. Delivery is best effort.
    let _ = rustix::net::send(stream, &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    let _ = rustix::net::shutdown(stream, Shutdown::Write);
    // Closing a socket with unread data sends a RST, which could discard the NOTIFICATION.
    let _ = rustix::net::recv(stream, &mut [0_u8; 4096], RecvFlags::DONTWAIT);
}
