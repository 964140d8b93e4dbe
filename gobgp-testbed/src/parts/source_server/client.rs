//! TCP and UDP clients that ask a [`super::SourceServer`] for their source address.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{IpAddr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{DOWNLOAD_SIZE, MAX_DATAGRAM_LEN, MEBIBYTE, PORT, TRANSFER_TIMEOUT};
use crate::host::Host;

/// The timeout of one exchange.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a UDP flow waits for a reply.
const DATAGRAM_TIMEOUT: Duration = Duration::from_millis(333);

/// Opens a connection and returns it with the source address that the server saw.
///
/// # Errors
/// If the connection is not established within `timeout`, or the server does not respond.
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

/// A UDP flow. All its datagrams have the same source port, so they share one conntrack entry.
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
