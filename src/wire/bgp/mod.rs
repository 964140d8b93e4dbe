//! BGP-4 messages (RFC 4271) of a stub announcer: OPEN, UPDATE, NOTIFICATION, KEEPALIVE, ROUTE-REFRESH.
//!
//! A receiver frames the stream with an [`Inbox`] and passes each message to [`decode`]; a sender calls [`encode`].
//! Fatal errors are returned as the [`Notification`] to send, and recoverable UPDATE errors as an [`Outcome`].
//!
//! Received routes are validated (RFC 7606), counted and discarded. Only IPv4 and IPv6 unicast are supported.

mod attribute;
mod capability;
mod community;
mod graceful_restart;
mod header;
mod inbox;
mod multiprotocol;
mod next_hop;
pub mod notification;
mod open;
mod origin;
mod pack;
mod prefix;
mod update;

use std::net::Ipv4Addr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

pub use capability::MULTIPROTOCOL;
pub use community::{Communities, Community, CommunityError};
pub use graceful_restart::RestartState;
pub use header::{HEADER_LEN, MAX_LEN, MessageType, frame_len, message_type};
pub use inbox::Inbox;
pub use next_hop::NextHop;
pub use notification::{ErrorCode, error};
pub use open::AS_TRANS;
pub use origin::Origin;
pub use pack::Packer;

use crate::reader::Reader;

// The Address Family Identifiers, and the Subsequent one (RFC 4760).
const AFI_IPV4: u16 = 1;
const AFI_IPV6: u16 = 2;
const SAFI_UNICAST: u8 = 1;

/// A supported address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Family {
    /// AFI 1, SAFI 1.
    Ipv4Unicast,
    /// AFI 2, SAFI 1.
    Ipv6Unicast,
}

impl Family {
    /// The family of a prefix.
    #[must_use]
    pub const fn of(prefix: IpNetwork) -> Self {
        match prefix {
            IpNetwork::V4(_) => Self::Ipv4Unicast,
            IpNetwork::V6(_) => Self::Ipv6Unicast,
        }
    }

    const fn afi_safi(self) -> (u16, u8) {
        match self {
            Self::Ipv4Unicast => (AFI_IPV4, SAFI_UNICAST),
            Self::Ipv6Unicast => (AFI_IPV6, SAFI_UNICAST),
        }
    }

    const fn from_afi_safi(afi: u16, safi: u8) -> Option<Self> {
        match (afi, safi) {
            (AFI_IPV4, SAFI_UNICAST) => Some(Self::Ipv4Unicast),
            (AFI_IPV6, SAFI_UNICAST) => Some(Self::Ipv6Unicast),
            _ => None,
        }
    }
}

/// A received and validated message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// RFC 4271 §4.2.
    Open(Open),
    /// RFC 4271 §4.3: its routes are already dropped.
    Update(ReceivedUpdate),
    /// RFC 4271 §4.5.
    Notification(Notification),
    /// RFC 4271 §4.4.
    Keepalive,
    /// RFC 2918: a request to re-advertise a family. `None` is an unsupported family or format, which is ignored.
    RouteRefresh(Option<Family>),
}

impl Message {
    /// The message type.
    #[must_use]
    pub const fn kind(&self) -> MessageType {
        match self {
            Self::Open(_) => MessageType::Open,
            Self::Update(_) => MessageType::Update,
            Self::Notification(_) => MessageType::Notification,
            Self::Keepalive => MessageType::Keepalive,
            Self::RouteRefresh(_) => MessageType::RouteRefresh,
        }
    }
}

/// A message we send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outgoing {
    /// RFC 4271 §4.2.
    Open(Open),
    /// RFC 4271 §4.3.
    Update(Update),
    /// RFC 4271 §4.5.
    Notification(Notification),
    /// RFC 4271 §4.4.
    Keepalive,
    /// RFC 2918.
    RouteRefresh(Family),
}

impl Outgoing {
    /// The message type.
    #[must_use]
    pub const fn kind(&self) -> MessageType {
        match self {
            Self::Open(_) => MessageType::Open,
            Self::Update(_) => MessageType::Update,
            Self::Notification(_) => MessageType::Notification,
            Self::Keepalive => MessageType::Keepalive,
            Self::RouteRefresh(_) => MessageType::RouteRefresh,
        }
    }
}

/// An OPEN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Open {
    /// The AS number from the four-octet AS capability (RFC 6793) if present, otherwise from My Autonomous System.
    pub asn: u32,
    /// The Hold Time in seconds: 0 or at least 3.
    pub hold_time: u16,
    /// The BGP Identifier.
    pub id: Ipv4Addr,
    /// The capabilities, in message order.
    pub capabilities: Vec<Capability>,
}

/// A capability (RFC 5492).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Capability {
    /// RFC 4760.
    Multiprotocol(Family),
    /// RFC 2918.
    RouteRefresh,
    /// RFC 6793.
    FourOctetAs(u32),
    /// RFC 8950: IPv4 unicast routes may have an IPv6 next hop. Other entries in the capability are ignored.
    ExtendedNextHop,
    /// An unrecognized capability, or one for an unsupported family.
    Other {
        /// The Capability Code.
        code: u8,
        /// The Capability Value.
        value: Vec<u8>,
    },
}

/// An outgoing UPDATE. Each message has one kind of content (RFC 7606 §5.1); a [`Packer`] combines prefixes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// Advertises a route.
    Announce(Route),
    /// Withdraws a prefix.
    Withdraw(IpNetwork),
    /// The End-of-RIB marker (RFC 4724 §2): all routes of the family have been sent.
    EndOfRib(Family),
}

/// A prefix and its path attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The destination.
    pub prefix: IpNetwork,
    /// ORIGIN.
    pub origin: Origin,
    /// The next hop of the route.
    pub next_hop: NextHop,
    /// The AS_SEQUENCE, starting with the local AS; empty for iBGP. Truncated to 510 ASNs when sent.
    pub as_path: Vec<u32>,
    /// MULTI_EXIT_DISC.
    pub med: Option<u32>,
    /// LOCAL_PREF; an external peer is never sent one.
    pub local_pref: Option<u32>,
    /// COMMUNITIES, EXTENDED COMMUNITIES and LARGE_COMMUNITY. Non-transitive ones are not sent to external peers
    /// (RFC 4360 §6).
    pub communities: Communities,
}

/// A summary of a received UPDATE. Its routes are not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedUpdate {
    /// Prefixes announced, before any treat-as-withdraw.
    pub announced: usize,
    /// Prefixes withdrawn.
    pub withdrawn: usize,
    /// The most severe recoverable error, if any.
    pub outcome: Outcome,
}

/// RFC 7606 §2: how an error in an UPDATE is handled, short of a session reset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The UPDATE is valid.
    Accepted,
    /// An attribute was ignored; the text names it.
    AttributeDiscard(String),
    /// The routes count as withdrawn; the text says why.
    TreatAsWithdraw(String),
}

/// A NOTIFICATION: the error that ends a session, ours or the peer's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notification {
    /// RFC 4271 §4.5.
    pub code: u8,
    /// The Error Subcode.
    pub subcode: u8,
    /// The Data field. For Cease 6/2 and 6/4, this is the length-prefixed Shutdown Communication (RFC 9003).
    pub data: Vec<u8>,
}

/// The session parameters that affect encoding and decoding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Four-octet AS numbers (RFC 6793) were negotiated and are used in AS_PATH.
    pub four_octet_as: bool,
    /// The peer is in our own AS: LOCAL_PREF is expected, and AS_PATH may be empty.
    pub ibgp: bool,
}

/// Decodes one message, as framed by an [`Inbox`] or [`frame_len`].
///
/// # Errors
/// Returns the NOTIFICATION to send before closing, unless the message is itself one (see [`message_type`]).
pub fn decode(frame: &[u8], session: &Session) -> Result<Message, Notification> {
    let (kind, body) = header::split(frame)?;
    match kind {
        MessageType::Open => open::decode(body).map(Message::Open),
        MessageType::Update => update::decode(body, session).map(Message::Update),
        // Header validation guarantees that the code and subcode are present.
        MessageType::Notification => notification::decode(body)
            .map(Message::Notification)
            .ok_or_else(|| Notification::plain(error::BAD_MESSAGE_LENGTH)),
        MessageType::Keepalive => Ok(Message::Keepalive),
        MessageType::RouteRefresh => Ok(Message::RouteRefresh(decode_route_refresh(body))),
    }
}

/// Decodes a ROUTE-REFRESH (RFC 2918 §3). The third octet is reserved, as enhanced route refresh (RFC 7313) is never
/// negotiated. A longer message carries outbound route filters (RFC 5291), which are not negotiated either.
fn decode_route_refresh(body: &[u8]) -> Option<Family> {
    let mut reader = Reader::new(body);
    let afi = reader.u16()?;
    let _reserved = reader.u8()?;
    let safi = reader.u8()?;
    if !reader.is_empty() {
        return None;
    }
    Family::from_afi_safi(afi, safi)
}

/// Encodes one message of at most [`MAX_LEN`] octets.
#[must_use]
pub fn encode(message: &Outgoing, session: &Session) -> Vec<u8> {
    let body = match message {
        Outgoing::Open(open) => open::encode(open),
        Outgoing::Update(update) => update::encode(update, session),
        Outgoing::Notification(notification) => notification::encode(notification),
        Outgoing::Keepalive => Vec::new(),
        Outgoing::RouteRefresh(family) => {
            let (afi, safi) = family.afi_safi();
            let [high, low] = afi.to_be_bytes();
            let reserved = 0;
            vec![high, low, reserved, safi]
        }
    };
    header::frame(message.kind(), &body)
}

#[cfg(test)]
mod tests;
