//! A TCP load balancer that proxies connections to healthy backends, typically the cluster's API servers.
//!
//! Each CPU has a relay thread, separate from the main runtime, so traffic cannot delay BGP or leader election.
//! The threads take turns to accept, and a connection stays on its thread. While clients come and go quickly, each
//! thread also accepts out of turn.

mod checks;
mod descriptors;
mod discovery;
mod redirect;
mod relay;
mod servers;
pub(crate) mod setup;
mod silence;
mod transfer;

pub(crate) use servers::follow;
pub(crate) use servers::{Backend, Backends, ProbeProtocol};

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::thread::{self, available_parallelism};
use std::time::Duration;

use descriptors::check_reserve;
use relay::{KEY_STEP, Pair, Pairs, SERVER_BIT};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::io::Errno;
use rustix::net::{SocketFlags, accept_with};
use rustix::time::Timespec;
use servers::{Candidates, Connection};
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

use vipcast_base::time::{Instant, LogThrottle};
use vipcast_runtime::clock::now;

/// After this timeout, the next backend is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// After this time no further backend is tried, and the client's connection is reset.
const TOTAL_CONNECT_TIMEOUT: Duration = Duration::from_millis(800);
/// How often to check for stalled connections, and to accept again after a failure.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// Length of the kernel's accept queue.
const BACKLOG: i32 = 4096;
/// Bounds the work that is done before the timeouts are checked.
const EVENTS_PER_POLL: usize = 64;
/// The epoll token of the listeners. The keys of connections are higher.
const LISTENER: u64 = 0;
/// TCP keepalive: the idle time before the first probe, and the number of unanswered probes that close a connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_PROBES: u32 = 4;
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Listens on `address`, and returns the port and the socket. Port 0 picks a free port.
///
/// The threads share one socket. With `SO_REUSEPORT`, the kernel would silently split the connections between vipcast
/// and any other process that listens on the port with that option, as HAProxy does by default.
///
/// # Errors
/// If the port is in use or cannot be bound.
pub(crate) fn listen(address: SocketAddr) -> io::Result<(u16, Vec<TcpListener>)> {
    let listener = bind(address)?;
    Ok((listener.local_addr()?.port(), vec![listener]))
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Accepted sockets inherit these options.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive())?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Starts the threads that serve `listeners` until the process exits. With `redirected_only`, connections that were not
/// redirected by DNAT are reset.
///
/// # Errors
/// When a thread cannot be started.
pub(crate) fn serve(listeners: Vec<TcpListener>, backends: &Arc<Backends>, redirected_only: bool) -> io::Result<()> {
    let cpu_count = available_parallelism().map_or(1, usize::from);
    let epolls = (0..cpu_count).map(|_| epoll::create(CreateFlags::CLOEXEC).map(Arc::new));
    let epolls = epolls.collect::<Result<Vec<_>, _>>()?;
    for (index, epoll) in epolls.iter().enumerate() {
        let flags = if index == 0 { EventFlags::ONESHOT | EventFlags::IN } else { EventFlags::ONESHOT };
        for listener in &listeners {
            epoll::add(epoll, listener, EventData::new_u64(LISTENER), flags)?;
        }
    }

    let listeners: Arc<[TcpListener]> = listeners.into();
    for (epoll, next_epoll) in epolls.iter().zip(epolls.iter().cycle().skip(1)) {
        let relay = RelayThread::new([epoll, next_epoll], &listeners, backends, redirected_only);
        thread::Builder::new().name("balancer".to_owned()).spawn(move || {
            if let Err(error) = relay.run() {
                tracing::error!(
                    reason = %error,
                    event = "balancer_thread_failed",
                    "load balancer thread exited unexpectedly; please report this bug"
                );
            }
        })?;
    }
    Ok(())
}

/// A client that has no backend yet.
struct WaitingClient {
    stream: TcpStream,
    candidates: Candidates,
    give_up_at: Instant,
}

/// A connection to a backend that is being opened.
struct Attempt {
    client: WaitingClient,
    server: TcpStream,
    backend: Arc<Backend>,
    deadline: Instant,
}

/// How an [`Attempt`] has ended.
#[derive(Clone, Copy)]
enum Outcome {
    Connected,
    Refused,
    TimedOut,
}

/// Accepts clients, connects them to backends and relays their data, all on one epoll instance.
struct RelayThread {
    epoll: Arc<OwnedFd>,
    /// That of the thread whose turn to accept comes next.
    next_epoll: Arc<OwnedFd>,
    listeners: Arc<[TcpListener]>,
    redirected_only: bool,
    /// Whether this thread keeps its turn until the next sweep, because `accept` has failed.
    is_accept_paused: bool,
    backends: Arc<Backends>,
    /// Keys are never reused, so a late event cannot reach a newer socket.
    last_key: u64,
    /// By key, which is also the order of their deadlines.
    attempts: BTreeMap<u64, Attempt>,
    pairs: Pairs,
    shortage_throttle: LogThrottle,
}

impl RelayThread {
    fn new(
        [epoll, next_epoll]: [&Arc<OwnedFd>; 2],
        listeners: &Arc<[TcpListener]>,
        backends: &Arc<Backends>,
        redirected_only: bool,
    ) -> Self {
        Self {
            epoll: epoll.clone(),
            next_epoll: next_epoll.clone(),
            listeners: listeners.clone(),
            redirected_only,
            is_accept_paused: false,
            backends: backends.clone(),
            last_key: LISTENER,
            attempts: BTreeMap::new(),
            pairs: Pairs::new(),
            shortage_throttle: LogThrottle::default(),
        }
    }

    fn run(mut self) -> io::Result<()> {
        let mut events = Vec::with_capacity(EVENTS_PER_POLL);
        let mut sweep_at = now();
        loop {
            let needs_sweep = self.is_accept_paused || !self.pairs.is_empty();
            let first_deadline = self.attempts.values().next().map(|attempt| attempt.deadline);
            let wake_at = first_deadline.into_iter().chain(needs_sweep.then_some(sweep_at)).min();
            let timeout = wake_at.and_then(|at| Timespec::try_from(at - now()).ok());
            let count = match epoll::wait(&self.epoll, spare_capacity(&mut events), timeout.as_ref()) {
                Err(Errno::INTR) => continue,
                result => result?,
            };
            let earlier_counts = self.connection_counts();
            let has_turn = events.iter().any(|event| event.data.u64() == LISTENER);
            for event in events.drain(..) {
                match event.data.u64() {
                    // An idle thread takes one client, which spreads them evenly. A busy one polls less often.
                    LISTENER => self.accept(count)?,
                    token => self.handle_event(token, event.flags),
                }
            }

            if !has_turn && self.connection_counts() != earlier_counts {
                self.accept_out_of_turn(count);
            }

            let now = now();
            self.expire_attempts(now);
            if now >= sweep_at {
                sweep_at = now + SWEEP_INTERVAL;
                self.pairs.sweep();
                if self.is_accept_paused {
                    self.accept(1)?;
                }
            }
        }
    }

    /// The numbers of connections that are being opened, and of open ones.
    fn connection_counts(&self) -> (usize, usize) {
        (self.attempts.len(), self.pairs.len())
    }

    /// Accepts up to `limit` clients per listener, and passes the turn on.
    fn accept(&mut self, limit: usize) -> io::Result<()> {
        self.is_accept_paused = false;
        for listener in self.listeners.clone().iter() {
            // The error is usually the file descriptor limit.
            if self.accept_from(listener, limit).is_err() {
                self.is_accept_paused = true;
                continue;
            }
            let flags = EventFlags::ONESHOT | EventFlags::IN;
            epoll::modify(&self.next_epoll, listener, EventData::new_u64(LISTENER), flags)?;
        }
        Ok(())
    }

    /// The thread whose turn it is may be waiting for a CPU, and new clients with it. That thread handles any failure.
    fn accept_out_of_turn(&mut self, limit: usize) {
        for listener in self.listeners.clone().iter() {
            let _ = self.accept_from(listener, limit);
        }
    }

    fn accept_from(&mut self, listener: &TcpListener, limit: usize) -> Result<(), Errno> {
        for _ in 0..limit {
            match accept_with(listener, SocketFlags::NONBLOCK | SocketFlags::CLOEXEC) {
                Ok(client) => self.admit(client.into()),
                Err(Errno::AGAIN) => break,
                Err(Errno::CONNABORTED | Errno::INTR | Errno::PROTO) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn admit(&mut self, stream: TcpStream) {
        if self.redirected_only && !was_redirected(&stream) {
            return reset(&stream);
        }
        if let Err(error) = check_reserve(&stream) {
            self.log_shortage(&error);
            return reset(&stream);
        }
        let candidates = self.backends.round_robin();
        self.try_next_backend(WaitingClient { stream, candidates, give_up_at: now() + TOTAL_CONNECT_TIMEOUT });
    }

    /// Starts the client's next attempt, or resets it.
    fn try_next_backend(&mut self, mut client: WaitingClient) {
        while now() < client.give_up_at
            && let Some((backend, address)) = client.candidates.pop()
        {
            self.last_key += KEY_STEP;
            match connect(address, self.last_key | SERVER_BIT, &self.epoll) {
                Ok(server) => {
                    self.shortage_throttle.settle();
                    let deadline = now() + CONNECT_TIMEOUT;
                    self.attempts.insert(self.last_key, Attempt { client, server, backend, deadline });
                    return;
                }
                // A local resource shortage does not count against the backend.
                Err(error) if is_local_exhaustion(&error) => self.log_shortage(&error),
                Err(_) => client.candidates.record_refusal(&backend),
            }
        }
        reset(&client.stream);
    }

    fn log_shortage(&mut self, error: &io::Error) {
        let reason = error.to_string();
        if self.shortage_throttle.should_log(now(), &reason) {
            tracing::warn!(
                reason,
                event = "balancer_exhausted",
                "load balancer is resetting new clients; raise the limit on open files, memory or local ports"
            );
        }
    }

    fn handle_event(&mut self, token: u64, flags: EventFlags) {
        let key = token & !SERVER_BIT;
        match self.attempts.remove(&key) {
            Some(attempt) if flags.contains(EventFlags::ERR) => self.finish_attempt(key, attempt, Outcome::Refused),
            Some(attempt) => self.finish_attempt(key, attempt, Outcome::Connected),
            None => self.pairs.handle_event(token, flags, &self.epoll),
        }
    }

    fn expire_attempts(&mut self, now: Instant) {
        while let Some(first) = self.attempts.first_entry()
            && first.get().deadline <= now
        {
            let (key, attempt) = first.remove_entry();
            // Its event may be waiting behind others.
            let outcome = if attempt.server.peer_addr().is_ok() { Outcome::Connected } else { Outcome::TimedOut };
            self.finish_attempt(key, attempt, outcome);
        }
    }

    fn finish_attempt(&mut self, key: u64, Attempt { mut client, server, backend, .. }: Attempt, outcome: Outcome) {
        match outcome {
            Outcome::Connected => {
                let pair = Pair::new(client.stream, server, Connection::new(backend));
                return self.pairs.add(key, pair, &self.epoll);
            }
            Outcome::Refused => client.candidates.record_refusal(&backend),
            Outcome::TimedOut => client.candidates.record_failure(&backend),
        }
        drop(server);
        self.try_next_backend(client);
    }
}

/// Starts to connect. `epoll` reports the result with `token`.
fn connect(address: SocketAddr, token: u64, epoll: &OwnedFd) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
    check_reserve(&socket)?;
    socket.set_tcp_nodelay(true)?;
    match rustix::net::connect(&socket, &address) {
        Err(Errno::INPROGRESS) => {}
        result => result?,
    }
    epoll::add(epoll, &socket, EventData::new_u64(token), EventFlags::OUT)?;
    Ok(socket.into())
}

/// Whether the client originally connected to a different port.
fn was_redirected(client: &TcpStream) -> bool {
    let socket = SockRef::from(client);
    let original = socket.original_dst_v4().or_else(|_| socket.original_dst_v6());
    let Some(original) = original.ok().and_then(|address| address.as_socket()) else { return false };
    let local_port = client.local_addr().ok().map(|address| address.port());
    local_port != Some(original.port())
}

fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(KEEPALIVE_IDLE).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_PROBES)
}

/// Whether this host ran out of file descriptors, memory or ephemeral ports.
fn is_local_exhaustion(error: &io::Error) -> bool {
    let code = error.raw_os_error().unwrap_or_default();
    [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EADDRNOTAVAIL].contains(&code)
}

/// Makes closing the socket send a TCP reset.
fn reset(stream: &impl AsFd) {
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

#[cfg(test)]
mod tests;
