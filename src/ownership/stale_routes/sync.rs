//! Decides when this node is *synced*: routers have just the routes that it currently advertises, and none from an
//! earlier session or process. Only then can it confirm a withdrawal. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::base::time::Instant;
use crate::ownership::liveness::{Contact, Evidence};
use crate::ownership::session::STALE_ROUTE_LIFETIME;
use crate::protocols::bgp::{PeerKey, PeerStatus};

/// How long an update can be delayed on a session that vipcast does not see. TCP retransmits at least this often, and a
/// router finds a half-open session with its next KEEPALIVE, by default within 80 s.
const UNSEEN_SESSION_DELAY: Duration = Duration::from_secs(120);

/// How far this node's packets get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reachability {
    Full,
    /// The node's routers answer, but cannot reach other racks.
    RackOnly,
    None,
}

impl Reachability {
    pub(crate) fn of(evidence: &Evidence) -> Self {
        if evidence.path.is_down() {
            Self::None
        } else if evidence.is_isolated || evidence.own.as_ref().is_some_and(Contact::has_lost_uplink) {
            Self::RackOnly
        } else {
            Self::Full
        }
    }
}

/// What one peer has of this node's routes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerSync {
    /// This process has had no session with it. It may serve another rack, or have the routes of a previous process.
    Unseen,
    Established {
        has_routes: bool,
        synced_at: Instant,
    },
    /// The session has ended. Routes that it left may have spread, and a failed router cannot withdraw them.
    Closed {
        synced_at: Instant,
    },
}

/// The history of this node's sessions and of its path.
#[derive(Debug)]
pub(crate) struct RouterSync {
    /// When the peers have dropped the sessions of a previous process.
    previous_sessions_end: Instant,
    peers: BTreeMap<PeerKey, PeerSync>,
    reachability: Reachability,
    /// Since when a session beyond this node's peers has been unable to pass updates on.
    blocked_since: Option<Instant>,
    /// When the updates from the last such period have been retransmitted.
    retransmitted_at: Instant,
}

impl RouterSync {
    pub(crate) fn new(now: Instant, hold_time: Duration) -> Self {
        Self {
            previous_sessions_end: now + if hold_time.is_zero() { STALE_ROUTE_LIFETIME } else { hold_time },
            peers: BTreeMap::new(),
            reachability: Reachability::Full,
            blocked_since: None,
            retransmitted_at: now,
        }
    }

    pub(crate) fn update(&mut self, now: Instant, peers: &BTreeMap<PeerKey, PeerStatus>, reachability: Reachability) {
        self.peers.retain(|key, _| peers.contains_key(key));
        for (key, status) in peers {
            let state = self.peers.entry(key.clone()).or_insert(PeerSync::Unseen);
            *state = state.next(now, key, status);
        }

        self.reachability = reachability;
        let is_blocked = match reachability {
            Reachability::Full => false,
            Reachability::RackOnly => true,
            Reachability::None => peers.keys().any(|key| key.host.is_loopback()),
        };
        if is_blocked {
            self.blocked_since.get_or_insert(now);
        } else if let Some(since) = self.blocked_since.take() {
            // TCP's retransmission timeout has grown to about the length of the outage.
            let timeout = now.saturating_since(since).min(UNSEEN_SESSION_DELAY);
            self.retransmitted_at = self.retransmitted_at.max(now + timeout);
        }
    }

    /// From when the node is synced if nothing changes. `None` if that needs a change.
    pub(crate) fn synced_at(&self) -> Option<Instant> {
        let has_had_session = self.peers.values().any(|peer| *peer != PeerSync::Unseen);
        if !has_had_session || self.reachability != Reachability::Full {
            return None;
        }
        let peers = self.peers.values().map(|peer| match *peer {
            PeerSync::Unseen => self.previous_sessions_end,
            PeerSync::Established { synced_at, .. } | PeerSync::Closed { synced_at } => synced_at,
        });
        peers.chain([self.retransmitted_at]).max()
    }
}

impl PeerSync {
    fn next(self, now: Instant, key: &PeerKey, status: &PeerStatus) -> Self {
        let has_routes = !status.outstanding.is_empty();
        match (self, status.established()) {
            (Self::Established { synced_at, .. }, true) => Self::Established { has_routes, synced_at },
            // A daemon on this node may have restarted too, and its router may still hold the old session.
            (Self::Unseen | Self::Closed { .. }, true) if key.host.is_loopback() => {
                Self::Established { has_routes, synced_at: now + UNSEEN_SESSION_DELAY }
            }
            (Self::Unseen | Self::Closed { .. }, true) => Self::Established { has_routes, synced_at: now },
            (Self::Established { has_routes: true, .. }, false) => {
                Self::Closed { synced_at: now + STALE_ROUTE_LIFETIME }
            }
            (Self::Established { has_routes: false, synced_at }, false) => Self::Closed { synced_at },
            (Self::Unseen | Self::Closed { .. }, false) => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::peer::BGP_PORT;
    use crate::protocols::bgp::PeerHost;
    use crate::protocols::bgp::fsm::StateName;

    #[derive(Clone, Copy)]
    enum Session {
        Down,
        Up,
        Advertising,
    }
    use Session::{Advertising, Down, Up};

    const LEAF: &str = "10.0.0.1";
    const SECOND_LEAF: &str = "10.0.0.2";
    const LOCAL_DAEMON: &str = "127.0.0.1";

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn new_sync() -> RouterSync {
        RouterSync::new(at(0), Duration::from_secs(9))
    }

    /// Returns from which second the node is synced.
    fn update(sync: &mut RouterSync, now: u64, sessions: &[(&str, Session)], reach: Reachability) -> Option<u64> {
        let mut peers = BTreeMap::new();
        for (address, session) in sessions {
            let mut status = PeerStatus::unknown(at(now), false);
            if !matches!(session, Down) {
                status.state = StateName::Established;
            }
            if matches!(session, Advertising) {
                status.outstanding.insert("10.88.0.40/32".parse().unwrap());
            }
            peers.insert(PeerKey { host: PeerHost::Address(address.parse().unwrap()), port: BGP_PORT }, status);
        }
        sync.update(at(now), &peers, reach);
        sync.synced_at().map(|at| at.since_boot().as_secs())
    }

    #[test]
    fn a_new_session_replaces_all_routes_and_an_unseen_peer_gets_one_hold_time() {
        let sync = &mut new_sync();
        assert_eq!(update(sync, 0, &[(LEAF, Down), (SECOND_LEAF, Down)], Reachability::Full), None);
        assert_eq!(update(sync, 1, &[(LEAF, Up), (SECOND_LEAF, Down)], Reachability::Full), Some(9));
        assert_eq!(update(sync, 2, &[(LEAF, Up), (SECOND_LEAF, Up)], Reachability::Full), Some(2));
    }

    #[test]
    fn only_a_session_that_ends_with_routes_leaves_stale_ones() {
        let sync = &mut new_sync();
        update(sync, 1, &[(LEAF, Advertising)], Reachability::Full);
        assert_eq!(update(sync, 20, &[(LEAF, Down)], Reachability::Full), Some(620));
        assert_eq!(update(sync, 30, &[(LEAF, Advertising)], Reachability::Full), Some(30));
        update(sync, 40, &[(LEAF, Up)], Reachability::Full);
        assert_eq!(update(sync, 41, &[(LEAF, Down)], Reachability::Full), Some(30));
    }

    #[test]
    fn a_daemon_on_the_node_gets_time_to_reach_its_routers() {
        let sync = &mut new_sync();
        assert_eq!(update(sync, 1, &[(LOCAL_DAEMON, Up)], Reachability::Full), Some(121));
        assert_eq!(update(sync, 200, &[(LOCAL_DAEMON, Up)], Reachability::None), None);
        assert_eq!(update(sync, 230, &[(LOCAL_DAEMON, Up)], Reachability::Full), Some(260));
    }

    #[test]
    fn a_leaf_gets_time_to_retransmit_after_its_uplink_returns() {
        let sync = &mut new_sync();
        update(sync, 1, &[(LEAF, Up)], Reachability::Full);
        // The node sees the acknowledgements of its own session.
        assert_eq!(update(sync, 10, &[(LEAF, Up)], Reachability::None), None);
        assert_eq!(update(sync, 15, &[(LEAF, Up)], Reachability::Full), Some(1));
        assert_eq!(update(sync, 20, &[(LEAF, Up)], Reachability::RackOnly), None);
        assert_eq!(update(sync, 1000, &[(LEAF, Up)], Reachability::Full), Some(1120));
    }
}
