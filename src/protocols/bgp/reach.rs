//! A single connection attempt to a peer, for preflight checks.
//!
//! The attempt sends no KEEPALIVE, so it never becomes a session.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::error::Error;
use super::fsm::hold_seconds;
use super::other_speaker::{self, Endpoints, OtherSpeaker};
use super::settings::{PeerSettings, SpeakerConfig};
use super::socket::{STEP_CONNECT, STEP_FIND_ROUTE};
use super::{BGP_PORT, Mismatch, Obstacle};
use vipcast_base::peer::LAST_FALLBACK_HOLD_TIME;
use vipcast_wire::bgp::{Inbox, MAX_LEN, Message, Notification, Open, Outgoing, Session, decode, encode};

/// How far an attempt goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Probe {
    /// It sends nothing.
    Connect,
    /// It sends an OPEN, which shows whether the router accepts this node's settings.
    Open,
}

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
    /// The connection succeeded, and the peer raised no objection.
    Answers {
        /// The local address of the connection.
        from: SocketAddr,
        /// The AS number from the peer's OPEN, which most routers send without waiting.
        asn: Option<u32>,
    },
    /// The peer closed the connection at once.
    Closes,
    /// The peer sent this NOTIFICATION.
    Rejects(Notification),
    /// The peer rejected a setting in the OPEN.
    Mismatch(Mismatch),
    /// The connection was refused.
    Refused,
    /// No response before the timeout.
    TimedOut,
    /// The peer is not directly connected, and the TTL settings allow only one hop.
    OutOfReach,
    /// The connection failed with this OS error.
    Failed(String),
}

/// How long to wait for each message of the peer.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects to a peer with the same source address, key and TTL as a session.
///
/// # Errors
/// Fails if the socket cannot be configured, for example if the source address or TCP-MD5 is unavailable.
pub async fn reach(
    peer: &PeerSettings,
    config: &SpeakerConfig,
    probe: Probe,
    connect_timeout: Duration,
) -> Result<Reach, Error> {
    let target = config.target(peer);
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
    if let Err(error) = other_speaker::mark_as_probe(&SockRef::from(&stream)) {
        return Ok(classify_error(&error));
    }

    let Ok(writable) = timeout(connect_timeout, stream.writable()).await else { return Ok(Reach::TimedOut) };

    // A failed connection attempt also makes the socket writable.
    let result = match writable.and_then(|()| stream.take_error()) {
        Ok(None) => classify_connection(stream, peer, config, probe).await,
        Ok(Some(error)) | Err(error) => Err(error),
    };
    Ok(result.unwrap_or_else(|error| classify_error(&error)))
}

/// Finds another process that is connected to the peer from the session's source address. [`reach`] can end that
/// process's session.
pub fn connected_speaker(peer: &PeerSettings, config: &SpeakerConfig) -> io::Result<Option<OtherSpeaker>> {
    // Without a route or a source address, no connection is possible.
    let Ok((local, remote)) = config.target(peer).ends(&|address| peer.avoid_source.contains(&address)) else {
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

async fn classify_connection(
    mut stream: TcpStream,
    peer: &PeerSettings,
    config: &SpeakerConfig,
    probe: Probe,
) -> io::Result<Reach> {
    let from = stream.local_addr()?;
    let mut inbox = Inbox::default();
    let mut asn = None;
    let mut may_send_open = probe == Probe::Open;
    // With the default timers, it only matters whether any offer is accepted. A rejection can make a router back off.
    let hold_time = if config.patience.is_some() { LAST_FALLBACK_HOLD_TIME } else { config.hold_time };
    loop {
        let message = match timeout(MESSAGE_TIMEOUT, read_message(&mut stream, &mut inbox)).await {
            Ok(Ok(message)) => message,
            Ok(Err(_)) => return Ok(Reach::Closes),
            // The peer may be waiting for the local OPEN.
            Err(_) => None,
        };
        let is_first_open = match message {
            Some(Message::Notification(notification)) => {
                return Ok(match Mismatch::reported_by(&notification, config.local_as, hold_time, &peer.families) {
                    Some(mismatch) if probe == Probe::Open => Reach::Mismatch(mismatch),
                    Some(_) | None => Reach::Rejects(notification),
                });
            }
            Some(Message::Open(open)) => asn.replace(open.asn).is_none(),
            Some(_) | None => false,
        };

        // A router in another AS is not the intended peer, so it gets no OPEN.
        let is_other_as = asn.zip(peer.asn).is_some_and(|(actual, expected)| actual != expected);
        let expects_reply = may_send_open || (is_first_open && probe == Probe::Open);
        if is_other_as || !expects_reply {
            return Ok(Reach::Answers { from, asn });
        }
        if may_send_open {
            may_send_open = false;
            let open = Outgoing::Open(Open { hold_time: hold_seconds(hold_time), ..config.fsm_config(peer, 0).open() });
            stream.write_all(&encode(&open, &Session::default())).await?;
        }
    }
}

/// Reads one message. `None` if it is malformed.
async fn read_message(stream: &mut TcpStream, inbox: &mut Inbox) -> io::Result<Option<Message>> {
    let mut buffer = [0; MAX_LEN];
    loop {
        match inbox.next_frame() {
            Ok(Some(frame)) => return Ok(decode(frame, &Session::default()).ok()),
            Ok(None) => {}
            Err(_) => return Ok(None),
        }
        match stream.read(&mut buffer).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => inbox.push(buffer.get(..count).unwrap_or_default()),
        }
    }
}

fn classify_error(error: &io::Error) -> Reach {
    match Obstacle::of_handshake(error) {
        Obstacle::Refused => Reach::Refused,
        Obstacle::TimedOut => Reach::TimedOut,
        Obstacle::Closed => Reach::Closes,
        _ => Reach::Failed(error.to_string()),
    }
}

#[cfg(test)]
mod tests;
