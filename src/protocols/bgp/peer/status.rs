//! The published status of a peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use ipnetwork::IpNetwork;
use tokio::sync::watch;

use super::traffic::Traffic;
use crate::base::time::Instant;
use crate::protocols::bfd;
use crate::protocols::bgp::adj_out::Unsendable;
use crate::protocols::bgp::fsm::{Negotiated, StateName};
use crate::protocols::bgp::settings::PeerKey;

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
    pub bfd: Option<bfd::SessionStatus>,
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

/// A route advertised to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advertised {
    /// Since when the route has been continuously advertised.
    pub since: Instant,
    /// The leadership term for which the desired attributes were delivered. `None` if delivery is pending or the route
    /// is not a leader's.
    pub term: Option<u64>,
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
    #[must_use]
    pub fn unknown(now: Instant, has_password: bool) -> Self {
        Self {
            has_password,
            state: StateName::Idle,
            since: now,
            found: None,
            local: None,
            negotiated: None,
            outstanding: BTreeSet::new(),
            announced: BTreeMap::new(),
            unsendable: BTreeMap::new(),
            established_count: 0,
            bfd: None,
            last_error: None,
            last_down: None,
            last_sent: None,
            last_received: None,
            traffic: Traffic::default(),
        }
    }

    /// Whether the session is up.
    #[must_use]
    pub const fn established(&self) -> bool {
        matches!(self.state, StateName::Established)
    }

    /// The negotiated parameters, if the session is up.
    pub(crate) const fn session(&self) -> Option<&Negotiated> {
        if self.established() { self.negotiated.as_ref() } else { None }
    }

    /// The router's AS number, once a session has been established.
    pub(crate) fn remote_as(&self) -> Option<u32> {
        if self.established_count == 0 {
            return None;
        }
        self.traffic.remote_as()
    }
}

/// The status of all peers, each written by its own task.
pub(in crate::protocols::bgp) type Statuses = watch::Sender<BTreeMap<PeerKey, PeerStatus>>;

/// A handle for updating one peer's status.
#[derive(Debug)]
pub(in crate::protocols::bgp) struct StatusWriter {
    statuses: Arc<Statuses>,
    key: PeerKey,
}

impl StatusWriter {
    pub(in crate::protocols::bgp) const fn new(statuses: Arc<Statuses>, key: PeerKey) -> Self {
        Self { statuses, key }
    }

    /// The peer's message counters.
    pub(super) fn traffic(&self) -> Traffic {
        self.statuses.borrow().get(&self.key).map(|status| status.traffic.clone()).unwrap_or_default()
    }

    /// The other peers with the same `has_password` that are still connecting or have failed since `began`.
    pub(super) fn unresponsive_since(&self, began: Instant, has_password: bool) -> Vec<PeerKey> {
        let is_unresponsive = |status: &PeerStatus| match status.state {
            // Failed incoming attempts affect the same counters as outgoing ones.
            StateName::Connect | StateName::Active => true,
            StateName::Idle => status.since >= began,
            StateName::OpenSent | StateName::OpenConfirm | StateName::Established => false,
        };
        self.statuses
            .borrow()
            .iter()
            .filter(|(key, status)| **key != self.key && status.has_password == has_password && is_unresponsive(status))
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Updates the status, notifying watchers only if it changed.
    pub(super) fn update(&self, change: impl FnOnce(&mut PeerStatus)) {
        self.statuses.send_if_modified(|statuses| {
            let Some(status) = statuses.get_mut(&self.key) else { return false };
            let before = status.clone();
            change(status);
            *status != before
        });
    }
}
