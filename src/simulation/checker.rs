//! Checks what clients observe against the documentation. It uses no code and no constant of the product.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde_json::Value;

use super::fault::{Fault, FaultKind};
use super::scenario::{CONTROL_PLANE, Protocol, Topology};
use rules::Rules;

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
    /// Whether a router prefers a route that the only lease holder's should beat.
    pub(super) is_misrouted: bool,
}

/// A stored version of the control-plane Lease.
#[derive(Default)]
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

/// What has been observed about one address so far.
#[derive(Default)]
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
}

/// Follows the observations of every address, and records the first violation of a property.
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
    /// The first violation.
    pub(super) violation: Option<Violation>,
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
            violation: None,
        }
    }

    /// Records a stored write of the control-plane Lease, which was sent at `sent`.
    pub(super) fn note_write(&mut self, sent: Duration, record: LeaseRecord) {
        if self.violation.is_none() {
            self.violation = self.check_takeover(&record);
        }
        self.renewals[record.writer] = self.renewals[record.writer].max(sent);
        self.record = Some(record);
    }

    pub(super) fn note_sighting(&mut self, node: usize, now: Duration) {
        self.sightings[node] = now;
    }

    pub(super) fn add_fault(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    pub(super) fn observation(&self, address: usize) -> &Observation {
        &self.addresses[address].current
    }

    /// The serving node of each address that has one.
    pub(super) fn owners(&self) -> Vec<usize> {
        self.addresses.iter().filter_map(|history| history.current.serving).collect()
    }

    /// Whether every address has exactly one node.
    pub(super) fn is_settled(&self) -> bool {
        self.addresses.iter().all(|history| history.current.serving.is_some() && history.current.responders.len() == 1)
    }

    /// Records the state of an address from `now` on.
    pub(super) fn observe(&mut self, now: Duration, address: usize, observation: Observation) {
        if self.violation.is_none() {
            self.violation =
                self.check(now, address, &observation).or_else(|| self.check_leader(now, address, &observation));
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
        if observation.serving.is_some() {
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

    fn check_takeover(&self, next: &LeaseRecord) -> Option<Violation> {
        let rules = Rules { topology: &self.topology, faults: &self.faults, address: CONTROL_PLANE };
        let previous = self.record.as_ref()?;
        let LeaseRecord { writer, stored_at: at, .. } = *next;
        let is_takeover = previous.is_held && previous.writer != writer;
        if !is_takeover || self.topology.runs_kube_vip(writer) || rules.may_have_lost_record(at) {
            return None;
        }

        let age = at - previous.stored_at;
        if age >= rules.shortest_lease() || previous.is_offered_to(writer) || previous.has_successor(writer) {
            return None;
        }
        let description = format!("is claimed by n{writer}, {age:.3?} after a write of n{}", previous.writer);
        Some(Violation { property: Property::LegitimateTakeover, address: CONTROL_PLANE, at, description })
    }

    /// Checks the lease holder's deadline, route and term, and the standbys' deadlines.
    fn check_leader(&self, now: Duration, address: usize, next: &Observation) -> Option<Violation> {
        let rules = Rules { topology: &self.topology, faults: &self.faults, address };
        let history = &self.addresses[address];
        let violation = |property, description| Some(Violation { property, address, at: now, description });

        for &node in &history.current.lease_holders {
            let renewed = self.renewals[node];
            if rules.has_expired(now, node, renewed) {
                return violation(
                    Property::LeadershipExpires,
                    format!("is on n{node}, which renewed at {renewed:.3?}"),
                );
            }
        }
        if rules.may_have_lost_record(now) || next.lease_holders.iter().any(|node| rules.has_outdated_clock(now, *node))
        {
            return None;
        }
        for &node in &history.current.standbys {
            let seen = self.sightings[node];
            if rules.has_standby_expired(now, node, seen) {
                return violation(Property::StandbyExpires, format!("has the standby n{node}, informed at {seen:.3?}"));
            }
        }
        if next.is_misrouted && !rules.may_have_outdated_fence(now) {
            return violation(Property::NewestRouteWins, format!("is not routed to {:?}", next.lease_holders));
        }

        let (term, node) = self.term_in(next)?;
        let (previous_term, previous_node) = history.term?;
        let is_reused = term < previous_term || (term == previous_term && node != previous_node);
        if is_reused && !rules.may_have_lost_term() {
            return violation(Property::TermsIncrease, format!("has term {term} after {previous_term}"));
        }
        if node != previous_node && rules.is_within_dwell_time(now, &history.takeovers) {
            return violation(Property::MovesAreDamped, format!("moved again after {:.3?}", history.takeovers));
        }
        None
    }

    /// Whether overlapping faults leave all Services to the node `from`, which now hands one over to a node that has
    /// had none. A new cluster does that for 30 s.
    fn is_spreading(&self, address: usize, from: usize, to: usize) -> bool {
        let rules = Rules { topology: &self.topology, faults: &self.faults, address };
        let mut owners = self.addresses[CONTROL_PLANE + 1..].iter().filter_map(|history| history.owner);
        let gets_all = owners.all(|owner| owner == from || rules.justifies_move(owner));
        let are_links_dead = self.faults.iter().any(|fault| fault.kind == FaultKind::AllLinksDead);
        let causes_gap = self.addresses[address].unserved_since.is_some() && !are_links_dead;
        self.topology.spreads_services
            && address != CONTROL_PLANE
            && self.faults.len() > 1
            && gets_all
            && !causes_gap
            && !self.service_owners.contains(&to)
    }

    /// Checks the period that ends at `now`, and the change to `next`.
    fn check(&self, now: Duration, address: usize, next: &Observation) -> Option<Violation> {
        let rules = Rules { topology: &self.topology, faults: &self.faults, address };
        let history = &self.addresses[address];
        let violation = |property, at, description| Some(Violation { property, address, at, description });

        if next.lease_holders.len() > 1 && !rules.allows_lease_holders(now, &next.lease_holders) {
            return violation(Property::OneOwner, now, format!("has the lease holders {:?}", next.lease_holders));
        }

        if let Some(since) = history.duplicated_since {
            let responders = &history.current.responders;
            let deadline = rules.single_responder_deadline(since, responders);
            if now > deadline {
                return violation(Property::OneOwner, deadline, format!("is on {responders:?} since {since:.3?}"));
            }
        }

        if let Some(since) = history.unserved_since {
            let deadline = rules.recovery_deadline(since, history.owner);
            if now > deadline {
                return violation(Property::ServedAgain, deadline, format!("is unserved since {since:.3?}"));
            }
        }

        if let (Some(from), Some(to)) = (history.owner, self.owner_in(next))
            && from != to
            && !rules.justifies_move(from)
            && !rules.excuses_move(to)
            && !self.is_spreading(address, from, to)
        {
            return violation(Property::NoMoveWithoutCause, now, format!("moved from n{from} to n{to}"));
        }
        None
    }
}
