//! A TCP and UDP server that records the source address of each client and reports it back.
//!
//! The egress scenarios use it to see whether a pod's traffic was translated to a VIP.

mod client;

use std::collections::BTreeSet;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use socket2::SockRef;

use crate::host::Host;

pub use client::{Flow, connect, source, transfer};

/// The TCP and UDP port.
pub const PORT: u16 = 8080;
/// How often the server checks whether it has to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of each read and write of a transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes that the server sends after an upload.
const DOWNLOAD_SIZE: u64 = 256 * 1024;
const MEBIBYTE: usize = 1024 * 1024;
/// The size of the UDP receive buffers at both ends.
const MAX_DATAGRAM_LEN: usize = 4096;

/// A running server, which stops when dropped.
#[derive(Debug)]
pub struct SourceServer {
    state: Arc<ServerState>,
    threads: Vec<JoinHandle<()>>,
}

/// The state that the server's threads share with its owner.
#[derive(Debug, Default)]
struct ServerState {
    /// The clients' addresses since the last call of [`SourceServer::take_sources`].
    sources: Mutex<BTreeSet<IpAddr>>,
    is_stopped: AtomicBool,
}

impl ServerState {
    /// Records a client's address, and returns the line that reports it to that client.
    fn record(&self, peer: SocketAddr) -> String {
        // The sockets are dual-stack, and report an IPv4 client as a mapped IPv6 address.
        let source = peer.ip().to_canonical();
        self.sources.lock().unwrap_or_else(PoisonError::into_inner).insert(source);
        format!("{source}\n")
    }
}

impl SourceServer {
    /// Listens on all addresses of a host.
    ///
    /// # Errors
    /// If the port is in use.
    pub fn start(host: &Host) -> Result<Self> {
        let wildcard_address = (Ipv6Addr::UNSPECIFIED, PORT);
        let tcp = host.in_namespace(|| Ok(TcpListener::bind(wildcard_address)?))?;
        let udp = host.in_namespace(|| Ok(UdpSocket::bind(wildcard_address)?))?;
        // On Linux the read timeout also applies to accept.
        SockRef::from(&tcp).set_read_timeout(Some(POLL_INTERVAL))?;
        udp.set_read_timeout(Some(POLL_INTERVAL))?;

        let state = Arc::new(ServerState::default());
        let tcp_state = Arc::clone(&state);
        let udp_state = Arc::clone(&state);
        let threads = vec![
            thread::spawn(move || serve_tcp(&tcp, &tcp_state)),
            thread::spawn(move || serve_udp(&udp, &udp_state)),
        ];
        Ok(Self { state, threads })
    }

    /// The source addresses since the last call.
    #[must_use]
    pub fn take_sources(&self) -> BTreeSet<IpAddr> {
        std::mem::take(&mut self.state.sources.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Drop for SourceServer {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

fn serve_tcp(listener: &TcpListener, state: &ServerState) {
    while !state.is_stopped.load(Ordering::Relaxed) {
        if let Ok((stream, peer)) = listener.accept() {
            let line = state.record(peer);
            thread::spawn(move || handle_connection(stream, &line));
        }
    }
}

fn serve_udp(socket: &UdpSocket, state: &ServerState) {
    let mut buffer = [0; MAX_DATAGRAM_LEN];
    while !state.is_stopped.load(Ordering::Relaxed) {
        if let Ok((length, peer)) = socket.recv_from(&mut buffer) {
            let line = state.record(peer);
            // The reply is padded to the length of the request, so that large datagrams travel in both directions.
            let reply = format!("{line:length$}");
            // The client notices if the reply is lost.
            let _ = socket.send_to(reply.as_bytes(), peer);
        }
    }
}

/// Reports the source address. If the client then uploads anything, it also receives a download.
fn handle_connection(mut stream: TcpStream, line: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(TRANSFER_TIMEOUT))?;
    stream.write_all(line.as_bytes())?;

    let mut upload = BufReader::with_capacity(MEBIBYTE, &stream);
    let upload_size = io::copy(&mut upload, &mut io::sink())?;
    if upload_size > 0 {
        let mut download = io::repeat(0).take(DOWNLOAD_SIZE);
        io::copy(&mut download, &mut stream)?;
    }
    Ok(())
}
