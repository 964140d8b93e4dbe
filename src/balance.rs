//! Takes connections at a port and passes them on to a server that lives: what stands behind a virtual IP whose own node has no
//! good API server.
//!
//! Each CPU has a relay thread, separate from the main runtime, so traffic cannot delay BGP or leader election.

mod relay;
mod servers;
pub(crate) mod setup;

pub use servers::{Dialect, Server, Servers, follow};

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::thread::{self, available_parallelism};
use std::time::Duration;

use relay::Pair;
use servers::Open;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

/// How long a server may take to accept a connection: the next one is a better choice.
const CONNECT: Duration = Duration::from_millis(200);
/// How long a client waits for one that does; then it is told that there is none.
const PATIENCE: Duration = Duration::from_millis(800);
/// Length of the kernel's accept queue.
const BACKLOG: i32 = 4096;
/// Every new connection wakes all accepting threads, so their number is limited.
const MAX_ACCEPT_THREADS: usize = 4;
/// So many that have a server may wait to be served.
const WAITING: usize = 64;
/// After so much silence an idle connection is asked whether it lives, and so often in vain before it is closed.
const IDLE: Duration = Duration::from_secs(60);
const QUESTIONS: u32 = 4;

/// Listens on `address`, and returns the port and one handle to the socket per accepting thread. Port 0 picks a free port.
///
/// The threads share one socket. With `SO_REUSEPORT`, the kernel would silently split the connections between vipcast and any other
/// process that listens on the port with that option, as HAProxy does by default.
///
/// # Errors
/// If the port is in use or cannot be bound.
pub fn listen(address: SocketAddr) -> io::Result<(u16, Vec<TcpListener>)> {
    let listener = bind(address)?;
    let handles = (0..cpus().min(MAX_ACCEPT_THREADS)).map(|_| listener.try_clone()).collect::<io::Result<_>>()?;
    Ok((listener.local_addr()?.port(), handles))
}

fn cpus() -> usize {
    available_parallelism().map_or(1, usize::from)
}

fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    // Accepted connections have it from here: what is small goes at once, and who is gone without a word is found out.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&keepalive())?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// Serves these listeners for as long as the process runs, each thread's own. `are_brought`: only clients that the kernel redirected
/// to their port; it is closed to all others.
///
/// # Errors
/// When a thread cannot be started.
pub fn serve(listeners: Vec<TcpListener>, servers: &Arc<Servers>, are_brought: bool) -> io::Result<()> {
    let (relays, queues): (Vec<_>, Vec<_>) = (0..cpus().max(listeners.len())).map(|_| mpsc::channel(WAITING)).unzip();
    let mut listeners = listeners.into_iter();
    for pairs in queues {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        if let Some(listener) = listeners.next() {
            runtime.spawn(accept(listener, are_brought, servers.clone(), relays.clone()));
        }
        thread::Builder::new().name("balancer".to_owned()).spawn(move || {
            if let Err(error) = runtime.block_on(relay::run(pairs)) {
                tracing::error!(reason = %error, event = "balancer_thread_failed", "a thread of the load balancer ended; this is a defect of vipcast");
            }
        })?;
    }
    Ok(())
}

/// Accepts clients and distributes them over the relay threads in round-robin order.
async fn accept(listener: TcpListener, are_brought: bool, servers: Arc<Servers>, relays: Vec<mpsc::Sender<Pair>>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            return tracing::error!(reason = %error, event = "balancer_listener_lost", "a listener of the load balancer is lost; this is a defect of vipcast");
        }
    };
    for relay in relays.iter().cycle() {
        match listener.accept().await {
            Ok((client, _)) if are_brought && !was_brought(&client) => reset(&client),
            Ok((client, _)) => {
                tokio::spawn(pass_on(client, servers.clone(), relay.clone()));
            }
            // Out of descriptors, mostly.
            Err(_) => sleep(CONNECT).await,
        }
    }
}

/// Whether it was for another port.
fn was_brought(client: &TcpStream) -> bool {
    let socket = SockRef::from(client);
    let wanted = socket.original_dst_v4().or_else(|_| socket.original_dst_v6());
    let wanted = wanted.ok().and_then(|address| address.as_socket()).map(|address| address.port());
    wanted.is_some() && wanted != client.local_addr().ok().map(|address| address.port())
}

/// Finds a server for a client.
async fn pass_on(client: TcpStream, servers: Arc<Servers>, connected: mpsc::Sender<Pair>) {
    let Ok(Some((server, stream))) = timeout(PATIENCE, connect(&servers)).await else { return reset(&client) };
    if let Ok(pair) = Pair::new(client, stream, Open::new(server)) {
        let _ = connected.send(pair).await;
    }
}

/// A connection to the next server in turn that takes one.
async fn connect(servers: &Servers) -> Option<(Arc<Server>, TcpStream)> {
    for server in servers.in_turn() {
        match timeout(CONNECT, TcpStream::connect(&*server.address)).await {
            Ok(Ok(stream)) => {
                let _ = stream.set_nodelay(true);
                let _ = SockRef::from(&stream).set_tcp_keepalive(&keepalive());
                return Some((server, stream));
            }
            // Not its fault.
            Ok(Err(error)) if is_our_own(&error) => {}
            Ok(Err(_)) | Err(_) => server.failed(),
        }
    }
    None
}

fn keepalive() -> TcpKeepalive {
    TcpKeepalive::new().with_time(IDLE).with_interval(IDLE / 6).with_retries(QUESTIONS)
}

/// Whether this host lacks something, descriptors or ports.
fn is_our_own(error: &io::Error) -> bool {
    let code = error.raw_os_error().unwrap_or_default();
    [libc::EMFILE, libc::ENFILE, libc::ENOBUFS, libc::ENOMEM, libc::EADDRNOTAVAIL].contains(&code)
}

/// Ends a connection as one that breaks ends, which its other end notices at once.
fn reset(stream: &impl AsFd) {
    let _ = SockRef::from(stream).set_linger(Some(Duration::ZERO));
}

#[cfg(test)]
mod tests;
