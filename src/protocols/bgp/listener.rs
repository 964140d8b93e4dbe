//! Listening sockets for incoming BGP connections.
//!
//! All TCP-MD5 keys are installed before `listen`, because a listener without the key accepts unsigned connections; one
//! with a wrong key drops them silently. Connections from unexpected sources receive Cease, Connection Rejected
//! (RFC 4486 §4), and never reach a state machine.

mod accept;
mod bindings;
mod open;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use secrecy::SecretString;
use socket2::Socket;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::accept::{PeerQueue, PeerQueues, accept_loop};
use self::bindings::{Bindings, addresses_overlap, bindings, md5_addresses};
use self::open::{listen, set_key};
use super::error::Error;
use super::settings::{PeerKey, PeerSettings, SpeakerConfig};
use crate::base::publish;
use crate::base::vip::PeerHost;
use crate::host::sockopt;

pub(super) use self::accept::refuse;

/// The listening sockets, keyed by requested address.
type Sockets = Arc<Mutex<BTreeMap<SocketAddr, Socket>>>;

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
