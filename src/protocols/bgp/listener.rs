//! Listening sockets for incoming BGP connections.
//!
//! All TCP-MD5 keys are installed before `listen`, because a listener without the key accepts unsigned connections; one
//! with a wrong key drops them silently. Connections from unexpected sources receive Cease, Connection Rejected
//! (RFC 4486 §4), and never reach a state machine.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use rustix::net::{RecvFlags, SendFlags, Shutdown};
use secrecy::SecretString;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::error::Error;
use super::gtsm::MAX_TTL;
use super::next_hops::is_link_local;
use super::settings::{LocalEnd, PeerKey, PeerSettings, SpeakerConfig};
use super::socket::{self, check_password_length};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::vip::PeerHost;
use vipcast_host::net::primary_name;
use vipcast_host::sockopt;
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;
use vipcast_wire::bgp::{MAX_LEN, Notification, Outgoing, Session, encode, error};

/// The maximum number of queued connections per peer. Only the newest is used, because a peer that reconnects has
/// abandoned the earlier ones.
const MAX_PENDING: usize = 2;
/// The delay after a failed accept, for example when file descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The kernel's accept backlog.
const BACKLOG: i32 = 32;

/// Accepts incoming connections and dispatches them to peers.
#[derive(Debug)]
pub(super) struct Listener {
    sockets: Sockets,
    /// The connection queue of each peer, which the accept tasks read.
    queues: publish::Sender<PeerQueues>,
    /// The accept task of each socket, aborted on drop.
    accept_tasks: BTreeMap<SocketAddr, JoinSet<()>>,
    /// The addresses that the sockets are bound to. They differ from the requested ones if the port is 0.
    addresses: publish::Sender<Vec<SocketAddr>>,
    /// The error message if permission to bind the port was denied.
    permission_error: Option<String>,
}

impl Listener {
    /// Binds the sockets needed by peers that accept incoming connections, if any.
    ///
    /// # Errors
    /// Returns the first error. A permission error is reported by [`Self::permission_error`] instead, because outgoing
    /// connections still work.
    pub(super) fn bind(config: &SpeakerConfig) -> Result<Self, Error> {
        let mut listener = Self {
            sockets: Arc::default(),
            queues: publish::Sender::default(),
            accept_tasks: BTreeMap::new(),
            addresses: publish::Sender::default(),
            permission_error: None,
        };
        let bindings = bindings(config)?;
        let sockets = listener.listen_at(bindings.iter())?;
        lock(&listener.sockets).extend(sockets);
        listener.publish_addresses();
        Ok(listener)
    }

    /// Listens on these addresses, skipping those for which permission is denied.
    fn listen_at<'a>(
        &mut self,
        bindings: impl Iterator<Item = (&'a SocketAddr, &'a Vec<&'a PeerSettings>)>,
    ) -> Result<Vec<(SocketAddr, Socket)>, Error> {
        self.permission_error = None;
        let mut sockets = Vec::new();
        for (address, peers) in bindings {
            match listen(*address, peers) {
                Ok(socket) => sockets.push((*address, socket)),
                Err(error @ Error::PortDenied(_)) => self.permission_error = Some(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        Ok(sockets)
    }

    /// The error message if permission to bind the port was denied.
    pub(super) fn permission_error(&self) -> Option<&str> {
        self.permission_error.as_deref()
    }

    /// Subscribes to the listen addresses.
    #[cfg(test)]
    pub(super) fn addresses(&self) -> publish::Receiver<Vec<SocketAddr>> {
        self.addresses.subscribe()
    }

    fn publish_addresses(&self) {
        let addresses = lock(&self.sockets).values().filter_map(bound_address).collect();
        self.addresses.send(addresses);
    }

    /// Returns a handle for updating the TCP-MD5 keys.
    pub(super) fn keys(&self) -> ListenerKeys {
        ListenerKeys(self.sockets.clone())
    }

    /// Registers a peer and returns its queue of incoming connections.
    pub(super) fn register(&self, peer: &PeerSettings) -> mpsc::Receiver<TcpStream> {
        let (queue, receiver) = PeerQueue::new(peer);
        self.queues.update_if(|queues| {
            queues.insert(peer.key(), queue);
            true
        });
        receiver
    }

    /// Unregisters a peer, so that its connections are rejected.
    pub(super) fn unregister(&self, peer: &PeerKey) {
        self.queues.update_if(|queues| queues.remove(peer).is_some());
    }

    /// Accepts connections on all sockets until the listener is dropped. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if a socket cannot be registered with the runtime.
    pub(super) fn start_accepting(&mut self) -> io::Result<()> {
        for (address, socket) in &*lock(&self.sockets) {
            if self.accept_tasks.contains_key(address) {
                continue;
            }
            // The task gets a duplicate, so that keys can still be set on the original.
            let listener = TcpListener::from_std(socket.try_clone()?.into())?;
            let mut task = JoinSet::new();
            task.spawn(accept_loop(listener, self.queues.subscribe()));
            self.accept_tasks.insert(*address, task);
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
        let added: Vec<SocketAddr> =
            desired.keys().filter(|address| !previous.contains_key(address)).copied().collect();
        let removed: Vec<SocketAddr> =
            previous.keys().filter(|address| !desired.contains_key(address)).copied().collect();

        // A wildcard and a specific address cannot listen on the same port, so these must close first. The other
        // removed sockets stay open until the change has succeeded.
        let mut overlapping = removed.clone();
        overlapping.retain(|old| added.iter().any(|new| addresses_overlap(old, new)));
        self.close(&overlapping).await;

        // `listen_at` clears the permission error, which still applies if no address is new.
        let new_sockets = if added.is_empty() {
            Ok(Vec::new())
        } else {
            self.listen_at(desired.iter().filter(|(address, _)| added.contains(address)))
        };

        let result = new_sockets.and_then(|sockets| self.activate(sockets, &desired, &md5_addresses(before)));
        match &result {
            Ok(()) => self.close(&removed).await,
            // Roll back. The new sockets close first, because they may occupy the ports of the overlapping ones.
            Err(_) => {
                self.close(&added).await;
                self.restore_keys(&previous, after);
                self.reopen(&overlapping, &previous);
            }
        }

        self.publish_addresses();
        result
    }

    /// Updates the keys of existing sockets and starts accepting on the new ones.
    fn activate(
        &mut self,
        new_sockets: Vec<(SocketAddr, Socket)>,
        desired: &Bindings<'_>,
        previously_keyed: &BTreeSet<IpAddr>,
    ) -> Result<(), Error> {
        self.set_keys(desired, previously_keyed)?;
        lock(&self.sockets).extend(new_sockets);
        self.start_accepting().map_err(Error::Accept)
    }

    /// Installs the peers' keys on each socket and removes the obsolete keys among `previously_keyed`.
    fn set_keys(&self, bindings: &Bindings<'_>, previously_keyed: &BTreeSet<IpAddr>) -> Result<(), Error> {
        let sockets = lock(&self.sockets);
        for (address, peers) in bindings {
            let Some(socket) = sockets.get(address) else { continue };
            for peer in peers {
                set_key(socket, peer)?;
            }

            for &peer_ip in previously_keyed {
                let host = PeerHost::Address(peer_ip);
                let needs_key = peers.iter().any(|peer| peer.host == host && peer.password.is_some());
                if peer_ip.is_ipv4() == address.is_ipv4() && !needs_key {
                    // The key may not be installed on this socket.
                    let _ = sockopt::remove_md5_key(socket, peer_ip);
                }
            }
        }
        Ok(())
    }

    /// Undoes the key changes of a `failed` configuration.
    fn restore_keys(&self, previous: &Bindings<'_>, failed: &SpeakerConfig) {
        if let Err(error) = self.set_keys(previous, &md5_addresses(failed)) {
            tracing::error!(
                reason = %error,
                event = "bgp_listener_keys_failed",
                "failed to restore the previous TCP-MD5 keys on the BGP listener"
            );
        }
    }

    /// Stops listening on these addresses. Their ports are free once this returns.
    async fn close(&mut self, addresses: &[SocketAddr]) {
        for address in addresses {
            if let Some(mut task) = self.accept_tasks.remove(address) {
                // Wait until the task has closed its descriptor.
                task.shutdown().await;
            }
            lock(&self.sockets).remove(address);
        }
    }

    /// Reopens sockets that were closed for a replacement that failed.
    fn reopen(&mut self, addresses: &[SocketAddr], previous: &Bindings<'_>) {
        for (address, peers) in previous.iter().filter(|(address, _)| addresses.contains(address)) {
            match listen(*address, peers) {
                Ok(socket) => {
                    lock(&self.sockets).insert(*address, socket);
                }
                Err(error) => {
                    tracing::error!(
                        %address,
                        reason = %error,
                        event = "bgp_listen_failed",
                        "failed to reopen the BGP listener"
                    );
                }
            }
        }

        if let Err(error) = self.start_accepting() {
            tracing::error!(reason = %error, event = "bgp_listen_failed", "failed to resume accepting BGP connections");
        }
    }
}

/// The listening sockets, keyed by requested address.
type Sockets = Arc<Mutex<BTreeMap<SocketAddr, Socket>>>;

fn bound_address(socket: &Socket) -> Option<SocketAddr> {
    socket.local_addr().ok()?.as_socket()
}

fn lock(sockets: &Sockets) -> MutexGuard<'_, BTreeMap<SocketAddr, Socket>> {
    sockets.lock().unwrap_or_else(PoisonError::into_inner)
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
        for (address, socket) in sockets.iter() {
            if address.is_ipv4() == peer.is_ipv4() {
                sockopt::set_md5_key(socket, peer, password)?;
            }
        }
        Ok(())
    }
}

/// The queues of the peers that accept incoming connections.
type PeerQueues = BTreeMap<PeerKey, PeerQueue>;

/// The queue of one peer's incoming connections.
#[derive(Clone, Debug)]
struct PeerQueue {
    peer: PeerKey,
    source: LocalEnd,
    sender: mpsc::Sender<TcpStream>,
}

impl PeerQueue {
    /// Creates the queue, and the receiver for the peer's task.
    fn new(peer: &PeerSettings) -> (Self, mpsc::Receiver<TcpStream>) {
        let (sender, receiver) = mpsc::channel(MAX_PENDING);
        (Self { peer: peer.key(), source: peer.source.clone(), sender }, receiver)
    }

    /// Whether a connection matches this peer's address and configured local endpoint.
    fn is_for(&self, remote: SocketAddr, local: SocketAddr) -> bool {
        let is_from_peer = match &self.peer.host {
            PeerHost::Address(address) => *address == remote.ip(),
            // An unnumbered peer has no configured address: any link-local neighbour on its interface matches.
            PeerHost::Interface(name) => is_link_local(remote.ip()) && is_scoped_to(remote, name),
        };

        if !is_from_peer {
            return false;
        }

        match &self.source {
            LocalEnd::Any => true,
            LocalEnd::Address(address) => *address == local.ip(),
            // Several interfaces can have the same link-local address, so only the scope identifies the link.
            LocalEnd::Interface(name) if is_link_local(remote.ip()) => is_scoped_to(remote, name),
            LocalEnd::Interface(name) => interface_has_address(name, local.ip()),
        }
    }
}

fn interface_has_address(name: &str, address: IpAddr) -> bool {
    let Ok(addresses) = sockopt::local_addresses() else { return false };
    addresses.iter().any(|local| local.address == address && local.interface == primary_name(name))
}

/// Whether the link-local address `remote` is on the interface `name`.
fn is_scoped_to(remote: SocketAddr, name: &str) -> bool {
    match remote {
        SocketAddr::V4(_) => false,
        SocketAddr::V6(v6) => socket::interface_index(name).is_ok_and(|index| index == v6.scope_id()),
    }
}

/// Accepts connections until its task is aborted. A run of failures is logged once.
async fn accept_loop(listener: TcpListener, queues: publish::Receiver<PeerQueues>) {
    let mut rejected_count = 0_u64;
    let mut is_failing = false;
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => {
                is_failing = false;
                let result = dispatch(stream, remote, &queues.get());
                if let Err(reason) = result {
                    rejected_count += 1;
                    tracing::debug!(
                        address = %remote,
                        reason,
                        total = rejected_count,
                        event = "bgp_connection_rejected",
                        "rejected an incoming BGP connection"
                    );
                }
            }
            // The next connection may succeed at once.
            Err(error) if is_connection_error(&error) => {}
            Err(error) => {
                // Keep the socket: descriptor or memory exhaustion is transient, but a released port may be lost.
                if !is_failing {
                    is_failing = true;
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
    let rejection = Notification::plain(error::CEASE_CONNECTION_REJECTED);
    let Some(queue) = queues.values().find(|queue| queue.is_for(remote, local)) else {
        refuse(&stream, &rejection);
        return Err("no passive peer is configured for this source and destination address");
    };
    match queue.sender.try_send(stream) {
        Ok(()) => Ok(()),
        Err(error) => {
            refuse(&error.into_inner(), &rejection);
            Err("too many pending connections from this peer")
        }
    }
}

/// Rejects a new connection with a NOTIFICATION, without blocking.
pub(super) fn refuse(stream: &TcpStream, notification: &Notification) {
    let bytes = encode(&Outgoing::Notification(notification.clone()), &Session::default());
    // The empty send buffer has room for the message. Delivery is best effort.
    let _ = rustix::net::send(stream, &bytes, SendFlags::DONTWAIT | SendFlags::NOSIGNAL);
    let _ = rustix::net::shutdown(stream, Shutdown::Write);
    // Closing a socket with unread data sends a RST, which could discard the NOTIFICATION.
    let _ = rustix::net::recv(stream, &mut [0_u8; MAX_LEN], RecvFlags::DONTWAIT);
}

/// The listen addresses and the peers that each serves.
type Bindings<'a> = BTreeMap<SocketAddr, Vec<&'a PeerSettings>>;

/// Validates the peers that accept incoming connections, and assigns each to all listen addresses of its IP version.
fn bindings(config: &SpeakerConfig) -> Result<Bindings<'_>, Error> {
    let peers: Vec<_> = config.peers.iter().filter(|peer| peer.accepts_incoming()).collect();
    for (index, peer) in peers.iter().enumerate() {
        // An incoming connection is matched to its peer by address, because its source port is arbitrary.
        let duplicate = peers.iter().take(index).find(|other| other.host == peer.host);
        if let Some(duplicate) = duplicate {
            return Err(Error::SameHost(duplicate.key(), peer.key()));
        }
        // Validate before modifying any socket.
        validated_key(peer)?;
    }

    let mut bindings = Bindings::new();
    for version in IpVersion::ALL {
        let version_peers: Vec<_> = peers.iter().copied().filter(|peer| ip_version(peer) == version).collect();
        for address in listen_ips(&version_peers, version) {
            bindings.insert(SocketAddr::new(address, config.listen_port), version_peers.clone());
        }
    }
    Ok(bindings)
}

/// The IP version over which the peer connects. Unnumbered peers use IPv6.
const fn ip_version(peer: &PeerSettings) -> IpVersion {
    match peer.host {
        PeerHost::Address(address) => IpVersion::of(address),
        PeerHost::Interface(_) => IpVersion::V6,
    }
}

/// The listen addresses for these peers: their source addresses if all have one, otherwise the wildcard address.
fn listen_ips(peers: &[&PeerSettings], version: IpVersion) -> BTreeSet<IpAddr> {
    let wildcard = version.unspecified();
    let mut sources = BTreeSet::new();
    for peer in peers {
        match peer.source {
            LocalEnd::Address(address) => sources.insert(address),
            LocalEnd::Any | LocalEnd::Interface(_) => return BTreeSet::from([wildcard]),
        };
    }
    sources
}

/// The address and TCP-MD5 key of a peer that has a password. Fails if the listener cannot install that key.
fn validated_key(peer: &PeerSettings) -> Result<Option<(IpAddr, &SecretString)>, Error> {
    let Some(password) = &peer.password else { return Ok(None) };
    let key = peer.key();
    // A key is installed for an address, which is not known in advance for an unnumbered peer.
    let PeerHost::Address(address) = peer.host else { return Err(Error::AwaitedUnnumbered(key)) };
    check_password_length(key, password)?;
    Ok(Some((address, password)))
}

/// The peer addresses that have a TCP-MD5 key on the listener.
fn md5_addresses(config: &SpeakerConfig) -> BTreeSet<IpAddr> {
    let mut addresses = BTreeSet::new();
    for peer in &config.peers {
        let has_key = peer.accepts_incoming() && peer.password.is_some();
        if has_key && let PeerHost::Address(address) = peer.host {
            addresses.insert(address);
        }
    }
    addresses
}

/// Whether two listen addresses conflict. Port 0 never does, as each bind allocates a new port.
fn addresses_overlap(first: &SocketAddr, second: &SocketAddr) -> bool {
    let is_same_port = first.port() == second.port() && first.port() != 0 && first.is_ipv4() == second.is_ipv4();
    is_same_port && (first.ip().is_unspecified() || second.ip().is_unspecified())
}

/// A socket that listens at this address, with the keys of these peers.
fn listen(address: SocketAddr, peers: &[&PeerSettings]) -> Result<Socket, Error> {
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
fn set_key(socket: &Socket, peer: &PeerSettings) -> Result<(), Error> {
    let Some((address, password)) = validated_key(peer)? else { return Ok(()) };
    sockopt::set_md5_key(socket, address, password).map_err(|error| Error::Md5Refused(peer.key(), error))
}

#[cfg(test)]
mod tests;
