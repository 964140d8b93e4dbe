//! A scripted BGP peer that sends given bytes and records timestamped replies. It has no state machine, and its
//! [`wire`] encoder is independent of vipcast's.
//!
//! Its sockets are created inside a host's namespace. All I/O happens on the test's own thread.

pub mod wire;

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use crate::clock;
use crate::host::Host;
use wire::Message;

/// Timeout for a response that a working speaker sends immediately.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for a connection and its OPEN. A vipcast with hundreds of peers needs seconds of CPU time to start them.
pub const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The receive buffer of [`Listener::with_small_buffer`], in bytes.
const SMALL_RECEIVE_BUFFER: usize = 1024;
const LISTEN_BACKLOG: i32 = 64;
/// The shortest read timeout, because a timeout of zero would mean no timeout.
const MIN_READ_TIMEOUT: Duration = Duration::from_millis(1);
/// The most that one read takes from the socket, in bytes.
const READ_SIZE: usize = 64 * 1024;

/// A listening socket that accepts vipcast's connections.
#[derive(Debug)]
pub struct Listener {
    socket: Socket,
}

impl Listener {
    /// Listens on a host.
    ///
    /// # Errors
    /// If the socket cannot be bound.
    pub fn open(host: &Host, address: SocketAddr) -> Result<Self> {
        Self::bind_with(host, address, None)
    }

    /// Listens with a small receive buffer, so that the sender soon blocks if the test does not read.
    ///
    /// # Errors
    /// If the socket cannot be bound.
    pub fn with_small_buffer(host: &Host, address: SocketAddr) -> Result<Self> {
        Self::bind_with(host, address, Some(SMALL_RECEIVE_BUFFER))
    }

    fn bind_with(host: &Host, address: SocketAddr, receive_buffer: Option<usize>) -> Result<Self> {
        let socket = host.in_namespace(|| {
            let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
            socket.set_reuse_address(true)?;
            if let Some(bytes) = receive_buffer {
                socket.set_recv_buffer_size(bytes)?;
            }
            socket.bind(&address.into()).with_context(|| format!("failed to bind to {address}"))?;
            socket.listen(LISTEN_BACKLOG)?;
            Ok(socket)
        })?;
        Ok(Self { socket })
    }

    /// Accepts the next connection.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn accept(&self, within: Duration) -> Result<Session> {
        // On Linux the read timeout also applies to accept.
        self.socket.set_read_timeout(Some(within.max(MIN_READ_TIMEOUT)))?;
        let (stream, _) = self.socket.accept().with_context(|| format!("no connection within {within:.1?}"))?;
        Ok(Session { stream: stream.into(), buffer: Vec::new(), received_at: clock::now() })
    }
}

/// A TCP connection to vipcast.
#[derive(Debug)]
pub struct Session {
    stream: TcpStream,
    /// Bytes that were received but not yet parsed.
    buffer: Vec<u8>,
    /// When the last bytes in the buffer were received.
    received_at: Duration,
}

/// The result of reading from a [`Session`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A complete message.
    Message(Message),
    /// The peer closed the connection.
    End(End),
    /// Nothing arrived before the timeout.
    Timeout,
}

/// How the peer closed the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// FIN.
    Closed,
    /// RST.
    Reset,
}

impl Session {
    /// Connects from a host, as an active peer.
    ///
    /// # Errors
    /// If the connection is refused or times out.
    pub fn dial(host: &Host, from: SocketAddr, to: SocketAddr) -> Result<Self> {
        let socket = host.in_namespace(|| {
            let socket = Socket::new(Domain::for_address(to), Type::STREAM, Some(Protocol::TCP))?;
            socket.set_reuse_address(true)?;
            socket.bind(&from.into())?;
            socket.connect_timeout(&to.into(), TIMEOUT).with_context(|| format!("failed to connect to {to}"))?;
            Ok(socket)
        })?;
        Ok(Self { stream: socket.into(), buffer: Vec::new(), received_at: clock::now() })
    }

    /// Sends these bytes.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn send(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).context("failed to send")
    }

    /// Sends as much as possible without blocking, and returns the number of bytes sent.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn send_some(&mut self, bytes: &[u8]) -> Result<usize> {
        self.stream.set_nonblocking(true)?;
        let result = self.stream.write(bytes);
        self.stream.set_nonblocking(false)?;
        match result {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            result => result.context("failed to send"),
        }
    }

    /// Sends each byte in a separate TCP segment.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn send_bytewise(&mut self, bytes: &[u8], pause: Duration) -> Result<()> {
        self.stream.set_nodelay(true)?;
        for byte in bytes {
            self.send(std::slice::from_ref(byte))?;
            std::thread::sleep(pause);
        }
        Ok(())
    }

    /// Sends a FIN. The peer's messages can still be read.
    ///
    /// # Errors
    /// If the connection is closed.
    pub fn half_close(&self) -> Result<()> {
        Ok(self.stream.shutdown(Shutdown::Write)?)
    }

    /// Closes the connection with a reset.
    ///
    /// # Errors
    /// If `SO_LINGER` cannot be set.
    pub fn reset(self) -> Result<()> {
        // With a linger time of zero, dropping the socket sends RST instead of FIN.
        Ok(SockRef::from(&self.stream).set_linger(Some(Duration::ZERO))?)
    }

    /// Waits up to `within` for the next message or the end of the connection.
    ///
    /// # Errors
    /// If the data is not a BGP message, or the socket fails for a reason other than a reset.
    pub fn next(&mut self, within: Duration) -> Result<Event> {
        let start = clock::now();
        loop {
            if let Some((message, length)) = Message::parse(&self.buffer, self.received_at)? {
                self.buffer.drain(..length);
                return Ok(Event::Message(message));
            }

            let remaining = within.saturating_sub(clock::since(start));
            if remaining.is_zero() {
                return Ok(Event::Timeout);
            }

            self.stream.set_read_timeout(Some(remaining.max(MIN_READ_TIMEOUT)))?;
            let mut chunk = [0; READ_SIZE];
            match self.stream.read(&mut chunk) {
                Ok(0) if self.buffer.is_empty() => return Ok(Event::End(End::Closed)),
                Ok(0) => bail!("the connection closed in the middle of a message: {:02x?}", self.buffer),
                Ok(length) => {
                    self.received_at = clock::now();
                    self.buffer.extend(chunk.iter().take(length));
                }
                // After a timeout or a signal, the next iteration checks the remaining time.
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return Ok(Event::End(End::Reset)),
                Err(error) => return Err(error).context("failed to read"),
            }
        }
    }

    /// The next message.
    ///
    /// # Errors
    /// If the wait times out or the connection closes.
    pub fn message(&mut self, within: Duration) -> Result<Message> {
        match self.next(within)? {
            Event::Message(message) => Ok(message),
            other => bail!("expected a message within {within:.1?}, got {other:?}"),
        }
    }

    /// The next message, which must be these bytes.
    ///
    /// # Errors
    /// If the message differs or does not arrive.
    pub fn expect(&mut self, bytes: &[u8]) -> Result<Message> {
        let message = self.message(TIMEOUT)?;
        ensure!(message.bytes == bytes, "expected {bytes:02x?}, got {message}");
        Ok(message)
    }

    /// Reads all messages until the connection closes.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn read_to_end(&mut self, within: Duration) -> Result<(Vec<Message>, End)> {
        let start = clock::now();
        let mut messages = Vec::new();
        loop {
            match self.next(within.saturating_sub(clock::since(start)))? {
                Event::Message(message) => messages.push(message),
                Event::End(end) => return Ok((messages, end)),
                Event::Timeout => bail!("the connection did not close within {within:.1?}; received {messages:?}"),
            }
        }
    }

    /// Reads vipcast's OPEN, which leaves it in `OpenSent`.
    ///
    /// # Errors
    /// If the next message is not an OPEN.
    pub fn read_open(&mut self) -> Result<Message> {
        let open = self.message(START_TIMEOUT)?;
        ensure!(open.kind == wire::OPEN, "expected an OPEN, got {open}");
        Ok(open)
    }

    /// Exchanges OPEN messages and reads vipcast's KEEPALIVE, which leaves it in `OpenConfirm`.
    ///
    /// # Errors
    /// If vipcast sends any other message.
    pub fn confirm(&mut self, open: &[u8]) -> Result<()> {
        self.read_open()?;
        self.send(open)?;
        self.expect(wire::KEEPALIVE).map(drop)
    }

    /// Establishes the session. The caller must read vipcast's initial UPDATEs.
    ///
    /// # Errors
    /// If vipcast does not accept the OPEN.
    pub fn establish(&mut self, open: &[u8]) -> Result<()> {
        self.confirm(open)?;
        self.send(wire::KEEPALIVE)
    }
}
