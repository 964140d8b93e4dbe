//! A TCP proxy that delays API responses until a fixed time after the request. TLS passes through unchanged.
//!
//! The helper runs inside the node's namespace, and nftables redirects connections for port 6443 to it.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::Result;
use socket2::{Domain, SockRef, Socket, Type};

use super::apiserver;
use super::helper::{LISTENING, replace_control_file, start_server};
use crate::clock;
use crate::host::Host;
use crate::process::Process;

/// The proxy's port.
const PORT: u16 = 16443;
/// The firewall mark that exempts the proxy's own connections from the redirect.
const MARK: u32 = 0x51;
/// The read buffer size.
const BUFFER_SIZE: usize = 64 * 1024;

/// A delaying proxy between a node and the API.
#[derive(Debug)]
pub struct DelayProxy {
    _process: Process,
    /// The file from which the helper reads the delay in milliseconds, for each request.
    control_file: PathBuf,
}

impl DelayProxy {
    /// Redirects all new connections through the proxy, initially without a delay.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(node: &Host) -> Result<Self> {
        let control_file = node.file("delay-proxy.control");
        fs::write(&control_file, "0")?;
        let process = start_server(node, "delay-proxy", |command| {
            command.arg(&control_file);
        })?;

        // Redirect the first SYN of each connection to the API, except for the proxy's own connections.
        node.nft(&format!(
            "table ip delay_proxy {{ chain out {{ type nat hook output priority -100; tcp dport {} \
             tcp flags & (syn|ack) == syn meta mark != {MARK} redirect to :{PORT}; }}; }}",
            apiserver::PORT
        ))?;
        Ok(Self { _process: process, control_file })
    }

    /// Sets the delay between each request and its response.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_delay(&self, delay: Duration) -> Result<()> {
        replace_control_file(&self.control_file, &delay.as_millis().to_string())
    }
}

/// The main function of the helper process.
///
/// # Errors
/// If the port is in use.
pub fn helper(control_file: &str) -> Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    println!("{LISTENING}");
    for stream in listener.incoming() {
        let stream = stream?;
        let control_file = PathBuf::from(control_file);
        // A failed connection affects only its client and server.
        thread::spawn(move || drop(forward(stream, &control_file)));
    }
    Ok(())
}

/// When the response to a connection's pending request may be forwarded. It is empty while no request is pending.
#[derive(Clone, Default)]
struct ResponseDeadline(Arc<Mutex<Option<Duration>>>);

impl ResponseDeadline {
    /// Starts the delay, unless it is running. A request may arrive in several segments, and only the first counts.
    fn start(&self, delay: Duration) {
        let mut deadline = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if deadline.is_none() {
            *deadline = Some(clock::now() + delay);
        }
    }

    fn take(&self) -> Option<Duration> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// Connects to the server that the client wanted to reach before nftables redirected it.
fn connect_to_original_destination(client: &TcpStream) -> Result<TcpStream> {
    let destination = SockRef::from(client).original_dst_v4()?;
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_mark(MARK)?;
    socket.connect(&destination)?;
    Ok(socket.into())
}

/// Proxies one connection, with a thread for each direction.
fn forward(client: TcpStream, control_file: &Path) -> Result<()> {
    let server = connect_to_original_destination(&client)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let deadline = ResponseDeadline::default();
    let from_server = server.try_clone()?;
    let to_client = client.try_clone()?;
    let shared_deadline = deadline.clone();
    // This thread ends when the connection closes.
    thread::spawn(move || drop(forward_responses(from_server, to_client, &shared_deadline)));
    forward_requests(client, server, &deadline, control_file)
}

/// Forwards the client's data at once, and notes when each response is due.
fn forward_requests(
    mut client: TcpStream,
    mut server: TcpStream,
    deadline: &ResponseDeadline,
    control_file: &Path,
) -> Result<()> {
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let length = client.read(&mut buffer)?;
        if length == 0 {
            return Ok(server.shutdown(Shutdown::Write)?);
        }
        let delay_millis = fs::read_to_string(control_file)?.parse()?;
        deadline.start(Duration::from_millis(delay_millis));
        server.write_all(buffer.get(..length).unwrap_or_default())?;
    }
}

/// Forwards the server's data, delaying the start of each response until it is due.
fn forward_responses(mut server: TcpStream, mut client: TcpStream, deadline: &ResponseDeadline) -> Result<()> {
    let mut buffer = vec![0; BUFFER_SIZE];
    loop {
        let length = server.read(&mut buffer)?;
        if length == 0 {
            return Ok(client.shutdown(Shutdown::Both)?);
        }
        // Data that answers no pending request, such as the rest of a response, is not delayed.
        if let Some(due_at) = deadline.take() {
            sleep(due_at.saturating_sub(clock::now()));
        }
        client.write_all(buffer.get(..length).unwrap_or_default())?;
    }
}
