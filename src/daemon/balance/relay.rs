//! Relays data between clients and backends.
//!
//! Each relay thread has a table of connected socket pairs and one epoll instance for all of them, so an idle
//! connection needs no task or buffer. Each direction of a pair is independent: it reads once, writes what it can, and
//! stops reading until the rest is written. EOF is passed on as a half-close. An error resets both sockets.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::event::epoll::{self, EventData, EventFlags};
use socket2::SockRef;

use super::servers::Connection;
use super::transfer::{Buffers, ReadMode, Remainder, Transfer};
use super::{keepalive, reset};
use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;

/// Set in the epoll token of a backend's socket. The other bits are the key of its pair.
pub(super) const SERVER_BIT: u64 = 1;
/// The distance between the keys of consecutive pairs, which leaves [`SERVER_BIT`] clear.
pub(super) const KEY_STEP: u64 = 2;
/// A connection to an unresponsive backend is reset after this long without data from it.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client has to read the remaining response after a write to the backend failed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A client's socket, and the socket to the backend that serves it.
pub(super) struct Pair {
    client: Side,
    server: Side,
    /// Counts the pair as an open connection, and tells whether its backend is responsive.
    backend: Connection,
    /// When data last moved towards the client.
    last_response: Instant,
    /// Whether the backend's socket has TCP keepalive. It takes four system calls, which a short connection saves.
    has_keepalive: bool,
}

/// Selects one of the two sockets of a pair.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Client,
    Server,
}

impl Role {
    const fn opposite(self) -> Self {
        match self {
            Self::Client => Self::Server,
            Self::Server => Self::Client,
        }
    }
}

/// One socket of a pair, and the state of the data that is read from it.
struct Side {
    stream: TcpStream,
    mode: ReadMode,
    /// Data not yet written to the other socket. Reading pauses until it has been.
    pending: Remainder,
    /// Whether a write to this socket failed. The data read from it may then be truncated.
    write_failed: bool,
    /// Whether epoll has reported an error or a hang-up, with no data left to read.
    is_broken: bool,
    /// The registered epoll events; `None` if the socket is not registered.
    interest: Option<EventFlags>,
}

impl Side {
    const fn new(stream: TcpStream, interest: Option<EventFlags>) -> Self {
        Self { stream, mode: ReadMode::Buffered, pending: None, write_failed: false, is_broken: false, interest }
    }

    /// Reads once from this socket, which has `role`, and passes the data or the EOF on to `other`.
    fn relay_to(&mut self, other: &mut Self, role: Role, buffers: &mut Buffers) -> io::Result<()> {
        match buffers.relay(&self.stream, self.mode, &other.stream) {
            // The response may be truncated, so the client must not see a clean EOF.
            Ok(Transfer { bytes_read: 0, .. }) if self.write_failed => return Err(ErrorKind::ConnectionReset.into()),
            Ok(Transfer { bytes_read, write_result }) => {
                self.mode = ReadMode::after_read(bytes_read);
                self.record_write(write_result, other, role)?;
            }
            // splice stops at TCP urgent data.
            Err(error) if error.kind() == ErrorKind::WouldBlock => self.mode = ReadMode::Buffered,
            Err(error) => return Err(error),
        }
        if self.mode == ReadMode::Eof {
            // This fails only if the connection is already closed.
            let _ = other.stream.shutdown(Shutdown::Write);
        }
        Ok(())
    }

    /// Records the result of a write to the other socket. `role` is that of this socket.
    fn record_write(&mut self, unsent: io::Result<Remainder>, other: &mut Self, role: Role) -> io::Result<()> {
        match unsent {
            Ok(unsent) => self.pending = unsent,
            // The backend may have responded before it closed the connection.
            Err(_) if role == Role::Client => {
                self.mode = ReadMode::Eof;
                other.write_failed = true;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Registers this socket for reading unless its last data is unsent, and for writing while the other's is.
    fn update_interest(&mut self, other: &Self, key: u64, epoll: &OwnedFd) -> io::Result<()> {
        let mut flags = EventFlags::empty();
        flags.set(EventFlags::IN, self.pending.is_none() && self.mode != ReadMode::Eof);
        flags.set(EventFlags::OUT, other.pending.is_some());

        // epoll always reports errors and hang-ups, so a broken socket must be removed to avoid a busy loop.
        let new_interest = if self.is_broken && flags.is_empty() { None } else { Some(flags) };
        let data = EventData::new_u64(key);
        match (self.interest, new_interest) {
            (None, None) => {}
            (Some(registered), Some(flags)) if registered == flags => {}
            (None, Some(flags)) => epoll::add(epoll, &self.stream, data, flags)?,
            (Some(_), Some(flags)) => epoll::modify(epoll, &self.stream, data, flags)?,
            (Some(_), None) => epoll::delete(epoll, &self.stream)?,
        }
        self.interest = new_interest;
        Ok(())
    }
}

impl Pair {
    /// `server` is still registered for the event that has reported its connection.
    pub(super) fn new(client: TcpStream, server: TcpStream, backend: Connection) -> Self {
        let server = Side::new(server, Some(EventFlags::OUT));
        Self { client: Side::new(client, None), server, backend, last_response: now(), has_keepalive: false }
    }

    /// Handles an epoll event on one of the two sockets.
    fn handle_event(&mut self, role: Role, flags: EventFlags, buffers: &mut Buffers) -> io::Result<()> {
        let (this, other) = match role {
            Role::Client => (&mut self.client, &mut self.server),
            Role::Server => (&mut self.server, &mut self.client),
        };

        // This socket has room again for the data that was read from the other one.
        if flags.contains(EventFlags::OUT)
            && let Some(pending) = other.pending.take()
        {
            let unsent = buffers.write(*pending, &this.stream);
            other.record_write(unsent, this, role.opposite())?;
        }

        if flags.contains(EventFlags::IN) {
            this.relay_to(other, role, buffers)?;
        } else if flags.contains(EventFlags::ERR) {
            // A client whose connection has failed cannot receive the rest of the response.
            if role == Role::Client {
                return Err(ErrorKind::ConnectionReset.into());
            }
            // The backend's complete response is still delivered, but the client's data is no longer read.
            if this.mode == ReadMode::Eof {
                other.mode = ReadMode::Eof;
            }
        }

        // While data remains to be read, epoll reports the error again.
        this.is_broken = !flags.contains(EventFlags::IN) && flags.intersects(EventFlags::ERR | EventFlags::HUP);

        // Data moves towards the client when it is read from the backend or written to the client.
        let response_event = match role {
            Role::Client => EventFlags::OUT,
            Role::Server => EventFlags::IN,
        };
        if flags.contains(response_event) {
            self.last_response = now();
        }
        Ok(())
    }

    fn update_interest(&mut self, key: u64, epoll: &OwnedFd) -> io::Result<()> {
        self.client.update_interest(&self.server, key, epoll)?;
        self.server.update_interest(&self.client, key | SERVER_BIT, epoll)
    }

    /// Whether both directions have reached EOF.
    fn has_ended(&self) -> bool {
        self.client.mode == ReadMode::Eof && self.server.mode == ReadMode::Eof
    }

    /// Whether the client is waiting for an unresponsive backend, or is not reading the response of a closed one.
    fn is_stalled(&self) -> bool {
        let awaits_response = self.server.pending.is_none() && self.server.mode != ReadMode::Eof;
        if awaits_response && !self.backend.is_responsive() && now() >= self.last_response + STALL_TIMEOUT {
            return true;
        }
        self.server.write_failed && now() >= self.last_response + DRAIN_TIMEOUT
    }

    fn reset(&self) {
        reset(&self.client.stream);
        reset(&self.server.stream);
    }
}

/// The connections of one relay thread.
pub(super) struct Pairs {
    /// Keys are even, which leaves [`SERVER_BIT`] free.
    by_key: HashMap<u64, Pair>,
    buffers: Buffers,
}

impl Pairs {
    pub(super) fn new() -> Self {
        Self { by_key: HashMap::new(), buffers: Buffers::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    pub(super) fn add(&mut self, key: u64, mut pair: Pair, epoll: &OwnedFd) {
        match pair.update_interest(key, epoll) {
            Ok(()) => {
                self.by_key.insert(key, pair);
            }
            Err(_) => pair.reset(),
        }
    }

    pub(super) fn handle_event(&mut self, token: u64, flags: EventFlags, epoll: &OwnedFd) {
        let key = token & !SERVER_BIT;
        let role = if token & SERVER_BIT == 0 { Role::Client } else { Role::Server };
        // An earlier event of this batch may have removed the pair.
        let Some(pair) = self.by_key.get_mut(&key) else { return };

        let mut result = pair.handle_event(role, flags, &mut self.buffers);
        if result.is_ok() && !pair.has_ended() {
            result = pair.update_interest(key, epoll);
        }
        if result.is_err() {
            pair.reset();
        }
        if result.is_err() || pair.has_ended() {
            self.by_key.remove(&key);
        }
    }

    /// Resets stalled connections, so that their clients reconnect to another backend. Enables keepalive on new ones.
    pub(super) fn sweep(&mut self) {
        for (_, pair) in self.by_key.extract_if(|_, pair| pair.is_stalled()) {
            pair.reset();
        }
        for pair in self.by_key.values_mut().filter(|pair| !pair.has_keepalive) {
            let _ = SockRef::from(&pair.server.stream).set_tcp_keepalive(&keepalive());
            pair.has_keepalive = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    /// One side of a pair, and the other end of its connection. Both block, so each step sees the previous one.
    fn connected() -> (Side, TcpStream) {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let remote = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (stream, _) = listener.accept().unwrap();
        (Side::new(stream, None), remote)
    }

    #[test]
    fn a_response_ends_with_a_reset_if_the_request_could_not_be_written() {
        for (is_writable, expected) in [(true, Ok(())), (false, Err(ErrorKind::ConnectionReset))] {
            let (mut client_side, mut client) = connected();
            let (mut server_side, mut server) = connected();
            let mut buffers = Buffers::new();
            if !is_writable {
                server_side.stream.shutdown(Shutdown::Write).unwrap();
            }
            client.write_all(b"?").unwrap();
            client_side.relay_to(&mut server_side, Role::Client, &mut buffers).unwrap();

            server.write_all(b"!").unwrap();
            server_side.relay_to(&mut client_side, Role::Server, &mut buffers).unwrap();
            let mut response = [0];
            client.read_exact(&mut response).unwrap();

            server.shutdown(Shutdown::Write).unwrap();
            let end = server_side.relay_to(&mut client_side, Role::Server, &mut buffers);
            assert_eq!((&response, end.map_err(|error| error.kind())), (b"!", expected));
        }
    }

    #[test]
    fn a_failed_write_ends_the_pair_only_if_it_was_to_the_client() {
        for (role, expected) in
            [(Role::Client, (Ok(()), true, true)), (Role::Server, (Err(ErrorKind::BrokenPipe), false, false))]
        {
            let (mut source, mut sender) = connected();
            let (mut target, _receiver) = connected();
            target.stream.shutdown(Shutdown::Write).unwrap();
            sender.write_all(b"?").unwrap();

            let result = source.relay_to(&mut target, role, &mut Buffers::new());
            let has_stopped_reading = source.mode == ReadMode::Eof;
            assert_eq!((result.map_err(|error| error.kind()), has_stopped_reading, target.write_failed), expected);
        }
    }
}
