//! The published status of a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ipnetwork::IpNetwork;

use crate::bfd;
use crate::bgp::adj_out::{Advertised, Path, Unsendable};
use crate::bgp::fsm::{Negotiated, StateName};
use crate::bgp::settings::PeerKey;
use crate::bgp::{Mismatch, Obstacle};
use vipcast_base::keyed::{Map, Set};
use vipcast_base::message::Message;
use vipcast_base::peer::PeerNames;
use vipcast_base::time::Instant;
use vipcast_runtime::publish;
use vipcast_wire::bgp::{ErrorCode, Family, MessageType, Notification};

/// The status of a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The API objects that declare the session.
    pub names: PeerNames,
    /// The local AS of the session, if it is that of an API object instead of the flags.
    pub local_as: Option<u32>,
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
    pub outstanding: Set<IpNetwork>,
    /// When a connection last ended with outstanding routes. It changes together with `outstanding`, so that a reader
    /// cannot take their loss for a withdrawal.
    pub routes_lost_at: Option<Instant>,
    /// Whether the peer has restarted, and may not have passed on what it has received since (RFC 4724 §4.1).
    pub is_deferring: bool,
    /// The routes advertised to the peer.
    pub announced: Map<IpNetwork, Advertised>,
    /// The attributes that were last sent for each of those routes.
    pub paths: Map<IpNetwork, Arc<Path>>,
    /// The desired routes that cannot be advertised to this peer, with the reasons.
    pub unsendable: Map<IpNetwork, Unsendable>,
    /// The families whose routes the session can carry, whether or not any is desired.
    pub families: BTreeSet<Family>,
    /// The number of transitions to Established.
    pub established_count: u64,
    /// The BFD session status, if BFD is enabled.
    pub bfd: Option<bfd::SessionStatus>,
    /// Why the last session or attempt ended.
    pub last_error: Option<Message>,
    /// The cause of `last_error`.
    pub obstacle: Option<Obstacle>,
    /// Why the router last rejected an OPEN or the number of routes, until a session is established. It outlasts
    /// `last_error`, because a router then refuses connections for a while.
    pub mismatch: Option<Mismatch>,
    /// The message with which the router has shut the session down (RFC 9003), until one is established. It is foreign
    /// text.
    pub shutdown_note: Option<String>,
    /// Why the last established session ended.
    pub last_down: Option<StatusMessage>,
    /// The last NOTIFICATION to the peer.
    pub last_sent: Option<StatusMessage>,
    /// The last NOTIFICATION from the peer.
    pub last_received: Option<StatusMessage>,
    /// Message counters across all sessions with the peer.
    pub traffic: Traffic,
}

/// A timestamped message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusMessage {
    /// When the event occurred.
    pub at: Instant,
    /// A single-line description.
    pub text: String,
}

impl PeerStatus {
    /// The status of a peer before its first connection attempt.
    pub fn unknown(now: Instant, has_password: bool) -> Self {
        Self {
            names: PeerNames::default(),
            local_as: None,
            has_password,
            state: StateName::Idle,
            since: now,
            found: None,
            local: None,
            negotiated: None,
            outstanding: Set::new(),
            routes_lost_at: None,
            is_deferring: false,
            announced: Map::new(),
            paths: Map::new(),
            unsendable: Map::new(),
            families: BTreeSet::new(),
            established_count: 0,
            bfd: None,
            last_error: None,
            obstacle: None,
            mismatch: None,
            shutdown_note: None,
            last_down: None,
            last_sent: None,
            last_received: None,
            traffic: Traffic::default(),
        }
    }

    /// Whether anything differs besides the routes that were sent.
    pub fn sessions_differ(old: &BTreeMap<PeerKey, Self>, new: &BTreeMap<PeerKey, Self>) -> bool {
        let without_routes = |status: &Self| Self {
            outstanding: Set::new(),
            announced: Map::new(),
            paths: Map::new(),
            ..status.clone()
        };
        old.keys().ne(new.keys()) || old.values().map(without_routes).ne(new.values().map(without_routes))
    }

    /// Whether the session is up.
    pub const fn established(&self) -> bool {
        matches!(self.state, StateName::Established)
    }

    /// The negotiated parameters, if the session is up.
    pub const fn session(&self) -> Option<&Negotiated> {
        if self.established() { self.negotiated.as_ref() } else { None }
    }

    /// The router's AS number, once a session has been established.
    pub fn remote_as(&self) -> Option<u32> {
        if self.established_count == 0 {
            return None;
        }
        self.traffic.remote_as()
    }

    /// The router's BGP Identifier, once a session has been established.
    pub fn remote_id(&self) -> Option<Ipv4Addr> {
        if self.established_count == 0 {
            return None;
        }
        self.traffic.remote_id()
    }
}

/// The status of all peers, each written by its own task.
pub(in crate::bgp) type Statuses = publish::Sender<BTreeMap<PeerKey, PeerStatus>>;

/// A handle for updating one peer's status.
#[derive(Clone, Debug)]
pub(in crate::bgp) struct StatusWriter {
    statuses: Statuses,
    key: PeerKey,
}

impl StatusWriter {
    pub(in crate::bgp) const fn new(statuses: Statuses, key: PeerKey) -> Self {
        Self { statuses, key }
    }

    /// The peer's message counters.
    pub(super) fn traffic(&self) -> Traffic {
        self.statuses.get().get(&self.key).map(|status| status.traffic.clone()).unwrap_or_default()
    }

    /// The other peers with the same `has_password` that are still connecting or have failed since `started_at`.
    pub(super) fn unresponsive_since(&self, started_at: Instant, has_password: bool) -> Vec<PeerKey> {
        let mut unresponsive = Vec::new();
        for (key, status) in self.statuses.get().iter() {
            let is_unresponsive = match status.state {
                // Failed incoming attempts affect the same counters as outgoing ones.
                StateName::Connect | StateName::Active => true,
                StateName::Idle => status.since >= started_at,
                StateName::OpenSent | StateName::OpenConfirm | StateName::Established => false,
            };
            if is_unresponsive && *key != self.key && status.has_password == has_password {
                unresponsive.push(key.clone());
            }
        }
        unresponsive
    }

    /// Updates the status, notifying watchers only if it changed.
    pub(super) fn update(&self, change: impl FnOnce(&mut PeerStatus)) {
        self.statuses.update_if(|statuses| {
            let Some(status) = statuses.get_mut(&self.key) else { return false };
            let before = status.clone();
            change(status);
            *status != before
        });
    }
}

/// The direction of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// Sent to the peer.
    Sent,
    /// Received from the peer.
    Received,
}

/// Message counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages by direction and type.
    pub messages: BTreeMap<(Direction, MessageType), u64>,
    /// NOTIFICATIONs by code and subcode.
    pub notifications: BTreeMap<(Direction, ErrorCode), u64>,
    /// When the last message was received.
    pub last_received_at: Option<Instant>,
}

/// The message counters of one peer. Clones share them, so the published status shows new counts without an update.
#[derive(Clone, Debug, Default)]
pub struct Traffic(Arc<Mutex<TrafficState>>);

#[derive(Debug, Default)]
struct TrafficState {
    counts: Counts,
    /// The AS number in the last OPEN that was received.
    remote_as: Option<u32>,
    /// The BGP Identifier in that OPEN.
    remote_id: Option<Ipv4Addr>,
}

/// Always equal, so that counter updates do not count as status changes.
impl PartialEq for Traffic {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Traffic {}

impl Traffic {
    /// Returns a snapshot of the counters.
    pub fn counts(&self) -> Counts {
        self.lock().counts.clone()
    }

    pub(super) fn remote_as(&self) -> Option<u32> {
        self.lock().remote_as
    }

    pub(super) fn remote_id(&self) -> Option<Ipv4Addr> {
        self.lock().remote_id
    }

    pub(super) fn record_open(&self, asn: u32, id: Ipv4Addr) {
        let mut state = self.lock();
        state.remote_as = Some(asn);
        state.remote_id = Some(id);
    }

    pub(super) fn record_sent(&self, kind: MessageType, count: u64) {
        *self.lock().counts.messages.entry((Direction::Sent, kind)).or_default() += count;
    }

    pub(super) fn record_received(&self, now: Instant, kind: MessageType) {
        let counts = &mut self.lock().counts;
        counts.last_received_at = Some(now);
        *counts.messages.entry((Direction::Received, kind)).or_default() += 1;
    }

    pub(super) fn record_notification(&self, direction: Direction, notification: &Notification) {
        *self.lock().counts.notifications.entry((direction, notification.error())).or_default() += 1;
    }

    fn lock(&self) -> MutexGuard<'_, TrafficState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_runtime::clock::now;

    #[test]
    fn sessions_differ_in_anything_but_their_routes() {
        type Edit = fn(&mut PeerStatus);
        let key = PeerKey::from(SocketAddr::from(([192, 0, 2, 1], 179)));
        let before = BTreeMap::from([(key, PeerStatus::unknown(now(), false))]);
        let cases: [(Edit, bool); 4] = [
            (|status| status.outstanding = ["10.0.0.1/32".parse().unwrap()].into(), false),
            (|status| status.state = StateName::Established, true),
            (|status| status.routes_lost_at = Some(now()), true),
            (|status| status.is_deferring = true, true),
        ];
        for (edit, expected) in cases {
            let mut after = before.clone();
            after.values_mut().for_each(edit);
            assert_eq!(PeerStatus::sessions_differ(&before, &after), expected, "{after:?}");
        }
        let other_key = PeerKey::from(SocketAddr::from(([192, 0, 2, 2], 179)));
        let replaced = [other_key].into_iter().zip(before.values().cloned()).collect();
        assert!(PeerStatus::sessions_differ(&before, &replaced));
    }
}
