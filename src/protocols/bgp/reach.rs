//! A single connection attempt to a peer, for preflight checks.
//!
//! The attempt sends no OPEN, so it never becomes a session. It classifies what the peer does by itself.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::BGP_PORT;
use super::error::Error;
use super::other_speaker::{self, Endpoints, OtherSpeaker};
use super::settings::{PeerSettings, SpeakerConfig};
use super::socket::{STEP_CONNECT, STEP_FIND_ROUTE};
use crate::wire::bgp::{Inbox, MAX_LEN, Message, Session, decode};

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::enum_variant_names, reason = "`OutOfReach` is named after `Target::is_out_of_reach`")]
pub(crate) enum Reach {
    /// The connection succeeded and was closed without sending data.
    Answers {
        /// The local address of the connection.
        from: SocketAddr,
        /// The AS number from the peer's OPEN, which most routers send without waiting.
        asn: Option<u32>,
    },
    /// The peer closed the connection at once.
    Closes,
    /// The peer sent a NOTIFICATION, given as text.
    Rejects(String),
    /// The connection was refused.
    Refused,
    /// No response before the timeout.
    TimedOut,
    /// The peer is not directly connected, and the TTL settings allow only one hop.
    OutOfReach,
    /// The connection failed with this OS error.
    Failed(String),
}

/// How long to wait for the peer's first message.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to a peer with the same source address, key and TTL as a session.
///
/// # Errors
/// Fails if the socket cannot be configured, for example if the source address or TCP-MD5 is unavailable.
pub(crate) async fn reach(
    peer: &PeerSettings,
    config: &SpeakerConfig,
    connect_timeout: Duration,
) -> Result<Reach, Error> {
    let target = peer.target(config);
    if target.is_out_of_reach() {
        return Ok(Reach::OutOfReach);
    }

    let stream = match target.connect(&|address| peer.avoid_source.contains(&address)) {
        // A network failure is a finding about the peer. Any other error is one of the configuration.
        Err(Error::Socket { step: STEP_FIND_ROUTE | STEP_CONNECT, source, .. }) => {
            return Ok(Reach::Failed(source.to_string()));
        }
        result => result?,
    };

    let Ok(writable) = timeout(connect_timeout, stream.writable()).await else { return Ok(Reach::TimedOut) };

    // A failed connection attempt also makes the socket writable.
    let result = match writable.and_then(|()| stream.take_error()) {
        Ok(None) => classify_connection(stream).await,
        Ok(Some(error)) | Err(error) => Err(error),
    };
    Ok(result.unwrap_or_else(|error| classify_error(&error)))
}

/// Finds another process that is connected to the peer from the session's source address. [`reach`] can end that
/// process's session.
pub(crate) fn connected_speaker(peer: &PeerSettings, config: &SpeakerConfig) -> io::Result<Option<OtherSpeaker>> {
    // Without a route or a source address, no connection is possible.
    let Ok((local, remote)) = peer.target(config).ends(&|address| peer.avoid_source.contains(&address)) else {
        return Ok(None);
    };
    // The other speaker may have accepted its connection on the standard port, or on the configured one.
    for listen_port in BTreeSet::from([BGP_PORT, config.listen_port]) {
        let speaker = other_speaker::find(Endpoints { local, remote }, listen_port)?;
        if speaker.is_some_and(|other| other.is_connected) {
            return Ok(speaker);
        }
    }
    Ok(None)
}

/// Waits for the peer's first message. A peer that sends none may be waiting for the local OPEN.
async fn classify_connection(stream: TcpStream) -> io::Result<Reach> {
    let from = stream.local_addr()?;
    let result = timeout(FIRST_MESSAGE_TIMEOUT, read_first_message(stream, from)).await;
    Ok(result.unwrap_or(Reach::Answers { from, asn: None }))
}

/// Reads until one message is complete, and classifies it. `from` is the local address.
async fn read_first_message(mut stream: TcpStream, from: SocketAddr) -> Reach {
    let mut inbox = Inbox::default();
    let mut buffer = [0; MAX_LEN];
    loop {
        if let Ok(Some(frame)) = inbox.next_frame() {
            return match decode(frame, &Session::default()) {
                Ok(Message::Open(open)) => Reach::Answers { from, asn: Some(open.asn) },
                Ok(Message::Notification(notification)) => Reach::Rejects(notification.to_string()),
                // The peer is reachable, but has not revealed its AS.
                Ok(_) | Err(_) => Reach::Answers { from, asn: None },
            };
        }
        match stream.read(&mut buffer).await {
            Ok(0) | Err(_) => return Reach::Closes,
            Ok(count) => inbox.push(buffer.get(..count).unwrap_or_default()),
        }
    }
}

fn classify_error(error: &io::Error) -> Reach {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => Reach::Refused,
        io::ErrorKind::TimedOut => Reach::TimedOut,
        _ => Reach::Failed(error.to_string()),
    }
}
