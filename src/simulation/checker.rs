//! Checks what clients observe against the documentation. It uses no code and no constant of the product.
//!
//! - **One owner.** Two nodes never rely on a lease for one address, and both respond only briefly.
//! - **Served again.** An outage ends within the documented bound.
//! - **No move without a cause.** An address leaves a node only after a fault that justifies it.

mod rules;
#[cfg(test)]
mod tests;

use std::fmt;
use std::time::Duration;

use super::fault::Fault;
use super::scenario::{ADDRESSES, Protocol, Topology};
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
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Property {
    OneOwner,
    ServedAgain,
    NoMoveWithoutCause,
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
}

/// Follows the observations of every address, and records the first violation of a property.
pub(super) struct Checker {
    topology: Topology,
    /// The faults that have begun, in that order.
    faults: Vec<Fault>,
    addresses: [AddressHistory; ADDRESSES],
    /// The first violation.
    pub(super) violation: Option<Violation>,
}

impl Checker {
    pub(super) fn new(topology: Topology) -> Self {
        Self { topology, faults: Vec::new(), addresses: Default::default(), violation: None }
    }

    pub(super) fn add_fault(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    pub(super) const fn observation(&self, address: usize) -> &Observation {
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
            self.violation = self.check(now, address, &observation);
        }

        let owner = self.owner_in(&observation);
        let history = &mut self.addresses[address];
        history.owner = owner.or(history.owner);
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
        if is_contested { None } else { observation.serving }
    }

    /// Checks the period that ends at `now`, and the change to `next`.
    fn check(&self, now: Duration, address: usize, next: &Observation) -> Option<Violation> {
        let rules = Rules { topology: &self.topology, faults: &self.faults, address };
        let history = &self.addresses[address];
        let violation = |property, at, description| Some(Violation { property, address, at, description });

        if next.lease_holders.len() > 1 && !rules.allows_two_lease_holders(now) {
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
        {
            return violation(Property::NoMoveWithoutCause, now, format!("moved from n{from} to n{to}"));
        }
        None
    }
}
