//! I/O for one connection: message framing, a bounded write buffer, and tracking of acknowledged bytes.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;

use rustix::net::RecvFlags;
use tokio::io::{Interest, Ready};
use tokio::net::TcpStream;

use crate::bgp::fsm::{Input, StateName};
use vipcast_host::sockopt;
use vipcast_wire::bgp::{Inbox, MessageType, Outgoing, Packer, Session, decode, encode};

/// The buffer size up to which UPDATEs are queued. The rest stay in the Adj-RIB-Out, where withdrawals can still
/// overtake them.
const WRITE_BUFFER: usize = 16 * 1024;

/// The maximum read per iteration, so that a flooding peer cannot delay timers.
const READ_CHUNK: usize = 16 * 1024;

/// A TCP connection with its receive and write buffers.
#[derive(Debug)]
pub(super) struct Connection {
    stream: TcpStream,
    inbox: Inbox,
    /// The encoded messages that the socket has not accepted yet.
    outbox: VecDeque<u8>,
    /// The total number of bytes written to the socket.
    written: u64,
}

/// The result of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadOutcome {
    Data,
    NoData,
    Eof,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// The socket has accepted data.
    Progress,
    Blocked,
}

impl Connection {
    pub(super) fn new(stream: TcpStream) -> Self {
        Self { stream, inbox: Inbox::default(), outbox: VecDeque::new(), written: 0 }
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream
    }

    pub(super) fn local(&self) -> io::Result<SocketAddr> {
        self.stream.local_addr()
    }

    /// Waits until the socket is readable, or writable if output is pending.
    pub(super) async fn ready(&self) -> io::Result<Ready> {
        let interest =
            if self.outbox.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
        self.stream.ready(interest).await
    }

    pub(super) fn queue(&mut self, message: &Outgoing, session: &Session) {
        self.outbox.extend(encode(message, session));
    }

    /// Queues packed UPDATE messages.
    pub(super) fn queue_packed(&mut self, messages: Packer<'_>) {
        self.outbox.extend(messages.finish());
    }

    pub(super) fn has_room(&self) -> bool {
        self.has_room_after(0)
    }

    /// Whether the write buffer has room left after another `pending` bytes.
    pub(super) fn has_room_after(&self, pending: usize) -> bool {
        self.outbox.len() + pending < WRITE_BUFFER
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.outbox.is_empty()
    }

    /// Writes without blocking.
    pub(super) fn write(&mut self) -> io::Result<WriteOutcome> {
        // The ring buffer may wrap around. The next call writes the second part.
        let (front, _) = self.outbox.as_slices();
        match self.stream.try_write(front) {
            Ok(length) => {
                self.outbox.drain(..length);
                self.written += length as u64;
                Ok(WriteOutcome::Progress)
            }
            Err(error) if is_transient(&error) => Ok(WriteOutcome::Blocked),
            Err(error) => Err(error),
        }
    }

    /// The stream offset just past all queued data.
    pub(super) fn queued_offset(&self) -> u64 {
        self.written + self.outbox.len() as u64
    }

    /// The stream offset that the peer has acknowledged at the TCP level.
    pub(super) fn acknowledged_offset(&self) -> io::Result<u64> {
        Ok(self.written.saturating_sub(sockopt::unacknowledged(&self.stream)?))
    }

    /// Whether all queued data has been acknowledged.
    pub(super) fn is_delivered(&self) -> bool {
        self.acknowledged_offset().is_ok_and(|acknowledged| acknowledged == self.queued_offset())
    }

    /// Reads once.
    pub(super) fn read(&mut self) -> io::Result<ReadOutcome> {
        let mut chunk = [0; READ_CHUNK];
        let result = self.stream.try_read(&mut chunk);
        self.handle_read(result, &chunk)
    }

    /// Reads once, bypassing the runtime's readiness state, which may be stale.
    pub(super) fn read_now(&mut self) -> io::Result<ReadOutcome> {
        let mut chunk = [0; READ_CHUNK];
        let result = rustix::net::recv(&self.stream, &mut chunk, RecvFlags::DONTWAIT);
        self.handle_read(result.map(|(length, _)| length).map_err(io::Error::from), &chunk)
    }

    fn handle_read(&mut self, result: io::Result<usize>, chunk: &[u8]) -> io::Result<ReadOutcome> {
        match result {
            Ok(0) => Ok(ReadOutcome::Eof),
            Ok(length) => {
                self.inbox.push(chunk.get(..length).unwrap_or_default());
                Ok(ReadOutcome::Data)
            }
            Err(error) if is_transient(&error) => Ok(ReadOutcome::NoData),
            Err(error) => Err(error),
        }
    }

    /// Discards buffered input.
    pub(super) fn discard(&mut self) {
        self.inbox.clear();
    }

    /// Returns the next complete message as a state machine input. A type that is unexpected in `state` yields an FSM
    /// Error without being decoded.
    pub(super) fn next_input(&mut self, state: StateName, session: &Session) -> Option<Input> {
        let kind = self.inbox.next_type();
        let result = match self.inbox.next_frame() {
            Ok(None) => return None,
            Ok(Some(frame)) => match kind.and_then(|kind| state.refusal(kind)) {
                Some(fsm_error) => Err(fsm_error),
                None => decode(frame, session),
            },
            // The header is invalid.
            Err(notification) => Err(notification),
        };

        let is_notification = kind == Some(MessageType::Notification);
        Some(match result {
            Ok(message) => Input::Received(message),
            // RFC 4271 §6.4: an error in a NOTIFICATION is not answered.
            Err(error) if is_notification => Input::Down(format!("received a malformed NOTIFICATION: {error}")),
            Err(error) => Input::Malformed(error),
        })
    }

    /// Shuts down the write half.
    pub(super) fn shutdown(&self) -> io::Result<()> {
        Ok(rustix::net::shutdown(&self.stream, rustix::net::Shutdown::Write)?)
    }

    /// Aborts the connection with a RST.
    pub(super) fn reset(&self) {
        // Fails only if the connection is already closed.
        let _ = sockopt::reset(&self.stream);
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}
