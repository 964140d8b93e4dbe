//! Relays data between clients and backends. Small messages use one buffer per thread, and bulk data is spliced through
//! a pipe without copying. An idle connection holds no buffer, pipe or task.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::pipe::{PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice};
use rustix::time::Timespec;
use tokio::io::unix::AsyncFd;
use tokio::sync::mpsc::Receiver;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval};

use super::reset;
use super::servers::Connection;
use crate::base::clock::now;
use crate::base::time::Instant;

/// A read that fills the buffer switches the connection to splicing.
const BUFFER_SIZE: usize = 32 * 1024;
/// The requested pipe capacity.
const PIPE_SIZE: usize = 512 * 1024;
/// Empty pipes kept for reuse.
const PIPE_POOL_SIZE: usize = 32;
const SPLICE_FLAGS: SpliceFlags = SpliceFlags::NONBLOCK.union(SpliceFlags::MOVE);
/// These two limits bound the work that is done before new connections are handled.
const EVENTS_PER_POLL: usize = 64;
const POLLS_PER_YIELD: usize = 4;
/// How often to check for stalled connections.
const SWEEP_INTERVAL: Duration = Duration::from_millis(250);
/// A connection to an unresponsive backend is reset after this long without data from it.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client has to read the remaining response after a write to the backend failed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Relays data for every received pair until the process exits.
pub(super) async fn run(mut connected: Receiver<Pair>) -> io::Result<()> {
    #[expect(deprecated, reason = "an OwnedFd is the sound case; the replacement is an unsafe function")]
    let epoll = AsyncFd::new(epoll::create(CreateFlags::CLOEXEC)?)?;
    let mut pairs = Pairs::new();
    let mut sweep = interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            Some(pair) = connected.recv() => {
                pairs.add(pair, epoll.get_ref());
                // Drain the queue, so that busy connections do not delay new ones.
                while let Ok(pair) = connected.try_recv() {
                    pairs.add(pair, epoll.get_ref());
                }
            }
            ready = epoll.readable() => {
                let mut ready = ready?;
                let is_busy = (0..POLLS_PER_YIELD).all(|_| ready.try_io(|epoll| pairs.poll(epoll.get_ref())).is_ok());
                // Yield under sustained load, so that the accept task is not starved.
                if is_busy {
                    yield_now().await;
                }
            }
            _ = sweep.tick(), if !pairs.all.is_empty() => pairs.reset_stalled(),
        }
    }
}

/// A client and its server.
pub(super) struct Pair {
    client: Side,
    server: Side,
    backend: Connection,
    /// When data last moved towards the client.
    last_response: Instant,
}

/// One socket of a pair, and the state of the data that is read from it.
struct Side {
    stream: TcpStream,
    mode: ReadMode,
    /// Data not yet written to the other socket. Reading pauses until it has been.
    pending: Unsent,
    /// Whether a write to this socket failed. The data read from it may then be truncated.
    write_failed: bool,
    /// Whether epoll has reported an error or a hang-up, with no data left to read.
    is_broken: bool,
    /// The registered epoll events; `None` if the socket is not registered.
    interest: Option<EventFlags>,
}

/// How the next read is done.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadMode {
    Buffered,
    Spliced,
    /// Nothing more will be read.
    Eof,
}

impl ReadMode {
    const fn after_read(length: usize) -> Self {
        match length {
            0 => Self::Eof,
            BUFFER_SIZE.. => Self::Spliced,
            _ => Self::Buffered,
        }
    }
}

/// The remainder of a partial write; `None` if everything was written.
type Unsent = Option<Box<Pending>>;

enum Pending {
    Bytes(Vec<u8>),
    /// A pipe and the number of bytes in it.
    Piped(Pipe, usize),
}

struct Pipe {
    read: OwnedFd,
    write: OwnedFd,
}

impl Side {
    fn new(stream: tokio::net::TcpStream) -> io::Result<Self> {
        Ok(Self {
            stream: stream.into_std()?,
            mode: ReadMode::Buffered,
            pending: None,
            write_failed: false,
            is_broken: false,
            interest: None,
        })
    }

    /// Records the result of a write to the other socket.
    fn record_write(&mut self, unsent: io::Result<Unsent>, other: &mut Self, is_client: bool) -> io::Result<()> {
        match unsent {
            Ok(unsent) => self.pending = unsent,
            // The backend may have responded before it closed the connection.
            Err(_) if is_client => {
                self.mode = ReadMode::Eof;
                other.write_failed = true;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Updates the epoll registration.
    fn update_interest(&mut self, other: &Self, key: u64, epoll: &OwnedFd) -> io::Result<()> {
        let mut flags = EventFlags::empty();
        flags.set(EventFlags::IN, self.pending.is_none() && self.mode != ReadMode::Eof);
        flags.set(EventFlags::OUT, other.pending.is_some());

        // epoll always reports errors and hang-ups, so a broken socket must be removed to avoid a busy loop.
        let wanted = if self.is_broken && flags.is_empty() { None } else { Some(flags) };
        let data = EventData::new_u64(key);
        match (self.interest, wanted) {
            (None, None) => {}
            (Some(before), Some(flags)) if before == flags => {}
            (None, Some(flags)) => epoll::add(epoll, &self.stream, data, flags)?,
            (Some(_), Some(flags)) => epoll::modify(epoll, &self.stream, data, flags)?,
            (Some(_), None) => epoll::delete(epoll, &self.stream)?,
        }
        self.interest = wanted;
        Ok(())
    }
}

impl Pair {
    pub(super) fn new(
        client: tokio::net::TcpStream,
        server: tokio::net::TcpStream,
        backend: Connection,
    ) -> io::Result<Self> {
        Ok(Self { client: Side::new(client)?, server: Side::new(server)?, backend, last_response: now() })
    }

    /// Handles an epoll event on one of the two sockets.
    fn handle_event(&mut self, is_client: bool, flags: EventFlags, buffers: &mut Buffers) -> io::Result<()> {
        let (this, other) =
            if is_client { (&mut self.client, &mut self.server) } else { (&mut self.server, &mut self.client) };

        if flags.contains(EventFlags::OUT)
            && let Some(pending) = other.pending.take()
        {
            let unsent = buffers.write(*pending, &this.stream);
            other.record_write(unsent, this, !is_client)?;
        }

        if flags.contains(EventFlags::IN) {
            match buffers.relay(this, &other.stream) {
                // The response may be truncated, so the client must not see a clean EOF.
                Ok((0, _)) if this.write_failed => return Err(ErrorKind::ConnectionReset.into()),
                Ok((length, unsent)) => {
                    this.mode = ReadMode::after_read(length);
                    this.record_write(unsent, other, is_client)?;
                }
                // splice stops at TCP urgent data.
                Err(error) if error.kind() == ErrorKind::WouldBlock => this.mode = ReadMode::Buffered,
                Err(error) => return Err(error),
            }
            if this.mode == ReadMode::Eof {
                // This fails only if the connection is already closed.
                let _ = other.stream.shutdown(Shutdown::Write);
            }
        } else if flags.contains(EventFlags::ERR) && (is_client || this.mode == ReadMode::Eof) {
            // The backend's complete response is still delivered, but the client's data is no longer read.
            if is_client {
                return Err(ErrorKind::ConnectionReset.into());
            }
            other.mode = ReadMode::Eof;
        }

        // While data remains to be read, epoll reports the error again.
        this.is_broken = !flags.contains(EventFlags::IN) && flags.intersects(EventFlags::ERR | EventFlags::HUP);

        let response_event = if is_client { EventFlags::OUT } else { EventFlags::IN };
        if flags.contains(response_event) {
            self.last_response = now();
        }
        Ok(())
    }

    fn update_interest(&mut self, key: u64, epoll: &OwnedFd) -> io::Result<()> {
        self.client.update_interest(&self.server, key, epoll)?;
        self.server.update_interest(&self.client, key + 1, epoll)
    }

    /// Whether both directions have reached EOF.
    fn has_ended(&self) -> bool {
        self.client.mode == ReadMode::Eof && self.server.mode == ReadMode::Eof
    }

    /// Whether the client is waiting for an unresponsive backend, or is not reading the response of a closed one.
    fn is_stalled(&self) -> bool {
        let is_waiting = self.server.pending.is_none() && self.server.mode != ReadMode::Eof;
        if is_waiting && !self.backend.is_responsive() && now() >= self.last_response + STALL_TIMEOUT {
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
struct Pairs {
    /// The epoll token is the key for the client's socket, and the key plus one for the backend's.
    all: HashMap<u64, Pair>,
    next: u64,
    events: Vec<Event>,
    buffers: Buffers,
}

/// Buffers shared by the connections of one thread.
struct Buffers {
    buffer: Vec<u8>,
    /// Empty pipes for reuse.
    pipes: Vec<Pipe>,
}

impl Pairs {
    fn new() -> Self {
        let buffers = Buffers { buffer: vec![0; BUFFER_SIZE], pipes: Vec::new() };
        Self { all: HashMap::new(), next: 0, events: Vec::with_capacity(EVENTS_PER_POLL), buffers }
    }

    fn add(&mut self, mut pair: Pair, epoll: &OwnedFd) {
        let key = self.next;
        self.next += 2;
        match pair.update_interest(key, epoll) {
            Ok(()) => {
                self.all.insert(key, pair);
            }
            Err(_) => pair.reset(),
        }
    }

    /// Handles one batch of epoll events.
    fn poll(&mut self, epoll: &OwnedFd) -> io::Result<()> {
        epoll::wait(epoll, spare_capacity(&mut self.events), Some(&Timespec::default()))?;
        if self.events.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        for event in self.events.drain(..) {
            let token = event.data.u64();
            let key = token & !1;
            let is_client = token == key;
            let Some(pair) = self.all.get_mut(&key) else { continue };

            let result = pair.handle_event(is_client, event.flags, &mut self.buffers);
            let result = result.and_then(|()| pair.update_interest(key, epoll));
            if result.is_err() {
                pair.reset();
            }
            if result.is_err() || pair.has_ended() {
                self.all.remove(&key);
            }
        }
        Ok(())
    }

    /// Resets stalled connections, so that their clients reconnect to another backend.
    fn reset_stalled(&mut self) {
        for (_, pair) in self.all.extract_if(|_, pair| pair.is_stalled()) {
            pair.reset();
        }
    }
}

impl Buffers {
    /// Relays at most one buffer or pipe of data. Returns the number of bytes read and the result of the write.
    fn relay(&mut self, from: &Side, to: &TcpStream) -> io::Result<(usize, io::Result<Unsent>)> {
        // Fall back to the buffer if no pipe can be created.
        let pipe = if from.mode == ReadMode::Spliced { self.pipes.pop().or_else(|| Pipe::new().ok()) } else { None };
        if let Some(pipe) = pipe {
            let length = splice(&from.stream, None, &pipe.write, None, PIPE_SIZE, SPLICE_FLAGS)?;
            if length == 0 {
                // Either EOF or urgent data; a buffered read distinguishes them.
                self.pipes.push(pipe);
                return Err(ErrorKind::WouldBlock.into());
            }
            return Ok((length, self.write(Pending::Piped(pipe, length), to)));
        }
        let length = (&from.stream).read(&mut self.buffer)?;
        Ok((length, write_bytes(self.buffer.get(..length).unwrap_or_default(), to)))
    }

    /// Writes pending data and returns the remainder.
    fn write(&mut self, pending: Pending, to: &TcpStream) -> io::Result<Unsent> {
        let (pipe, length) = match pending {
            Pending::Bytes(bytes) => return write_bytes(&bytes, to),
            Pending::Piped(pipe, length) => (pipe, length),
        };
        let spliced = splice(&pipe.read, None, to, None, length, SPLICE_FLAGS).map_err(io::Error::from);
        let written = bytes_written(spliced)?;
        if written < length {
            return Ok(Some(Box::new(Pending::Piped(pipe, length - written))));
        }
        self.pipes.push(pipe);
        self.pipes.truncate(PIPE_POOL_SIZE);
        Ok(None)
    }
}

fn write_bytes(bytes: &[u8], mut to: &TcpStream) -> io::Result<Unsent> {
    let written = if bytes.is_empty() { 0 } else { bytes_written(to.write(bytes))? };
    let rest = bytes.get(written..).unwrap_or_default();
    if rest.is_empty() {
        return Ok(None);
    }
    Ok(Some(Box::new(Pending::Bytes(rest.to_vec()))))
}

/// Treats a write that would block as zero bytes written.
fn bytes_written(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}

impl Pipe {
    fn new() -> io::Result<Self> {
        let (read, write) = pipe_with(PipeFlags::NONBLOCK | PipeFlags::CLOEXEC)?;
        // If the size exceeds the system limit, the pipe keeps its default capacity.
        let _ = fcntl_setpipe_size(&write, PIPE_SIZE);
        Ok(Self { read, write })
    }
}
