//! Splits a TCP byte stream into BGP messages.

use super::{MessageType, Notification, frame_len, message_type};

/// A receive buffer that yields complete messages regardless of TCP segmentation.
#[derive(Debug, Default)]
pub struct Inbox {
    bytes: Vec<u8>,
    /// The number of bytes already consumed.
    consumed: usize,
}

impl Inbox {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.consumed);
        self.consumed = 0;
        self.bytes.extend(bytes);
    }

    /// Discards all buffered bytes.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.consumed = 0;
    }

    /// The type of the next message, or `None` if its header is incomplete or the type is unknown.
    #[must_use]
    pub fn next_type(&self) -> Option<MessageType> {
        message_type(self.rest())
    }

    /// Consumes the next message, or returns `None` if it is incomplete.
    ///
    /// # Errors
    /// See [`frame_len`]. Nothing is consumed, and the stream cannot be resynchronized.
    pub fn next_frame(&mut self) -> Result<Option<&[u8]>, Notification> {
        let Some(length) = frame_len(self.rest())? else { return Ok(None) };
        let start = self.consumed;
        self.consumed += length;
        Ok(self.bytes.get(start..self.consumed))
    }

    fn rest(&self) -> &[u8] {
        self.bytes.get(self.consumed..).unwrap_or_default()
    }
}
