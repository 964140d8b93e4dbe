//! Checks what clients observe against the documentation. It uses no code and no constant of the product.

mod exception;
mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use super::churn::Services;
use super::fault::{Fault, FaultKind};
use super::scenario::{CONTROL_PLANE, Protocol, Schedule, Topology};
pub(super) use exception::Exception;
use rules::{Deadline, Rules};

/// The state of one address. Each `usize` is the index of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Observation {
    /// The node that receives the clients' traffic and answers it.
    pub(super) serving: Option<usize>,
    /// The nodes that answer ARP requests, or whose running process has a route at the router.
    pub(super) responders: Vec<usize>,
    /// The running nodes that announce the address under a lease, and would not yield it.
    pub(super) lease_holders: Vec<usize>,
    /// The nodes whose process advertises a standby route.
    pub(super) standbys: Vec<usize>,
    /// The term of the only lease holder.
    pub(super) term: Option<u64>,
    /// For each router that has one, the route that it prefers although the only lease holder's should beat it.
    pub(super) wrong_routes: Vec<WrongRoute>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WrongRoute {
    pub(super) node: usize,
    /// Whether the node has withdrawn or replaced the route, and the router has yet to apply that.
    pub(super) is_replaced: bool,
}

/// A stored version of the control-plane Lease.
#[derive(Clone, Default)]
pub(super) struct LeaseRecord {
    pub(super) writer: usize,
    pub(super) stored_at: Duration,
    pub(super) is_held: bool,
    /// In Unix microseconds. The two annotations are valid only if they repeat it.
    pub(super) renew_time: Option<i64>,
    pub(super) offer: Option<String>,
    pub(super) failover: Option<String>,
}

impl LeaseRecord {
    fn is_offered_to(&self, node: usize) -> bool {
        let (Some(offer), Some(renew_time)) = (&self.offer, self.renew_time) else { return false };
        offer.contains(&format!(" {renew_time} n{node}/"))
    }

    fn has_successor(&self, node: usize) -> bool {
        let Some(failover) = &self.failover else { return false };
        let notice: Value = serde_json::from_str(failover).unwrap();
        let name = format!("n{node}");
        let mut successors = notice["group"]["successors"].as_array().into_iter().flatten();
        notice["renewed"].as_i64() == self.renew_time && successors.any(|successor| successor["node"] == name)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    /// Two nodes never rely on a lease for one address, and both respond only briefly.
    OneOwner,
    /// An outage ends within the documented bound.
    ServedAgain,
    /// An address leaves a node only after a fault that justifies it.
    NoMoveWithoutCause,
    /// The control plane's leader stops before its last stored renewal expires.
    LeadershipExpires,
    /// A standby route to the control plane ends once its node has seen no renewal for too long.
    StandbyExpires,
    /// A node takes the control-plane Lease only if that is free, has expired, or names it.
    LegitimateTakeover,
    TermsIncrease,
    NewestRouteWins,
    /// Flapping health moves the lease no more often than the dwell time allows.
    MovesAreDamped,
    /// A node stops announcing an address once its watch has delivered the deletion of the Service or of its last pod.
    DeletionTakesEffect,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) property: Property,
    pub(super) address: usize,
    at: Duration,
    description: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at.as_secs_f64();
        write!(f, "{:?} at {at:.3}: address {} {}", self.property, self.address, self.description)
    }
}

/// A property that does not hold. It is a violation unless an exception applies.
struct Breach {
    violation: Violation,
    exception: Option<Exception>,
}

/// What the edits of Services have done to an address.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Demand {
    #[default]
    Undisturbed,
    /// It has no Service, or that has no pod.
    Absent,
    /// It has been absent, or policy `Local` has excluded a node.
    Disturbed,
}

/// What has been observed about one address so far.
#[derive(Clone, Default)]
struct AddressHistory {
    current: Observation,
    /// The node that served the address last.
    owner: Option<usize>,
    /// Since when no node has served the address.
    unserved_since: Option<Duration>,
    /// Since when more than one node has responded for it.
    duplicated_since: Option<Duration>,
    /// The last term, and its node.
    term: Option<(u64, usize)>,
    /// When the term has passed to another node.
    takeovers: Vec<Duration>,
    demand: Demand,
    /// The nodes that have it bound for ARP or advertise a route to it, whether or not clients reach them.
    announcers: Vec<usize>,
    /// The nodes whose process has been told that the demand is absent, and since when.
    deletions: BTreeMap<usize, Duration>,
}

/// Follows the observations of every address, and records the first violation of a property.
#[derive(Clone)]
pub(super) struct Checker {
    topology: Topology,
    /// The faults that have begun, in that order.
    faults: Vec<Fault>,
    addresses: Vec<AddressHistory>,
    /// When each node sent its last stored write of the control-plane Lease.
    renewals: Vec<Duration>,
    /// When each node last got a new version of that Lease.
    sightings: Vec<Duration>,
    record: Option<LeaseRecord>,
    /// The nodes that have served a Service.
    service_owners: BTreeSet<usize>,
    /// When each node's last plan was stored.
    plan_writes: Vec<Duration>,
    /// The first violation.
    pub(super) violation: Option<Violation>,
    /// The exceptions without which there would have been a violation.
    pub(super) exceptions: BTreeSet<Exception>,
}

impl Checker {
    pub(super) fn new(topology: Topology) -> Self {
        let addresses = (0..topology.addresses()).map(|_| AddressHistory::default()).collect();
        Self {
            topology,
            faults: Vec::new(),
            addresses,
            renewals: vec![Duration::ZERO; topology.nodes],
            sightings: vec![Duration::ZERO; topology.nodes],
            record: None,
            service_owners: BTreeSet::new(),
            plan_writes: vec![Duration::ZERO; topology.nodes],
            violation: None,
            exceptions: BTreeSet::new(),
        }
    }

    /// Records a stored write of the control-plane Lease, which was sent at `sent`.
    pub(super) fn note_write(&mut self, sent: Duration, record: LeaseRecord) {
        if let Some(breach) = self.check_takeover(&record) {
            self.note_breach(breach);
        }
        self.renewals[record.writer] = self.renewals[record.writer].max(sent);
        self.record = Some(record);
    }

    pub(super) fn note_plan_write(&mut self, node: usize, now: Duration) {
        self.plan_writes[node] = now;
    }

    pub(super) fn note_sighting(&mut self, node: usize, now: Duration) {
        self.sightings[node] = now;
    }

    /// Records the Services that the API has from now on.
    pub(super) fn note_edit(&mut self, services: &Services) {
        for (address, history) in self.addresses.iter_mut().enumerate() {
            // An owner that cannot reach a pod has cause to lose the address.
            history.owner.take_if(|owner| !services.reaches_pod(address, *owner));
            // A move that is under way can lead to any node.
            let excludes_node = (0..self.topology.nodes).any(|node| !services.reaches_pod(address, node));
            if !services.is_wanted(address) {
                history.demand = Demand::Absent;
            } else if excludes_node || history.demand == Demand::Absent {
                history.demand = Demand::Disturbed;
            }
        }
    }

    /// Records the Services that a node's watch has delivered. `None` if its process has ended.
    pub(super) fn note_delivery(&mut self, now: Duration, node: usize, services: Option<&Services>) {
        for address in 0..self.addresses.len() {
            self.check_deletions(now, address);
            let deletions = &mut self.addresses[address].deletions;
            if services.is_some_and(|services| !services.is_wanted(address)) {
                deletions.entry(node).or_insert(now);
            } else {
                deletions.remove(&node);
            }
        }
    }

    /// Records the nodes that announce an address from `now` on.
    pub(super) fn observe_announcers(&mut self, now: Duration, address: usize, announcers: Vec<usize>) {
        self.check_deletions(now, address);
        self.addresses[address].announcers = announcers;
    }

    pub(super) fn add_fault(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    pub(super) fn observation(&self, address: usize) -> &Observation {
        &self.addresses[address].current
    }

    /// The node that has served the address last.
    pub(super) fn owner(&self, address: usize) -> Option<usize> {
        self.addresses[address].owner
    }

    /// The serving node of each address that has one.
    pub(super) fn owners(&self) -> Vec<usize> {
        self.addresses.iter().filter_map(|history| history.current.serving).collect()
    }

    /// Whether every address has exactly one node, or none if it has no Service with a pod.
    pub(super) fn is_settled(&self) -> bool {
        self.addresses.iter().all(|AddressHistory { demand, current, .. }| match demand {
            Demand::Absent => current.responders.is_empty(),
            Demand::Undisturbed | Demand::Disturbed => current.serving.is_some() && current.responders.len() == 1,
        })
    }

    /// Records the state of an address from `now` on.
    pub(super) fn observe(&mut self, now: Duration, address: usize, observation: Observation) {
        let rules = self.rules(address);
        let breaches = [
            check_lease_holders(now, &rules, &observation),
            self.check_overlap(now, &rules),
            self.check_outage(now, &rules),
            self.check_move(now, &rules, &observation),
            self.check_leadership(now, &rules),
            self.check_standbys(now, &rules, &observation),
            self.check_routes(now, &rules, &observation),
            self.check_term(now, &rules, &observation),
            self.check_damping(now, &rules, &observation),
        ];
        for breach in breaches.into_iter().flatten() {
            self.note_breach(breach);
        }

        let owner = self.owner_in(&observation);
        if address != CONTROL_PLANE {
            self.service_owners.extend(owner);
        }
        let term = self.term_in(&observation);
        let history = &mut self.addresses[address];
        history.owner = owner.or(history.owner);
        if term.zip(history.term).is_some_and(|((_, node), (_, previous))| node != previous) {
            history.takeovers.push(now);
        }
        history.term = term.or(history.term);
        if observation.serving.is_some() || history.demand == Demand::Absent {
            history.unserved_since = None;
        } else {
            history.unserved_since.get_or_insert(now);
        }
        if observation.responders.len() > 1 {
            history.duplicated_since.get_or_insert(now);
        } else {
            history.duplicated_since = None;
        }
        history.current = observation;
    }

    /// While two nodes answer ARP, clients follow whichever was last, so neither counts as the owner.
    fn owner_in(&self, observation: &Observation) -> Option<usize> {
        let is_contested = self.topology.protocol == Protocol::Arp && observation.responders.len() > 1;
        // Nor does a standby.
        if is_contested { None } else { observation.serving.filter(|node| observation.responders.contains(node)) }
    }

    /// The term and the node of the only lease holder, unless that is kube-vip.
    fn term_in(&self, observation: &Observation) -> Option<(u64, usize)> {
        let node = *observation.lease_holders.first()?;
        if self.topology.runs_kube_vip(node) { None } else { Some((observation.term?, node)) }
    }

    fn rules(&self, address: usize) -> Rules<'_> {
        Rules { topology: &self.topology, faults: &self.faults, address }
    }

    fn note_breach(&mut self, breach: Breach) {
        if let Some(exception) = breach.exception {
            self.exceptions.insert(exception);
        } else {
            self.violation.get_or_insert(breach.violation);
        }
    }

    /// Checks the nodes that have announced the address in the period that ends at `now`. No exception applies.
    fn check_deletions(&mut self, now: Duration, address: usize) {
        let history = &self.addresses[address];
        for (&node, &delivered) in &history.deletions {
            let at = self.rules(address).withdrawal_deadline(node, delivered);
            if now > at && history.announcers.contains(&node) {
                let description = format!("is on n{node}, which received its deletion at {delivered:.3?}");
                let property = Property::DeletionTakesEffect;
                self.violation.get_or_insert(Violation { property, address, at, description });
            }
        }
    }

    fn check_takeover(&self, next: &LeaseRecord) -> Option<Breach> {
        let rules = self.rules(CONTROL_PLANE);
        let previous = self.record.as_ref()?;
        let LeaseRecord { writer, stored_at: at, .. } = *next;
        let is_takeover = previous.is_held && previous.writer != writer;
        if !is_takeover || self.topology.runs_kube_vip(writer) {
            return None;
        }

        let age = at - previous.stored_at;
        if age >= rules.shortest_lease() || previous.is_offered_to(writer) || previous.has_successor(writer) {
            return None;
        }
        let description = format!("is claimed by n{writer}, {age:.3?} after a write of n{}", previous.writer);
        let exception = rules.may_have_lost_record(at).then_some(Exception::LostRecord);
        Some(breach(Property::LegitimateTakeover, at, &rules, description, exception))
    }

    /// Checks how many nodes have responded in the period that ends at `now`.
    fn check_overlap(&self, now: Duration, rules: &Rules<'_>) -> Option<Breach> {
        let history = &self.addresses[rules.address];
        let since = history.duplicated_since?;
        let responders = &history.current.responders;
        let (at, exception) = rules.single_responder_deadline(since, responders).missed_at(now)?;
        let description = format!("is on {responders:?} since {since:.3?}");
        Some(breach(Property::OneOwner, at, rules, description, exception))
    }

    /// Checks whether a node has served the address in the period that ends at `now`.
    fn check_outage(&self, now: Duration, rules: &Rules<'_>) -> Option<Breach> {
        let history = &self.addresses[rules.address];
        let since = history.unserved_since?;
        let deadline = match history.demand {
            Demand::Undisturbed => rules.recovery_deadline(since, history.owner),
            // An edit can precede the storm's first fault.
            Demand::Absent | Demand::Disturbed => Deadline::Strict(rules.deadline_in_storm(since)),
        };
        let (at, exception) = deadline.missed_at(now)?;
        let description = format!("is unserved since {since:.3?}");
        Some(breach(Property::ServedAgain, at, rules, description, exception))
    }

    fn check_move(&self, now: Duration, rules: &Rules<'_>, next: &Observation) -> Option<Breach> {
        let from = self.addresses[rules.address].owner?;
        let to = self.owner_in(next)?;
        if from == to || rules.justifies_move(from) {
            return None;
        }

        let exception = if self.topology.schedule == Schedule::Storm {
            Some(Exception::StormMove)
        } else if rules.may_resume(to) {
            Some(Exception::ResumedOwner)
        } else if self.is_spreading(rules, from, to) {
            Some(Exception::Spreading)
        } else {
            None
        };
        Some(breach(Property::NoMoveWithoutCause, now, rules, format!("moved from n{from} to n{to}"), exception))
    }

    /// Whether overlapping faults leave all Services to the node `from`, which now hands one over to a node that has
    /// had none. A new cluster does that for 30 s.
    fn is_spreading(&self, rules: &Rules<'_>, from: usize, to: usize) -> bool {
        let mut owners = self.addresses[CONTROL_PLANE + 1..].iter().filter_map(|history| history.owner);
        let gets_all = owners.all(|owner| owner == from || rules.justifies_move(owner));
        let are_links_dead = self.faults.iter().any(|fault| fault.kind == FaultKind::AllLinksDead);
        let causes_gap = self.addresses[rules.address].unserved_since.is_some() && !are_links_dead;
        self.topology.spreads_services
            && rules.address != CONTROL_PLANE
            && self.faults.len() > 1
            && gets_all
            && !causes_gap
            && !self.service_owners.contains(&to)
    }

    /// Checks the deadlines of the nodes that have held the lease until `now`.
    fn check_leadership(&self, now: Duration, rules: &Rules<'_>) -> Option<Breach> {
        let holders = self.addresses[rules.address].current.lease_holders.iter().copied();
        let expired_holders = holders.filter(|node| rules.has_expired(now, self.renewals[*node]));
        // A holder without an exception comes first.
        let node = expired_holders.min_by_key(|node| rules.has_outdated_clock(now, *node))?;
        let description = format!("is on n{node}, which renewed at {:.3?}", self.renewals[node]);
        let exception = rules.has_outdated_clock(now, node).then_some(Exception::StoppedClock);
        Some(breach(Property::LeadershipExpires, now, rules, description, exception))
    }

    fn check_standbys(&self, now: Duration, rules: &Rules<'_>, next: &Observation) -> Option<Breach> {
        let mut standbys = self.addresses[rules.address].current.standbys.iter().copied();
        let node = standbys.find(|node| rules.has_standby_expired(now, *node, self.sightings[*node]))?;
        let description = format!("has the standby n{node}, informed at {:.3?}", self.sightings[node]);
        let exception = rules.outdated_state(now, &next.lease_holders);
        Some(breach(Property::StandbyExpires, now, rules, description, exception))
    }

    fn check_routes(&self, now: Duration, rules: &Rules<'_>, next: &Observation) -> Option<Breach> {
        if next.wrong_routes.is_empty() {
            return None;
        }

        let exception = if next.wrong_routes.iter().all(|route| route.is_replaced) {
            Some(Exception::UnappliedWithdrawal)
        } else if rules.may_have_outdated_fence(now, &self.plan_writes) {
            Some(Exception::OutdatedFence)
        } else {
            rules.outdated_state(now, &next.lease_holders)
        };
        let nodes: Vec<usize> = next.wrong_routes.iter().map(|route| route.node).collect();
        let description = format!("is routed to {nodes:?} instead of {:?}", next.lease_holders);
        Some(breach(Property::NewestRouteWins, now, rules, description, exception))
    }

    fn check_term(&self, now: Duration, rules: &Rules<'_>, next: &Observation) -> Option<Breach> {
        let (term, node) = self.term_in(next)?;
        let (previous_term, previous_node) = self.addresses[rules.address].term?;
        if term > previous_term || (term == previous_term && node == previous_node) {
            return None;
        }
        let exception = rules.outdated_state(now, &next.lease_holders);
        Some(breach(Property::TermsIncrease, now, rules, format!("has term {term} after {previous_term}"), exception))
    }

    fn check_damping(&self, now: Duration, rules: &Rules<'_>, next: &Observation) -> Option<Breach> {
        let history = &self.addresses[rules.address];
        let (_, node) = self.term_in(next)?;
        let (_, previous_node) = history.term?;
        if node == previous_node || !rules.is_within_dwell_time(now, &history.takeovers) {
            return None;
        }
        Some(breach(Property::MovesAreDamped, now, rules, format!("moved again after {:.3?}", history.takeovers), None))
    }
}

fn check_lease_holders(now: Duration, rules: &Rules<'_>, next: &Observation) -> Option<Breach> {
    let holders = &next.lease_holders;
    if holders.len() <= 1 {
        return None;
    }
    let exception = rules.second_holder(now, holders);
    Some(breach(Property::OneOwner, now, rules, format!("has the lease holders {holders:?}"), exception))
}

fn breach(
    property: Property,
    at: Duration,
    rules: &Rules<'_>,
    description: String,
    exception: Option<Exception>,
) -> Breach {
    Breach { violation: Violation { property, address: rules.address, at, description }, exception }
}
