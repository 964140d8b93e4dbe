//! The member protocol: length-prefixed JSON requests and responses on persistent TCP connections.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use super::voting::Greeting;
use super::{Ballot, Reply, Request, Versioned};
use crate::base::clock::wall;

/// How long a member may take to respond, connecting included.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The size limit of a message. A Lease is a few kilobytes.
const MAX_MESSAGE_BYTES: usize = 1024 * 1024;

/// A request between members. The serialized variant names are part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum MemberRequest {
    /// Requests the member's state.
    Greet,
    /// Lists the register names.
    Names,
    /// A Paxos request for the named register.
    #[serde(rename = "On")]
    Paxos(String, Request<Value>),
    /// Announces a chosen value.
    Learn(String, Ballot, Versioned<Value>),
}

/// A response between members. The serialized variant names are part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum MemberResponse {
    /// The member's state, and its [`wall_micros`].
    Greeting(Greeting, u64),
    /// The names of the registers that the member has.
    Names(BTreeSet<String>),
    /// The acceptor's reply to a Paxos request.
    Reply(Reply<Value>),
    /// Acknowledges a chosen value.
    Learned,
    /// The member does not vote yet, or ignores this request.
    #[serde(rename = "Silent")]
    Abstain,
}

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
