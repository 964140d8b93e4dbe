//! A TCP and UDP server that records the source address of each client and reports it back.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, ensure};
use socket2::SockRef;

use crate::host::Host;

/// The TCP and UDP port.
pub const PORT: u16 = 8080;
/// How often the server checks whether it has to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of one exchange.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a UDP flow waits for a reply.
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(333);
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
        let (tcp, udp) =
            host.in_namespace(|| Ok((TcpListener::bind(wildcard_address)?, UdpSocket::bind(wildcard_address)?)))?;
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
            // The reply is as long as the request. The client notices if it is lost.
            let reply = format!("{:length$}", state.record(peer));
            let _ = socket.send_to(reply.as_bytes(), peer);
        }
    }
}

/// Reports the source address. If the client then uploads anything, it also receives a download.
fn handle_connection(mut stream: TcpStream, line: &str) -> io::Result<()> {
    stream.set_read_timeout(Some(TRANSFER_TIMEOUT))?;
    stream.write_all(line.as_bytes())?;

    let uploaded = io::copy(&mut BufReader::with_capacity(MEBIBYTE, &stream), &mut io::sink())?;
    if uploaded > 0 {
        io::copy(&mut io::repeat(0).take(DOWNLOAD_SIZE), &mut stream)?;
    }
    Ok(())
}

/// Opens a connection and returns it with the source address that the server saw.
///
/// # Errors
/// If there is no response within `timeout`.
pub fn connect(from: &Host, to: SocketAddr, timeout: Duration) -> Result<(TcpStream, IpAddr)> {
    let stream = from.in_namespace(|| Ok(TcpStream::connect_timeout(&to, timeout)?))?;
    stream.set_read_timeout(Some(timeout.max(TIMEOUT)))?;
    let mut line = String::new();
    BufReader::new(&stream).read_line(&mut line)?;
    Ok((stream, line.trim().parse()?))
}

/// The source address of a new TCP connection.
///
/// # Errors
/// If there is no response within a second.
pub fn source(from: &Host, server: IpAddr) -> Result<IpAddr> {
    let (_, source) = connect(from, SocketAddr::new(server, PORT), TIMEOUT)?;
    Ok(source)
}

/// Uploads this many mebibytes, and then receives the server's download.
///
/// # Errors
/// If the transfer stalls or is incomplete.
pub fn transfer(from: &Host, server: IpAddr, mebibytes: u32) -> Result<()> {
    let (mut stream, _) = connect(from, SocketAddr::new(server, PORT), TRANSFER_TIMEOUT)?;
    stream.set_write_timeout(Some(TRANSFER_TIMEOUT))?;

    let block = vec![0; MEBIBYTE];
    for _ in 0..mebibytes {
        stream.write_all(&block)?;
    }
    stream.shutdown(Shutdown::Write)?;

    let received = io::copy(&mut stream, &mut io::sink())?;
    ensure!(received == DOWNLOAD_SIZE, "received {received} of {DOWNLOAD_SIZE} bytes");
    Ok(())
}

/// A UDP flow, which keeps its conntrack entry.
#[derive(Debug)]
pub struct Flow {
    socket: UdpSocket,
}

impl Flow {
    /// Opens a connected socket without sending anything.
    ///
    /// # Errors
    /// If the host has no route to the server.
    pub fn open(from: &Host, server: IpAddr) -> Result<Self> {
        let socket = from.in_namespace(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
        socket.connect((server, PORT))?;
        socket.set_read_timeout(Some(DATAGRAM_TIMEOUT))?;
        Ok(Self { socket })
    }

    /// Exchanges datagrams of this length, and returns the source address that the server saw.
    ///
    /// # Errors
    /// If there is no reply.
    pub fn source(&self, length: usize) -> Result<IpAddr> {
        self.socket.send(&vec![0; length])?;

        let mut buffer = [0; MAX_DATAGRAM_LEN];
        let received = self.socket.recv(&mut buffer)?;
        let reply = std::str::from_utf8(buffer.get(..received).unwrap_or_default())?;
        Ok(reply.trim().parse()?)
    }
}
