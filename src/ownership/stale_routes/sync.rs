//! Decides when this node is *synced*: routers have just the routes that it currently advertises, and none from an
//! earlier session or process. Only then can it confirm a withdrawal. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::peering::is_on_this_host;
use vipcast_base::peer::longest_hold_time;
use vipcast_base::time::Instant;
use vipcast_base::vip::{NodeHealth, Retention};
use vipcast_ownership_core::liveness::{Contact, Evidence};
use vipcast_ownership_core::session::STALE_ROUTE_LIFETIME;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};

/// How long an update can be delayed on a session that vipcast does not see. TCP retransmits at least this often, and a
/// router finds a half-open session with its next KEEPALIVE, by default within 80 s.
const UNSEEN_SESSION_DELAY: Duration = Duration::from_secs(120);

/// How long a restarted router may defer its route selection. It is FRR's default, and older FRR sends no End-of-RIB to
/// a peer that does not offer Graceful Restart.
const MAX_DEFERRAL: Duration = Duration::from_secs(360);

/// How far this node's packets get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Full,
    /// The node's routers answer, but cannot reach other racks.
    RackOnly,
    None,
}

impl Reachability {
    pub fn of(evidence: &Evidence) -> Self {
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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum PeerSync {
    /// This process has had no session with it. It may serve another rack, or have the routes of a previous process.
    #[default]
    Unseen,
    Established {
        synced_at: Instant,
    },
    /// The session has ended without routes.
    Closed {
        synced_at: Instant,
    },
    /// The session has ended with routes. They may have spread, and a failed router cannot withdraw them.
    Lost {
        synced_at: Instant,
    },
    /// The router is back from such a loss, but has restarted and passes nothing on yet.
    Deferring {
        synced_at: Instant,
    },
    /// The router is back from such a loss, and passes updates on.
    Recovered {
        synced_at: Instant,
    },
}

/// The state of one peer, and what its last status showed.
#[derive(Clone, Debug, Default)]
struct PeerHistory {
    state: PeerSync,
    routes_lost_at: Option<Instant>,
    /// Whether it is a routing daemon on this node. Only a connection may show that.
    is_on_this_host: bool,
}

/// The history of this node's sessions and of its path.
#[derive(Clone, Debug)]
pub struct RouterSync {
    /// When the peers have dropped the sessions of a previous process.
    previous_sessions_end: Instant,
    peers: BTreeMap<PeerKey, PeerHistory>,
    reachability: Reachability,
    /// Since when a session beyond this node's peers has been unable to pass updates on.
    blocked_since: Option<Instant>,
    /// When the updates from the last such period have been retransmitted.
    retransmitted_at: Instant,
}

impl RouterSync {
    pub fn new(now: Instant, first_offer: Duration) -> Self {
        // A previous process may have fallen back to a longer hold time.
        let hold_time = longest_hold_time(first_offer);
        Self {
            previous_sessions_end: now + if hold_time.is_zero() { STALE_ROUTE_LIFETIME } else { hold_time },
            peers: BTreeMap::new(),
            reachability: Reachability::Full,
            blocked_since: None,
            retransmitted_at: now,
        }
    }

    pub fn update(&mut self, now: Instant, peers: &BTreeMap<PeerKey, PeerStatus>, reachability: Reachability) {
        self.peers.retain(|key, _| peers.contains_key(key));
        for (key, status) in peers {
            self.peers.entry(key.clone()).or_default().update(now, key, status);
        }

        self.reachability = reachability;
        let is_blocked = match reachability {
            Reachability::Full => false,
            Reachability::RackOnly => true,
            Reachability::None => self.peers.values().any(|peer| peer.is_on_this_host),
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
        let has_had_session = self.peers.values().any(|peer| peer.state != PeerSync::Unseen);
        if !has_had_session || self.reachability != Reachability::Full {
            return None;
        }
        let peers = self.peers.values().map(|peer| peer.state.synced_at().unwrap_or(self.previous_sessions_end));
        peers.chain([self.retransmitted_at]).max()
    }

    /// Until when routers may forward by the routes of a session that this process has lost, if nothing changes.
    fn lost_routes_end(&self) -> Option<Instant> {
        let ends = self.peers.values().filter_map(|peer| match peer.state {
            PeerSync::Lost { synced_at } | PeerSync::Deferring { synced_at } | PeerSync::Recovered { synced_at } => {
                Some(synced_at)
            }
            PeerSync::Unseen | PeerSync::Established { .. } | PeerSync::Closed { .. } => None,
        });
        ends.max()
    }

    pub fn is_synced(&self, now: Instant) -> bool {
        self.synced_at().is_some_and(|at| at <= now)
    }

    /// How long a node with this health keeps an address bound after its route has ended.
    pub fn retention(&self, now: Instant, health: NodeHealth) -> Retention {
        let can_serve = match health {
            NodeHealth::Healthy | NodeHealth::Starting | NodeHealth::Disconnected => {
                self.reachability != Reachability::None
            }
            NodeHealth::Unknown | NodeHealth::Unhealthy | NodeHealth::Drained => false,
        };
        if !can_serve {
            Retention::Off
        } else if self.lost_routes_end().is_some_and(|end| now < end) {
            Retention::UntilSynced
        } else {
            Retention::Brief
        }
    }

    /// When [`Self::is_synced`] or [`Self::retention`] next changes without an update.
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        [self.synced_at(), self.lost_routes_end()].into_iter().flatten().filter(|at| now < *at).min()
    }
}

impl PeerHistory {
    fn update(&mut self, now: Instant, key: &PeerKey, status: &PeerStatus) {
        // Any status can be skipped, so the previous one does not tell a loss from a withdrawal. Only the speaker does.
        let is_loss_reported = status.routes_lost_at.is_some() && status.routes_lost_at != self.routes_lost_at;
        // It reports a loss when the connection ends, which can be after the session has.
        let is_closing_with_routes = !status.established() && !status.outstanding.is_empty();
        if is_loss_reported || is_closing_with_routes {
            self.state = PeerSync::Lost { synced_at: now + STALE_ROUTE_LIFETIME };
        }
        self.routes_lost_at = status.routes_lost_at;

        // A daemon on this node may have restarted too, and its router may still hold the old session.
        self.is_on_this_host |= is_on_this_host(key, status);
        let delay = if self.is_on_this_host { UNSEEN_SESSION_DELAY } else { Duration::ZERO };
        // The loss is reported before the state changes.
        let has_session = status.established() && status.routes_lost_at <= Some(status.since);
        self.state = if has_session {
            self.state.with_session(now, status.is_deferring, delay)
        } else {
            self.state.without_session(now)
        };
    }
}

impl PeerSync {
    const fn synced_at(self) -> Option<Instant> {
        match self {
            Self::Unseen => None,
            Self::Established { synced_at }
            | Self::Closed { synced_at }
            | Self::Lost { synced_at }
            | Self::Deferring { synced_at }
            | Self::Recovered { synced_at } => Some(synced_at),
        }
    }

    /// `delay` is the time that the peer needs to pass the routes of a new session on.
    fn with_session(self, now: Instant, is_deferring: bool, delay: Duration) -> Self {
        match self {
            Self::Unseen | Self::Closed { .. } => Self::Established { synced_at: now + delay },
            // The lost routes have expired since.
            Self::Lost { synced_at } if now >= synced_at => Self::Established { synced_at: now + delay },
            Self::Lost { .. } if is_deferring => Self::Deferring { synced_at: now + MAX_DEFERRAL },
            Self::Lost { .. } => Self::Recovered { synced_at: now + delay },
            Self::Deferring { synced_at } if !is_deferring => Self::Recovered { synced_at: synced_at.min(now + delay) },
            Self::Established { .. } | Self::Deferring { .. } | Self::Recovered { .. } => self,
        }
    }

    fn without_session(self, now: Instant) -> Self {
        match self {
            // The router has failed again before it has replaced the lost routes.
            Self::Deferring { synced_at } | Self::Recovered { synced_at } if now < synced_at => {
                Self::Lost { synced_at: now + STALE_ROUTE_LIFETIME }
            }
            Self::Established { synced_at } | Self::Deferring { synced_at } | Self::Recovered { synced_at } => {
                Self::Closed { synced_at }
            }
            Self::Unseen | Self::Closed { .. } | Self::Lost { .. } => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use vipcast_base::peer::BGP_PORT;
    use vipcast_protocols::bgp::PeerHost;
    use vipcast_protocols::bgp::fsm::StateName;

    #[derive(Clone, Copy, Debug)]
    enum Session {
        Down,
        Up,
        Advertising,
        /// Up, with a router that has restarted and sent no End-of-RIB yet.
        Deferring,
        /// Up, and the last connection has just ended with routes.
        JustLost,
        /// Down, while its connection is still closing with routes.
        Closing,
        /// Down, and its connection has ended with routes at this second.
        LostAt(u64),
    }
    use Session::{Advertising, Closing, Deferring, Down, JustLost, LostAt, Up};

    const LEAF: &str = "10.0.0.1";
    const SECOND_LEAF: &str = "10.0.0.2";
    const OWN_ADDRESS: &str = "10.0.0.9";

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
            if !matches!(session, Down | Closing | LostAt(_)) {
                status.state = StateName::Established;
                status.local = Some((OWN_ADDRESS.parse::<IpAddr>().unwrap(), 40_000).into());
            }
            status.is_deferring = matches!(session, Deferring);
            if matches!(session, JustLost) {
                status.since = at(0);
                status.routes_lost_at = Some(at(now));
            }
            if let LostAt(second) = session {
                status.routes_lost_at = Some(at(*second));
            }
            if matches!(session, Advertising | Closing) {
                status.outstanding.insert("10.88.0.40/32".parse().unwrap());
            }
            peers.insert(PeerKey { host: PeerHost::Address(address.parse().unwrap()), port: BGP_PORT }, status);
        }
        sync.update(at(now), &peers, reach);
        sync.synced_at().map(|at| at.since_boot().as_secs())
    }

    #[test]
    fn a_new_session_replaces_all_routes_and_an_unseen_peer_gets_the_longest_hold_time() {
        let sync = &mut new_sync();
        assert_eq!(update(sync, 0, &[(LEAF, Down), (SECOND_LEAF, Down)], Reachability::Full), None);
        assert_eq!(update(sync, 1, &[(LEAF, Up), (SECOND_LEAF, Down)], Reachability::Full), Some(90));
        assert_eq!(update(sync, 2, &[(LEAF, Up), (SECOND_LEAF, Up)], Reachability::Full), Some(2));

        for (first_offer, expected) in [(12, 90), (30, 90), (180, 180), (0, 600)] {
            let sync = &mut RouterSync::new(at(0), Duration::from_secs(first_offer));
            assert_eq!(update(sync, 1, &[(LEAF, Up), (SECOND_LEAF, Down)], Reachability::Full), Some(expected));
        }
    }

    #[test]
    fn only_a_session_that_ends_with_routes_leaves_stale_ones() {
        let sync = &mut new_sync();
        update(sync, 1, &[(LEAF, Advertising)], Reachability::Full);
        assert_eq!(update(sync, 20, &[(LEAF, LostAt(20))], Reachability::Full), Some(620));
        assert_eq!(update(sync, 30, &[(LEAF, Advertising)], Reachability::Full), Some(30));
        update(sync, 40, &[(LEAF, Up)], Reachability::Full);
        assert_eq!(update(sync, 41, &[(LEAF, Down)], Reachability::Full), Some(30));
    }

    #[test]
    fn skipped_statuses_do_not_change_whether_routes_were_lost() {
        for (skippable, last, expected) in [
            // A shutdown closes the session as soon as the withdrawal is acknowledged.
            ([Advertising, Up], Down, 1),
            ([Advertising, Advertising], Closing, 620),
            ([Advertising, Closing], LostAt(20), 620),
            ([Advertising, JustLost], LostAt(20), 620),
        ] {
            for seen in [&skippable[..], &skippable[..1], &skippable[1..], &[]] {
                let sync = &mut new_sync();
                update(sync, 1, &[(LEAF, Up)], Reachability::Full);
                for session in seen {
                    update(sync, 20, &[(LEAF, *session)], Reachability::Full);
                }
                let synced_at = update(sync, 20, &[(LEAF, last)], Reachability::Full);
                assert_eq!(synced_at, Some(expected), "{seen:?}, then {last:?}");
            }
        }
    }

    #[test]
    fn routes_that_are_lost_before_the_state_changes_are_no_withdrawal() {
        let sync = &mut new_sync();
        update(sync, 1, &[(LEAF, Advertising)], Reachability::Full);
        update(sync, 20, &[(LEAF, JustLost)], Reachability::Full);
        assert_eq!(update(sync, 20, &[(LEAF, Down)], Reachability::Full), Some(620));
    }

    #[test]
    fn a_restarted_router_is_awaited_only_after_a_loss_of_routes() {
        let sync = &mut new_sync();
        assert_eq!(update(sync, 1, &[(LEAF, Deferring)], Reachability::Full), Some(1));
        update(sync, 2, &[(LEAF, Down)], Reachability::Full);
        assert_eq!(update(sync, 3, &[(LEAF, Deferring)], Reachability::Full), Some(3));

        update(sync, 4, &[(LEAF, Advertising)], Reachability::Full);
        update(sync, 20, &[(LEAF, LostAt(20))], Reachability::Full);
        assert_eq!(update(sync, 28, &[(LEAF, Deferring)], Reachability::Full), Some(388));
        // It fails again, although this session has had no route.
        assert_eq!(update(sync, 30, &[(LEAF, Down)], Reachability::Full), Some(630));
        assert_eq!(update(sync, 40, &[(LEAF, Deferring)], Reachability::Full), Some(400));
        assert_eq!(update(sync, 55, &[(LEAF, Up)], Reachability::Full), Some(55));
    }

    #[test]
    fn an_address_is_retained_while_a_lost_route_may_exist_and_the_node_can_serve() {
        let sync = &mut new_sync();
        // The second leaf serves another rack.
        update(sync, 1, &[(LEAF, Advertising), (SECOND_LEAF, Down)], Reachability::Full);
        assert_eq!(sync.retention(at(1), NodeHealth::Healthy), Retention::Brief);

        update(sync, 20, &[(LEAF, LostAt(20)), (SECOND_LEAF, Down)], Reachability::RackOnly);
        assert_eq!(sync.retention(at(21), NodeHealth::Disconnected), Retention::UntilSynced);
        assert_eq!(sync.deadline(at(21)), Some(at(620)));
        assert_eq!(sync.retention(at(620), NodeHealth::Disconnected), Retention::Brief);
        for health in [NodeHealth::Unhealthy, NodeHealth::Drained] {
            assert_eq!(sync.retention(at(21), health), Retention::Off);
        }
        update(sync, 22, &[(LEAF, LostAt(20)), (SECOND_LEAF, Down)], Reachability::None);
        assert_eq!(sync.retention(at(22), NodeHealth::Disconnected), Retention::Off);

        update(sync, 28, &[(LEAF, Deferring), (SECOND_LEAF, Down)], Reachability::Full);
        assert_eq!(sync.retention(at(28), NodeHealth::Healthy), Retention::UntilSynced);
        update(sync, 43, &[(LEAF, Up), (SECOND_LEAF, Down)], Reachability::Full);
        assert_eq!(sync.retention(at(43), NodeHealth::Healthy), Retention::Brief);
    }

    #[test]
    fn a_daemon_on_the_node_gets_time_to_reach_its_routers() {
        for daemon in ["127.0.0.1", OWN_ADDRESS] {
            let sync = &mut new_sync();
            assert_eq!(update(sync, 1, &[(daemon, Up)], Reachability::Full), Some(121));
            assert_eq!(update(sync, 200, &[(daemon, Up)], Reachability::None), None);
            assert_eq!(update(sync, 230, &[(daemon, Up)], Reachability::Full), Some(260));
        }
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

    #[test]
    fn a_dead_path_reaches_nothing_and_an_isolated_node_only_its_rack() {
        let isolated = Evidence { is_isolated: true, ..Evidence::default() };
        let dead = Evidence { path: vipcast_ownership_core::liveness::evidence::Path::Dead, ..isolated.clone() };
        let reach = [Evidence::default(), isolated, dead].each_ref().map(Reachability::of);
        assert_eq!(reach, [Reachability::Full, Reachability::RackOnly, Reachability::None]);
    }
}
