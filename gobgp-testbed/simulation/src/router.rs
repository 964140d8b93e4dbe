//! A simulated router with best-path selection (RFC 4271 §9.1.2.2).

use std::cmp::Reverse;

use crate::clock::Ms;
use crate::scenario::KUBE_VIP;

/// What routers assign to a route from another AS.
pub(crate) const DEFAULT_LOCAL_PREF: u32 = 100;

/// The index of a neighbor in a router's table: first the nodes, then kube-vip, then the other routers.
pub(crate) type Slot = usize;

/// The slot of router 0, which follows those of the nodes and of kube-vip.
pub(crate) const FIRST_ROUTER_SLOT: Slot = KUBE_VIP + 1;

/// A route to the VIP as a router holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    /// The originating node and its term. Only the checker reads them.
    pub node: usize,
    pub term: u64,
    /// Whether it is a follower's backup route.
    pub standby: bool,
    pub med: Option<u32>,
    /// As received on iBGP, and the default of 100 on eBGP.
    pub local_pref: u32,
    /// The length of the AS path.
    pub path_length: u32,
    /// The first AS of the path. MED is compared only among routes with the same one.
    pub neighbor_as: u32,
    /// The routers in the path, one bit each, for loop detection.
    pub routers_in_path: u8,
    /// Whether it was received on iBGP.
    pub is_ibgp: bool,
}

impl Route {
    /// Whether `node` has advertised this route as the leader in `term`.
    pub(crate) fn is_of_leader(&self, node: usize, term: u64) -> bool {
        self.node == node && self.term == term && !self.standby
    }
}

/// The choices that RFC 4271 leaves to a router's software.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Implementation {
    /// FRR and GoBGP keep the older of two eBGP routes. BIRD and OpenBGPD compare router IDs.
    pub prefers_oldest: bool,
    /// Whether a new connection is refused while the neighbor's old session is Established, rather than replacing it.
    pub refuses_second_session: bool,
}

/// A router's state for one neighbor.
#[derive(Clone, Debug, Default)]
pub(crate) struct Neighbor {
    /// The session's number, or `None` if it is down.
    pub session: Option<u32>,
    /// Its route, and when that was received.
    pub route: Option<(Route, Ms)>,
    /// Increases whenever the hold timer starts or stops, so that an outdated timer is ignored.
    pub generation: u32,
    /// Whether the neighbor has stopped sending KEEPALIVEs.
    pub is_silent: bool,
}

/// A router's BGP table for the VIP: at most one route per neighbor, and the best of them.
#[derive(Clone, Debug)]
pub(crate) struct Router {
    pub implementation: Implementation,
    pub asn: u32,
    /// The state of each neighbor, indexed by [`Slot`].
    pub neighbors: Vec<Neighbor>,
    /// The neighbor whose route is selected.
    pub best: Option<Slot>,
}

impl Router {
    pub(crate) fn route(&self, slot: Slot) -> Option<Route> {
        self.neighbors.get(slot)?.route.map(|(route, _)| route)
    }

    /// Stores or removes a neighbor's route. An unchanged route keeps its age.
    pub(crate) fn receive(&mut self, slot: Slot, route: Option<Route>, now: Ms) {
        let neighbor = &mut self.neighbors[slot];
        if neighbor.route.map(|(current, _)| current) != route {
            neighbor.route = route.map(|route| (route, now));
        }
    }

    /// Selects the best route, and returns whether it has changed.
    pub(crate) fn select_best(&mut self) -> bool {
        let best = self.best_path();
        let changed = best != self.best;
        self.best = best;
        changed
    }

    fn best_path(&self) -> Option<Slot> {
        let mut candidates = Vec::new();
        for (slot, neighbor) in self.neighbors.iter().enumerate() {
            if let Some((route, since)) = neighbor.route {
                candidates.push(Candidate { slot, route, since });
            }
        }

        let best_rank = candidates.iter().map(Candidate::rank).min()?;
        candidates.retain(|candidate| candidate.rank() == best_rank);

        // MED gives no total order: a route is removed if one from the same neighbor AS has a lower MED.
        let remaining =
            candidates.iter().filter(|candidate| !candidates.iter().any(|other| other.beats_by_med(candidate)));

        // The tie-breakers: eBGP before iBGP, the older route in some routers, and then the lowest router ID, which
        // increases with the slot.
        let best = remaining.min_by_key(|candidate| {
            let age = if self.implementation.prefers_oldest { candidate.since } else { 0 };
            (candidate.route.is_ibgp, age, candidate.slot)
        })?;
        Some(best.slot)
    }
}

/// A route in the best-path selection.
struct Candidate {
    slot: Slot,
    route: Route,
    since: Ms,
}

impl Candidate {
    /// Lower is better: the highest `LOCAL_PREF`, then the shortest AS path.
    fn rank(&self) -> impl Ord + use<> {
        (Reverse(self.route.local_pref), self.route.path_length)
    }

    fn beats_by_med(&self, other: &Self) -> bool {
        let is_comparable = self.route.neighbor_as == other.route.neighbor_as;
        is_comparable && self.route.med.unwrap_or(0) < other.route.med.unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(med: u32) -> Route {
        Route {
            node: 0,
            term: 0,
            standby: false,
            med: Some(med),
            local_pref: 100,
            path_length: 1,
            neighbor_as: 65000,
            routers_in_path: 0,
            is_ibgp: false,
        }
    }

    /// The best route for a router that prefers the oldest, and for one that does not.
    fn best(routes: &[Route]) -> [Option<Slot>; 2] {
        [true, false].map(|prefers_oldest| {
            let neighbors = vec![Neighbor::default(); routes.len()];
            let implementation = Implementation { prefers_oldest, refuses_second_session: false };
            let mut router = Router { implementation, asn: 65100, neighbors, best: None };
            // The highest slot is the oldest.
            for (now, (slot, route)) in (0..).zip(routes.iter().enumerate().rev()) {
                router.receive(slot, Some(*route), now);
            }
            router.select_best();
            router.best
        })
    }

    #[test]
    fn equal_routes_are_chosen_by_age_or_by_router_id() {
        assert_eq!(best(&[route(5), route(5)]), [Some(1), Some(0)]);
    }

    #[test]
    fn the_lower_med_wins_within_one_neighbor_as_only() {
        assert_eq!(best(&[route(5), route(4)]), [Some(1), Some(1)]);
        let other = Route { neighbor_as: 65001, ..route(4) };
        assert_eq!(best(&[route(5), other]), [Some(1), Some(0)]);
        // A route that loses on MED within its AS does not beat a third one.
        assert_eq!(best(&[Route { neighbor_as: 65001, ..route(9) }, route(8), route(7)]), [Some(2), Some(0)]);
    }

    #[test]
    fn local_pref_comes_before_length_and_length_before_med() {
        let long = Route { path_length: 2, ..route(0) };
        assert_eq!(best(&[long, route(9)]), [Some(1), Some(1)]);
        let preferred = Route { local_pref: 101, path_length: 9, ..route(9) };
        assert_eq!(best(&[preferred, route(0)]), [Some(0), Some(0)]);
    }

    #[test]
    fn no_med_is_the_lowest_there_is() {
        assert_eq!(best(&[route(1), Route { med: None, ..route(0) }]), [Some(1), Some(1)]);
    }

    #[test]
    fn external_comes_before_internal() {
        assert_eq!(best(&[route(1), Route { is_ibgp: true, ..route(1) }]), [Some(0), Some(0)]);
    }
}
