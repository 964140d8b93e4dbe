//! The client and server messages of both DHCP versions, reduced to what a client with one address needs.

use std::net::IpAddr;
use std::time::Duration;

use super::{Client, Server, v4, v6};

/// A client message. RFC 2131 §4.3.6 lists the fields that distinguish the four forms of DHCPREQUEST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// DHCPDISCOVER or Solicit, with the preferred address.
    Discover(Option<IpAddr>),
    /// DHCPREQUEST in SELECTING, or Request.
    Select(IpAddr, Server),
    /// DHCPREQUEST in INIT-REBOOT. DHCPv6 uses Rebind, because the reply to Confirm carries no lifetimes.
    Reboot(IpAddr),
    /// DHCPREQUEST in RENEWING, or Renew.
    Renew(IpAddr, Server),
    /// DHCPREQUEST in REBINDING, or Rebind.
    Rebind(IpAddr),
    Decline(IpAddr, Server),
    Release(IpAddr, Server),
}

impl Request {
    /// `elapsed` is the time since the first transmission of this exchange.
    pub fn encode(&self, client: &Client, is_v6: bool, xid: u32, elapsed: Duration) -> Vec<u8> {
        let encode = if is_v6 { v6::encode } else { v4::encode };
        // dhcproto fails only for values that do not fit their field, and `Client::label` bounds the only free one.
        encode(client, xid, elapsed, self).unwrap_or_default()
    }
}

/// A server message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Empty for a DHCPNAK without a server identifier.
    pub server: Server,
    /// What it says about the address.
    pub kind: ReplyKind,
}

impl Reply {
    /// Returns `None` for a malformed message and for one that belongs to another client or transaction.
    pub fn decode(client: &Client, is_v6: bool, xid: u32, bytes: &[u8]) -> Option<Self> {
        if is_v6 { v6::decode(client, xid, bytes) } else { v4::decode(client, xid, bytes) }
    }
}

/// What a server message says about the client's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyKind {
    /// DHCPOFFER or Advertise. The preference is 0 in DHCPv4.
    Offer {
        /// The offered address.
        address: IpAddr,
        /// The highest is the best.
        preference: u8,
    },
    /// DHCPACK, or a Reply with at least one valid address.
    Ack(Vec<Grant>),
    /// DHCPNAK, an error status, or only addresses with a lifetime of zero. Carries the server's message.
    Nak(String),
    /// The DHCPv6 server has no record of this client.
    NoBinding(String),
    /// A DHCPv6 message that neither grants nor refuses an address, such as the Reply to a Release.
    Empty(String),
}

/// An address with its timers, where `t1 <= t2 <= lifetime`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub address: IpAddr,
    pub t1: Duration,
    pub t2: Duration,
    pub lifetime: Duration,
}

impl Grant {
    /// Times are in seconds. A timer that is zero or out of order gets the default of RFC 2131 §4.4.5.
    pub fn new(address: IpAddr, t1: u32, t2: u32, lifetime: u32) -> Self {
        let [t1, t2, lifetime] = [t1, t2, lifetime].map(|seconds| Duration::from_secs(seconds.into()));
        let is_valid = |timer: Duration| !timer.is_zero() && timer < lifetime;
        let t1 = if is_valid(t1) { t1 } else { lifetime / 2 };
        let t2 = if is_valid(t2) { t2 } else { lifetime * 7 / 8 };
        Self { address, t1: t1.min(t2), t2, lifetime }
    }
}

/// Whether a host can have this address.
pub(super) fn is_assignable(address: IpAddr) -> bool {
    let is_broadcast = address == IpAddr::from([255; 4]);
    !(is_broadcast || address.is_unspecified() || address.is_loopback() || address.is_multicast())
}

/// Truncates a server's message and escapes control characters.
pub(super) fn printable(bytes: &[u8]) -> String {
    const MAX_CHARS: usize = 100;
    String::from_utf8_lossy(bytes).chars().take(MAX_CHARS).flat_map(char::escape_debug).collect()
}
