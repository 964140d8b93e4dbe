//! The invariants checked after every event.

use std::fmt;
use std::time::Duration;

use vipcast::election::Leadership;
use vipcast::election::fence::{DEFAULT_STEP, MARGIN};
use vipcast::election::record::Record;

use crate::clock::Ms;
use crate::fabric::Reached;
use crate::lan::ArpState;
use crate::node::Announcement;
use crate::plan::{Fabric, FaultProfile, NODES, Scenario, millis};
use crate::router::Route;
use crate::speaker::GRACE;
use crate::world::{Event, World, name};

/// The tolerance for rounding to simulated milliseconds.
pub(crate) const ROUNDING: Duration = Duration::from_millis(5);
/// How long a resumed process needs to run each of its tasks once.
const RESUME_TIME: Ms = 50;
/// How long the old leader may advertise after its successor's acknowledgement: 0.75 s, the watch lag and the clock
/// drift.
const OVERLAP: Ms = 850;
/// The prepend count of the first leader.
const FULL_PREPEND: u32 = (DEFAULT_STEP * MARGIN) as u32;
/// The longest lag of a watch.
const MAX_WATCH_LAG: Ms = 1500;

/// A property that must hold after every event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invariant {
    /// No route is advertised without an entitlement.
    AdvertisedOnlyIfEntitled,
    /// Every entitlement ends by its `until`.
    WithdrawnByDeadline,
    /// At most one node advertises, apart from standbys.
    SingleAdvertiser,
    /// In ARP mode at most one kernel has the address, apart from one that has handed it over.
    SingleBinding,
    /// Terms only increase.
    TermsIncrease,
    /// The lease passes to another process only when it is free, or by a current offer.
    LegitimateTakeover,
    /// A router that has the newest leader's route uses it.
    NewestRouteWins,
    /// During planned moves every router forwards to a node that has the address, and the old leader withdraws in time.
    Lossless,
    /// The lease moves no more often than the dwell time allows, and only once if a single node flaps.
    MovesAreDamped,
    /// After the last fault, a node holds the lease and every router forwards to it.
    Converges,
}

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// When, in simulated milliseconds.
    pub at: i64,
    /// The invariant.
    pub invariant: Invariant,
    /// What was observed.
    pub description: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at {} ms ({:?}): {}", self.at, self.invariant, self.description)
    }
}

/// A term and the process that holds it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term {
    pub number: u64,
    pub node: usize,
    pub incarnation: u32,
}

/// The history that the checks need.
pub(crate) struct Checker {
    /// When the cluster must have converged.
    pub settled: Ms,
    pub object_fault: Option<Ms>,
    /// Whether a majority of the members has restarted and lost the record. Later terms then rely on the wall clocks.
    pub is_forgotten: bool,
    /// The highest term so far.
    pub highest: Term,
    /// The last term in which a leader reported that its AS-path margin is exhausted.
    exhausted_term: Option<u64>,
    /// The number of terms so far.
    pub terms: usize,
    /// When the record's spec last changed.
    pub changed: Ms,
    /// The node that the record names, and its term.
    newest: Option<(usize, u64)>,
    /// The processes (node and incarnation) that have handed the lease over. They may advertise until their deadline.
    pub handed_over_by: Vec<(usize, u32)>,
    /// Whether all routers have forwarded to the VIP at some time.
    served: bool,
    /// When the leader acknowledged that its routes are advertised.
    pub acknowledged: Option<Ms>,
    /// How often the lease has moved to another node, and the times of the last three moves.
    pub moves: usize,
    pub moved: [Ms; 3],
    violation: Option<Violation>,
}

impl Checker {
    pub(crate) fn new(scenario: &Scenario, faults_end: Ms) -> Self {
        // Stale routes and sessions time out, then the lease may have to expire, and then a session must be
        // established.
        let bound = scenario.hold * 3 + scenario.duration() + scenario.retry_period() * 4 + 5000;
        // Restarted members abstain for one lease duration.
        let bound = if scenario.members { bound + scenario.duration() } else { bound };
        Self {
            settled: faults_end + bound,
            object_fault: None,
            is_forgotten: false,
            highest: Term::default(),
            exhausted_term: None,
            terms: 0,
            changed: 0,
            newest: None,
            handed_over_by: Vec::new(),
            served: false,
            acknowledged: None,
            moves: 0,
            moved: [0; 3],
            violation: None,
        }
    }

    /// Whether the record, which holds the last term, has never been lost.
    pub(crate) fn knows_terms(&self) -> bool {
        self.object_fault.is_none() && !self.is_forgotten
    }
}

impl World {
    pub(crate) fn violate(&mut self, invariant: Invariant, description: String) {
        let at = self.now;
        self.checker.violation.get_or_insert(Violation { at, invariant, description });
    }

    /// Checks that a node that advertises a route is entitled to.
    pub(crate) fn check_advertisement(&mut self, node: usize, announcement: Announcement) {
        let host = &self.nodes[node];
        let now = host.clock.now(self.now);
        let term = announcement.term;
        if announcement.standby {
            if host.standby_grant.is_none_or(|until| now >= until) {
                self.violate(
                    Invariant::AdvertisedOnlyIfEntitled,
                    format!("node-{node} advertises a standby route without an entitlement"),
                );
            }
            return;
        }
        if host.entitlement.is_none_or(|entitlement| now >= entitlement.until) {
            self.violate(
                Invariant::AdvertisedOnlyIfEntitled,
                format!("node-{node} advertises in term {term} without an entitlement"),
            );
        }
    }

    /// Notes that a record has reached a node. A new record of another holder entitles it to a standby route.
    pub(crate) fn note_record_seen(&mut self, node: usize, record: Option<&Record>) {
        if !self.scenario.standby || self.nodes[node].elector.is_none() {
            return;
        }

        let lease = &self.scenario.lease;
        let host = &mut self.nodes[node];
        let other = record.filter(|record| record.spec.holder().is_some_and(|holder| holder != name(node)));
        let Some(record) = other else {
            host.seen_record = None;
            return;
        };

        let first = match host.seen_record.take() {
            Some((spec, first)) if spec == record.spec => first,
            _ => self.now,
        };
        host.seen_record = Some((record.spec.clone(), first));

        // A watch event may need confirmation by a read, and responses may be late or lost.
        let is_clear = self.checker.object_fault.is_none() && self.now >= host.api.degraded_until;
        if is_clear && self.now > first + MAX_WATCH_LAG + millis(lease.retry_period) * 2 {
            return;
        }

        let duration = record.spec.duration().unwrap_or_default().max(lease.duration) + lease.retry_period;
        let until = host.clock.now(self.now) + duration;
        host.standby_grant = Some(until);
        let end = host.clock.when(until + GRACE + ROUNDING, self.now) + 1;
        self.at(end, Event::Check);
    }

    /// Notes that a leader has reported that a stale route may be as short as its own.
    pub(crate) fn note_fence_exhausted(&mut self, node: usize) {
        // The response to its write may be so late that it does not lead yet.
        if let Some((newest, term)) = self.checker.newest
            && newest == node
        {
            self.checker.exhausted_term = Some(term);
        }

        let has_full_margin = !self.scenario.kube_vip && self.checker.knows_terms() && self.scenario.step.is_some();
        if has_full_margin && self.checker.terms <= usize::from(MARGIN) + 1 {
            let terms = self.checker.terms;
            self.violate(
                Invariant::NewestRouteWins,
                format!("node-{node} reports its fence exhausted after {terms} terms"),
            );
        }
    }

    /// Checks all invariants that apply to the scenario.
    pub(crate) fn check_invariants(&mut self) -> Result<(), Violation> {
        if self.scenario.fabric == Fabric::Lan {
            self.check_single_binding();
        } else {
            self.check_deadlines();
            self.check_single_advertiser();
            self.check_best_paths();
        }
        if matches!(self.scenario.faults, FaultProfile::Planned | FaultProfile::Flapping) {
            self.check_no_loss();
        }
        if self.now >= self.checker.settled {
            self.check_convergence();
        }

        match self.checker.violation.take() {
            Some(violation) => Err(violation),
            None => Ok(()),
        }
    }

    fn check_deadlines(&mut self) {
        for node in 0..NODES {
            let host = &self.nodes[node];
            let now = host.clock.now(self.now);
            let is_awake = self.now >= host.frozen_until + RESUME_TIME;
            let is_unentitled = host.entitlement.is_none_or(|entitlement| now >= entitlement.until + GRACE + ROUNDING);
            let is_standby_over = host.standby_grant.is_none_or(|until| now >= until + GRACE + ROUNDING);
            let leads_too_long = is_awake && host.leads() && is_unentitled;
            let stands_by_too_long = is_awake && host.stands_by() && is_standby_over;

            if leads_too_long {
                self.violate(
                    Invariant::WithdrawnByDeadline,
                    format!("node-{node} still advertises after its entitlement expired"),
                );
            }
            if stands_by_too_long {
                self.violate(
                    Invariant::WithdrawnByDeadline,
                    format!("node-{node} advertises a standby route after its deadline"),
                );
            }
        }
    }

    /// Whether the process cannot keep its deadline: it is frozen, or its clock has stopped since its last renewal.
    fn is_exempt(&self, node: usize) -> bool {
        let host = &self.nodes[node];
        self.now < host.frozen_until + RESUME_TIME
            || host.entitlement.is_some_and(|entitlement| !host.clock.ran_since(entitlement.sent))
    }

    fn check_single_advertiser(&mut self) {
        let announcers = (0..NODES).filter(|&node| self.counts_as_advertiser(node));
        let count = announcers.clone().count() + usize::from(self.kube_vip.announces);
        if count < 2 || self.is_after_object_fault() {
            return;
        }

        let mut advertisers: Vec<usize> = announcers.collect();
        if self.kube_vip.announces {
            advertisers.push(NODES);
        }
        self.violate(Invariant::SingleAdvertiser, format!("several nodes advertise: {advertisers:?}"));
    }

    fn counts_as_advertiser(&self, node: usize) -> bool {
        self.nodes[node].leads() && !self.is_exempt(node) && !self.has_handed_over(node)
    }

    /// In ARP mode the kernels count, whether or not their process runs. A stopped clock delays the address's expiry.
    fn check_single_binding(&mut self) {
        let owners: Vec<usize> = (0..NODES).filter(|&node| self.counts_as_owner(node)).collect();
        if owners.len() > 1 && !self.is_after_object_fault() {
            self.violate(Invariant::SingleBinding, format!("dual ownership: {owners:?}"));
        }
    }

    fn counts_as_owner(&self, node: usize) -> bool {
        let ArpState { bound_by, entitled_at, .. } = self.nodes[node].lan;
        let has_handed_over = self.checker.handed_over_by.contains(&(node, bound_by));
        self.has_address(node) && !has_handed_over && self.nodes[node].clock.ran_since(entitled_at)
    }

    /// Whether the record shows that this process has handed the lease over.
    fn has_handed_over(&self, node: usize) -> bool {
        self.checker.handed_over_by.contains(&(node, self.nodes[node].incarnation))
    }

    /// Whether the leader may not know yet that the Lease was deleted or restored, and may still be entitled.
    pub(crate) fn is_after_object_fault(&self) -> bool {
        let scenario = &self.scenario;
        let bound = scenario.renew_deadline() + scenario.retry_period() * 2 + MAX_WATCH_LAG;
        self.checker.object_fault.is_some_and(|fault| self.now <= fault + bound)
    }

    /// Applies a change of the record.
    pub(crate) fn update_newest(&mut self) {
        self.checker.newest = self.newest();
    }

    /// The node that the record names, and its term.
    fn newest(&self) -> Option<(usize, u64)> {
        let object = self.api.object.as_ref()?;
        let holder = object.spec.holder()?;
        let node = (0..=NODES).find(|&node| name(node) == holder)?;
        Some((node, if node == NODES { 0 } else { object.term().unwrap_or(0) }))
    }

    fn check_best_paths(&mut self) {
        let Some((newest, term)) = self.checker.newest else { return };
        for index in 0..self.routers.len() {
            let router = &self.routers[index];
            let is_newest = |route: &Route| route.node == newest && route.term == term && !route.standby;
            let Some(best) = router.best.and_then(|best| router.route(best)) else { continue };
            if is_newest(&best) {
                continue;
            }

            let direct = router.route(newest).filter(is_newest);
            let mut all_routes = (0..router.neighbors.len()).filter_map(|slot| router.route(slot));
            let Some(received) = direct.or_else(|| all_routes.find(is_newest)) else { continue };
            if self.is_fenced(&received, direct.is_some(), &best) {
                let description =
                    format!("router {index} has a route from node {newest} in term {term}, but forwards to {best:?}");
                self.violate(Invariant::NewestRouteWins, description);
            }
        }
    }

    /// Whether the fence ranks `best` behind the newest leader's route. `direct` is set if the router has that route
    /// from the node itself.
    /// A standby route always loses. kube-vip sends no MED, and on iBGP its LOCAL_PREF of 100 loses. After the Lease
    /// was deleted or restored, terms rely on the wall clocks and path lengths are lost. A leader whose clock has
    /// stopped may outlast the stale bound, after which the newest path is long again.
    fn is_fenced(&self, newest: &Route, direct: bool, best: &Route) -> bool {
        let internal = self.scenario.fabric == Fabric::Internal;
        let one_as = self.scenario.asn(newest.node) == self.scenario.asn(best.node);
        let has_lengths = self.scenario.step.is_some() || self.scenario.has_mixed_as;
        let faultless = self.checker.knows_terms();
        if best.standby {
            return true;
        }
        if newest.node == NODES {
            return direct && one_as && !internal;
        }

        if best.node == NODES {
            return direct && internal;
        }
        if has_lengths && newest.hops > FULL_PREPEND && self.was_suspended(best.node) {
            return false;
        }
        if self.is_path_fenced(newest.node, newest.term) {
            return true;
        }
        let compares_med = direct && one_as;
        let is_older = best.term < newest.term && !has_lengths;
        compares_med && (faultless || is_older)
    }

    /// Whether the node's clock has stopped, or its process was frozen, while routers may still have its routes.
    fn was_suspended(&self, node: usize) -> bool {
        let stale = millis(self.scenario.stale());
        self.is_exempt(node) || !self.nodes[node].clock.ran_since(self.now - stale)
    }

    /// Whether each leader's path is shorter than all stale ones.
    fn is_path_fenced(&self, newest: usize, term: u64) -> bool {
        let exhausted_term = self.checker.exhausted_term == Some(term);
        newest < NODES && self.scenario.step.is_some() && !exhausted_term && self.checker.knows_terms()
    }

    fn check_convergence(&mut self) {
        let Some((newest, _)) = self.checker.newest else {
            return self.violate(Invariant::Converges, "the lease has no holder".to_owned());
        };

        let holds = match newest {
            NODES => self.kube_vip.candidate.leads(self.now),
            node => matches!(self.leadership(node), Leadership::Held { .. }),
        };
        if !holds {
            return self.violate(Invariant::Converges, format!("node {newest} holds the lease but has no entitlement"));
        }
        for router in 0..self.scenario.fabric.places() {
            let reached = self.probe(router);
            if reached != Reached::Node(newest) {
                let description = format!("node {newest} holds the lease, but router {router} forwards to {reached:?}");
                return self.violate(Invariant::Converges, description);
            }
        }
    }

    fn check_no_loss(&mut self) {
        let lost = (0..self.scenario.fabric.places()).find(|&router| self.probe(router) == Reached::Nowhere);
        // If the routes of two leaves tie at the spine, a leaf that loses its own route has none until the spine
        // reacts.
        let is_fenced = self.checker.newest.is_some_and(|(newest, term)| self.is_path_fenced(newest, term));
        let tied = self.scenario.fabric == Fabric::LeafSpine && !is_fenced;
        match lost {
            Some(router) if self.checker.served && !tied => {
                self.violate(Invariant::Lossless, format!("router {router} does not forward to an owner of the VIP"));
            }
            Some(_) => {}
            None => self.checker.served = true,
        }

        let is_overlap_over = self.checker.acknowledged.is_some_and(|at| self.now > at + OVERLAP);
        if !is_overlap_over {
            return;
        }
        if let Some(node) = (0..NODES).find(|&node| self.has_handed_over(node) && self.nodes[node].leads()) {
            self.violate(Invariant::Lossless, format!("node-{node} still advertises after its successor took over"));
        }
    }
}
