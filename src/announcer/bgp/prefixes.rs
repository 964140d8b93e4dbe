//! Derives the prefixes that BGPAdvertisements call for.
//!
//! Their claims name routes, and a route *yields* the prefix to which it masks the claimed address. An aggregate is
//! yielded by many addresses. Each prefix therefore counts its distinct routes, so that a change visits no other
//! address.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use vipcast_base::keyed::Map;
use vipcast_base::time::Until;
use vipcast_base::vip::{Announcement, Claim, Interface, Route, Via, Vip};

/// The prefixes that claims yield.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    /// The claims as of the last update.
    claims: Map<Vip, Arc<[Claim]>>,
    contributions: BTreeMap<IpNetwork, Contributions>,
}

impl Prefixes {
    /// Follows the claims, and returns the prefixes for which [`Self::get`] may have changed.
    pub(super) fn update(&mut self, claims: &Map<Vip, Arc<[Claim]>>) -> BTreeSet<IpNetwork> {
        let before = std::mem::replace(&mut self.claims, claims.clone());
        let mut affected = BTreeSet::new();
        for change in claims.changes_since(&before) {
            for claim in change.new.into_iter().flat_map(|claims| claims.iter()) {
                self.add(claim, &mut affected);
            }
            for claim in change.old.into_iter().flat_map(|claims| claims.iter()) {
                self.remove(claim, &mut affected);
            }
        }
        affected
    }

    /// The advertisement of a prefix, if any claim yields it.
    pub(super) fn get(&self, prefix: IpNetwork) -> Option<Announcement> {
        let contributions = self.contributions.get(&prefix)?;
        let via = Via::Routes(contributions.routes.iter().map(|counted| counted.route.clone()).collect());
        // A sum of zero means that no claim is weighted.
        let weight = NonZeroU32::new(u32::try_from(contributions.weight).unwrap_or(u32::MAX));
        Some(Announcement { interface: Interface::None, via, weight, ..Announcement::new(Until::Forever) })
    }

    /// Counts the routes of a claim, and adds their prefixes to `affected`.
    fn add(&mut self, claim: &Claim, affected: &mut BTreeSet<IpNetwork>) {
        for (prefix, routes) in routes_by_prefix(claim) {
            let contributions = self.contributions.entry(prefix).or_default();
            contributions.weight += weight_of(claim);
            for route in routes {
                contributions.add_route(route);
            }
            affected.insert(prefix);
        }
    }

    /// Undoes [`Self::add`].
    fn remove(&mut self, claim: &Claim, affected: &mut BTreeSet<IpNetwork>) {
        for (prefix, routes) in routes_by_prefix(claim) {
            let Some(contributions) = self.contributions.get_mut(&prefix) else { continue };
            contributions.weight -= weight_of(claim);
            for route in routes {
                contributions.remove_route(route);
            }
            if contributions.routes.is_empty() {
                self.contributions.remove(&prefix);
            }
            affected.insert(prefix);
        }
    }
}

/// What the claims contribute to one prefix.
#[derive(Debug, Default)]
struct Contributions {
    /// The distinct routes. There is at most one per advertisement, so a linear search suffices.
    routes: Vec<CountedRoute>,
    /// The sum of the claims' weights.
    weight: u64,
}

impl Contributions {
    fn add_route(&mut self, route: &Route) {
        match self.routes.iter_mut().find(|counted| counted.route == *route) {
            Some(counted) => counted.count += 1,
            None => self.routes.push(CountedRoute { route: route.clone(), count: 1 }),
        }
    }

    fn remove_route(&mut self, route: &Route) {
        if let Some(counted) = self.routes.iter_mut().find(|counted| counted.route == *route) {
            counted.count -= 1;
        }
        self.routes.retain(|counted| counted.count > 0);
    }
}

#[derive(Debug)]
struct CountedRoute {
    route: Route,
    /// How often the claims name it.
    count: usize,
}

/// Groups the routes of a claim, so that its weight counts once for each prefix.
fn routes_by_prefix(claim: &Claim) -> BTreeMap<IpNetwork, Vec<&Route>> {
    let mut routes: BTreeMap<IpNetwork, Vec<&Route>> = BTreeMap::new();
    for route in claim.via.routes() {
        routes.entry(route.prefix(claim.vip)).or_default().push(route);
    }
    routes
}

fn weight_of(claim: &Claim) -> u64 {
    claim.weight.map_or(0, |weight| weight.get().into())
}
