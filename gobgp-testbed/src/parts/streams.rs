//! Long-lived TCP connections, and their server. Each connection records whether it advances or was reset.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle, sleep};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use socket2::{Domain, SockRef, Socket, Type};

use crate::host::Host;
use crate::wait;

/// The server's port.
pub const PORT: u16 = 8090;
/// The source port that lets the kernel choose one.
pub const ANY_PORT: u16 = 0;
const INTERVAL: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The sizes of successive writes: a full segment of IPv6 and of IPv4, and several segments.
const SIZES: [usize; 3] = [1428, 1448, 5000];
/// How long an [`IdleStream`] waits for the server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

// The client's requests, of one octet each. The first three last for the rest of the connection.
pub(crate) const ECHO: u8 = 0;
const DOWNLOAD: u8 = 1;
const HOST_NAME: u8 = 2;
const GET_BLOCK: u8 = 3;
const PUT_BLOCK: u8 = 4;
/// The size of one transfer of an [`IdleStream`].
pub(crate) const BLOCK_OCTETS: u32 = 4 << 20;

/// Serves until it is dropped.
#[derive(Debug)]
pub struct StreamServer(TcpListener);

impl StreamServer {
    /// Listens on all addresses of `host`.
    ///
    /// # Errors
    /// If the port is in use.
    pub fn start(host: &Host) -> Result<Self> {
        let listener = host.in_namespace(|| Ok(TcpListener::bind((Ipv6Addr::UNSPECIFIED, PORT))?))?;
        let accepting = listener.try_clone()?;
        let name = host.name().to_owned();
        thread::spawn(move || {
            for stream in accepting.incoming().map_while(Result::ok) {
                let name = name.clone();
                thread::spawn(move || serve(stream, &name));
            }
        });
        Ok(Self(listener))
    }
}

impl Drop for StreamServer {
    fn drop(&mut self) {
        // This ends `accept`.
        let _ = SockRef::from(&self.0).shutdown(Shutdown::Both);
    }
}

fn serve(mut stream: TcpStream, host_name: &str) -> io::Result<()> {
    /// Ends the thread of a client that was reset by another host.
    const IDLE_TIMEOUT: Option<Duration> = Some(Duration::from_secs(60));
    stream.set_read_timeout(IDLE_TIMEOUT)?;
    stream.set_write_timeout(IDLE_TIMEOUT)?;
    stream.set_nodelay(true)?;
    let mut block = vec![0; BLOCK_OCTETS as usize];
    loop {
        let mut request = [0];
        stream.read_exact(&mut request)?;
        match request {
            [ECHO] => return io::copy(&mut &stream, &mut &stream).map(drop),
            [DOWNLOAD] => loop {
                stream.write_all(&[0; 3000])?;
                sleep(INTERVAL);
            },
            [HOST_NAME] => return stream.write_all(host_name.as_bytes()),
            [GET_BLOCK] => stream.write_all(&block)?,
            [PUT_BLOCK] => {
                stream.read_exact(&mut block)?;
                stream.write_all(&request)?;
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        }
    }
}

pub(crate) fn connect(host: &Host, target: SocketAddr) -> Result<TcpStream> {
    connect_from(host, ANY_PORT, target)
}

fn connect_from(host: &Host, source_port: u16, target: SocketAddr) -> Result<TcpStream> {
    let socket = host.in_namespace(|| Ok(Socket::new(Domain::for_address(target), Type::STREAM, None)?))?;
    if source_port != ANY_PORT {
        let any: IpAddr = if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::new(any, source_port).into())?;
    }
    socket.connect_timeout(&target.into(), CONNECT_TIMEOUT)?;
    let socket = TcpStream::from(socket);
    socket.set_nodelay(true)?;
    Ok(socket)
}

/// The name of the host that serves a new connection from `client`.
pub(crate) fn server_name(client: &Host, source_port: u16, target: SocketAddr) -> Result<String> {
    let mut socket = connect_from(client, source_port, target)?;
    socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    socket.write_all(&[HOST_NAME])?;
    Ok(io::read_to_string(socket)?)
}

/// A connection that is silent except during a call, which transfers one block at full speed.
pub(crate) struct IdleStream {
    socket: TcpStream,
    block: Vec<u8>,
}

impl IdleStream {
    pub(crate) fn open(host: &Host, target: SocketAddr) -> Result<Self> {
        let socket = connect(host, target)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
        Ok(Self { socket, block: vec![0; BLOCK_OCTETS as usize] })
    }

    pub(crate) fn download(&mut self) -> io::Result<()> {
        self.socket.write_all(&[GET_BLOCK])?;
        self.socket.read_exact(&mut self.block)
    }

    pub(crate) fn upload(&mut self) -> io::Result<()> {
        self.socket.write_all(&[PUT_BLOCK])?;
        self.socket.write_all(&self.block)?;
        self.socket.read_exact(&mut [0])
    }
}

#[derive(Debug)]
struct Stream {
    socket: TcpStream,
    /// The number of completed reads.
    progress: Arc<AtomicU64>,
    client: JoinHandle<io::Result<()>>,
}

/// Open connections. Half of them are downloads, whose client sends nothing but acknowledgements.
#[derive(Debug)]
pub struct Streams(Vec<Stream>);

impl Streams {
    /// Opens a connection from each of `host`'s `source_ports`, to each of the `addresses` in turn.
    ///
    /// # Errors
    /// If one cannot be opened.
    pub fn open(host: &Host, source_ports: &[u16], addresses: &[IpAddr], port: u16) -> Result<Self> {
        let count = source_ports.len();
        let mut streams = Self(Vec::new());
        for (number, (source_port, address)) in source_ports.iter().zip(addresses.iter().cycle()).enumerate() {
            let socket = connect_from(host, *source_port, SocketAddr::new(*address, port))?;
            let progress = Arc::<AtomicU64>::default();
            let stream = socket.try_clone()?;
            let counter = Arc::clone(&progress);
            let client = thread::spawn(move || run_client(stream, number < count / 2, &counter));
            streams.0.push(Stream { socket, progress, client });
        }
        Ok(streams)
    }

    /// Waits until each connection has ended or has carried every size of write. Returns how many have not ended.
    ///
    /// # Errors
    /// If a connection hangs.
    pub fn survivors(&self, within: Duration) -> Result<usize> {
        let goals = self.goals();
        wait::until("each connection to advance or end", within, || {
            let open = self.0.iter().zip(&goals).filter(|(stream, _)| !stream.client.is_finished());
            let hanging = open.clone().filter(|(stream, goal)| stream.progress.load(Relaxed) < **goal);
            let hanging: Vec<_> = hanging.map(|(stream, _)| stream.socket.local_addr().ok()).collect();
            ensure!(hanging.is_empty(), "these hang: {hanging:?}");
            Ok(open.count())
        })
    }

    /// Like [`Streams::survivors`], but a connection that hangs counts as lost.
    pub(crate) fn count_advancing(&self, within: Duration) -> usize {
        let goals = self.goals();
        self.survivors(within).unwrap_or_else(|_| {
            let open = self.0.iter().zip(goals).filter(|(stream, _)| !stream.client.is_finished());
            open.filter(|(stream, goal)| stream.progress.load(Relaxed) >= *goal).count()
        })
    }

    /// The progress at which each connection will have carried every size of write.
    fn goals(&self) -> Vec<u64> {
        self.0.iter().map(|stream| stream.progress.load(Relaxed) + 2 * SIZES.len() as u64).collect()
    }

    /// Sends a FIN on each connection. The downloads go on, and the others end.
    pub(crate) fn half_close(&self) -> io::Result<()> {
        self.0.iter().try_for_each(|stream| stream.socket.shutdown(Shutdown::Write))
    }

    /// Waits until all connections have been reset.
    ///
    /// # Errors
    /// If one stays open or ends in another way.
    pub fn wait_reset(mut self, within: Duration) -> Result<()> {
        wait::until("the connections to be reset", within, || {
            let open: Vec<_> = (0..)
                .zip(&self.0)
                .filter(|(_, stream)| !stream.client.is_finished())
                .map(|(number, _)| number)
                .collect();
            ensure!(open.is_empty(), "these are open: {open:?}");
            Ok(())
        })?;
        self.0.drain(..).try_for_each(|stream| match stream.client.join() {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionReset => Ok(()),
            other => bail!("a connection has ended with {other:?}"),
        })
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        for stream in &self.0 {
            let _ = stream.socket.shutdown(Shutdown::Both);
        }
    }
}

fn run_client(mut stream: TcpStream, is_download: bool, progress: &AtomicU64) -> io::Result<()> {
    stream.write_all(&[if is_download { DOWNLOAD } else { ECHO }])?;
    for size in SIZES.into_iter().cycle() {
        let mut buffer = vec![0; size];
        if !is_download {
            sleep(INTERVAL);
            stream.write_all(&buffer)?;
        }
        stream.read_exact(&mut buffer)?;
        progress.fetch_add(1, Relaxed);
    }
    Ok(())
}
