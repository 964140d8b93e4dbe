//! A TCP load balancer that proxies connections to healthy backends, typically the cluster's API servers.
//!
//! Each CPU has a relay thread, separate from the main runtime, so traffic cannot delay BGP or leader election.

mod checks;
mod discovery;
mod redirect;
mod relay;
mod servers;
pub(crate) mod setup;
mod transfer;

pub(crate) use servers::follow;
pub use servers::{Backend, Backends, ProbeProtocol};

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread::{self, available_parallelism};
use std::time::Duration;

use relay::Pair;
use servers::Connection;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::protocols::dns;

/// After this timeout, the next backend is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// The client's connection is reset if no backend accepts within this time.
const TOTAL_CONNECT_TIMEOUT: Duration = Duration::from_millis(800);
/// Delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(200);
/// Length of the kernel's accept queue.
const BACKLOG: i32 = 4096;
/// Every new connection wakes all accepting threads, so their number is limited.
const MAX_ACCEPT_THREADS: usize = 4;
/// Connected pairs queued per relay thread. If the queue is full, the connecting task waits.
const RELAY_QUEUE: usize = 64;
/// TCP keepalive: the idle time before the first probe, and the number of unanswered probes that close a connection.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(60);
const KEEPALIVE_PROBES: u32 = 4;
/// The interval between keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// Listens on `address`, and returns the port and one handle to the socket per accepting thread. Port 0 picks a free
/// port.
///
/// The threads share one socket. With `SO_REUSEPORT`, the kernel would silently split the connections between vipcast
/// and any other process that listens on the port with that option, as HAProxy does by default.
///
/// # Errors
/// If the port is in use or cannot be bound.
pub fn listen(address: SocketAddr) -> io::Result<(u16, Vec<TcpListener>)> {
    let listener = bind(address)?;
    let accept_threads = cpu_count().min(MAX_ACCEPT_THREADS);
    let handles = (0..accept_threads).map(|_| listener.try_clone()).collect::<io::Result<_>>()?;
    Ok((listener.local_addr()?.port(), handles))
}

fn cpu_count() -> usize {
    available_parallelism().map_or(1, usize::from)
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
pub fn serve(listeners: Vec<TcpListener>, backends: &Arc<Backends>, redirected_only: bool) -> io::Result<()> {
    let relay_count = cpu_count().max(listeners.len());
    let (relays, queues): (Vec<_>, Vec<_>) = (0..relay_count).map(|_| mpsc::channel(RELAY_QUEUE)).unzip();

    // Every thread relays. The first threads also accept, one for each listener.
    let mut listeners = listeners.into_iter();
    for queue in queues {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        if let Some(listener) = listeners.next() {
            runtime.spawn(accept_clients(listener, redirected_only, backends.clone(), relays.clone()));
        }
        thread::Builder::new().name("balancer".to_owned()).spawn(move || {
            if let Err(error) = runtime.block_on(relay::run(queue)) {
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

/// Accepts clients and distributes them over the relay threads in round-robin order.
async fn accept_clients(
    listener: TcpListener,
    redirected_only: bool,
    backends: Arc<Backends>,
    relays: Vec<mpsc::Sender<Pair>>,
) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(
                reason = %error,
                event = "balancer_listener_lost",
                "failed to register the load balancer's listening socket; please report this bug"
            );
            return;
        }
    };
    for relay in relays.iter().cycle() {
        match listener.accept().await {
            Ok((client, _)) if redirected_only && !was_redirected(&client) => reset(&client),
            Ok((client, _)) => {
                tokio::spawn(dispatch(client, backends.clone(), relay.clone()));
            }
            // Usually the file descriptor limit.
            Err(_) => sleep(ACCEPT_BACKOFF).await,
        }
    }
}

/// Whether the client originally connected to a different port.
fn was_redirected(client: &TcpStream) -> bool {
    let socket = SockRef::from(client);
    let original = socket.original_dst_v4().or_else(|_| socket.original_dst_v6());
    let Some(original) = original.ok().and_then(|address| address.as_socket()) else { return false };
    let local_port = client.local_addr().ok().map(|address| address.port());
    local_port != Some(original.port())
}

/// Connects a client to a backend and hands the pair to a relay thread.
async fn dispatch(client: TcpStream, backends: Arc<Backends>, relay: mpsc::Sender<Pair>) {
    let Ok(Some((backend, stream))) = timeout(TOTAL_CONNECT_TIMEOUT, connect_to_backend(&backends)).await else {
        return reset(&client);
    };
    if let Ok(pair) = Pair::new(client, stream, Connection::new(backend)) {
        let _ = relay.send(pair).await;
    }
}

/// Tries the backends in round-robin order until one accepts.
async fn connect_to_backend(backends: &Backends) -> Option<(Arc<Backend>, TcpStream)> {
    for backend in backends.round_robin() {
        match timeout(CONNECT_TIMEOUT, dns::connect(&backend.address)).await {
            Ok(Ok(stream)) => {
                let _ = stream.set_nodelay(true);
                let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive());
                return Some((backend, stream));
            }
            // A local resource shortage does not count against the backend.
            Ok(Err(error)) if is_local_exhaustion(&error) => {}
            Ok(Err(_)) | Err(_) => backend.record_failure(),
        }
    }
    None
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
