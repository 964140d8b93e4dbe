//! DHCPv4 (RFC 2131, RFC 2132) and DHCPv6 (RFC 8415) client messages, encoded and decoded with dhcproto.
//!
//! The daemon uses the types in `message`. [`encode`] and [`decode`] are the exported subset of the same codec.

pub(crate) mod message;
mod v4;
mod v6;

use std::net::IpAddr;
use std::time::Duration;

use self::message::{Grant, Reply, ReplyKind, Request};
use super::arp::Mac;

/// A client identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Client {
    /// The host name, which the server may register in DNS.
    pub name: String,
    /// The hardware address. The client identifier and the DUID are derived from it.
    pub mac: Mac,
}

impl Client {
    /// The host name, truncated to the length of a DNS label.
    fn label(&self) -> &str {
        const MAX_LABEL_LENGTH: usize = 63;
        self.name.split_at(self.name.floor_char_boundary(MAX_LABEL_LENGTH)).0
    }
}

/// A client message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// DHCPDISCOVER or Solicit, with the preferred address.
    Discover(Option<IpAddr>),
    /// DHCPREQUEST or Request for an offered address.
    Take(IpAddr, Server),
    /// DHCPREQUEST in INIT-REBOOT, or Rebind.
    Keep(IpAddr),
    /// DHCPRELEASE or Release.
    Release(IpAddr, Server),
}

/// A server message.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Answer {
    /// DHCPOFFER or Advertise.
    Offer(Server, IpAddr),
    /// DHCPACK, or a Reply with an address.
    Lease(Lease),
    /// DHCPNAK, or a DHCPv6 message without an address. Carries the server's message.
    Refused(String),
}

/// A server identifier: an IPv4 address or a DUID.
pub type Server = Vec<u8>;

/// A granted lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lease {
    /// The leased address.
    pub address: IpAddr,
    /// The server that granted it.
    pub server: Server,
    /// The lease time.
    pub lasts: Duration,
    /// The renewal time, T1.
    pub again: Duration,
}

/// The client port and the server port.
#[must_use]
pub const fn ports(is_v6: bool) -> (u16, u16) {
    if is_v6 { (546, 547) } else { (68, 67) }
}

/// Encodes a client message with the given transaction ID.
#[must_use]
pub fn encode(client: &Client, is_v6: bool, transaction: u32, question: &Question) -> Vec<u8> {
    let request = match question.clone() {
        Question::Discover(preferred) => Request::Discover(preferred),
        Question::Take(address, server) => Request::Select(address, server),
        Question::Keep(address) => Request::Reboot(address),
        Question::Release(address, server) => Request::Release(address, server),
    };
    request.encode(client, is_v6, transaction, Duration::ZERO)
}

/// Decodes a server message. Returns `None` if it is malformed or belongs to another client or transaction.
#[must_use]
pub fn decode(client: &Client, is_v6: bool, transaction: u32, bytes: &[u8]) -> Option<Answer> {
    let Reply { server, kind } = Reply::decode(client, is_v6, transaction, bytes)?;
    Some(match kind {
        ReplyKind::Offer { address, .. } => Answer::Offer(server, address),
        ReplyKind::Ack(grants) => {
            let Grant { address, t1, lifetime, .. } = *grants.last()?;
            Answer::Lease(Lease { address, server, lasts: lifetime, again: t1 })
        }
        ReplyKind::Nak(text) | ReplyKind::NoBinding(text) | ReplyKind::Empty(text) => Answer::Refused(text),
    })
}

#[cfg(test)]
mod tests;
