//! Tests whether a peer is reachable.
//!
//! Preserves the released `vipcast::bgp::reach`. It calls the daemon's function of that name, and converts the result.

use std::net::SocketAddr;
use std::time::Duration;

use super::{PeerSettings, SpeakerConfig};
use crate::compat::convert::Released as _;
use crate::protocols::bgp::{self, Error};

/// The result of a connection attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reach {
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
    Silent,
    /// The peer is not directly connected, and the TTL settings allow only one hop.
    OutOfReach,
    /// The connection failed with this OS error.
    Failed(String),
}

/// Connects to a peer with the same source address, key and TTL as a session.
///
/// # Errors
/// Fails if the socket cannot be configured, for example if the source address or TCP-MD5 is unavailable.
pub async fn reach(peer: &PeerSettings, config: &SpeakerConfig, limit: Duration) -> Result<Reach, Error> {
    Ok(match bgp::reach(&peer.to_internal(), &config.to_internal(), bgp::Probe::Connect, limit).await? {
        bgp::Reach::Answers { from, asn } => Reach::Answers { from, asn },
        bgp::Reach::Closes => Reach::Closes,
        bgp::Reach::Rejects(notification) => Reach::Rejects(notification.to_string()),
        bgp::Reach::Mismatch(mismatch) => Reach::Rejects(mismatch.cause()),
        bgp::Reach::Refused => Reach::Refused,
        bgp::Reach::TimedOut => Reach::Silent,
        bgp::Reach::OutOfReach => Reach::OutOfReach,
        bgp::Reach::Failed(reason) => Reach::Failed(reason),
    })
}
