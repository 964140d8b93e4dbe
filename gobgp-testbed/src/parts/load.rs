//! Server and client processes that generate load for the load balancer benchmark.

use std::io::{Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::net::{RecvFlags, recv};

use crate::clock;

/// The sizes of a request and a response.
const REQUEST_SIZE: usize = 64;
const RESPONSE_SIZE: usize = 256;
/// The size of each write in a bulk transfer.
const BULK_SIZE: usize = 256 * 1024;
/// The stack size of a server thread. It is small, because each of thousands of connections has its own thread.
const SERVER_STACK_SIZE: usize = 64 * 1024;
/// The stack size of a client thread, of which there are few.
const CLIENT_STACK_SIZE: usize = 512 * 1024;
/// What [`idle_clients`] prints after the number of connections, once all of them are open.
pub(crate) const ALL_OPEN: &str = "are open";
/// The first byte of a request for a bulk transfer.
const BULK_REQUEST: u8 = b'!';

/// Serves requests forever. A bulk client receives zeros until it disconnects.
///
/// # Errors
/// If the port is in use.
pub fn server(port: u16) -> Result<()> {
    for stream in TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?.incoming() {
        let Ok(stream) = stream else { continue };
        thread::Builder::new().stack_size(SERVER_STACK_SIZE).spawn(move || serve(stream))?;
    }
    Ok(())
}

/// Serves one client until it disconnects.
fn serve(mut stream: TcpStream) {
    let _ = stream.set_nodelay(true);
    let mut request = [0; REQUEST_SIZE];
    while stream.read_exact(&mut request).is_ok() {
        if request.first() == Some(&BULK_REQUEST) {
            let zeros = vec![0; BULK_SIZE];
            // The transfer ends only when the client disconnects.
            while stream.write_all(&zeros).is_ok() {}
        }
        if stream.write_all(&[0; RESPONSE_SIZE]).is_err() {
            return;
        }
    }
}

/// What a client generates and counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Workload {
    /// New connections with one request each.
    Connections,
    /// Requests on one connection.
    Requests,
    /// A bulk download.
    Bytes,
}

impl Workload {
    pub(crate) const ALL: [Self; 3] = [Self::Connections, Self::Requests, Self::Bytes];

    /// Its name on the client's command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Bytes => "bytes",
        }
    }

    fn parse(name: &str) -> Result<Self> {
        let workload = Self::ALL.into_iter().find(|workload| workload.name() == name);
        workload.with_context(|| format!("unknown kind of load {name:?}"))
    }
}

/// Generates load on a local port with `count` clients, and prints the connections, requests or bytes per second.
///
/// # Errors
/// If the server does not respond.
pub fn client(kind: &str, port: u16, count: usize, duration: Duration) -> Result<()> {
    let workload = Workload::parse(kind)?;
    let total = AtomicU64::new(0);
    let end = clock::now() + duration;

    thread::scope(|scope| -> Result<()> {
        let total = &total;
        let mut clients = Vec::new();
        for number in 0..count {
            let builder = thread::Builder::new().stack_size(CLIENT_STACK_SIZE);
            let target = server_address(number, port)?;
            let client = builder.spawn_scoped(scope, move || generate(workload, target, end, total))?;
            clients.push(client);
        }
        for client in clients {
            let result = client.join().ok().context("a client panicked")?;
            result?;
        }
        Ok(())
    })?;

    let per_second = u128::from(total.into_inner()) * 1000 / duration.as_millis();
    println!("{per_second}");
    Ok(())
}

/// Runs one client until `end`, and adds its connections, requests or bytes to `total`.
fn generate(workload: Workload, target: SocketAddr, end: Duration, total: &AtomicU64) -> Result<()> {
    match workload {
        Workload::Connections => {
            while clock::now() < end {
                exchange_request(&mut connect(target)?)?;
                total.fetch_add(1, Ordering::Relaxed);
            }
        }
        Workload::Requests => {
            let mut stream = connect(target)?;
            while clock::now() < end {
                exchange_request(&mut stream)?;
                total.fetch_add(1, Ordering::Relaxed);
            }
        }
        Workload::Bytes => {
            let mut stream = connect(target)?;
            stream.write_all(&[BULK_REQUEST; REQUEST_SIZE])?;
            let mut buffer = vec![0; BULK_SIZE];
            while clock::now() < end {
                // With `MSG_TRUNC`, the kernel discards the data instead of copying it.
                let (_, length) = recv(&stream, &mut buffer, RecvFlags::TRUNC)?;
                total.fetch_add(u64::try_from(length)?, Ordering::Relaxed);
            }
        }
    }
    Ok(())
}

/// Opens connections, sends one request on each and keeps them open forever.
///
/// # Errors
/// If a request gets no response.
pub fn idle_clients(port: u16, count: usize) -> Result<()> {
    let mut streams = Vec::new();
    for number in 0..count {
        let mut stream = connect(server_address(number, port)?)?;
        exchange_request(&mut stream)?;
        streams.push(stream);
    }

    println!("{count} {ALL_OPEN}");
    loop {
        thread::park();
    }
}

/// The server address for client `number`. Clients use different loopback addresses to avoid running out of ports.
fn server_address(number: usize, port: u16) -> Result<SocketAddr> {
    const ADDRESS_COUNT: usize = 200;

    let last_octet = u8::try_from(number % ADDRESS_COUNT)? + 1;
    let address = Ipv4Addr::new(127, 0, 1, last_octet);
    Ok(SocketAddr::new(IpAddr::V4(address), port))
}

fn connect(target: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect(target).with_context(|| format!("failed to connect to {target}"))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Sends one request and reads its response.
fn exchange_request(stream: &mut TcpStream) -> Result<()> {
    stream.write_all(&[0; REQUEST_SIZE])?;
    stream.read_exact(&mut [0; RESPONSE_SIZE])?;
    Ok(())
}
