//! The heartbeat sockets, one per address of this node, and the choice of a path to each other process.
//!
//! A path is a pair of addresses. Requests use the path that last carried a response, and all paths after a miss. A
//! response returns on the path of its request. Packets go only to addresses that a Lease lists.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::task::Poll;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use vipcast_ownership_core::liveness::contact::Key;
use vipcast_ownership_core::liveness::detector::Paths;
use vipcast_settings::Config;

/// DSCP CS6, network control.
const TRAFFIC_CLASS: u32 = 0xc0;

/// The two ends of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pair {
    local: SocketAddr,
    remote: SocketAddr,
}

struct Socket {
    address: SocketAddr,
    /// Registered only for reading. Each sent packet would otherwise wake the thread when it frees its buffer.
    udp: AsyncFd<UdpSocket>,
}

/// An address on which no socket could be opened.
pub(super) struct BindError {
    pub(super) ip: IpAddr,
    pub(super) cause: io::Error,
}

/// This node's heartbeat sockets, and the path that last worked to each other process.
#[derive(Default)]
pub(super) struct Sockets {
    /// The bound sockets, in order of preference.
    sockets: Vec<Socket>,
    /// The path on which each process's last response arrived.
    working_paths: BTreeMap<Key, Pair>,
}

impl Sockets {
    /// Opens a socket on each of `addresses` that has none, and closes the others. Returns the first failure.
    pub(super) fn bind(&mut self, addresses: &[IpAddr], port: u16) -> Result<(), BindError> {
        let mut previous_sockets = std::mem::take(&mut self.sockets);
        let mut first_error = None;
        for &ip in addresses {
            let socket = match previous_sockets.iter().position(|socket| socket.address.ip() == ip) {
                Some(index) => Ok(previous_sockets.swap_remove(index)),
                None => open_socket(ip, port),
            };
            match socket {
                Ok(socket) => self.sockets.push(socket),
                // The other addresses are still tried, because one socket is enough.
                Err(cause) => {
                    first_error.get_or_insert(BindError { ip, cause });
                }
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.sockets.iter().map(|socket| socket.address)
    }

    /// Forgets the paths to the processes that are no longer known.
    pub(super) fn retain(&mut self, is_known: impl Fn(Key) -> bool) {
        self.working_paths.retain(|key, _| is_known(*key));
    }

    /// Waits until a packet may have arrived. Cancel-safe.
    pub(super) async fn readable(&self) {
        std::future::poll_fn(|context| {
            let is_ready = self.sockets.iter().any(|socket| socket.udp.poll_read_ready(context).is_ready());
            if is_ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Reads a waiting packet, and returns its length and the path on which it arrived.
    pub(super) fn receive(&self, buffer: &mut [u8]) -> Option<(usize, Pair)> {
        self.sockets.iter().find_map(|socket| {
            let (length, remote) = socket.udp.try_io(Interest::READABLE, |udp| udp.recv_from(buffer)).ok()?;
            Some((length, Pair { local: socket.address, remote }))
        })
    }

    /// Like [`Self::receive`], but also finds a packet that the runtime has not reported yet.
    pub(super) fn receive_unreported(&self, buffer: &mut [u8]) -> Option<(usize, Pair)> {
        self.sockets.iter().find_map(|socket| {
            let (length, remote) = socket.udp.get_ref().recv_from(buffer).ok()?;
            Some((length, Pair { local: socket.address, remote }))
        })
    }

    /// Records that a response from the process `key` has arrived on `pair`. The path is remembered only if it leads to
    /// one of `peer_addresses`, those that the process has published.
    pub(super) fn confirm(&mut self, key: Key, peer_addresses: &[SocketAddr], pair: Pair) {
        if peer_addresses.contains(&pair.remote) {
            self.working_paths.insert(key, pair);
        }
    }

    /// Sends a request to the process `key`, which has published `peer_addresses`.
    pub(super) fn request(&self, key: Key, peer_addresses: &[SocketAddr], paths: Paths, packet: &[u8]) {
        let working_path = self.working_paths.get(&key).filter(|pair| peer_addresses.contains(&pair.remote));
        if paths == Paths::Working
            && let Some(pair) = working_path
        {
            self.send(*pair, packet);
            return;
        }

        // After a miss, or before the first response, every path is tried.
        for local in self.addresses() {
            for &remote in peer_addresses.iter().filter(|remote| remote.is_ipv4() == local.is_ipv4()) {
                self.send(Pair { local, remote }, packet);
            }
        }
    }

    /// Responds to a request that has arrived on `pair`. Its source may be forged, or translated by NAT, so unless that
    /// is one of `peer_addresses` the response goes to all of them instead.
    pub(super) fn respond(&self, peer_addresses: &[SocketAddr], pair: Pair, packet: &[u8]) {
        if peer_addresses.contains(&pair.remote) {
            self.send(pair, packet);
            return;
        }
        for &remote in peer_addresses {
            self.send(Pair { remote, ..pair }, packet);
        }
    }

    /// Sends one packet. An error is ignored, because it has the same effect as a lost packet.
    fn send(&self, pair: Pair, packet: &[u8]) {
        if let Some(socket) = self.sockets.iter().find(|socket| socket.address == pair.local) {
            let _ = socket.udp.get_ref().send_to(packet, pair.remote);
        }
    }
}

/// Binds the first free port, starting at `first`.
fn bind_free_port(ip: IpAddr, first: u16) -> io::Result<UdpSocket> {
    let last = Config::last_heartbeat_port(first);
    for port in first..last {
        match UdpSocket::bind((ip, port)) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            result => return result,
        }
    }
    // The last attempt returns its error even if the port is in use.
    UdpSocket::bind((ip, last))
}

fn open_socket(ip: IpAddr, first_port: u16) -> io::Result<Socket> {
    let socket = bind_free_port(ip, first_port)?;
    socket.set_nonblocking(true)?;
    let options = socket2::SockRef::from(&socket);
    if ip.is_ipv4() {
        options.set_tos_v4(TRAFFIC_CLASS)?;
    } else {
        options.set_tclass_v6(TRAFFIC_CLASS)?;
    }

    let address = socket.local_addr()?;
    #[expect(deprecated, reason = "a UdpSocket owns its descriptor; the replacement is an unsafe function")]
    let udp = AsyncFd::with_interest(socket, Interest::READABLE)?;
    Ok(Socket { address, udp })
}
