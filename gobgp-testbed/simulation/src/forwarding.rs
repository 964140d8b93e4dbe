//! Checks where the routers forward the VIP's traffic: to the newest leader, without loss during planned moves, and to
//! the lease holder once all faults have ended.
//!
//! A failed leader's *stale* route stays in the routers until their timers expire, so the newest leader's route has to
//! beat it. Two fences achieve that (docs/design/bgp.md):
//!
//! - MED and LOCAL_PREF follow the term. They reach only the node's own routers.
//! - With the *AS-path fence*, each leader prepends one step less than any route that may still exist. The *margin* is
//!   the number of steps. Takeovers use it up, and it returns once the stale routes must be gone.

use vipcast::election::Leadership;
use vipcast::election::fence::{DEFAULT_STEP, MARGIN};

use crate::checker::{Holder, Invariant};
use crate::clock::{Ms, millis};
use crate::router::{Route, Router};
use crate::routing::Destination;
use crate::scenario::{Fabric, KUBE_VIP, NODES};
use crate::world::World;

/// How long the old leader may advertise after its successor's acknowledgement. The elector waits 750 ms, and the rest
/// allows for the watch lag and the clock drift.
const OVERLAP: Ms = 850;
/// The prepend count of a leader that has the whole margin left.
const FULL_PREPEND: u32 = (DEFAULT_STEP * MARGIN) as u32;

/// The newest leader's route in one router.
struct LeaderRoute {
    route: Route,
    /// Whether the router has it from the node itself. MED and LOCAL_PREF go no further.
    is_direct: bool,
}

impl LeaderRoute {
    /// Finds the route of this holder's term, preferring the direct one.
    fn find(router: &Router, Holder { node, term }: Holder) -> Option<Self> {
        if let Some(route) = router.route(node)
            && route.is_of_leader(node, term)
        {
            return Some(Self { route, is_direct: true });
        }
        let mut routes = (0..router.neighbors.len()).filter_map(|slot| router.route(slot));
        let route = routes.find(|route| route.is_of_leader(node, term))?;
        Some(Self { route, is_direct: false })
    }
}

impl World {
    /// Checks a leader's report that its AS-path margin is exhausted, so that a stale route may be as short as its own.
    pub(crate) fn check_fence_exhausted(&mut self, node: usize) {
        // The response to its write may be so late that it does not lead yet.
        if let Some(holder) = self.checker.holder
            && holder.node == node
        {
            self.checker.exhausted_term = Some(holder.term);
        }

        // The margin covers the first leader and `MARGIN` successors, unless kube-vip or a lost record has used it up.
        let has_full_margin =
            !self.scenario.has_kube_vip && self.checker.has_kept_record() && self.scenario.fence_step.is_some();
        if has_full_margin && self.checker.terms <= usize::from(MARGIN) + 1 {
            let terms = self.checker.terms;
            self.report_violation(
                Invariant::NewestRouteWins,
                format!("node-{node} reports its fence exhausted after {terms} terms"),
            );
        }
    }

    /// Checks that every router that has the newest leader's route uses it, as far as that is guaranteed.
    pub(crate) fn check_best_paths(&mut self) {
        let Some(holder) = self.checker.holder else { return };
        let Holder { node: leader, term } = holder;
        for index in 0..self.routers.len() {
            let router = &self.routers[index];
            let Some(best) = router.best.and_then(|best| router.route(best)) else { continue };
            if best.is_of_leader(leader, term) {
                continue;
            }

            let Some(leader_route) = LeaderRoute::find(router, holder) else { continue };
            if self.must_prefer(leader_route, &best) {
                let description =
                    format!("router {index} has a route from node {leader} in term {term}, but forwards to {best:?}");
                self.report_violation(Invariant::NewestRouteWins, description);
            }
        }
    }

    /// Whether vipcast guarantees that a router prefers the newest leader's route to `other`.
    fn must_prefer(&self, leader_route: LeaderRoute, other: &Route) -> bool {
        let LeaderRoute { route: newest, is_direct } = leader_route;
        // A standby route loses to any leader's.
        if other.standby {
            return true;
        }

        let is_ibgp = self.scenario.fabric == Fabric::Ibgp;
        // Routers compare MED only between routes from the same neighbor AS.
        let compares_med = is_direct && self.scenario.asn(newest.node) == self.scenario.asn(other.node);
        // kube-vip sends no MED, which counts as the best. On iBGP its LOCAL_PREF of 100 loses first.
        if newest.node == KUBE_VIP {
            return compares_med && !is_ibgp;
        }
        // For the same reasons, only LOCAL_PREF can beat a stale route of kube-vip.
        if other.node == KUBE_VIP {
            return is_direct && is_ibgp;
        }

        // Nodes in different ASes turn the AS-path fence on by themselves.
        let may_prepend = self.scenario.fence_step.is_some() || self.scenario.has_mixed_as;
        // A leader restores the margin when it expects all stale routes to be gone. That of a suspended node can last
        // longer, and is then the shorter one.
        let has_full_margin = may_prepend && newest.path_length > FULL_PREPEND;
        if has_full_margin && self.was_suspended(other.node) {
            return false;
        }
        // All routers compare the path length, and before MED.
        if self.is_path_fenced(newest.node, newest.term) {
            return true;
        }

        // Only MED and LOCAL_PREF are left. After the Lease was deleted or restored, the newest term may not be the
        // highest, and a stale path may be shorter, because the prepend counts are lost.
        let is_ordered_by_term = other.term < newest.term && !may_prepend;
        compares_med && (self.checker.has_kept_record() || is_ordered_by_term)
    }

    /// Whether the node's clock has stopped, or its process was frozen, while routers may still have its routes.
    fn was_suspended(&self, node: usize) -> bool {
        let stale_route_time = millis(self.scenario.stale_route_time());
        self.cannot_keep_deadline(node) || !self.nodes[node].clock.has_run_since(self.now - stale_route_time)
    }

    /// Whether each leader's path is shorter than all stale ones.
    fn is_path_fenced(&self, leader: usize, term: u64) -> bool {
        let is_exhausted = self.checker.exhausted_term == Some(term);
        leader != KUBE_VIP && self.scenario.fence_step.is_some() && !is_exhausted && self.checker.has_kept_record()
    }

    /// Checks that the lease has a holder, and that all traffic reaches it.
    pub(crate) fn check_convergence(&mut self) {
        let Some(Holder { node: leader, .. }) = self.checker.holder else {
            self.report_violation(Invariant::Converges, "the lease has no holder".to_owned());
            return;
        };

        let is_entitled = match leader {
            KUBE_VIP => self.kube_vip.candidate.is_leader(self.now),
            node => matches!(self.leadership(node), Leadership::Held { .. }),
        };
        if !is_entitled {
            self.report_violation(
                Invariant::Converges,
                format!("node {leader} holds the lease but has no entitlement"),
            );
            return;
        }
        for router in 0..self.scenario.fabric.entry_points() {
            let destination = self.forwarding_target(router);
            if destination != Destination::Node(leader) {
                let description =
                    format!("node {leader} holds the lease, but router {router} forwards to {destination:?}");
                self.report_violation(Invariant::Converges, description);
                return;
            }
        }
    }

    /// Notes when all routers first forward to an owner of the VIP, and checks that they always do from then on.
    pub(crate) fn check_no_blackhole(&mut self) {
        let blackholing_router = (0..self.scenario.fabric.entry_points())
            .find(|&router| self.forwarding_target(router) == Destination::Nowhere);
        // If the routes of two leaves tie at the spine, a leaf that loses its own route has none until the spine
        // reacts.
        let is_fenced = self.checker.holder.is_some_and(|holder| self.is_path_fenced(holder.node, holder.term));
        let may_tie = self.scenario.fabric == Fabric::LeafSpine && !is_fenced;
        match blackholing_router {
            Some(router) if self.checker.was_served && !may_tie => {
                self.report_violation(
                    Invariant::Lossless,
                    format!("router {router} does not forward to an owner of the VIP"),
                );
            }
            // Until the first leader has advertised, there is no traffic to lose.
            Some(_) => {}
            None => self.checker.was_served = true,
        }
    }

    /// Checks that a leader that has handed over withdraws within [`OVERLAP`].
    pub(crate) fn check_overlap_ends(&mut self) {
        let is_overlap_over = self.checker.acknowledged_at.is_some_and(|at| self.now > at + OVERLAP);
        if !is_overlap_over {
            return;
        }
        let late_node = (0..NODES).find(|&node| self.has_handed_over(node) && self.nodes[node].advertises_as_leader());
        if let Some(node) = late_node {
            self.report_violation(
                Invariant::Lossless,
                format!("node-{node} still advertises after its successor took over"),
            );
        }
    }
}
