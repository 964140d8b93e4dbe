//! Carries the members' messages as length-prefixed JSON on persistent TCP connections.

use std::io;

use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use vipcast_runtime::clock::wall;

/// The size limit of a message. A Lease is a few kilobytes.
const MAX_MESSAGE_BYTES: usize = 1024 * 1024;

/// A TCP connection, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A connection that sends and receives whole messages.
pub(super) type Connection = Framed<Box<dyn Stream>, LengthDelimitedCodec>;

pub(super) fn framed(stream: impl Stream + 'static) -> Connection {
    LengthDelimitedCodec::builder().max_frame_length(MAX_MESSAGE_BYTES).new_framed(Box::new(stream))
}

pub(super) fn encode(message: &impl Serialize) -> io::Result<Bytes> {
    Ok(serde_json::to_vec(message)?.into())
}

/// The wall clock, in microseconds since the Unix epoch.
pub(super) fn wall_micros() -> u64 {
    u64::try_from(wall().as_micros()).unwrap_or_default()
}
