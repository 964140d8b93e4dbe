//! Derives the prefixes of the claims that yield BGP routes alone. Many addresses may yield one prefix, so each prefix
//! counts its distinct routes, and a change visits no other address.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use crate::base::keyed::Map;
use crate::base::time::Until;
use crate::base::vip::{Announcement, Claim, Interface, Route, Via, Vip};

/// The prefixes that claims yield.
#[derive(Debug, Default)]
pub(super) struct Prefixes {
    /// The claims as of the last update.
    claims: Map<Vip, Arc<[Claim]>>,
    contributions: BTreeMap<IpNetwork, Contributions>,
}

/// What the claims contribute to one prefix.
#[derive(Debug, Default)]
struct Contributions {
    /// Each distinct route, and how often it is yielded. There is at most one per advertisement.
    routes: Vec<(Route, usize)>,
    /// The sum of the claims' weights.
    weight: u64,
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
        let via = Via::Routes(contributions.routes.iter().map(|(route, _)| route.clone()).collect());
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
                match contributions.routes.iter_mut().find(|(counted, _)| counted == route) {
                    Some((_, count)) => *count += 1,
                    None => contributions.routes.push((route.clone(), 1)),
                }
            }
            affected.insert(prefix);
        }
    }

    /// Undoes [`Self::add`].
    fn remove(&mut self, claim: &Claim, affected: &mut BTreeSet<IpNetwork>) {
        for (prefix, routes) in routes_by_prefix(claim) {
            let Some(contributions) = self.contributions.get_mut(&prefix) else { continue };
            contributions.weight -= weight_of(claim);
            for (counted, count) in &mut contributions.routes {
                *count -= routes.iter().filter(|route| ***route == *counted).count();
            }
            contributions.routes.retain(|(_, count)| *count > 0);
            if contributions.routes.is_empty() {
                self.contributions.remove(&prefix);
            }
            affected.insert(prefix);
        }
    }
}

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
