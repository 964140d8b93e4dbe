//! The status of a peer.
//!
//! Preserves the released `vipcast::bgp::PeerStatus`. It converts to the daemon's type of that name, which has more
//! fields and other collections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};

use ipnetwork::IpNetwork;

use crate::base::keyed::Map;
use crate::base::peer::PeerNames;
use crate::base::time::Instant;
use crate::compat::bfd;
use crate::compat::convert::Released;
use crate::protocols::bgp::adj_out::Unsendable;
use crate::protocols::bgp::fsm::{Negotiated, StateName};
use crate::protocols::bgp::{self, Advertised, Direction, StatusMessage};
use crate::wire::bgp::MessageType;

/// The status of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Whether a TCP-MD5 password is configured.
    pub has_password: bool,
    /// The state of its session.
    pub state: StateName,
    /// When the session entered its current state.
    pub since: Instant,
    /// The last discovered router address of an unnumbered peer.
    pub found: Option<Ipv6Addr>,
    /// The local address of the connection.
    pub local: Option<SocketAddr>,
    /// The negotiated parameters, in OpenConfirm and Established. The hold time bounds how long the peer keeps the
    /// routes if this node fails.
    pub negotiated: Option<Negotiated>,
    /// Routes that the peer may hold or is about to receive, including those with an unacknowledged withdrawal. An
    /// address may be removed once no peer lists it here: pending advertisements are listed before the next route set
    /// can be published.
    pub outstanding: BTreeSet<IpNetwork>,
    /// The routes advertised to the peer.
    pub announced: BTreeMap<IpNetwork, Advertised>,
    /// The desired routes that cannot be advertised to this peer, with the reasons.
    pub unsendable: BTreeMap<IpNetwork, Unsendable>,
    /// The number of transitions to Established.
    pub established_count: u64,
    /// The BFD session status, if BFD is enabled.
    pub bfd: Option<bfd::Status>,
    /// Why the last session or attempt ended.
    pub last_error: Option<String>,
    /// Why the last established session ended.
    pub last_down: Option<StatusMessage>,
    /// The last NOTIFICATION to the peer.
    pub last_sent: Option<StatusMessage>,
    /// The last NOTIFICATION from it.
    pub last_received: Option<StatusMessage>,
    /// Message counters across all sessions with the peer.
    pub traffic: Traffic,
}

impl PeerStatus {
    /// The status of a peer before its first connection attempt.
    #[must_use]
    pub fn unknown(now: Instant, has_password: bool) -> Self {
        Self::from_internal(&bgp::PeerStatus::unknown(now, has_password))
    }

    /// Whether the session is up.
    #[must_use]
    pub const fn established(&self) -> bool {
        matches!(self.state, StateName::Established)
    }
}

impl Released for PeerStatus {
    type Internal = bgp::PeerStatus;

    fn from_internal(internal: &bgp::PeerStatus) -> Self {
        Self {
            has_password: internal.has_password,
            state: internal.state,
            since: internal.since,
            found: internal.found,
            local: internal.local,
            negotiated: internal.negotiated.clone(),
            outstanding: internal.outstanding.iter().copied().collect(),
            announced: internal.announced.iter().map(|(prefix, route)| (*prefix, *route)).collect(),
            unsendable: internal.unsendable.iter().map(|(prefix, why)| (*prefix, *why)).collect(),
            established_count: internal.established_count,
            bfd: Released::from_internal(&internal.bfd),
            last_error: Released::from_internal(&internal.last_error),
            last_down: internal.last_down.clone(),
            last_sent: internal.last_sent.clone(),
            last_received: internal.last_received.clone(),
            traffic: Traffic(internal.traffic.clone()),
        }
    }

    fn to_internal(&self) -> bgp::PeerStatus {
        bgp::PeerStatus {
            names: PeerNames::default(),
            local_as: None,
            obstacle: None,
            mismatch: None,
            routes_lost_at: None,
            is_deferring: false,
            has_password: self.has_password,
            state: self.state,
            since: self.since,
            found: self.found,
            local: self.local,
            negotiated: self.negotiated.clone(),
            outstanding: self.outstanding.iter().copied().collect(),
            announced: self.announced.iter().map(|(prefix, route)| (*prefix, *route)).collect(),
            paths: Map::new(),
            families: BTreeSet::new(),
            unsendable: self.unsendable.iter().map(|(prefix, why)| (*prefix, *why)).collect(),
            established_count: self.established_count,
            bfd: self.bfd.to_internal(),
            last_error: self.last_error.clone().map(Into::into),
            last_down: self.last_down.clone(),
            last_sent: self.last_sent.clone(),
            last_received: self.last_received.clone(),
            traffic: self.traffic.0.clone(),
        }
    }
}

/// Message counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages by direction and type.
    pub messages: BTreeMap<(Direction, MessageType), u64>,
    /// NOTIFICATIONs by code and subcode.
    pub notifications: BTreeMap<(Direction, (u8, u8)), u64>,
    /// When the last message was received.
    pub heard: Option<Instant>,
}

/// The counts of one peer. All values are equal, so that counter updates do not count as status changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic(bgp::Traffic);

impl Traffic {
    /// Returns a snapshot of the counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        let counts = self.0.counts();
        Counts { messages: counts.messages, notifications: counts.notifications, heard: counts.last_received_at }
    }
}
