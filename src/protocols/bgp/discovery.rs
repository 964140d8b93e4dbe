//! Router discovery for unnumbered peers: drives [`Lookup`] over a raw ICMPv6 socket and sends router advertisements.
//!
//! A router with an interface neighbour, such as FRR, accepts connections only after receiving a router advertisement
//! from that neighbour. One is therefore sent before each lookup and every ten seconds. Its Router Lifetime is zero, so
//! it does not affect hosts on the link.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::BGP_PORT;
use super::lookup::{Lookup, LookupError, Response};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::time::Instant;
use vipcast_host::net::{primary_name, source_towards};
use vipcast_host::sockopt;
use vipcast_host::sockopt::datagram::{self, Datagram};
use vipcast_runtime::clock::{Timer, now};
use vipcast_wire::ndp::{self, Message};

/// Matches FRR's advertisement interval for unnumbered neighbours.
const ADVERTISE_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two advertisements.
const MIN_DELAY_BETWEEN_RAS: Duration = Duration::from_secs(1);
/// The identifier of all echo requests: "vp" in ASCII.
const ECHO_ID: u16 = 0x7670;
// The sequence number of a reply shows whether the request went to all routers or to all nodes.
const SEQ_ROUTERS: u16 = 1;
const SEQ_NODES: u16 = 2;
/// The maximum number of messages read at once, so that a flood cannot starve other work.
const MAX_READ_BATCH: usize = 64;

/// Why the router of an unnumbered peer is not found; the text fits after "connect: ".
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The interface does not exist.
    #[error("interface {0} does not exist; waiting for it")]
    NoInterface(String),
    /// The interface has no link-local address.
    #[error("{0} has no link-local address; bring it up and enable IPv6")]
    NoAddress(String),
    /// There is no candidate router, or more than one.
    #[error("on {0} {1}")]
    Lookup(String, LookupError),
    /// A socket operation failed.
    #[error("discover the router on {}: {}{}", .0, .1, capability_hint(.1))]
    Socket(String, io::Error),
    /// The discovery task dropped the request.
    #[error("discover the router on {0}: cancelled")]
    Cancelled(String),
}

/// The likely fix for a socket error, as a suffix of its message.
fn capability_hint(error: &io::Error) -> &'static str {
    if error.kind() == io::ErrorKind::PermissionDenied { ": unnumbered peers need the capability NET_RAW" } else { "" }
}

/// Where the task sends the result of a lookup.
type ReplySender = oneshot::Sender<Result<Ipv6Addr, Error>>;

/// A lookup in progress.
#[derive(Debug)]
pub(super) struct PendingLookup {
    interface: String,
    reply: oneshot::Receiver<Result<Ipv6Addr, Error>>,
}

impl PendingLookup {
    /// Waits for the result. Cancel-safe, but must not be called again after it completes.
    pub(super) async fn outcome(&mut self) -> Result<Ipv6Addr, Error> {
        match (&mut self.reply).await {
            Ok(result) => result,
            Err(_) => Err(Error::Cancelled(self.interface.clone())),
        }
    }
}

/// Discovers the router of one unnumbered peer. Dropping it stops the task.
#[derive(Debug)]
pub(super) struct Discovery {
    interface: String,
    requests: mpsc::Sender<ReplySender>,
    _task: JoinSet<()>,
}

impl Discovery {
    /// Starts discovery on an interface, which need not exist yet. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Fails if the timer cannot be created.
    pub(super) fn start(interface: &str) -> io::Result<Self> {
        // Only one request is active at a time; a new one supersedes it.
        let (requests, request_rx) = mpsc::channel(1);
        let worker = DiscoveryTask::new(interface.to_owned())?;
        let mut task = JoinSet::new();
        task.spawn(worker.run(request_rx));
        Ok(Self { interface: interface.to_owned(), requests, _task: task })
    }

    /// Starts a lookup, cancelling any in progress.
    pub(super) fn start_lookup(&self) -> PendingLookup {
        let (reply, reply_rx) = oneshot::channel();
        // The queue is full only if the task has not run since the previous, now abandoned, request. This request then
        // fails, and the next connection attempt retries it.
        let _ = self.requests.try_send(reply);
        PendingLookup { interface: self.interface.clone(), reply: reply_rx }
    }
}

/// The discovery state of one interface.
#[derive(Debug)]
struct DiscoveryTask {
    interface: String,
    /// Open while the interface exists.
    socket: Option<IcmpSocket>,
    lookup: Lookup,
    /// Receives the result of the lookup in progress.
    reply: Option<ReplySender>,
    next_advertisement: Instant,
    last_advertisement: Option<Instant>,
    timer: Timer,
}

/// A raw ICMPv6 socket, and the index of the interface that it is bound to.
#[derive(Debug)]
struct IcmpSocket {
    socket: AsyncFd<Socket>,
    index: u32,
}

impl DiscoveryTask {
    fn new(interface: String) -> io::Result<Self> {
        let lookup = Lookup::default();
        let timer = Timer::new()?;
        Ok(Self {
            interface,
            socket: None,
            lookup,
            reply: None,
            next_advertisement: now(),
            last_advertisement: None,
            timer,
        })
    }

    async fn run(mut self, mut request_rx: mpsc::Receiver<ReplySender>) {
        loop {
            self.run_timers(now());
            let deadline = [self.lookup.next_deadline(), Some(self.next_advertisement)].into_iter().flatten().min();
            tokio::select! {
                reply = request_rx.recv() => match reply {
                    Some(reply) => self.begin_lookup(reply),
                    None => return,
                },
                datagrams = IcmpSocket::receive(self.socket.as_ref()) => self.handle_datagrams(datagrams),
                () = self.timer.until(deadline) => {}
            }
        }
    }

    /// Starts a lookup. A requester that was still waiting sees its lookup as cancelled.
    fn begin_lookup(&mut self, reply: ReplySender) {
        match self.open() {
            Ok(()) => {
                let now = now();
                self.lookup.begin(now);
                self.reply = Some(reply);
                self.advertise_soon(now);
            }
            Err(error) => {
                // The requester may have been cancelled.
                let _ = reply.send(Err(error));
            }
        }
    }

    /// Opens the socket, or reopens it if the interface was recreated under the same name.
    fn open(&mut self) -> Result<(), Error> {
        let socket_error = |error| Error::Socket(self.interface.clone(), error);
        // Looking up the index needs a socket. This one is kept only if the current one is missing or outdated.
        let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking().cloexec(), Some(Protocol::ICMPV6));
        let socket = socket.map_err(socket_error)?;
        let name = primary_name(&self.interface);
        let Ok(index) = rustix::net::netdevice::name_to_index(&socket, &name) else {
            self.socket = None;
            return Err(Error::NoInterface(self.interface.clone()));
        };

        if !has_link_local_address(&name, index).map_err(socket_error)? {
            return Err(Error::NoAddress(self.interface.clone()));
        }

        if self.socket.as_ref().is_none_or(|icmp| icmp.index != index) {
            configure_socket(&socket, &name, index).map_err(socket_error)?;
            #[expect(deprecated, reason = "a Socket owns its descriptor; the replacement is an unsafe function")]
            let socket = AsyncFd::new(socket).map_err(socket_error)?;
            self.socket = Some(IcmpSocket { socket, index });
        }
        Ok(())
    }

    fn handle_datagrams(&mut self, datagrams: io::Result<Vec<Datagram>>) {
        let now = now();
        let Ok(datagrams) = datagrams else {
            // The next lookup or advertisement reopens the socket.
            self.socket = None;
            return;
        };

        for datagram in datagrams {
            self.handle_datagram(now, &datagram);
        }
    }

    /// Answers a router solicitation, and passes the responses to probes on to the lookup.
    fn handle_datagram(&mut self, now: Instant, datagram: &Datagram) {
        let SocketAddr::V6(from) = datagram.from else { return };
        // RFC 4861 §6.1.2: only link-local sources are accepted as neighbours.
        let from = *from.ip();
        if !from.is_unicast_link_local() {
            return;
        }

        let response = match ndp::decode(datagram.bytes(), datagram.hops) {
            Some(Message::RouterAdvertisement { lifetime }) => Response::Advertisement { lifetime },
            Some(Message::EchoReply { identifier: ECHO_ID, sequence: SEQ_ROUTERS }) => Response::RouterEcho,
            Some(Message::EchoReply { identifier: ECHO_ID, sequence: SEQ_NODES }) => Response::NodeEcho,
            Some(Message::RouterSolicitation) => {
                self.advertise_soon(now);
                return;
            }
            Some(Message::EchoReply { .. } | Message::NeighborAdvertisement { .. }) | None => return,
        };

        // A new router may not know this node yet, and would reject its connection.
        let is_new_router = self.lookup.handle_response(now, from, response);
        if is_new_router {
            self.advertise_soon(now);
        }
    }

    /// Moves the next router advertisement forward as far as [`MIN_DELAY_BETWEEN_RAS`] allows.
    fn advertise_soon(&mut self, now: Instant) {
        let earliest_time = match self.last_advertisement {
            Some(sent_at) => now.max(sent_at + MIN_DELAY_BETWEEN_RAS),
            None => now,
        };
        self.next_advertisement = self.next_advertisement.min(earliest_time);
    }

    /// Sends the advertisement and the probes that are due, and reports a finished lookup.
    fn run_timers(&mut self, now: Instant) {
        if now >= self.next_advertisement {
            self.next_advertisement = now + ADVERTISE_INTERVAL;
            self.last_advertisement = Some(now);
            // A missing interface is reported by the connection attempt.
            let is_open = self.open().is_ok();
            if is_open {
                self.send(&ndp::router_advertisement(), ndp::ALL_NODES);
            }
        }

        let are_probes_due = self.lookup.poll_probe(now);
        if are_probes_due {
            self.send(&ndp::router_solicitation(), ndp::ALL_ROUTERS);
            self.send(&ndp::echo_request(ECHO_ID, SEQ_ROUTERS), ndp::ALL_ROUTERS);
            self.send(&ndp::echo_request(ECHO_ID, SEQ_NODES), ndp::ALL_NODES);
        }

        if let Some(result) = self.lookup.outcome(now)
            && let Some(reply) = self.reply.take()
        {
            let interface = self.interface.clone();
            // The requester may have been cancelled.
            let _ = reply.send(result.map_err(|error| Error::Lookup(interface, error)));
        }
    }

    /// Sends a packet, ignoring errors: a link fault shows up as a missing reply, and the next round retries.
    fn send(&self, bytes: &[u8], to: Ipv6Addr) {
        let Some(icmp) = &self.socket else { return };
        let to = SocketAddrV6::new(to, 0, 0, icmp.index);
        let _ = icmp.socket.get_ref().send_to(bytes, &to.into());
    }
}

impl IcmpSocket {
    /// Waits until the socket is readable and returns a batch of datagrams. Never completes without a socket.
    async fn receive(icmp: Option<&Self>) -> io::Result<Vec<Datagram>> {
        let Some(icmp) = icmp else { return std::future::pending().await };
        let mut ready = icmp.socket.readable().await?;
        let mut datagrams = Vec::new();
        while datagrams.len() < MAX_READ_BATCH {
            match ready.try_io(|socket| datagram::receive(socket.get_ref(), IpVersion::V6)) {
                Ok(datagram) => datagrams.push(datagram?),
                Err(_would_block) => break,
            }
        }
        Ok(datagrams)
    }
}

fn has_link_local_address(interface: &str, index: u32) -> io::Result<bool> {
    let is_link_local = |ip: IpAddr| matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    // Try a route lookup first: this runs for each advertisement, and listing the addresses visits every bound VIP.
    let source = source_towards(SocketAddrV6::new(ndp::ALL_NODES, BGP_PORT, 0, index).into());
    if source.is_some_and(|source| is_link_local(source.ip())) {
        return Ok(true);
    }
    // The route lookup misses an address whose duplicate address detection is pending.
    let addresses = sockopt::local_addresses()?;
    Ok(addresses.iter().any(|own| own.interface == interface && is_link_local(own.address)))
}

/// Configures the socket to receive only the required ICMPv6 types on this interface, and to send with hop limit 255
/// (RFC 4861 §4.1) without multicast loopback.
fn configure_socket(socket: &Socket, interface: &str, index: u32) -> io::Result<()> {
    sockopt::filter_icmpv6(socket, &[ndp::ECHO_REPLY, ndp::ROUTER_SOLICITATION, ndp::ROUTER_ADVERTISEMENT])?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.set_multicast_hops_v6(ndp::HOP_LIMIT.into())?;
    socket.set_multicast_loop_v6(false)?;
    socket.join_multicast_v6(&ndp::ALL_ROUTERS, index)?;
    datagram::enable_hop_limit(socket, IpVersion::V6)
}

#[cfg(test)]
mod tests;
