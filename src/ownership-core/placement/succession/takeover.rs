//! Decides which addresses this node serves in place of failed owners while the API is down.
//!
//! An owner is *vacant* if it has failed and no successor can revoke its epoch. Each of its addresses goes to the first
//! live successor that can serve it, as an *interim* address. That needs no agreement, because all nodes know the last
//! plan and the order of succession. Only the addresses that a change affects are evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::super::demand::{Demand, Demands};
use super::super::duties::Duty;
use super::super::eligibility::Candidate;
use super::super::plan::{Entry, Node, Phase};
use super::super::report::{Attachment, Profile};
use super::Interim;
use vipcast_base::keyed::Map;

/// The inputs that are kept by address.
#[derive(Clone, Debug, Default)]
pub(crate) struct AddressInputs {
    /// Empty unless the plan is in force.
    pub(crate) entries: Map<IpAddr, Entry>,
    pub(crate) demands: Demands,
    pub(crate) duties: Map<IpAddr, Duty>,
}

/// A node that may inherit addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Successor {
    pub(super) name: Node,
    pub(super) profile: Profile,
    pub(super) labels: Option<BTreeMap<String, String>>,
}

impl Successor {
    /// Whether the node can serve `demand` in place of `owner`.
    fn can_serve(&self, demand: &Demand, owner: &VacantOwner) -> bool {
        let candidate = Candidate { name: &self.name, profile: &self.profile, labels: self.labels.as_ref() };
        let is_on_a_lan = || owner.links.iter().any(|link| link.contains(demand.address));
        candidate.obstacle(demand, is_on_a_lan).is_none()
    }
}

/// What this node knows about a vacant owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct VacantOwner {
    /// The owner's interfaces, which tell whether an address is on a LAN.
    pub(super) links: Vec<Attachment>,
    /// The live successor that ranks before this node.
    pub(super) preceding_successor: Option<Successor>,
    /// Whether its kernel has stopped answering ARP or NDP.
    pub(super) is_host_silent: bool,
}

/// The inputs that concern all addresses. Neither a heartbeat nor a renewal on time changes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClusterView {
    pub(super) own_node: Successor,
    /// Whether this node can carry out its duties.
    pub(super) is_entitled: bool,
    /// The owners that have failed while none of their successors reaches the API.
    pub(super) vacant_owners: BTreeMap<Node, VacantOwner>,
    /// The replaced owners that serve again.
    pub(super) resumed_owners: BTreeSet<Node>,
}

/// Derives the interim addresses from the plan and the vacant owners.
#[derive(Clone, Debug, Default)]
pub(super) struct Takeover {
    // The inputs of the last update, against which changes are detected.
    view: Option<ClusterView>,
    addresses: AddressInputs,

    /// The addresses that this node serves in place of their owners.
    interim: Map<IpAddr, Interim>,
}

impl Takeover {
    pub(super) const fn interim(&self) -> &Map<IpAddr, Interim> {
        &self.interim
    }

    pub(super) fn update(&mut self, view: ClusterView, addresses: AddressInputs) {
        for address in self.affected_addresses(&view, &addresses) {
            let mut interim = view.take_over(address, &addresses);
            if interim.is_none()
                && let Some(previous) = self.interim.get(&address)
            {
                interim = view.keep_until_served(address, previous, &addresses);
            }
            self.interim.put(address, interim);
        }
        self.view = Some(view);
        self.addresses = addresses;
    }

    /// The addresses whose result may differ from that of the last update.
    fn affected_addresses(&self, view: &ClusterView, addresses: &AddressInputs) -> BTreeSet<IpAddr> {
        if self.view.as_ref() != Some(view) {
            return addresses.entries.keys().chain(self.interim.keys()).copied().collect();
        }
        let entries = addresses.entries.changed_keys(&self.addresses.entries);
        let demands = addresses.demands.changed_keys(&self.addresses.demands);
        let duties = addresses.duties.changed_keys(&self.addresses.duties);
        entries.chain(demands).chain(duties).copied().collect()
    }
}

impl ClusterView {
    /// Takes the address if its owner is vacant, and this node is the first live successor that can serve it.
    fn take_over(&self, address: IpAddr, addresses: &AddressInputs) -> Option<Interim> {
        let entry = addresses.entries.get(&address)?;
        let owner = self.vacant_owners.get(&entry.owner)?;
        // An address that no node has served yet may belong to another host.
        if entry.needs_probe || entry.is_releasing() {
            return None;
        }
        let demands = addresses.demands.get(&address)?;
        if !demands.iter().any(|demand| self.is_first_eligible(demand, owner)) {
            return None;
        }
        Some(Interim { owner: entry.owner.clone(), term: entry.term, is_defended: owner.is_host_silent })
    }

    /// Whether this node can serve `demand`, and the successor that ranks before it cannot.
    fn is_first_eligible(&self, demand: &Demand, owner: &VacantOwner) -> bool {
        if demand.local_problem.is_some() || !self.own_node.can_serve(demand, owner) {
            return false;
        }
        owner.preceding_successor.as_ref().is_none_or(|successor| !successor.can_serve(demand, owner))
    }

    /// Keeps an address whose owner is no longer vacant, until some node serves it under the plan.
    fn keep_until_served(&self, address: IpAddr, interim: &Interim, addresses: &AddressInputs) -> Option<Interim> {
        let entry = addresses.entries.get(&address)?;
        // While the owner is vacant, `take_over` alone decides. A released address needs no node at all.
        if self.vacant_owners.contains_key(&interim.owner) || entry.is_releasing() {
            return None;
        }

        let is_served = if entry.owner == interim.owner {
            // The plan has left the address with its old owner.
            self.resumed_owners.contains(&entry.owner)
        } else if entry.owner == self.own_node.name {
            // The plan has given it to this node, whose duty must take over without a gap.
            self.is_entitled && addresses.duties.contains_key(&address)
        } else {
            // The plan has given it to a third node, which may not have announced it yet.
            entry.phase == Phase::Settled
        };
        if is_served {
            return None;
        }
        // The owner is no longer silent, and may be alive.
        Some(Interim { is_defended: false, ..interim.clone() })
    }
}

#[cfg(test)]
mod tests;
