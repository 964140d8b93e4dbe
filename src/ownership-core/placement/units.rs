//! Groups the demands into *units*, which must be served by one node.
//!
//! Addresses are linked if they belong to one Service, or to Services with the same lease name. A unit is a connected
//! component of these links, with all demands for its addresses.
//!
//! A *demand* is one address of a Service, with its requirements on a node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use super::demand::{Demand, Demands};
use vipcast_base::schedule::FIRST_ADDRESS;
use vipcast_base::vip::ObjectName;

/// Demands that must be served by one node, in the order of their precedence.
pub(crate) type Unit<'a> = Vec<&'a Demand>;

/// What connects different addresses.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    Service(ObjectName),
    /// The lease name that Services share.
    Group(ObjectName),
}

/// What a change of the demands affects.
#[derive(Debug, Default)]
pub(crate) struct DemandChanges {
    /// The changed addresses, and those that were connected to them.
    pub(crate) addresses: BTreeSet<IpAddr>,
    /// The Services that had a changed address.
    pub(crate) services: BTreeSet<ObjectName>,
}

/// Indexes the addresses of each Service and group, so that the unit of an address is found without a scan.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnitIndex {
    /// The demands at the last update.
    demands: Demands,
    /// Ordered by link, so that the addresses of one are a range.
    links: BTreeSet<(Link, IpAddr)>,
}

impl UnitIndex {
    /// Applies the current demands, and returns what their changes affect.
    pub(crate) fn update(&mut self, demands: &Demands) -> DemandChanges {
        let previous_demands = std::mem::replace(&mut self.demands, demands.clone());
        let mut changes = DemandChanges::default();
        let mut removed_links = BTreeSet::new();
        for change in demands.changes_since(&previous_demands) {
            changes.addresses.insert(*change.key);
            let old_demands = change.old.into_iter().flat_map(|demands| demands.iter());
            changes.services.extend(old_demands.map(|demand| demand.service.clone()));
            for link in links_of(change.old) {
                self.links.remove(&(link.clone(), *change.key));
                removed_links.insert(link);
            }
            self.links.extend(links_of(change.new).map(|link| (link, *change.key)));
        }

        // A removed link may split a unit, and the changed address no longer leads to its other parts.
        for link in removed_links {
            changes.addresses.extend(self.linked_addresses(&link));
        }
        changes
    }

    /// The units that include any of `addresses`, in the order of their precedence. `demands` is the last update.
    pub(crate) fn units<'a>(&self, demands: &'a Demands, addresses: &BTreeSet<IpAddr>) -> Vec<Unit<'a>> {
        let mut covered_addresses = BTreeSet::new();
        let mut units = Vec::new();
        for address in addresses {
            if covered_addresses.contains(address) || !demands.contains_key(address) {
                continue;
            }
            let connected = self.connected_addresses(*address);
            let demands_by_address = connected.iter().filter_map(|address| demands.get(address));
            let mut unit: Unit<'a> = demands_by_address.flat_map(|demands| demands.iter()).collect();
            unit.sort_by_key(|demand| demand.precedence());
            units.push(unit);
            covered_addresses.extend(connected);
        }
        units.sort_by_key(|unit| unit.first().map(|demand| demand.precedence()));
        units
    }

    /// The addresses of the unit that includes `start`.
    fn connected_addresses(&self, start: IpAddr) -> BTreeSet<IpAddr> {
        let mut addresses = BTreeSet::from([start]);
        let mut followed_links = BTreeSet::new();
        let mut queue = vec![start];
        while let Some(address) = queue.pop() {
            for link in links_of(self.demands.get(&address)) {
                if !followed_links.insert(link.clone()) {
                    continue;
                }
                for other in self.linked_addresses(&link) {
                    if addresses.insert(other) {
                        queue.push(other);
                    }
                }
            }
        }
        addresses
    }

    /// The addresses that `link` connects.
    fn linked_addresses(&self, link: &Link) -> impl Iterator<Item = IpAddr> {
        let from_link = self.links.range((link.clone(), FIRST_ADDRESS)..);
        from_link.take_while(move |(other, _)| other == link).map(|(_, address)| *address)
    }
}

/// The links of the address that has these demands.
fn links_of(demands: Option<&Arc<[Demand]>>) -> impl Iterator<Item = Link> {
    let demands = demands.into_iter().flat_map(|demands| demands.iter());
    // A guest could otherwise tie the address to one that none of its nodes can serve.
    demands.filter(|demand| !demand.hints.is_guest).flat_map(|demand| {
        let group = demand.group.clone().map(Link::Group);
        std::iter::once(Link::Service(demand.service.clone())).chain(group)
    })
}
